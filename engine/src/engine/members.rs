//! This node's copy of the member list.
//!
//! Shard 0 holds the list. A node with a replica of shard 0 reads each change from this replica.
//! All other nodes get the list from such nodes: each node reports the version of its list to all
//! others, and a node with a replica of shard 0 replies with its own list if its version is newer.
//!
//! Invariants:
//! - The version of the list never decreases, also not after a restart, because the journal stores
//!   each new list.
//! - The list may be out of date. So it only helps to find nodes, to route requests, to place
//!   replicas and to compare settings. All other decisions about members are commands
//!   in the log of shard 0.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::OnceCell;

use quorate_protocol::id::{Index, NodeId, ShardId};
use quorate_protocol::members::{Member, MemberList, MemberStanding};
use quorate_protocol::op::MemberAdd;
use quorate_protocol::peer::{RaftFrame, Work};
use quorate_protocol::placement::Zone;
use quorate_protocol::spread::Spread;

use super::config::Config;
use super::shared_settings::MemberSettings;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects};
use crate::journal::Meta;
use crate::placement::{Placement, Ring};
use crate::router::{InternalRequest, Router};
use crate::spread::{Planner, advice};

pub(super) struct Members {
    me: NodeId,
    list: MemberList,
    is_unwritten: bool,
    /// The version that the leader of shard 0 has last reported.
    leader_version: Option<Index>,
    placement: Placement,
    /// What MEMBER SPREAD would do. It is computed when a client first asks.
    preview: OnceCell<Placement>,
    settings: MemberSettings,
    shard_count: u16,
    own_zone: Option<Zone>,
    bug: ActiveBug,
    /// All other members, and the nodes that have sent a frame since the list last changed.
    peers: BTreeSet<NodeId>,
    /// The addresses of this node, until the list has them.
    client_address: String,
    new_peer_address: Option<String>,
}

impl Members {
    /// Without a stored list, the founders count as the members.
    pub(super) fn new(stored: Option<MemberList>, meta: &Meta, config: &Config) -> Self {
        let list = stored.unwrap_or_else(|| founders(meta));
        Self {
            me: meta.node,
            is_unwritten: false,
            leader_version: None,
            placement: placement(&list, meta.shards, config.bug),
            preview: OnceCell::new(),
            settings: MemberSettings::new(
                meta.node,
                meta.shards,
                config.shared_settings(),
                &list,
                config.bug,
            ),
            shard_count: meta.shards,
            own_zone: config.zone.clone(),
            bug: config.bug,
            peers: others(&list, meta.node),
            list,
            client_address: config.client_address.clone(),
            new_peer_address: config.new_peer_address.clone(),
        }
    }

    pub(super) fn list(&self) -> &MemberList {
        &self.list
    }

    pub(super) fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Returns the placement that the cluster has after MEMBER SPREAD.
    pub(super) fn spread_placement(&self) -> &Placement {
        self.preview.get_or_init(|| plan(&self.list, Some(&self.placement.0), self.shard_count, self.bug))
    }

    pub(super) fn spread_advice(&self) -> Option<String> {
        advice(&Vec::from_iter(self.list.active()), &self.placement.0, &self.spread_placement().0)
    }

    /// Returns true if a new member has yet to say in which zone it is. It reports its settings
    /// after its zone.
    pub(super) fn awaits_zone(&self, node: NodeId) -> bool {
        self.list.placement.uses_zones
            && self.zone_of(node).is_none()
            && !self.list.settings.contains_key(&node)
    }

    /// Returns the request by which the leader of shard 0 stores a new plan. A plan replaces the
    /// stored one only when its moves have finished. Otherwise the plan after a MEMBER CANCEL would
    /// start from moves that never happened, and that may not fit.
    pub(super) fn unstored_plan(&self, is_in_place: impl FnOnce() -> bool) -> Option<Work> {
        let stored = self.list.spread.as_ref().filter(|spread| !spread.is_current)?;
        let is_due = stored.voters.is_empty() || is_in_place() || self.bug.is(Bug::UnfinishedSpreadStored);
        if !is_due || self.list.active().any(|node| self.awaits_zone(node)) {
            return None;
        }
        Some(Work::SetSpread(Box::new(Spread {
            revision: stored.revision,
            is_current: true,
            voters: self.placement.0.clone(),
        })))
    }

    /// Returns the zone with which this node was started.
    pub(super) fn own_zone(&self) -> Option<&Zone> {
        self.own_zone.as_ref()
    }

    pub(super) fn zone_of(&self, node: NodeId) -> Option<&Zone> {
        self.list.placement.zones.get(&node)
    }

    pub(super) fn settings(&self) -> &MemberSettings {
        &self.settings
    }

