//! The groups that may be able to deliver a message, and the deliveries of the current log entry.
//! Snapshots contain whole entries, so they need none of this.

use alloc::vec::Vec;

use crate::state::outcome::Ctx;
use crate::state::queues::rows::{DeliverySeq, GroupNumber};

/// A log entry skips at most this many messages that have failed too often or have expired.
const SKIPPED_MAX: usize = 1000;

#[derive(Default)]
pub(crate) struct Dispatch {
    pending: Vec<GroupNumber>,
    /// The index of the log entry to which the counts belong.
    entry: u64,
    delivered: u32,
    skipped: usize,
}

impl Dispatch {
    /// Lets the next `deliver` examine a group, because it may have a message and a consumer.
    pub(crate) fn wake(&mut self, group: GroupNumber) {
        self.pending.push(group);
    }

    pub(crate) fn next_group(&mut self) -> Option<GroupNumber> {
        self.pending.pop()
    }

    /// The number of deliveries in this log entry.
    pub(crate) fn delivered(&mut self, ctx: &Ctx) -> u32 {
        self.enter(ctx);
        self.delivered
    }

    pub(crate) fn next_seq(&mut self, ctx: &Ctx) -> DeliverySeq {
        self.delivered = self.delivered(ctx) + 1;
        DeliverySeq { entry: self.entry, number: self.delivered }
    }

    /// Counts a skipped message. Returns false if this log entry has skipped enough.
    pub(crate) fn try_skip(&mut self, ctx: &Ctx) -> bool {
        self.enter(ctx);
        self.skipped += 1;
        self.skipped <= SKIPPED_MAX
    }

    fn enter(&mut self, ctx: &Ctx) {
        if self.entry != ctx.at.index {
            (self.entry, self.delivered, self.skipped) = (ctx.at.index, 0, 0);
        }
    }
}
