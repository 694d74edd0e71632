//! Replies to commands about the node and the cluster: STATUS, MEMBERS, LEADER, SHARDS, SNAPSHOT
//! LIST.
//!
//! The replies contain only what this node knows. Another node may have newer information.

use alloc::format;
use alloc::vec::Vec;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::members::{Member, MemberStanding};
use quorate_protocol::reply::Reply;

use super::{Engine, ShardReport};
use crate::effect::NodeCommand;
use crate::shard::{Shard, SnapshotReport};

impl Engine {
    /// The status of every shard of which this node holds a replica.
    #[must_use]
    pub fn report(&self) -> Vec<ShardReport> {
        let report = |(&id, shard): (&ShardId, &Shard)| ShardReport {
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
        };
        self.shards.iter().map(report).collect()
    }

    /// Returns true if this node leads shard 0.
    #[must_use]
    pub fn leads_first_shard(&self) -> bool {
        self.shards.get(&ShardId(0)).is_some_and(|shard| shard.leading().is_some())
    }

    /// Returns the standing of a member, as far as this node knows: for example, that it is leaving
    /// the cluster.
    #[must_use]
    pub fn standing_of(&self, node: NodeId) -> Option<MemberStanding> {
        self.members.standing(node)
    }

    /// Returns the size of the log entries that the local replica of a shard holds in memory, in
    /// bytes.
    #[must_use]
    pub fn log_bytes(&self, shard: ShardId) -> usize {
        self.shards.get(&shard).map_or(0, |shard| shard.consensus().log_bytes())
    }

    /// Returns the reply to a command that this node can answer from its own data. `None` for
    /// SNAPSHOT and SNAPSHOT READ, which need the leaders of the shards or the disk.
    pub(super) fn view(&self, ask: &NodeCommand) -> Option<Reply> {
        Some(match ask {
            NodeCommand::Status => self.status(),
            NodeCommand::Members => self.members(),
            NodeCommand::Leader => self.router.leader(ShardId(0)).map_or(Reply::Nil, |leader| {
                Reply::Array([Reply::int(leader.0), self.address_of(leader)].into())
            }),
            NodeCommand::Shards => self.shards(),
            NodeCommand::Snapshots => self.snapshots(),
            NodeCommand::Snapshot | NodeCommand::SnapshotRead(_) => return None,
        })
    }

    fn snapshots(&self) -> Reply {
        let row = |(id, shard): (&ShardId, &Shard)| {
            let SnapshotReport { at, time, bytes } = shard.snapshot_report()?;
            Some(Reply::Array([u64::from(id.0), at.0, at.1, time, bytes].map(Reply::int).into()))
        };
        Reply::Array(self.shards.iter().filter_map(row).collect())
    }

    fn address_of(&self, node: NodeId) -> Reply {
        let known = self.members.get(node).map(|member| member.client_address.as_str()).unwrap_or_default();
        Reply::text(if known.is_empty() && node == self.me { &self.client_address } else { known })
    }

    fn status(&self) -> Reply {
        let shard = |r: ShardReport| {
            let differing = self.divergence.replicas().filter(|(shard, _)| *shard == r.shard);
            let shortage = self.shards.get(&r.shard).and_then(|shard| shard.resources().shortage());
            let fields = [
                ("shard", Reply::int(u64::from(r.shard.0))),
                ("role", Reply::text(r.role.word())),
                ("term", Reply::int(r.term)),
                ("leader", r.leader.map_or(Reply::Nil, |node| Reply::int(node.0))),
                ("commit", Reply::int(r.commit)),
                ("applied", Reply::int(r.applied)),
                ("digest", Reply::text(format!("{:016x}", r.digest))),
                ("snapshot", Reply::int(r.snapshot)),
                ("level", level(Some(r.level))),
                ("differs_from", Reply::Array(differing.map(|(_, node)| Reply::int(node.0)).collect())),
                ("writes", Reply::text(shortage.map_or_else(|| "ok".into(), |why| format!("no: {why}")))),
            ];
            map(fields)
        };
        let system = self.shards.get(&ShardId(0));
        map([
            ("node", Reply::int(self.me.0)),
            ("cluster", Reply::text(format!("{:016x}", self.meta.cluster.0))),
            ("boot", Reply::int(self.meta.boot.0)),
            ("role", Reply::text(system.map_or("none", |shard| shard.role().word()))),
            ("level", level(Some(self.feature_level()))),
            ("session", Reply::text(if self.has_sessions() { "open" } else { "none" })),
            ("stop", Reply::text(self.stop_risk.map_or_else(|| "ok".into(), |risk| format!("no: {risk}")))),
            (
                "lost",
                Reply::Array(self.replicas.lost_here().map(|shard| Reply::int(shard.0.into())).collect()),
            ),
            ("shards", Reply::Array(self.report().into_iter().map(shard).collect())),
            ("reported_level", level(self.reported_level())),
            ("disk", fullness(self.resources.disk.is_full())),
            ("memory", fullness(self.resources.memory.free_bytes == 0)),
        ])
    }

    fn members(&self) -> Reply {
        let row = |member: &Member| {
            // Version 0 is the list of the nodes that founded the cluster. It means that this node
            // does not know the present members yet.
            let standing = if self.members.version == 0 { "unknown" } else { member.standing.word() };
            map([
                ("node", Reply::int(member.node.0)),
                ("client", self.address_of(member.node)),
                ("peer", Reply::text(member.peer_address.as_str())),
                ("standing", Reply::text(standing)),
                ("leads", Reply::int(self.led_by(member.node))),
                ("holds", Reply::int(self.held_by(member.node))),
                ("reported_level", level(self.level_of(member.node))),
            ])
        };
        Reply::Array(self.members.members.iter().map(row).collect())
    }

    /// The number of shards of which a node holds a replica, as far as this node knows.
    fn held_by(&self, node: NodeId) -> u64 {
        (0..self.meta.shards).filter(|&shard| self.replicas_of(ShardId(shard)).contains(&node)).count() as u64
    }

    fn led_by(&self, node: NodeId) -> u64 {
        (0..self.meta.shards).filter(|&shard| self.router.leader(ShardId(shard)) == Some(node)).count() as u64
    }

    fn shards(&self) -> Reply {
        let shard = |shard: u16| {
            let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| Reply::int(node.0)).collect();
            map([
                ("shard", Reply::int(u64::from(shard))),
                ("leader", self.router.leader(ShardId(shard)).map_or(Reply::Nil, |node| Reply::int(node.0))),
                ("replicas", Reply::Array(ids(self.replicas_of(ShardId(shard))))),
                ("target", Reply::Array(ids(self.ring.voters(ShardId(shard))))),
            ])
        };
        Reply::Array((0..self.meta.shards).map(shard).collect())
    }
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
