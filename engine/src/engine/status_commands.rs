//! Replies to commands about the node and the cluster: STATUS, MEMBERS, LEADER, SHARDS, SNAPSHOT
//! LIST.
//!
//! The replies contain only what this node knows. Another node may have newer information.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::health::{ClientHost, ClosedClient, ReplicaHealth};
use quorate_protocol::id::{Index, NodeId, ShardId, Term};
use quorate_protocol::members::Member;
use quorate_protocol::placement::Zone;
use quorate_protocol::reply::Reply;

use super::capacity_warnings::CapacityWarnings;
use super::catch_up::CatchUp;
use super::health::{HealthWatch, StopRisk};
use super::local_shards::LocalShards;
use super::members::Members;
use super::node_warnings::NodeWarnings;
use super::peer_reports::PeerReports;
use super::round_trips::RoundTrips;
use crate::consensus::Role;
use crate::journal::Meta;
use crate::router::Router;
use crate::shard::{Shard, SnapshotReport};
use crate::usage::{Kind, NodeUsage, Parts, TopicUsage};

/// STATUS TOPICS lists this many topics by memory, and as many by disk space.
const LARGEST_TOPICS: usize = 10;
const TOPIC_KINDS: [Kind; 4] = [Kind::Jobs, Kind::Steps, Kind::Names, Kind::Events];

/// The status of one replica of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardReport {
    pub shard: ShardId,
    pub role: Role,
    pub term: Term,
    /// The leader, if the replica knows it.
    pub leader: Option<NodeId>,
    pub commit: Index,
    pub applied: Index,
    /// The time at which the leader lease of this node and all cache leases that it has granted
    /// have ended, by the clock of this node. 0 if there are none.
    pub lease: u64,
    /// The digest (a hash) of the state at the applied index. All replicas have the same digest at
    /// the same index.
    pub digest: u64,
    /// The index of the newest snapshot; 0 without a snapshot.
    pub snapshot: Index,
    /// The feature level of the last applied entry.
    pub level: FeatureLevel,
}

impl ShardReport {
    pub(super) fn new(id: ShardId, shard: &Shard) -> Self {
        Self {
            shard: id,
            role: shard.role(),
            term: shard.consensus().term(),
            leader: shard.consensus().leader(),
            commit: shard.consensus().commit(),
            applied: shard.applied(),
            lease: shard.lease(),
            digest: shard.digest(),
            snapshot: shard.snapshot_report().map_or(0, |report| report.at.0),
            level: shard.level(),
        }
    }
}

/// What STATUS says about the node itself.
pub(super) struct NodeStatus<'a> {
    pub(super) level: FeatureLevel,
    /// The level that shard 0 has stored for this node. `None` until its session is open.
    pub(super) reported_level: Option<FeatureLevel>,
    pub(super) has_sessions: bool,
    pub(super) stop_risk: Option<StopRisk>,
    pub(super) lost: Vec<ShardId>,
    pub(super) is_disk_full: bool,
    pub(super) memory_advice: Option<String>,
    pub(super) free_memory_bytes: u64,
    /// Each is `None` until the server has measured it, or if there is no limit.
    pub(super) memory_capacity_bytes: Option<u64>,
    pub(super) disk_spare_bytes: Option<u64>,
    pub(super) capacity_warnings: &'a CapacityWarnings,
    pub(super) usage: &'a NodeUsage,
    pub(super) lists_topics: bool,
    pub(super) clients: Option<&'a NodeWarnings>,
}

