//! A history grows beyond the disk of one replica. Its oldest events must go in time, so that this
//! replica can stand in when another node fails. If other data has filled that disk, all events
//! stay.

use quorate_protocol::id::ShardId;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{field, number};

pub(crate) const PROPERTY: &str = "a history costs no replica";

const SHARD: ShardId = ShardId(1);
const RESERVE_BYTES: u64 = 1 << 20;
const DISK_BYTES: u64 = 5 << 19;
const BODY_BYTES: usize = 12_000;
const JOBS_PER_ROUND: usize = 4;
/// The events of these rounds would leave the small disk no reserve.
const ROUNDS: usize = 36;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let mut plan = cluster.world.plan.for_large_data();
    plan.disk_reserve = Some(RESERVE_BYTES);
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    let leader = cluster.leader(SHARD).ok_or("the shard has no leader")?;
    let small = (leader + 1 + cluster.rng.index(2)) % 3;
    let topic = cluster.new_name(SHARD);
    cluster.ask(&format!("QSET {topic} HISTORY 100000 3600000"))?;
    let events = |cluster: &mut Cluster| {
        cluster.ask(&format!("QINFO {topic}")).map(|info| number(field(&info, "events")))
    };

    // A long history is larger than what the node lacks, but the node cannot store its drop.
    let is_long = cluster.rng.chance(300);
    let rounds = if is_long { ROUNDS } else { ROUNDS / 4 };
    add_events(cluster, &topic, rounds)?;
    cluster.small_disk = Some((small, 0));
    cluster.run_for(REPORT_US)?;
    if events(cluster)? != (rounds * JOBS_PER_ROUND) as u64 {
        return Err("events go for a disk that is full without them".into());
    }
    if is_long {
        return Ok(());
    }

    cluster.small_disk = Some((small, DISK_BYTES));
    cluster.run_for(REPORT_US)?;
    add_events(cluster, &topic, ROUNDS)?;
    cluster.run_for(REPORT_US)?;
    cluster.world.crash(3 - leader - small, false, false);
    cluster.run_for(3 * REPORT_US)?;
    let mut connection = cluster.connect(leader);
    if let Some(failure) = cluster.send(&mut connection, &format!("PUB {topic} m"))?.failure() {
        return Err(format!("without the third node, a PUB fails with {failure:?}"));
    }
    match events(cluster)? {
        left @ ..20 => Err(format!("only {left} events are left")),
        _ => Ok(()),
    }
}

fn add_events(cluster: &mut Cluster, topic: &str, rounds: usize) -> CheckResult {
    let publish = format!("PUB {topic} {}", "m".repeat(BODY_BYTES));
    for _ in 0..rounds {
        let ids = cluster.pipeline(vec![publish.clone(); JOBS_PER_ROUND])?;
        let ids: Vec<String> = ids.iter().map(|id| number(id).to_string()).collect();
        cluster.pipeline(vec![format!("QREMOVE {topic} {}", ids.join(" "))])?;
        cluster.run_for(REPORT_US / 20)?;
    }
    Ok(())
}
