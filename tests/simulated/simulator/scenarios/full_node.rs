//! Other data than keys fills a node. If the node would be full without its keys too, they must all
//! stay. Otherwise some must be evicted, and the shortage must end.

use super::cluster::{CAPACITY_BYTES, Cluster, REPORT_US};
use crate::check::violation::CheckResult;

const KEYS: u64 = 80;
const VALUE_BYTES: u64 = 5000;
const WRITES: [&str; 3] = ["PUB t# m", "LOCK l# OWNER o", "/2 SET new# v"];

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.fill(2, KEYS, VALUE_BYTES)?;
    cluster.run_for(REPORT_US)?;
    let full = cluster.node_with_most_keys();
    let key_bytes = cluster.key_bytes(full);

    cluster.small_node = Some((full, CAPACITY_BYTES + cluster.rng.below(CAPACITY_BYTES / 8)));
    cluster.run_for(REPORT_US)?;
    let restarted = cluster.any_node();
    for round in 0..30 {
        if round == 10 {
            cluster.restart(restarted, 3 * REPORT_US);
        }
        let (at, write) = (cluster.any_node(), cluster.rng.pick(&WRITES));
        cluster.try_at(at, &write.replace('#', &round.to_string()))?;
        cluster.run_for(REPORT_US / 5)?;
    }
    let evicted = cluster.world.checks.history.evictions.len();
    if evicted > 0 {
        return Err(format!("{evicted} keys are evicted, but node {} is full without any key", full + 1));
    }

    let other_bytes = CAPACITY_BYTES - key_bytes + cluster.rng.below(key_bytes / 4);
    cluster.small_node = Some((full, other_bytes));
    cluster.run_for(REPORT_US)?;
    for n in 0..20 {
        cluster.ask(&format!("PUB t{n} m"))?;
    }
    cluster.run_for(5 * REPORT_US)?;
    let left_bytes = cluster.key_bytes(full);
    if other_bytes + left_bytes >= CAPACITY_BYTES || left_bytes < key_bytes / 4 {
        return Err(format!(
            "beside {other_bytes} other bytes, {left_bytes} of {key_bytes} bytes of keys are left"
        ));
    }
    Ok(())
}
