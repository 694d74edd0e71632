//! One random fault at a time, for the scenarios whose clients go on meanwhile.

use quorate_protocol::id::ShardId;

use super::cluster::Cluster;

/// Crashes a node, cuts its links in one direction or both, or does nothing. The node is mostly a
/// leader. The caller ends a cut with `Network::heal`.
pub(super) fn begin(cluster: &mut Cluster) {
    let shard = ShardId(cluster.rng.pick(&Vec::from_iter(0..cluster.world.plan.shards)));
    let any = cluster.any_node();
    let at = cluster.leader(shard).filter(|_| cluster.rng.chance(700)).unwrap_or(any);
    let kind = cluster.rng.below(5);
    if kind == 0 {
        return cluster.restart(at, 2_000_000);
    }
    for other in (0..cluster.world.nodes.len()).filter(|other| *other != at) {
        cluster.world.network.blocked[at][other] |= kind == 1 || kind == 2;
        cluster.world.network.blocked[other][at] |= kind == 1 || kind == 3;
    }
}
