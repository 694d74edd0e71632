//! Learns that the subscribers of this node may have missed a live message.
//!
//! Only the node of the publisher knows which nodes have not confirmed a message, and it may not
//! reach them. So every node repeats all gaps that it knows in its reports.

use alloc::collections::BTreeMap;

use quorate_protocol::id::{Boot, NodeId};
use quorate_protocol::sentinel::MessageGap;

/// While messages keep getting lost, subscribers are closed at this interval.
const CLOSE_INTERVAL_US: u64 = 1_000_000;

pub(crate) struct Gaps {
    me: NodeId,
    boot: Boot,
    /// By `from` and `to`.
    newest: BTreeMap<(NodeId, NodeId), MessageGap>,
    has_missed: bool,
    next_close_us: u64,
}

impl Gaps {
    pub(super) fn new(me: NodeId, boot: Boot) -> Self {
        Self { me, boot, newest: BTreeMap::new(), has_missed: false, next_close_us: 0 }
    }

    /// Notes that a node may lack a message. That is this node, if it has dropped one.
    pub(crate) fn add(&mut self, now: u64, to: NodeId) {
        self.merge([&MessageGap { from: self.me, to, version: (self.boot, now) }]);
    }

    pub(super) fn merge<'a>(&mut self, gaps: impl IntoIterator<Item = &'a MessageGap>) {
        for gap in gaps {
            if self.newest.get(&(gap.from, gap.to)).is_none_or(|known| known.version < gap.version) {
                self.newest.insert((gap.from, gap.to), *gap);
                self.has_missed |= gap.to == self.me;
            }
        }
    }

    /// The gaps of this node stay. Otherwise a late report of one would look like a new gap.
    pub(super) fn retain_members(&mut self, others: &[NodeId]) {
        let is_member = |node| node == self.me || others.contains(&node);
        self.newest.retain(|_, gap| gap.to == self.me || (is_member(gap.from) && is_member(gap.to)));
    }

    /// The gaps that other nodes need.
    pub(super) fn iter(&self) -> impl Iterator<Item = MessageGap> {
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
