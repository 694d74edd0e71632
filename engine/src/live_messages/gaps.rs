//! Learns that the subscribers of this node may have missed a live message.
//!
//! Only the node of the publisher knows which nodes have not confirmed a message, and it may not
//! reach them. So every node repeats all gaps that it knows in its reports. A node that is cut
//! off gets no report, so it assumes a gap.

use alloc::collections::BTreeMap;

use quorate_protocol::id::{Boot, NodeId};
use quorate_protocol::sentinel::MessageGap;

use crate::deliberate_bugs::{ActiveBug, Bug};

/// While messages keep getting lost, subscribers are closed at this interval.
const CLOSE_INTERVAL_US: u64 = 1_000_000;

pub(crate) struct Gaps {
    me: NodeId,
    boot: Boot,
    bug: ActiveBug,
    /// By `from` and `to`.
    newest: BTreeMap<(NodeId, NodeId), MessageGap>,
    /// Also true from the start until the node first has contact.
    is_cut_off: bool,
    has_missed: bool,
    next_close_us: u64,
}

impl Gaps {
    pub(crate) fn new(me: NodeId, boot: Boot, bug: ActiveBug) -> Self {
        Self { me, boot, bug, newest: BTreeMap::new(), is_cut_off: true, has_missed: false, next_close_us: 0 }
    }

    /// Notes that a node may lack a message. That is this node, if it has dropped one.
    pub(crate) fn add(&mut self, now: u64, to: NodeId) {
        self.merge([&MessageGap { from: self.me, to, version: (self.boot, now) }]);
    }

    /// Notes the gaps in the report of another node.
    pub(crate) fn receive(&mut self, from: NodeId, gaps: &[MessageGap]) {
        let skips_relayed = self.bug.is(Bug::MessageGapsNotRelayed);
        self.merge(gaps.iter().filter(|gap| gap.from == from || !skips_relayed));
    }

    /// Only the loss of contact counts as a miss. Subscribers that return to this node then still
    /// get the messages of its own clients.
    pub(crate) fn set_cut_off(&mut self, is_cut_off: bool) {
        self.has_missed |= is_cut_off && !self.is_cut_off && !self.bug.is(Bug::CutOffSubscribersStay);
        self.is_cut_off = is_cut_off;
    }

    fn merge<'a>(&mut self, gaps: impl IntoIterator<Item = &'a MessageGap>) {
        for gap in gaps {
            if self.newest.get(&(gap.from, gap.to)).is_none_or(|known| known.version < gap.version) {
                self.newest.insert((gap.from, gap.to), *gap);
                self.has_missed |= gap.to == self.me;
            }
        }
    }

    /// The gaps of this node stay. Otherwise a late report of one would look like a new gap.
    pub(crate) fn retain_members(&mut self, others: &[NodeId]) {
        let is_member = |node| node == self.me || others.contains(&node);
        self.newest.retain(|_, gap| gap.to == self.me || (is_member(gap.from) && is_member(gap.to)));
    }

    /// The gaps that other nodes need.
    pub(crate) fn iter(&self) -> impl Iterator<Item = MessageGap> {
        self.newest.values().filter(|gap| gap.to != self.me).copied()
    }

    /// Returns true if the caller must close the subscribers now.
    pub(crate) fn take_miss(&mut self, now: u64) -> bool {
        let is_due = self.has_missed && now >= self.next_close_us;
        if is_due {
            self.has_missed = false;
            self.next_close_us = now + CLOSE_INTERVAL_US;
        }
        is_due
    }
}