pub(super) fn status(
    meta: &Meta,
    node: &NodeStatus<'_>,
    members: &Members,
    shards: &LocalShards,
    health: &HealthWatch,
    round_trips: &RoundTrips,
) -> Reply {
    let link = |(NodeId(node), round_trip_us)| {
        map([("node", Reply::int(node)), ("round_trip_us", Reply::int(round_trip_us))])
    };
    let shard_status = |(id, shard)| {
        let report = ShardReport::new(id, shard);
        let differing = health.divergence.replicas().filter(|(other, _)| *other == id);
        let own = health.replicas(id).iter().find(|replica| replica.node == meta.node);
        map([
            ("shard", Reply::int(id.0.into())),
            ("role", Reply::text(report.role.name())),
            ("term", Reply::int(report.term)),
            ("leader", node_or_nil(report.leader)),
            ("commit", Reply::int(report.commit)),
            ("applied", Reply::int(report.applied)),
            ("digest", Reply::text(format!("{:016x}", report.digest))),
            ("snapshot", Reply::int(report.snapshot)),
            ("level", level(Some(report.level))),
            ("differs_from", nodes(differing.map(|(_, node)| node))),
            ("writes", ok_unless(shard.describe_shortage())),
            ("lag", own.map_or(Reply::Nil, |replica| Reply::int(replica.lag_entries))),
            ("snapshot_bytes", Reply::int(shard.snapshot_report().map_or(0, |report| report.bytes))),
            ("catch_up", health.catch_up(id, shard).map_or(Reply::Nil, catch_up)),
            ("memory_bytes", Reply::int(shard.footprint().memory_bytes)),
            ("disk_bytes", Reply::int(shard.footprint().stored_bytes)),
        ])
    };
    let disk_advice = if node.is_disk_full { node.usage.disk_advice() } else { None };
    let memory_free_bytes = node.memory_capacity_bytes.map(|_| node.free_memory_bytes);
    let mut reply = map([
        ("node", Reply::int(meta.node.0)),
        ("cluster", Reply::text(format!("{:016x}", meta.cluster.0))),
        ("boot", Reply::int(meta.boot.0)),
        ("role", Reply::text(shards.get(ShardId::FIRST).map_or("none", |shard| shard.role().name()))),
        ("level", level(Some(node.level))),
        ("session", Reply::text(if node.has_sessions { "open" } else { "none" })),
        ("stop", ok_unless(node.stop_risk)),
        ("lost", Reply::Array(node.lost.iter().map(|id| Reply::int(id.0.into())).collect())),
        ("shards", Reply::Array(shards.iter().map(shard_status).collect())),
        ("reported_level", level(node.reported_level)),
        ("disk", fullness(node.is_disk_full)),
        ("memory", fullness(node.free_memory_bytes == 0)),
        ("election_timeout_ms", Reply::int(round_trips.election_timeout_us() / 1000)),
        ("links", Reply::Array(round_trips.iter().map(link).collect())),
        ("zone", zone_or_nil(members.own_zone())),
        ("leader_zone", zone_or_nil(members.list().placement.leader_zone.as_ref())),
        (
            "survives_zone_loss",
            health.survives_zone_loss.clone().map_or(Reply::Nil, |result| ok_unless(result.err())),
        ),
        (
            "differing_settings",
            Reply::Array(members.settings().differences().into_iter().map(Reply::text).collect()),
        ),
        ("memory_usage", parts(&node.usage.usage.memory, &Kind::IN_MEMORY)),
        ("disk_usage", parts(&node.usage.usage.disk, &Kind::ON_DISK)),
        ("memory_advice", node.memory_advice.clone().map_or(Reply::Nil, Reply::text)),
        ("disk_advice", disk_advice.map_or(Reply::Nil, Reply::text)),
        ("capacity_warnings", Reply::Array(node.capacity_warnings.texts().map(Reply::text).collect())),
        ("spread_advice", members.spread_advice().map_or(Reply::Nil, Reply::text)),
        ("memory_limit_bytes", node.usage.memory_limit_bytes().map_or(Reply::Nil, Reply::int)),
        ("memory_capacity_bytes", node.memory_capacity_bytes.map_or(Reply::Nil, Reply::int)),
        ("memory_free_bytes", memory_free_bytes.map_or(Reply::Nil, Reply::int)),
        ("disk_spare_bytes", node.disk_spare_bytes.map_or(Reply::Nil, Reply::int)),
    ]);
    if let Reply::Map(fields) = &mut reply {
        fields.extend(node.lists_topics.then(|| (Reply::text("topics"), largest_topics(shards, node.usage))));
        fields.extend(node.clients.map(|all| (Reply::text("closed_clients"), closed_clients(all))));
        fields.extend(node.clients.map(|all| (Reply::text("busiest_hosts"), busiest_hosts(all))));
    }
    reply
}

