//! Decides what a node with `--sentinel-master` tells the clients of Redis Sentinel, and when they
//! must leave it.
//!
//! The master stays while it is ready, and then the ready node with the lowest id follows. So
//! neither an election nor the return of a node moves the clients. Nodes may reach different sets
//! of others, so all repeat the choice of the leader of shard 0, which every ready node reaches.
//!
//! Safety does not depend on the choice, because every node serves every command.

mod report_sender;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::NodeId;
use quorate_protocol::live_messages::LiveMessage;
use quorate_protocol::sentinel::{AnnouncedNode, Availability, SentinelReport};

use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, Level, SentinelView};
pub(crate) use report_sender::ReportSender;

/// A node that has become ready waits this long for the leader's choice. The leader may lack the
/// setting.
const LEADER_WAIT_US: u64 = 1_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentinelConfig {
    pub master_name: String,
    /// This node.
    pub announced: AnnouncedNode,
}

/// What a node knows about its cluster at a tick.
pub(crate) struct Surroundings {
    /// True if the node reaches a leader of shard 0, and has a session there.
    pub(crate) is_ready: bool,
    pub(crate) is_stopping: bool,
    pub(crate) is_draining: bool,
    /// The leader and the voters of shard 0.
    pub(crate) leader: Option<NodeId>,
    pub(crate) voters: Vec<NodeId>,
    pub(crate) other_members: Vec<NodeId>,
    /// This node, and those whose reports can arrive.
    pub(crate) reached: BTreeSet<NodeId>,
}

impl Surroundings {
    pub(crate) fn availability(&self) -> Availability {
        if !self.is_ready || self.is_stopping {
            Availability::Unavailable
        } else if self.is_draining {
            Availability::Draining
        } else {
            Availability::Ready
        }
    }
}

pub(crate) struct Sentinel {
    bug: ActiveBug,
    view: SentinelView,
    /// The last master that this node has named, also while it names none.
    last_master: Option<AnnouncedNode>,
    ready_since_us: u64,
    /// The newest reports of the reached nodes.
    reports: BTreeMap<NodeId, SentinelReport>,
    /// The nodes whose other name for the master was logged.
    differing: BTreeSet<NodeId>,
}

impl Sentinel {
    pub(crate) fn new(config: SentinelConfig, bug: ActiveBug) -> Self {
        Self {
            bug,
            view: SentinelView {
                master_name: config.master_name,
                me: config.announced,
                is_ready: false,
                master: None,
                others: Vec::new(),
            },
            last_master: None,
            ready_since_us: 0,
            reports: BTreeMap::new(),
            differing: BTreeSet::new(),
        }
    }

    pub(crate) fn view(&self) -> &SentinelView {
        &self.view
    }

    pub(crate) fn receive(&mut self, from: NodeId, report: SentinelReport, fx: &mut Effects) {
        if report.master_name.is_empty() {
            // The node is no Sentinel, and only reports gaps.
            self.reports.remove(&from);
            return;
        }
        if report.master_name != self.view.master_name && self.differing.insert(from) {
            let line = format!(
                "--sentinel-master is {:?} on this node, and {:?} on node {}; give all nodes the same value",
                self.view.master_name, report.master_name, from.0
            );
            fx.push(Effect::Log(Level::Warn, line));
        }
        self.reports.insert(from, report);
    }

    /// Returns the events for the subscribers of this node.
    pub(crate) fn tick(&mut self, now: u64, around: &Surroundings, fx: &mut Effects) -> Vec<LiveMessage> {
        self.reports.retain(|node, _| around.reached.contains(node));
        if !self.view.is_ready {
            self.ready_since_us = now;
        }

        let mut view =
            SentinelView { is_ready: around.is_ready, master: None, others: Vec::new(), ..self.view.clone() };
        if around.is_ready {
            view.master = self.next_master(now, around).cloned();
            view.others = self.reports.values().map(|report| report.sender.clone()).collect();
        }
        self.set_view(view, fx)
    }

    /// Returns false while a node that has just become ready waits for the first reports.
    fn knows_others(&self, now: u64, around: &Surroundings) -> bool {
        let is_known = |node: &NodeId| *node == self.view.me.node || self.reports.contains_key(node);
        now >= self.ready_since_us + LEADER_WAIT_US
            || around.leader.as_ref().is_some_and(is_known) && around.reached.iter().all(is_known)
    }

    /// Returns the master that most nodes name. The answer of this node alone may be old, and a
    /// node can become the leader right after a start or a pause.
    fn present_master(&self) -> Option<&AnnouncedNode> {
        let named =
            || self.reports.values().filter_map(|report| report.master.as_ref()).chain(&self.view.master);
        named().max_by_key(|master| named().filter(|other| other == master).count())
    }

    fn next_master(&self, now: u64, around: &Surroundings) -> Option<&AnnouncedNode> {
        let of_leader = around.leader.and_then(|leader| self.reports.get(&leader)?.master.as_ref());
        if of_leader.is_some() && !self.bug.is(Bug::OwnMasterNamed) {
            return of_leader;
        }
        // A node that is losing its contacts would otherwise call the clients to itself.
        let reached_voters = around.voters.iter().filter(|voter| around.reached.contains(voter));
        let reaches_majority = 2 * reached_voters.count() > around.voters.len();
        let present = self.present_master();
        if !reaches_majority || !self.knows_others(now, around) {
            return present;
        }
        let present = present.filter(|_| !self.bug.is(Bug::ReturningNodeNamed));
        let others = self.reports.values().map(|report| (report.availability, &report.sender));
        others
            .chain([(around.availability(), &self.view.me)])
            .filter(|(availability, _)| *availability != Availability::Unavailable)
            .min_by_key(|(availability, candidate)| {
                (*availability, Some(*candidate) != present, candidate.node)
            })
            .map(|(_, candidate)| candidate)
    }

    /// Passes a changed view to the server, and returns the events about the change.
    fn set_view(&mut self, view: SentinelView, fx: &mut Effects) -> Vec<LiveMessage> {
        if view == self.view {
            return Vec::new();
        }
        let before = core::mem::replace(&mut self.view, view);
        fx.push(Effect::Sentinel(Box::new(self.view.clone())));
        if before.is_ready && !self.view.is_ready {
            let line = "this node is cut off, so it closes its Redis connections and names no master";
            fx.push(Effect::Log(Level::Warn, line.into()));
        }
        let Some(master) = &self.view.master else { return Vec::new() };
        let name = &self.view.master_name;
        let mut events = Vec::new();
        if self.last_master.as_ref() != Some(master) {
            let line = format!("this node names node {} as the master {name}", master.node.0);
            fx.push(Effect::Log(Level::Info, line));
            let old = self.last_master.replace(master.clone());
            // A subscriber may still use a master from before the start of this node, and Jedis
            // does not ask again. So the first master is announced too, as its own predecessor.
            let old_address = address(old.as_ref().unwrap_or(master));
            events.push(event("+switch-master", format!("{name} {old_address} {}", address(master))));
            if old.is_some() {
                // node-redis does not listen to the event above.
                events.push(event("+sdown", format!("master {name} {old_address}")));
            }
        }
        for new in self.view.others.iter().filter(|other| !before.others.contains(other)) {
            let body = format!("sentinel node{} {} @ {name} {}", new.node.0, address(new), address(master));
            events.push(event("+sentinel", body));
        }
        events
    }
}

fn address(node: &AnnouncedNode) -> String {
    format!("{} {}", node.host, node.port)
}

fn event(channel: &'static str, body: String) -> LiveMessage {
    LiveMessage { is_sharded: false, channel: channel.into(), body: body.into() }
}
