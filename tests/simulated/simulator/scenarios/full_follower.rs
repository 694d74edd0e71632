//! A follower with a full disk restarts. It spends its reserve on the entries that it has missed
//! only when the shard cannot commit without it.

use super::cluster::{Cluster, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;

pub(crate) const PROPERTY: &str = "a full follower keeps its reserve until it is needed";

const RESERVE_BYTES: u64 = 80 << 20;
const FULL: usize = 2;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    // This plan keeps a long log, so the follower fetches no snapshot.
    let mut plan = cluster.world.plan.for_slow_disks();
    (plan.shards, plan.disk_reserve) = (1, Some(RESERVE_BYTES));
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    cluster.small_disks = vec![(FULL, cluster.world.nodes[FULL].disk.used_bytes() + RESERVE_BYTES * 3 / 4)];
    cluster.run_for(REPORT_US)?;
    cluster.ask_at(Some(0), "SET missed 1")?;

    cluster.restart(FULL, 3 * REPORT_US);
    // Short steps let the node measure its disk before it gets an entry.
    while !cluster.world.nodes[FULL].is_up() && cluster.world.run_until(cluster.world.time + 20) {}
    cluster.run_for(RECOVERY_US)?;
    if cluster.key_bytes(FULL) >= cluster.key_bytes(0) {
        return Err("the full node has stored entries, although the others have space".into());
    }

    cluster.world.crash(1, false, false);
    if cluster.rng.chance(500) {
        cluster.restart(FULL, REPORT_US);
    }
    cluster.ask_at(Some(0), "DEL missed").map(drop)
}