fn closed_clients(warnings: &NodeWarnings) -> Reply {
    let describe = |(node, client): (NodeId, &ClosedClient)| {
        let (address, name) = (Reply::text(client.address.as_str()), Reply::Bulk(client.name.clone()));
        map([("node", Reply::int(node.0)), ("address", address), ("name", name)])
    };
    Reply::Array(warnings.closed_clients().map(describe).collect())
}

fn busiest_hosts(warnings: &NodeWarnings) -> Reply {
    let describe = |(node, host): (NodeId, &ClientHost)| {
        map([
            ("node", Reply::int(node.0)),
            ("address", Reply::text(host.address.as_str())),
            ("name", Reply::Bulk(host.name.clone())),
            ("connections", Reply::int(host.connections)),
        ])
    };
    Reply::Array(warnings.busiest_hosts().map(describe).collect())
}

fn catch_up(progress: CatchUp) -> Reply {
    let fetched_bytes = (progress.snapshots > 0).then_some(progress.fetched_bytes);
    map([
        ("entries", Reply::int(progress.entries)),
        ("fetched_bytes", fetched_bytes.map_or(Reply::Nil, Reply::int)),
        ("total_bytes", progress.total_bytes.map_or(Reply::Nil, Reply::int)),
    ])
}

fn parts(parts: &Parts, kinds: &[Kind]) -> Reply {
    Reply::Map(kinds.iter().map(|kind| (Reply::text(kind.name()), Reply::int(parts[*kind]))).collect())
}

/// The largest topics by memory, then the further ones by disk space.
fn largest_topics(shards: &LocalShards, node: &NodeUsage) -> Reply {
    let mut topics: Vec<TopicUsage> =
        shards.values().flat_map(|shard| shard.largest_topics(LARGEST_TOPICS)).collect();
    topics.iter_mut().for_each(|topic| node.reduce_memory(&mut topic.usage.memory));
    topics.sort_by_cached_key(|topic| Reverse(topic.usage.disk.total()));
    let disk_min_bytes =
        topics.iter().take(LARGEST_TOPICS).next_back().map_or(0, |last| last.usage.disk.total());
    topics.sort_by_cached_key(|topic| Reverse(topic.usage.memory.total()));
    let further =
        topics.iter().skip(LARGEST_TOPICS).filter(|topic| topic.usage.disk.total() >= disk_min_bytes);
    let describe = |topic: &TopicUsage| {
        map([
            ("topic", Reply::Bulk(topic.name.clone())),
            ("memory_usage", parts(&topic.usage.memory, &TOPIC_KINDS)),
            ("disk_usage", parts(&topic.usage.disk, &TOPIC_KINDS)),
        ])
    };
    Reply::Array(
        topics.iter().take(LARGEST_TOPICS).chain(further.take(LARGEST_TOPICS)).map(describe).collect(),
    )
}

pub(super) fn members(
    now: u64,
    meta: &Meta,
    members: &Members,
    shards: &LocalShards,
    reports: &PeerReports,
    router: &Router,
    health: &HealthWatch,
) -> Reply {
    let count = |is_counted: &dyn Fn(&ShardId) -> bool| {
        Reply::int((0..meta.shards).map(ShardId).filter(is_counted).count() as u64)
    };
    let describe = |member: &Member| {
        let node = member.node;
        // Version 0 is the list of the nodes that founded the cluster. It means that this node does
        // not know the present members yet.
        let standing = if members.list().version == 0 { "unknown" } else { member.standing.name() };
        map([
            ("node", Reply::int(node.0)),
            ("client", Reply::text(members.client_address_of(node))),
            ("peer", Reply::text(member.peer_address.as_str())),
            ("standing", Reply::text(standing)),
            ("leads", count(&|id| router.leader(*id) == Some(node))),
            ("holds", count(&|id| reports.holders(*id, shards).contains(&node))),
            (
                "reported_level",
                level(shards.get(ShardId::FIRST).and_then(|first| first.reported_level(node))),
            ),
            ("contact", Reply::text(if health.hears(node) { "ok" } else { "none" })),
            ("stop", ok_unless(health.stop_risk(now, node))),
            ("fault", health.fault(node).map_or(Reply::Nil, Reply::text)),
            (
                "impairment",
                health.impairment(node).map_or(Reply::Nil, |cause| Reply::text(cause.predicate())),
            ),
            ("zone", zone_or_nil(members.zone_of(node))),
        ])
    };
    Reply::Array(members.list().members.iter().map(describe).collect())
}

