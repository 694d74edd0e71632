//! Some members lack the setting that protects database 1. It must lose no key, whichever node
//! leads and whichever is down, while the cache in database 2 goes on evicting.

use super::cluster::Cluster;
use crate::check::violation::CheckResult;

const SHARD_BYTES: u64 = 4000;
const DURABLE_KEYS: u64 = 12;
/// Within this time after their start, the members know each other's settings.
const REPORT_US: u64 = 3_000_000;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let (protector, nodes) = (cluster.any_node(), cluster.world.nodes.len());
    let others = (0..nodes).filter(|at| *at != protector && cluster.rng.chance(800));
    cluster.world.plan.evicting_everywhere = others.map(|at| cluster.world.nodes[at].id).collect();
    cluster.world.plan.store_max = Some(SHARD_BYTES);
    cluster.run_for(REPORT_US)?;
    cluster.fill(1, DURABLE_KEYS, 1)?;
    for _ in 0..5 {
        match cluster.rng.below(3) {
            0 => cluster.restart(protector, 5_000_000),
            1 => (0..nodes).for_each(|at| cluster.restart(at, 2_000_000)),
            _ => {
                let leads = |at: &usize| {
                    cluster.world.nodes[*at].engine.as_ref().is_some_and(|it| it.leads_first_shard())
                };
                cluster.restart((0..nodes).find(leads).unwrap_or(protector), 2_000_000);
            }
        }
        // These keys exceed the limit, so their writes succeed only with eviction.
        cluster.fill(2, 5 * u64::from(cluster.world.plan.shards), SHARD_BYTES / 4)?;
        let kept = cluster.count_keys(1)?;
        if kept != DURABLE_KEYS {
            return Err(format!("database 1 has {kept} of {DURABLE_KEYS} keys"));
        }
    }
    if cluster.world.checks.history.evictions.is_empty() {
        Err("the cache exceeds its limit".into())
    } else {
        Ok(())
    }
}
