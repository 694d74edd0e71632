//! Determines if all shards would go on after the loss of any one zone.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

use quorate_protocol::health::{Impairment, ReplicaHealth};
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::placement::Zone;

use super::reach::CurrentReports;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::engine::members::Members;

/// Why the loss of a zone might stop a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ZoneRisk {
    NoZone(NodeId),
    NoLeader(ShardId),
    /// The reports of leaders do not say which replicas of a moving shard vote.
    Moving(ShardId),
    /// If a replica outside of the zone is impaired, it follows.
    NoMajority(ShardId, Zone, Option<(NodeId, Impairment)>),
}

impl fmt::Display for ZoneRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoZone(node) => write!(f, "node {} has no zone", node.0),
            Self::NoLeader(shard) => write!(f, "shard {} has no known leader", shard.0),
            Self::Moving(shard) => write!(f, "the replicas of shard {} are moving", shard.0),
            Self::NoMajority(shard, zone, cause) => {
                write!(f, "shard {} would have no majority without zone {zone}", shard.0)?;
                cause.map_or(Ok(()), |(node, cause)| write!(f, ": node {} {}", node.0, cause.predicate()))
            }
        }
    }
}

pub(super) struct ZoneCheck<'a> {
    pub(super) members: &'a Members,
    pub(super) reports: &'a CurrentReports<'a>,
    pub(super) bug: ActiveBug,
}

impl ZoneCheck<'_> {
    /// Takes the replicas of all shards, as their leaders report them. Returns `None` if no node is
    /// known to have a zone.
    pub(super) fn run<'a>(
        &self,
        mut shards: impl Iterator<Item = (ShardId, &'a [ReplicaHealth])>,
    ) -> Option<Result<(), ZoneRisk>> {
        let list = self.members.list();
        if list.placement.zones.is_empty() && self.members.own_zone().is_none() {
            return None;
        }
        Some(match list.active().find(|node| self.members.zone_of(*node).is_none()) {
            _ if list.version == 0 => Err(ZoneRisk::NoLeader(ShardId::FIRST)),
            Some(node) => Err(ZoneRisk::NoZone(node)),
            None => shards.try_for_each(|(id, replicas)| self.check_shard(id, replicas)),
        })
    }

    fn check_shard(&self, id: ShardId, replicas: &[ReplicaHealth]) -> Result<(), ZoneRisk> {
        let wanted = self.members.placement().voters(id);
        if replicas.is_empty() {
            return Err(ZoneRisk::NoLeader(id));
        }
        if replicas.len() != wanted.len() || replicas.iter().any(|replica| !wanted.contains(&replica.node)) {
            return Err(ZoneRisk::Moving(id));
        }
        let majority = if self.bug.is(Bug::ZoneLossNeedsNoMajority) { 1 } else { replicas.len() / 2 + 1 };
        for zone in wanted.iter().filter_map(|node| self.members.zone_of(*node)).collect::<BTreeSet<_>>() {
            let rest = replicas.iter().filter(|replica| self.members.zone_of(replica.node) != Some(zone));
            let (well, impaired): (Vec<&ReplicaHealth>, _) =
                rest.partition(|replica| replica.impairment.is_none());
            let could_lead = |leader: &&ReplicaHealth| {
                well.iter().filter(|other| self.reports.are_in_contact(leader.node, other.node)).count()
                    >= majority
            };
            if !well.iter().any(could_lead) {
                let cause = impaired.iter().find_map(|replica| Some((replica.node, replica.impairment?)));
                return Err(ZoneRisk::NoMajority(id, zone.clone(), cause));
            }
        }
        Ok(())
    }
}