/// Adds the field `warnings` to each row of MEMBERS.
pub(super) fn with_warnings(mut list: Reply, members: &Members, warnings: &NodeWarnings) -> Reply {
    let Reply::Array(rows) = &mut list else { return list };
    for (row, member) in rows.iter_mut().zip(&members.list().members) {
        let own = warnings.of(member.node).iter();
        let own = own.map(|(cause, text)| {
            map([("cause", Reply::text(cause.name())), ("text", Reply::text(text.as_str()))])
        });
        if let Reply::Map(fields) = row {
            fields.push((Reply::text("warnings"), Reply::Array(own.collect())));
        }
    }
    list
}

pub(super) fn leader(members: &Members, router: &Router) -> Reply {
    router.leader(ShardId::FIRST).map_or(Reply::Nil, |leader| {
        Reply::Array([Reply::int(leader.0), Reply::text(members.client_address_of(leader))].into())
    })
}

pub(super) fn shards(
    meta: &Meta,
    members: &Members,
    shards: &LocalShards,
    reports: &PeerReports,
    router: &Router,
    health: &HealthWatch,
) -> Reply {
    let lag =
        |replica: &ReplicaHealth| Reply::Array([replica.node.0, replica.lag_entries].map(Reply::int).into());
    let learners = |shard: &Shard| {
        let conf = shard.consensus().conf();
        let new = conf.voters.iter().filter(|voter| conf.is_joint() && !conf.outgoing.contains(voter));
        nodes(conf.learners.iter().chain(new).map(|replica| replica.node))
    };
    let describe = |id: ShardId| {
        map([
            ("shard", Reply::int(id.0.into())),
            ("leader", node_or_nil(router.leader(id))),
            ("replicas", nodes(reports.holders(id, shards))),
            ("target", nodes(members.placement().voters(id).iter().copied())),
            ("lag", Reply::Array(health.replicas(id).iter().map(lag).collect())),
            ("chosen_leader", node_or_nil(members.list().placement.chosen_leaders.get(&id).copied())),
            ("learners", shards.get(id).map_or(Reply::Nil, learners)),
            ("spread_target", nodes(members.spread_placement().voters(id).iter().copied())),
        ])
    };
    Reply::Array((0..meta.shards).map(ShardId).map(describe).collect())
}

pub(super) fn snapshots(shards: &LocalShards) -> Reply {
    let describe = |(id, shard): (ShardId, &Shard)| {
        let SnapshotReport { at, time, bytes } = shard.snapshot_report()?;
        Some(Reply::Array([u64::from(id.0), at.0, at.1, time, bytes].map(Reply::int).into()))
    };
    Reply::Array(shards.iter().filter_map(describe).collect())
}

fn node_or_nil(node: Option<NodeId>) -> Reply {
    node.map_or(Reply::Nil, |node| Reply::int(node.0))
}

fn zone_or_nil(zone: Option<&Zone>) -> Reply {
    zone.map_or(Reply::Nil, |zone| Reply::text(zone.as_str()))
}

fn nodes(nodes: impl IntoIterator<Item = NodeId>) -> Reply {
    Reply::Array(nodes.into_iter().map(|node| Reply::int(node.0)).collect())
}

fn ok_unless(reason: Option<impl core::fmt::Display>) -> Reply {
    Reply::text(reason.map_or_else(|| "ok".into(), |reason| format!("no: {reason}")))
}

fn fullness(is_full: bool) -> Reply {
    Reply::text(if is_full { "full" } else { "ok" })
}

fn level(level: Option<FeatureLevel>) -> Reply {
    level.map_or(Reply::Nil, |level| Reply::int(level.0.into()))
}

fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}
