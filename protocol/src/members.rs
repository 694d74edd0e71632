//! The list of the cluster's members. Every node has a copy.
//!
//! Shard 0 decides who is a member. Nodes use their copies of the list only to find each other, to
//! route requests, to place replicas and to compare their settings.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::database::DatabaseSet;
use crate::feature_level::{FeatureLevel, LevelChange};
use crate::id::{Identity, Index, NodeId};
use crate::limits::{ADDRESS_MAX, NODES_EVER_MAX, NODES_MAX, RETIRED_MAX};
use crate::placement::{PlacementRules, put_by_node, take_by_node};
use crate::spread::Spread;
use crate::wire::{Malformed, Wire};
use crate::{wire_enum, wire_struct};

wire_enum! {
    /// The state of a member. `engine/src/state/member_list.rs` has a diagram of the transitions.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum MemberStanding {
        /// The member holds its share of the shards' replicas.
        Active = 0,
        /// The member's replicas move to other nodes, but it stays a member.
        Draining = 1,
        /// The member's replicas move to other nodes. After that, the member is removed.
        Leaving = 2,
        /// The member was removed.
        Gone = 3,
        /// The member holds no replicas any more. Its session, by which the cluster knows that the
        /// node is alive, is no longer renewed. When the session has ended, the member is removed.
        Closing = 4,
    }
}

impl MemberStanding {
    /// Returns true if the member is being removed.
    #[must_use]
    pub fn is_leaving(self) -> bool {
        matches!(self, Self::Leaving | Self::Closing)
    }

    /// The state as a word, as MEMBERS shows it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Leaving => "leaving",
            Self::Closing => "closing",
            Self::Gone => "gone",
        }
    }
}

wire_struct! {
    /// A member of the cluster.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Member {
        /// The node.
        pub node: NodeId,
        /// The identity of the member's data directory. `None` until the node has started for the
        /// first time and opened its first session. Other nodes reject a connection from a node
        /// with the same ID but another data directory.
        pub identity: Option<Identity>,
        /// Counts how often the node has started again without its earlier data: because it was
        /// removed and added again, or because it has lost its replicas. The number distinguishes
        /// the new replicas of the node from the old ones.
        pub life: u32,
        /// The state of the member.
        pub standing: MemberStanding,
        /// The node's address for clients. Empty until the node has started for the first time and
        /// opened its first session.
        pub client_address: String,
        /// The node's address for other nodes.
        pub peer_address: String,
    }
}

wire_struct! {
    /// The settings of a node that should be the same on all members.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct SharedSettings {
        /// `--store-max-memory`.
        pub store_max_bytes: u64,
        /// `--store-evict-databases`; empty with `--store-eviction none`.
        pub evictable: DatabaseSet,
        /// `--lease-reads`.
        pub lease_reads: bool,
        /// `--min-election-timeout`.
        pub election_timeout_min_us: u64,
    }
}

/// The members of the cluster, as they are after a certain entry of shard 0's log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberList {
    /// The index in shard 0's log up to which the list contains all changes. A list with a
    /// higher index is newer. 0 means that the node does not know the present members yet. The
    /// list then contains the nodes with which the cluster was created.
    pub version: Index,
    /// The cluster's feature level.
    pub level: FeatureLevel,
    /// The members, in ID order.
    pub members: Vec<Member>,
    /// The nodes that were removed. Each comes with its last life number, which counts how
    /// often the node has started again without its earlier data. Other nodes do not connect to
    /// a removed node, and reject its connections.
    pub removed: Vec<(NodeId, u32)>,
    /// The data directories of removed members. Other nodes reject a connection from a node
    /// with such a directory, even if the node is a member again.
    pub retired: Vec<Identity>,
    /// The zones and the chosen leaders.
    pub placement: PlacementRules,
    /// The settings with which each member has last run, if it has reported them.
    pub settings: BTreeMap<NodeId, SharedSettings>,
    /// `None` until MEMBER SPREAD is used.
    pub spread: Option<Spread>,
}

