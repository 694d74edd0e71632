//! Notices the nodes that are silent, that can be reached in one direction only, or that run twice.
//!
//! Each node sends a frame to all others several times a second. So silence shows a fault even
//! while the connections stay open, as those of a frozen process do.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use quorate_protocol::id::{Boot, NodeId, ShardId};
use quorate_protocol::members::MemberList;

use super::alarm::{Alarm, Change};
use crate::effect::{Effect, Effects, Level, Side};
use crate::timing::Timing;

/// A node is silent if no frame of it has arrived for this time.
pub(super) const SILENCE_US: u64 = 1_000_000;
/// The silence is logged when it has lasted this much longer.
const SILENCE_LOG_DELAY_US: u64 = 1_000_000;
/// The time that a node gets to look up an address and to connect.
const CONNECT_US: u64 = 3_000_000;
/// TCP, TLS and the greeting need these.
pub(super) const CONNECT_ROUND_TRIPS: u64 = 4;
/// A refused clone connects again within this time, unless it has ended.
const CLONE_VALID_US: u64 = 3_000_000;

/// A fault that the operator must repair in the settings or in the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The node connects to others, but they cannot connect to it.
    Unreachable,
    /// Two processes claim to be this node.
    Cloned,
}

impl Fault {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Cloned => "cloned",
        }
    }
}

#[derive(Debug, Default)]
struct Contact {
    /// From the node's last greeting.
    boot: Boot,
    heard_until_us: u64,
    has_outgoing_link: bool,
    has_incoming_link: bool,
    /// When a link has last opened or closed, by the real clock. The node may have restarted then.
    link_changed_us: u64,
    /// The shards whose replicas have answered a heartbeat that was sent after that.
    answering: BTreeSet<ShardId>,
    silence: Alarm,
    /// The other node cannot connect to this one.
    no_incoming: Alarm,
    /// This node cannot connect to the other one. The server logs why.
    no_outgoing: Alarm,
}

impl Contact {
    fn is_heard(&self, now: u64) -> bool {
        now < self.heard_until_us
    }

    fn check(
        &mut self,
        now: u64,
        NodeId(node): NodeId,
        own_address: &str,
        connect_us: u64,
        fx: &mut Effects,
    ) {
        let is_heard = self.is_heard(now);
        let lacks_outgoing = is_heard && !self.has_outgoing_link;
        self.no_outgoing.update(now, lacks_outgoing, if lacks_outgoing { connect_us } else { 0 });
        if is_heard {
            let changes = [&mut self.silence, &mut self.no_incoming].map(|alarm| alarm.update(now, false, 0));
            if changes.contains(&Some(Change::Cleared)) {
                fx.push(Effect::Log(Level::Info, format!("node {node} is back: this node hears from it")));
            }
        } else if self.has_outgoing_link && !self.has_incoming_link {
            self.silence.keep();
            if self.no_incoming.update(now, true, connect_us).is_some() {
                let line = format!(
                    "node {node} cannot reach this node at {own_address}, although this node reaches it; check \
                     --peer-advertise, --peer-listen and the firewall, and read the log of node {node}"
                );
                fx.push(Effect::Log(Level::Warn, line));
            }
        } else {
            self.no_incoming.keep();
            if self.silence.update(now, true, SILENCE_LOG_DELAY_US).is_some() {
                fx.push(Effect::Log(Level::Warn, self.describe_silence(node)));
            }
        }
    }

    fn describe_silence(&self, node: u64) -> String {
        let cause = if self.has_incoming_link {
            "its connections are open, so it is frozen or overloaded, or the network drops packets"
        } else {
            "it has no connection to this node, so it is down, cut off or refused"
        };
        format!("node {node} is silent: {cause}")
    }
}

/// The contact of this node with the others.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    pub(super) timing: Timing,
    others: BTreeMap<NodeId, Contact>,
    /// When a second process of a node was last refused. The node may be this one.
    clones: BTreeMap<NodeId, u64>,
}