    /// Returns the request for shard 0, if it must be told the zone or the settings of this node.
    pub(super) fn announcement(&self) -> Option<Work> {
        let is_zone_outdated = self.list.get(self.me).is_some() && self.zone_of(self.me) != self.own_zone();
        let zone = is_zone_outdated.then(|| Work::SetZone((self.me, self.own_zone.clone())));
        zone.or_else(|| self.settings.announcement(&self.list))
    }

    /// Returns the nodes that get the regular reports of this node.
    pub(super) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().copied()
    }

    pub(super) fn add_peer(&mut self, node: NodeId) {
        self.peers.insert(node);
    }

    /// Returns the present life of a member. Its replicas of earlier lives are lost.
    pub(super) fn life_of(&self, node: NodeId) -> u32 {
        self.list.get(node).map_or(0, |member| member.life)
    }

    pub(super) fn client_address_of(&self, node: NodeId) -> &str {
        let listed = self.list.get(node).map(|member| member.client_address.as_str()).unwrap_or_default();
        if listed.is_empty() && node == self.me { &self.client_address } else { listed }
    }

    pub(super) fn note_version_of_leader(&mut self, version: Index) {
        self.leader_version = Some(version);
    }

    /// Returns true if the list is as new as that of the leader of shard 0, by its last report.
    pub(super) fn has_list_of_leader(&self) -> bool {
        self.leader_version.is_some_and(|version| version <= self.list.version)
    }

    /// Replaces the list, unless `list` is older.
    pub(super) fn update(&mut self, list: MemberList, fx: &mut Effects) {
        if list.version <= self.list.version {
            return;
        }
        let before = core::mem::replace(&mut self.list, list);
        self.settings.update(&self.list, fx);
        if (MemberList { version: self.list.version, ..before }) == self.list {
            return;
        }
        self.is_unwritten = true;
        self.placement = placement(&self.list, self.shard_count, self.bug);
        self.preview.take();
        self.peers = others(&self.list, self.me);
        fx.push(Effect::Members(self.list.clone()));
    }

    /// Returns the list if it has changed since the last call.
    pub(super) fn take_unwritten(&mut self) -> Option<MemberList> {
        core::mem::take(&mut self.is_unwritten).then(|| self.list.clone())
    }

    /// Makes the node write its stored list once more, which tests the disk and changes nothing.
    pub(super) fn write_again(&mut self) {
        self.is_unwritten |= self.list.version > 0;
    }

    /// Sends the list to a node that has reported `version`, if that is older.
    pub(super) fn send_if_newer(&self, to: NodeId, version: Index, fx: &mut Effects) {
        if version < self.list.version {
            let members = Some(self.list.clone());
            fx.push(Effect::Raft { to, frame: RaftFrame { members, ..RaftFrame::default() } });
        }
    }

    /// If this node has moved, asks shard 0 to store the new address.
    pub(super) fn announce_move(&mut self, now: u64, router: &mut Router) {
        let Some(address) = &self.new_peer_address else { return };
        if self.list.get(self.me).is_some_and(|member| member.peer_address == *address) {
            self.new_peer_address = None;
        } else if router.has_no_internal_request() {
            let work = Work::Move(MemberAdd { node: self.me, peer_address: address.clone() });
            router.request_internally(now, ShardId::FIRST, work, InternalRequest::Move);
        }
    }
}

fn founders(meta: &Meta) -> MemberList {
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

/// Until shard 0 has stored a plan, each node computes it. So the targets always fit the members,
/// and `quorate member add --wait` cannot mistake old targets for finished moves.
fn placement(list: &MemberList, shard_count: u16, bug: ActiveBug) -> Placement {
    let Some(spread) = &list.spread else { return by_ring(list, shard_count, bug) };
    match Some(&spread.voters[..]).filter(|voters| voters.len() == usize::from(shard_count)) {
        Some(voters) if spread.is_current || bug.is(Bug::SpreadNotRenewed) => Placement(voters.to_vec()),
        stored => plan(list, stored, shard_count, bug),
    }
}

fn plan(list: &MemberList, present: Option<&[Vec<NodeId>]>, shard_count: u16, bug: ActiveBug) -> Placement {
    let Placement(by_ring) = &by_ring(list, shard_count, bug);
    let planner = Planner { nodes: &Vec::from_iter(list.active()), rules: &list.placement, by_ring };
    Placement(planner.plan(present.unwrap_or(by_ring)))
}

fn by_ring(list: &MemberList, shard_count: u16, bug: ActiveBug) -> Placement {
    let mut rules = list.placement.clone();
    rules.uses_zones &= !bug.is(Bug::ZonesIgnored);
    Placement::new(&Ring::new(list.active()), &rules, shard_count)
}

fn others(list: &MemberList, me: NodeId) -> BTreeSet<NodeId> {
    list.members.iter().map(|member| member.node).filter(|node| *node != me).collect()
}
