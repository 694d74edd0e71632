//! Two topics share a dead-letter queue with DEADTTL. Its dead letters must go, also across
//! restarts. Only a leased one and the child of a living parent stay, and only for that long.
//!
//! `check/deletions` shows that none goes early.

use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{field, number};

pub(crate) const PROPERTY: &str = "old dead letters go unless they are needed";

const DLQ: &str = "{t}failed";
const TOPICS: [&str; 2] = ["{t}a", "{t}b"];
const LATE_US: u64 = 3 * REPORT_US;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.wait_for_preferred_leaders()?;
    let ttl_ms = cluster.rng.between(2000..4000);
    let set_ttl = format!("QSET {DLQ} DEADTTL {ttl_ms}");
    for topic in TOPICS {
        cluster.ask(&format!("QSET {topic} DLQ {DLQ}"))?;
    }
    cluster.ask("PUB {t}parents job")?;
    let parent = cluster.next_delivery("{t}parents", 1000)?.ok_or("the parent does not run")?;
    let mut topics = Vec::from_iter((0..cluster.rng.between(2..200)).map(|_| cluster.rng.pick(&TOPICS)));
    cluster.pipeline(topics.iter().map(|topic| format!("PUB {topic} job")).collect())?;
    let child = number(&cluster.ask(&format!("PUB {{t}}b child PARENT {{t}}parents {parent} child"))?);
    topics.push("{t}b");
    cluster.run_for(ttl_ms * 1000)?;

    let is_set_first = cluster.rng.chance(500);
    if is_set_first {
        cluster.ask(&set_ttl)?;
    }
    let mut leased = None;
    for topic in topics {
        let job = cluster.next_delivery(topic, 1000)?.ok_or("a job does not run")?;
        cluster.ask(&format!("NACK {topic} {job} DEAD"))?;
        if leased.is_none() {
            leased = cluster.next_delivery(DLQ, 1000)?;
        }
    }
    let leased = leased.ok_or("no dead letter is delivered")?;
    if !is_set_first {
        cluster.ask(&set_ttl)?;
    }
    if cluster.rng.chance(500) {
        cluster.restart_all(REPORT_US)?;
    }
    expect_after(cluster, ttl_ms * 1000 + LATE_US, 2)?;
    if cluster.ask(&format!("QGET {{t}}b {child}"))? == Reply::Nil {
        return Err("the child of a running job is gone".into());
    }
    cluster.ask(&format!("NACK {DLQ} {leased}"))?;
    expect_after(cluster, LATE_US, 1)?;
    cluster.ask(&format!("ACK {{t}}parents {parent}"))?;
    expect_after(cluster, LATE_US, 0)
}

fn expect_after(cluster: &mut Cluster, time_us: u64, expected: u64) -> CheckResult {
    cluster.run_for(time_us)?;
    let found = number(field(&cluster.ask(&format!("QINFO {DLQ}"))?, "messages"));
    if found == expected { Ok(()) } else { Err(format!("{found} dead letters are left, not {expected}")) }
}