impl Contacts {
    pub(super) fn note_frame(&mut self, now: u64, from: NodeId) {
        // A lost packet delays the next frame by a round trip.
        self.others.entry(from).or_default().heard_until_us =
            now + self.timing.with_round_trips(SILENCE_US, 1);
    }

    pub(super) fn note_greeting(&mut self, from: NodeId, boot: Boot) {
        self.others.entry(from).or_default().boot = boot;
    }

    /// The nodes that are heard, and have the link on which their clients get messages.
    pub(super) fn served(&self, now: u64) -> impl Iterator<Item = (NodeId, Boot)> {
        let served =
            self.others.iter().filter(move |(_, contact)| contact.is_heard(now) && contact.has_incoming_link);
        served.map(|(node, contact)| (*node, contact.boot))
    }

    pub(super) fn note_heartbeat_answer(&mut self, from: NodeId, shard: ShardId, sent_us: u64) {
        if let Some(contact) = self.others.get_mut(&from).filter(|contact| sent_us > contact.link_changed_us)
        {
            contact.answering.insert(shard);
        }
    }

    /// Returns true if the replica in the present process of a node has answered a heartbeat.
    pub(super) fn has_answered(&self, node: NodeId, shard: ShardId) -> bool {
        self.others.get(&node).is_some_and(|contact| contact.answering.contains(&shard))
    }

    pub(super) fn set_link(&mut self, real_us: u64, peer: NodeId, side: Side, is_open: bool) {
        let contact = self.others.entry(peer).or_default();
        contact.link_changed_us = real_us;
        contact.answering.clear();
        match side {
            Side::Opener => contact.has_outgoing_link = is_open,
            Side::Reached => contact.has_incoming_link = is_open,
        }
    }

    pub(super) fn note_clone(&mut self, now: u64, node: NodeId) {
        self.clones.insert(node, now);
    }

    pub(super) fn is_heard(&self, now: u64, node: NodeId) -> bool {
        self.others.get(&node).is_some_and(|contact| contact.is_heard(now))
    }

    /// Returns true if this node can send requests to another one.
    pub(super) fn is_linked(&self, node: NodeId) -> bool {
        self.others.get(&node).is_some_and(|contact| contact.has_outgoing_link)
    }

    pub(super) fn has_link_from(&self, node: NodeId) -> bool {
        self.others.get(&node).is_some_and(|contact| contact.has_incoming_link)
    }

    pub(super) fn fault(&self, now: u64, me: NodeId, node: NodeId) -> Option<Fault> {
        if self.clones.contains_key(&node) {
            return Some(Fault::Cloned);
        }
        let is_unreachable = if node == me {
            self.others.values().any(|contact| contact.no_incoming.is_raised())
                && !self.others.values().any(|contact| contact.is_heard(now))
        } else {
            self.others.get(&node).is_some_and(|contact| contact.no_outgoing.is_raised())
        };
        is_unreachable.then_some(Fault::Unreachable)
    }

    /// Logs the changes of the contact with each member.
    pub(super) fn check(&mut self, now: u64, me: NodeId, members: &MemberList, fx: &mut Effects) {
        self.clones.retain(|_, at_us| now < *at_us + CLONE_VALID_US);
        self.others.retain(|node, contact| {
            contact.has_outgoing_link || contact.has_incoming_link || members.get(*node).is_some()
        });
        // A node that has joined learns its listed address only from the others.
        let own_address = members.get(me).map_or("its peer address", |member| member.peer_address.as_str());
        let connect_us = self.timing.with_round_trips(CONNECT_US, CONNECT_ROUND_TRIPS);
        for node in members.members.iter().map(|member| member.node).filter(|node| *node != me) {
            self.others.entry(node).or_default().check(now, node, own_address, connect_us, fx);
        }
    }
}
