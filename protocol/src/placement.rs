//! What an operator has said about the places of replicas and leaders.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::id::{NodeId, ShardId};
use crate::limits::{NODES_MAX, SHARDS_MAX};
use crate::wire::{Malformed, Wire};
use crate::wire_enum;

/// The longest name of a zone, as for the value of a label in Kubernetes.
const ZONE_BYTES_MAX: usize = 63;

/// The name of a group of nodes that may fail together. It is in lower case, so that two spellings
/// never count as two zones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Zone(String);

impl Zone {
    /// Checks a name.
    ///
    /// # Errors
    /// Says which names are allowed.
    pub fn parse(name: &[u8]) -> Result<Self, &'static str> {
        let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
        let begins_well = name.first().is_some_and(u8::is_ascii_alphanumeric);
        if !begins_well || name.len() > ZONE_BYTES_MAX || !name.iter().all(is_allowed) {
            return Err(
                "a zone has 1 to 63 letters, digits, '-', '_' and '.', and begins with a letter or digit, \
                        as in eu-west-1a",
            );
        }
        Ok(Self(String::from_utf8_lossy(name).to_ascii_lowercase()))
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl core::fmt::Display for Zone {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.fmt(f)
    }
}

impl Wire for Zone {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let name = Bytes::take(input)?;
        Self::parse(&name).ok().filter(|zone| name == zone.0).ok_or(Malformed("invalid name of a zone"))
    }
}

wire_enum! {
    /// The arguments of MEMBER LEAD. Without a shard, they replace all earlier choices.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum LeaderChoice {
        /// A node leads one shard, or all.
        Node(choice: (NodeId, Option<ShardId>)) = 0,
        /// The nodes of a zone lead all shards.
        Zone(zone: Zone) = 1,
        /// Takes back the choice for one shard, or all choices.
        Auto(shard: Option<ShardId>) = 2,
    }
}

/// Together with the active members, this decides which nodes hold and lead each shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementRules {
    /// The members that have a zone.
    pub zones: BTreeMap<NodeId, Zone>,
    /// Becomes true when all active members have a zone, and false when none has. So no replica
    /// moves in vain while the nodes get their zones one by one, and a new member whose zone is not
    /// known yet does not undo the spreading.
    pub uses_zones: bool,
    /// The zone that leads the shards without a chosen leader.
    pub leader_zone: Option<Zone>,
    /// The nodes that MEMBER LEAD has named.
    pub chosen_leaders: BTreeMap<ShardId, NodeId>,
}

impl PlacementRules {
    /// The maximum length of the encoding.
    pub(crate) const BYTES_MAX: usize = {
        let zone = 4 + ZONE_BYTES_MAX;
        (4 + NODES_MAX * (4 + zone)) + 1 + (1 + zone) + (4 + SHARDS_MAX as usize * (4 + 2))
    };
}

impl Wire for PlacementRules {
    fn put(&self, out: &mut Vec<u8>) {
        put_by_node(self.zones.clone(), out);
        self.uses_zones.put(out);
        self.leader_zone.put(out);
        put_by_node(self.chosen_leaders.iter().map(|(shard, node)| (*node, *shard)), out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (zones, uses_zones, leader_zone) = (take_by_node(input)?, Wire::take(input)?, Wire::take(input)?);
        let chosen: Vec<(NodeId, ShardId)> = take_by_node(input)?;
        if !zones.is_sorted_by(|a, b| a.0 < b.0) || !chosen.is_sorted_by(|a, b| a.1 < b.1) {
            return Err(Malformed("rules of placement out of order"));
        }
        let chosen_leaders = chosen.into_iter().map(|(node, shard)| (shard, node)).collect();
        Ok(Self { zones: zones.into_iter().collect(), uses_zones, leader_zone, chosen_leaders })
    }
}

/// Encodes pairs with four bytes for each node ID, so that the longest member list fits its file.
pub(crate) fn put_by_node<T: Wire>(pairs: impl IntoIterator<Item = (NodeId, T)>, out: &mut Vec<u8>) {
    let short = |node: NodeId| u32::try_from(node.0).expect("the ID of a member is at most NODE_ID_MAX");
    pairs.into_iter().map(|(node, value)| (short(node), value)).collect::<Vec<_>>().put(out);
}

pub(crate) fn take_by_node<T: Wire>(input: &mut Bytes) -> Result<Vec<(NodeId, T)>, Malformed> {
    Ok(Vec::<(u32, T)>::take(input)?.into_iter().map(|(node, value)| (NodeId(node.into()), value)).collect())
}
