//! A follower of a shard with a large backlog is down while the others write snapshots. If it has
//! missed little, it fetches no snapshot, also from another leader that has restarted meanwhile. If
//! it misses much, the log for it stays below half of the data.

use quorate_protocol::id::ShardId;

use super::cluster::{Cluster, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;

pub(crate) const PROPERTY: &str = "a returning node fetches what it has missed";

const SHARD: ShardId = ShardId(1);
const BODY_BYTES: usize = 16_000;
const MESSAGES: usize = 120;
const DATA_BYTES: u64 = (MESSAGES * BODY_BYTES) as u64;
/// The segments that a journal has in any case, and what is written before a node notices the
/// limit.
const OTHER_LOG_BYTES: u64 = 320 << 10;
/// Before this time, a leader may delay its snapshots for a silent follower.
const AWAY_US: u64 = 10_100_000;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_large_data());
    cluster.wait_for_preferred_leaders()?;
    let (topic, key) = (cluster.new_name(SHARD), cluster.new_name(SHARD));
    let body = "m".repeat(BODY_BYTES);
    for _ in 0..MESSAGES / 20 {
        cluster.pipeline(vec![format!("PUB {topic} {body}"); 20])?;
    }
    cluster.run_for(REPORT_US)?;
    (0..3).try_for_each(|at| cluster.write_snapshots(at))?;
    let leader = cluster.leader(SHARD).ok_or("the shard has no leader")?;
    let absent = (leader + 1 + cluster.rng.index(2)) % 3;
    let write = format!("SET {key} {body}");

    stop(cluster, absent);
    for _ in 0..MESSAGES / 12 {
        cluster.ask_at(Some(leader), &write)?;
    }
    for at in (0..3).filter(|at| *at != absent) {
        cluster.write_snapshots(at)?;
    }
    cluster.run_for(REPORT_US)?;
    if cluster.rng.chance(600) {
        let other = if cluster.rng.chance(500) { leader } else { 3 - leader - absent };
        cluster.restart(other, REPORT_US / 2);
        cluster.run_for(REPORT_US)?;
        cluster.ask(&write)?;
    }
    let fetched_bytes = start(cluster, absent)?;
    if fetched_bytes > 0 {
        return Err(format!("node {} fetches {fetched_bytes} bytes after a short absence", absent + 1));
    }

    stop(cluster, absent);
    cluster.run_for(AWAY_US)?;
    for _ in 0..MESSAGES {
        cluster.ask(&write)?;
        let log_bytes =
            (0..3).filter(|at| *at != absent).map(|at| cluster.world.nodes[at].disk.journal_bytes());
        if let Some(bytes) = log_bytes.max().filter(|bytes| *bytes > DATA_BYTES / 2 + OTHER_LOG_BYTES) {
            return Err(format!("a journal has {bytes} bytes beside {DATA_BYTES} bytes of data"));
        }
    }
    start(cluster, absent).map(drop)
}

fn stop(cluster: &mut Cluster, at: usize) {
    let has_power_failure = cluster.rng.chance(500);
    cluster.world.crash(at, has_power_failure, false);
}

/// Starts a node, waits until it has caught up, and returns the bytes of snapshots that it has got.
fn start(cluster: &mut Cluster, at: usize) -> Result<u64, String> {
    let before = cluster.world.nodes[at].fetched_bytes;
    let newest = (0..3).map(|at| cluster.applied(at, SHARD)).max().unwrap_or(0);
    cluster.world.schedule(cluster.world.time + 1, Event::Start { node: at });
    cluster
        .wait_until("the node catches up", 2 * RECOVERY_US, |cluster| cluster.applied(at, SHARD) >= newest)?;
    cluster.run_for(REPORT_US)?;
    Ok(cluster.world.nodes[at].fetched_bytes - before)
}
