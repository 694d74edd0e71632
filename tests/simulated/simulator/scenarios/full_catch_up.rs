//! A follower of a full cluster needs a snapshot, and has no memory for two states. It must get the
//! snapshot without a stop, also from a new leader that would rather send entries. Meanwhile, the
//! clients of the other nodes must get locks and jobs.

use quorate_engine::effect::{Input, NodeCommand, NodeMemory, RequestKind};
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Code;
use quorate_protocol::wire::Added;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;

pub(crate) const PROPERTY: &str = "a full node catches up without refusals";

const VALUE_BYTES: u64 = 256 << 10;
/// A node that catches up may be exhausted for this time without an effect on others.
const EXHAUSTED_US: u64 = 2_500_000;
/// With this free space, a node takes writes, but keeps no log for an absent replica.
const SMALL_DISK_BYTES: u64 = 150 << 20;
const CATCH_UP_US: u64 = 20_000_000;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    cluster.wait_for_preferred_leaders()?;
    let leader = cluster.leader(ShardId::FIRST).ok_or("the shard has no leader")?;
    let late = (leader + 1 + cluster.rng.index(2)) % 3;
    let other = 3 - leader - late;
    cluster.fill(0, 6, VALUE_BYTES)?;
    write_snapshot(cluster, late)?;
    // The follower replays these entries while it fetches.
    let logged_keys = cluster.rng.below(3);
    cluster.fill(0, logged_keys, VALUE_BYTES)?;
    cluster.world.crash(late, false, false);
    for at in [leader, other] {
        cluster.world.post(at, Input::DiskSpace(SMALL_DISK_BYTES));
    }
    for _ in 0..4 {
        cluster.ask_at(Some(leader), "INCR missed")?;
    }
    cluster.run_for(3 * REPORT_US)?;
    write_snapshot(cluster, leader)?;
    if cluster.rng.chance(300) {
        write_snapshot(cluster, other)?;
    }

    let (key_bytes, excess_bytes) = (cluster.key_bytes(leader), Added(Some(0)));
    let full = NodeMemory { capacity_bytes: key_bytes, free_bytes: 0, excess_bytes, is_exhausted: false };
    let exhausted = NodeMemory { excess_bytes: Added(Some(key_bytes / 6)), is_exhausted: true, ..full };
    for at in [leader, other] {
        cluster.world.post(at, Input::Memory(full));
    }
    cluster.world.start(late);
    while !cluster.world.nodes[late].is_up() {
        if !cluster.world.run_until(cluster.world.time + 50) {
            return Err("another check has failed".into());
        }
    }
    cluster.world.post(late, Input::Memory(exhausted));
    let end_us = cluster.world.time + EXHAUSTED_US;
    work_until(cluster, other, end_us, "the follower drops its state", |it| it.key_bytes(late) == 0)?;
    if cluster.rng.chance(700) {
        cluster.world.post(leader, Input::Resign);
    }
    let calm_us = end_us.min(cluster.world.time + cluster.rng.below(REPORT_US));
    work_until(cluster, other, u64::MAX, "", |it| it.world.time >= calm_us)?;
    cluster.world.post(late, Input::Memory(full));
    let end_us = cluster.world.time + CATCH_UP_US;
    work_until(cluster, other, end_us, "the follower has all keys", |it| it.key_bytes(late) == key_bytes)?;
    let applied = |it: &Cluster, at| it.world.reports_of(at).map(|report| report.applied).max();
    let later = applied(cluster, other);
    work_until(cluster, other, end_us, "the follower takes entries", |it| applied(it, late) > later)
}

fn write_snapshot(cluster: &mut Cluster, at: usize) -> CheckResult {
    let mut connection = cluster.connect(at);
    let request = cluster.post_kind(&mut connection, RequestKind::Node(NodeCommand::Snapshot));
    match cluster.reply_within(request, CATCH_UP_US)? {
        Some(reply) if reply.failure().is_none() => Ok(()),
        other => Err(format!("SNAPSHOT gets {other:?}")),
    }
}

/// Sends the commands of a worker to a node, until a condition holds.
fn work_until(
    cluster: &mut Cluster,
    at: usize,
    end_us: u64,
    what: &str,
    holds: impl Fn(&Cluster) -> bool,
) -> CheckResult {
    let mut connection = cluster.connect(at);
    while !holds(cluster) {
        if cluster.world.time > end_us {
            return Err(format!("not in time: {what}"));
        }
        for line in ["LOCK l OWNER o", "UNLOCK l OWNER o", "FETCH t"] {
            let reply = cluster.send(&mut connection, line)?;
            if reply.failure().is_some_and(|failure| failure.code == Code::Oom) {
                return Err(format!("{line} gets {reply:?}"));
            }
        }
        cluster.run_for(REPORT_US / 50)?;
    }
    Ok(())
}
