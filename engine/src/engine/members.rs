//! This node's copy of the member list.
//!
//! Shard 0 holds the list. A node with a replica of shard 0 reads each change from this replica.
//! All other nodes get the list from such nodes: each node reports the version of its list to all
//! others, and a node with a replica of shard 0 replies with its own list if its version is newer.
//!
//! Invariants:
//! - The version of the list never decreases, also not after a restart, because the journal stores
//!   each new list.
//! - The list may be out of date. So it only helps to find nodes, to route requests and to place
//!   replicas. All other decisions about members are commands in the log of shard 0.

use alloc::collections::BTreeMap;
use alloc::string::String;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{Index, NodeId, ShardId};
use quorate_protocol::members::{Member, MemberList, MemberStanding};
use quorate_protocol::op::MemberAdd;
use quorate_protocol::peer::{RaftFrame, Work};

use super::Engine;
use crate::effect::{Effect, Effects};
use crate::journal::Meta;
use crate::placement::Ring;
use crate::router::InternalRequest;

/// A node that has sent no report for this time is not in contact.
const CONTACT_VALID_US: u64 = 1_000_000;

/// The nodes that reach this node at its address in the member list.
///
/// A new node first uses the address to which it sent its request to join, and changes to the
/// listed one when it gets the list. Its first report of the new list may still use the old
/// connection. So only the second one proves that the listed address works.
#[derive(Debug, Default)]
pub(super) struct Contacts(BTreeMap<NodeId, (u64, bool)>);

impl Contacts {
    /// Records the regular report of a node, and whether that node has the present member list.
    pub(super) fn record_report(&mut self, now: u64, node: NodeId, has_list: bool) {
        if has_list {
            let is_second = self.0.contains_key(&node);
            self.0.insert(node, (now, is_second));
        } else {
            self.0.remove(&node);
        }
    }

    pub(super) fn is_confirmed(&self, now: u64, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|&(heard, is_second)| is_second && now < heard + CONTACT_VALID_US)
    }
}

/// Returns the member list for a node that does not know the present members yet: the nodes that
/// founded the cluster.
#[must_use]
pub(super) fn founders(meta: &Meta) -> MemberList {
    let founder = |(node, peer_address): &(NodeId, String)| Member {
        node: *node,
        identity: None,
        life: 0,
        standing: MemberStanding::Active,
        client_address: String::new(),
        peer_address: peer_address.clone(),
    };
    MemberList { members: meta.founders.iter().map(founder).collect(), ..MemberList::default() }
}

/// Returns the hash ring of the active members, which assigns shards to nodes.
#[must_use]
pub(super) fn ring(list: &MemberList) -> Ring {
    let active = list.members.iter().filter(|member| member.standing == MemberStanding::Active);
    Ring::new(active.map(|member| member.node))
}

impl Engine {
    /// Replaces the member list, unless `list` is older.
    pub(super) fn update_members(&mut self, list: MemberList, fx: &mut Effects) {
        if list.version <= self.members.version {
            return;
        }
        let before = core::mem::replace(&mut self.members, list);
        if (MemberList { version: self.members.version, ..before }) == self.members {
            return;
        }
        self.members_changed = true;
        self.levels.observe(self.members.level);
        self.ring = ring(&self.members);
        self.replicas.set_peers(&self.members, self.me);
        fx.push(Effect::Members(self.members.clone()));
    }

    /// If this node has moved, asks shard 0 to store the new address.
    pub(super) fn announce_move(&mut self, mono: u64) {
        let Some(address) = &self.new_peer_address else { return };
        if self.members.members.iter().any(|member| member.node == self.me && member.peer_address == *address)
        {
            self.new_peer_address = None;
        } else if self.levels.known().has(LevelChange::SoleMemberMoves)
            && self.router.has_no_internal_request()
        {
            let work = Work::Move(MemberAdd { node: self.me, peer_address: address.clone() });
            self.router.request_internally(mono, ShardId::FIRST, work, InternalRequest::Move);
        }
    }

    /// Updates the member list from the local replica of shard 0, if it has changed there.
    pub(super) fn take_own_members(&mut self, fx: &mut Effects) {
        let first = self.shards.get_mut(&ShardId::FIRST);
        if let Some(list) = first.and_then(|shard| shard.take_members()) {
            self.update_members(list, fx);
        }
    }

    /// Sends the member list to the node `to`, if `to` has reported an older `version` of the list.
    /// Only nodes with a replica of shard 0 do this: they are the first to know the members, and
    /// they are few.
    pub(super) fn send_members(&self, to: NodeId, version: Index, fx: &mut Effects) {
        if version < self.members.version && self.shards.contains_key(&ShardId::FIRST) {
            let members = Some(self.members.clone());
            fx.push(Effect::Raft { to, frame: RaftFrame { members, ..RaftFrame::default() } });
        }
    }
}
