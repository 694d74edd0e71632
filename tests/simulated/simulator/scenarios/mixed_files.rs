//! A history takes most of the disk of the leader, and messages that stay lie between its events.
//! So no file becomes empty when old events go. The disk must never be full.
//! The disk also stays free when a follower stops, and this follower catches up later.

use quorate_protocol::id::ShardId;

use super::cluster::{Cluster, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;
use crate::replies::{field, number};

pub(crate) const PROPERTY: &str = "old events free their files";

const SHARD: ShardId = ShardId(1);
const RESERVE_BYTES: u64 = 1 << 20;
const DISK_BYTES: u64 = 7 << 19;
/// What the disk holds beside its reserve, the margin of the histories, and the log.
const ROOM_BYTES: u64 = 3 << 19;
const BODY_BYTES: usize = 10_000;
const JOBS_PER_ROUND: usize = 3;
const ROUNDS: usize = 110;
const ROUNDS_WITHOUT_FOLLOWER: usize = 40;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let mut plan = cluster.world.plan.for_large_data();
    plan.disk_reserve = Some(RESERVE_BYTES);
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    let small = cluster.leader(SHARD).ok_or("the shard has no leader")?;
    cluster.small_disks = vec![(small, DISK_BYTES)];
    let topic = cluster.new_name(SHARD);
    let kept_bytes = cluster.rng.pick(&[10, 1000, 7000]);
    let count = (ROOM_BYTES / 8 * 7 - (ROUNDS * kept_bytes) as u64) / BODY_BYTES as u64;
    cluster.ask(&format!("QSET {topic} HISTORY {count} 3600000"))?;

    let mut lines = vec![format!("PUB {topic} {}", "m".repeat(BODY_BYTES)); JOBS_PER_ROUND];
    lines.push(format!("PUB {topic}-kept {}", "k".repeat(kept_bytes)));
    for round in 0..ROUNDS {
        let at = cluster.any_node();
        finish_jobs(cluster, at, &topic, lines.clone(), REPORT_US / 10)?;
        check_space(cluster, small, &format!("in round {round}"))?;
    }
    let events = number(field(&cluster.ask(&format!("QINFO {topic}"))?, "events"));
    if events != count {
        return Err(format!("only {events} events are left"));
    }

    let follower = (small + 1) % cluster.world.nodes.len();
    cluster.world.crash(follower, false, false);
    lines.truncate(JOBS_PER_ROUND);
    for round in 0..ROUNDS_WITHOUT_FOLLOWER {
        finish_jobs(cluster, small, &topic, lines.clone(), REPORT_US / 20)?;
        check_space(cluster, small, &format!("in round {round} without a follower"))?;
    }

    cluster.world.schedule(cluster.world.time, Event::Start { node: follower });
    let missed = cluster.applied(small, SHARD);
    let deadline = cluster.world.time + RECOVERY_US;
    while cluster.applied(follower, SHARD) < missed {
        if cluster.world.time > deadline {
            return Err("the follower does not catch up beside the history".into());
        }
        finish_jobs(cluster, small, &topic, lines.clone(), REPORT_US / 2)?;
        check_space(cluster, small, "while the follower catches up")?;
    }
    Ok(())
}

/// Sends `lines`, which begin with the jobs of `topic`, and turns these jobs into events.
fn finish_jobs(
    cluster: &mut Cluster,
    at: usize,
    topic: &str,
    lines: Vec<String>,
    pause_us: u64,
) -> CheckResult {
    let ids = cluster.pipeline_at(at, lines)?;
    let ids: Vec<String> = ids[..JOBS_PER_ROUND].iter().map(|id| number(id).to_string()).collect();
    cluster.pipeline_at(at, vec![format!("QREMOVE {topic} {}", ids.join(" "))])?;
    cluster.run_for(pause_us)
}

fn check_space(cluster: &Cluster, at: usize, when: &str) -> CheckResult {
    let is_full = cluster.world.nodes[at].engine.as_ref().is_some_and(|engine| engine.metrics().is_disk_full);
    if is_full { Err(format!("the disk is full {when}")) } else { Ok(()) }
}
