//! The metrics about the cluster and its shards, as one node sees them.

use quorate_engine::engine::{Counts, Health};

use super::family::{Family, Value};
use crate::shared_state::Shared;

pub(super) fn health(shared: &Shared, counts: &Counts, health: &Health) -> Vec<Family> {
    let is_ready = shared.why_not_ready((shared.description.node, shared.description.life)).is_none();
    let seconds = |us: u64| Value::Seconds(us as f64 / 1e6);
    let shards = || health.shards.iter().map(|shard| (shard.shard.0.to_string(), shard));
    vec![
        Family::gauge("ready", "1 if /readyz returns 200").of(is_ready),
        Family::gauge("can_stop", "1 if the cluster would go on serving without this node")
            .of(counts.stop_risk.is_none()),
        Family::gauge("peer_up", "1 if this node hears from the other node")
            .by("node", health.peers.iter().map(|(node, is_up)| (node.0.to_string(), *is_up))),
        Family::gauge("peer_round_trip_seconds", "Round trip to the other node, while it answers")
            .by("node", health.round_trips_us.iter().map(|(node, us)| (node.0.to_string(), seconds(*us)))),
        Family::gauge("election_timeout_seconds", "Silence of a leader after which this node may vote")
            .of(seconds(health.election_timeout_us)),
        Family::gauge("has_leader", "1 if this node leads the shard, or hears from its leader")
            .by("shard", shards().map(|(id, shard)| (id, shard.has_leader))),
        Family::counter("leader_changes", "New leaders of the shard that this node has seen")
            .by("shard", shards().map(|(id, shard)| (id, shard.leader_changes))),
        Family::gauge(
            "replica_lag_entries",
            "Committed entries that the slowest replica lacks, in shards led by this node",
        )
        .by("shard", shards().filter_map(|(id, shard)| Some((id, shard.lag_entries?)))),
        Family::gauge("zone_info", "1, with the zone of this node if it has one")
            .by("zone", health.zone.iter().map(|zone| (zone.as_str(), true))),
        Family::gauge("zone_loss_risk", "1 if the cluster has zones, and the loss of one might stop a shard")
            .of(matches!(health.survives_zone_loss, Some(Err(_)))),
        Family::gauge("differing_settings", "Settings that should be the same on all members, and are not")
            .of(health.differing_settings),
        Family::gauge("lost_shards", "Replicas on this node that have lost acknowledged data")
            .of(health.lost_shards),
        Family::gauge("digest_differs", "Replicas on other nodes whose state differs from that on this node")
            .of(counts.diverged_replicas),
        Family::counter("divergences", "Times that such a difference began").of(counts.divergences),
        Family::gauge("clock_skew_seconds", "Wall clock of this node minus the median of all nodes")
            .of(Value::Seconds(health.clock_skew_ms as f64 / 1e3)),
    ]
}

pub(super) fn replication(counts: &Counts) -> Vec<Family> {
    vec![
        Family::gauge("feature_level", "Feature level of the cluster").of(u64::from(counts.feature_level.0)),
        Family::gauge("replicas", "Shards with a replica on this node").of(counts.replicas),
        Family::gauge("leader_shards", "Shards led by this node").of(counts.leads),
        Family::counter("elections_won", "Elections won by this node").of(counts.led),
        Family::gauge("applied_entries", "Sum of the applied log indexes of all replicas on this node")
            .of(counts.applied),
        Family::gauge(
            "catch_up_entries",
            "Committed entries that this node must still apply, while it is behind",
        )
        .of(counts.catch_up.entries),
        Family::gauge(
            "catch_up_fetched_bytes",
            "Bytes that have arrived of the snapshots that this node fetches",
        )
        .of(counts.catch_up.fetched_bytes),
        Family::gauge("log_bytes", "Log entries in memory, in bytes").of(counts.log_bytes),
    ]
}