/// A list has the form of its level.
impl Wire for MemberList {
    fn put(&self, out: &mut Vec<u8>) {
        (self.version, self.level).put(out);
        self.members.put(out);
        if self.level.has(LevelChange::SettingsCompared) {
            // A life is below `LIVES_MAX`. With four bytes for it, the longest list would not fit
            // its file.
            let short = |&(node, life)| (node, u16::try_from(life).unwrap_or(u16::MAX));
            put_by_node(self.removed.iter().map(short), out);
            put_by_node(self.settings.clone(), out);
            self.placement.put(out);
        } else if self.level.has(LevelChange::Zones) {
            put_by_node(self.removed.iter().copied(), out);
            self.placement.put(out);
        } else {
            self.removed.put(out);
        }
        self.retired.put(out);
        if self.level.has(LevelChange::ShardsSpread) {
            self.spread.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (version, level, members) = (Wire::take(input)?, FeatureLevel::take(input)?, Wire::take(input)?);
        let mut settings = Vec::new();
        let (removed, placement) = if level.has(LevelChange::SettingsCompared) {
            let removed = take_by_node::<u16>(input)?.into_iter().map(|(node, life)| (node, life.into()));
            settings = take_by_node(input)?;
            (removed.collect(), Wire::take(input)?)
        } else if level.has(LevelChange::Zones) {
            (take_by_node(input)?, Wire::take(input)?)
        } else {
            (Wire::take(input)?, PlacementRules::default())
        };
        if !settings.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(Malformed("settings of members out of order"));
        }
        let settings = settings.into_iter().collect();
        let retired = Wire::take(input)?;
        let spread = if level.has(LevelChange::ShardsSpread) { Wire::take(input)? } else { None };
        Ok(Self { version, level, members, removed, retired, placement, settings, spread })
    }
}

impl MemberList {
    /// The maximum length of an encoded list, in bytes. The form of level 3 is the longest.
    pub const BYTES_MAX: usize = {
        let member = 8 + (1 + 16) + 4 + 1 + 2 * (4 + ADDRESS_MAX);
        8 + 2
            + (4 + NODES_MAX * member)
            + (4 + NODES_EVER_MAX * (4 + 4))
            + (4 + RETIRED_MAX * 16)
            + PlacementRules::BYTES_MAX
    };

    /// Returns true if a member has opened a session. Until then, the first leader of shard 0 has
    /// not decided with which feature level the cluster begins.
    #[must_use]
    pub fn is_founded(&self) -> bool {
        self.members.iter().any(|member| member.identity.is_some())
    }

    /// The member with this node id, if there is one.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The members that should hold replicas.
    pub fn active(&self) -> impl Iterator<Item = NodeId> {
        self.members
            .iter()
            .filter(|member| member.standing == MemberStanding::Active)
            .map(|member| member.node)
    }

    /// The state of a present or former member. `None` if the node was never a member.
    #[must_use]
    pub fn standing(&self, node: NodeId) -> Option<MemberStanding> {
        let is_removed = || self.removed.iter().any(|(removed, _)| *removed == node);
        self.get(node).map(|member| member.standing).or_else(|| is_removed().then_some(MemberStanding::Gone))
    }

    /// The approximate memory that the list holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        let addresses = |member: &Member| member.client_address.len() + member.peer_address.len();
        64 + self.members.iter().map(|member| 64 + addresses(member)).sum::<usize>()
            + 16 * (self.removed.len() + self.retired.len() + self.placement.chosen_leaders.len())
            + 96 * self.placement.zones.len()
            + 32 * self.settings.len()
            + 64 * self.spread.as_ref().map_or(0, |spread| spread.voters.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ShardId;
    use crate::limits::{NODE_ID_MAX, SHARDS_MAX};
    use crate::placement::Zone;

    #[test]
    fn the_longest_list_of_each_level_has_at_most_the_maximum_length() {
        let (node, address, zone) =
            (NodeId(NODE_ID_MAX), "a".repeat(ADDRESS_MAX), Zone::parse(&[b'z'; 63]).unwrap());
        let member = Member {
            node,
            identity: Some(Identity(1)),
            life: 1,
            standing: MemberStanding::Active,
            client_address: address.clone(),
            peer_address: address,
        };
        let old = MemberList {
            members: vec![member; NODES_MAX],
            removed: vec![(node, 1); NODES_EVER_MAX],
            retired: vec![Identity(1); RETIRED_MAX],
            ..MemberList::default()
        };
        let placement = PlacementRules {
            zones: (1..).take(NODES_MAX).map(|id| (NodeId(id), zone.clone())).collect(),
            uses_zones: true,
            leader_zone: Some(zone),
            chosen_leaders: (0..SHARDS_MAX).map(|id| (ShardId(id), node)).collect(),
        };
        let with_zones = MemberList { level: LevelChange::Zones.level(), placement, ..old.clone() };
        let settings = (1..).take(NODES_MAX).map(|id| (NodeId(id), SharedSettings::default())).collect();
        let voters = |shard| {
            (0..if shard == 0 { 5 } else { 3 })
                .map(|at| NodeId(NODE_ID_MAX - (shard + at) % NODES_MAX as u64))
                .collect()
        };
        let spread =
            Some(Spread { voters: (0..u64::from(SHARDS_MAX)).map(voters).collect(), ..Spread::default() });
        let newest = MemberList { level: FeatureLevel::NEWEST, settings, spread, ..with_zones.clone() };
        for list in [old, with_zones, newest] {
            assert!(list.to_wire().len() <= MemberList::BYTES_MAX);
            assert_eq!(MemberList::from_wire(list.to_wire()), Ok(list));
        }
    }
}
