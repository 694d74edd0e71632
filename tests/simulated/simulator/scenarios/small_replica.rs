//! A history grows beyond the disk of one follower, or other data fills that disk. No job may be
//! refused, and no event may go. The follower catches up when the history has got a count.

use quorate_protocol::id::ShardId;

use super::cluster::{Cluster, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{field, number};

pub(crate) const PROPERTY: &str = "the disk of a minority refuses no job";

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
    let disk_bytes = cluster.rng.pick(&[0, DISK_BYTES]);
    cluster.small_disks = vec![(small, disk_bytes)];
    cluster.run_for(REPORT_US)?;
    add_events(cluster, &topic, ROUNDS)?;
    cluster.run_for(REPORT_US)?;
    let events = number(field(&cluster.ask(&format!("QINFO {topic}"))?, "events"));
    if events != (ROUNDS * JOBS_PER_ROUND) as u64 {
        return Err(format!("only {events} events are left"));
    }

    cluster.small_disks = vec![(small, DISK_BYTES)];
    cluster.ask(&format!("QSET {topic} HISTORY 10 3600000"))?;
    let missed = cluster.applied(leader, SHARD);
    cluster.wait_until("the follower catches up", 4 * RECOVERY_US, |it| it.applied(small, SHARD) >= missed)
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
