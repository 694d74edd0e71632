//! The groups that may be able to deliver a message, and the limits for the deliveries of one log
//! entry. Snapshots contain whole entries, so they need none of this.
//!
//! Invariants:
//! - `pending` is empty between two commands.
//! - `delivered`, `delivered_bytes`, `skipped` and `moved_bytes` count only the log entry with the
//!   index `entry`. The first call for a later one resets them.

use alloc::vec::Vec;
use quorate_protocol::feature_level::LevelChange;

use crate::state::outcome::Ctx;
use crate::state::queues::types::{DeliverySeq, GroupNumber};

/// A log entry skips at most this many messages that have failed too often or have expired.
const SKIPPED_MAX: usize = 1000;
/// After a log entry has delivered this many bytes, later entries serve the waiting consumers.
/// After it has made this many bytes dead letters, they continue with the failed messages.
const BODY_BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct Dispatch {
    pending: Vec<GroupNumber>,
    /// The index of the log entry to which the counts belong.
    entry: u64,
    delivered: u32,
    delivered_bytes: usize,
    skipped: usize,
    moved_bytes: usize,
}

impl Dispatch {
    /// Lets the next `deliver` examine a group, because it may have a message and a consumer.
    pub(crate) fn wake(&mut self, group: GroupNumber) {
        self.pending.push(group);
    }

    pub(crate) fn wake_all(&mut self, groups: &[GroupNumber]) {
        self.pending.extend_from_slice(groups);
    }

    pub(crate) fn next_group(&mut self) -> Option<GroupNumber> {
        self.pending.pop()
    }

    /// The number of deliveries in this log entry.
    pub(crate) fn delivered(&mut self, ctx: &Ctx) -> u32 {
        self.enter(ctx);
        self.delivered
    }

    pub(crate) fn next_seq(&mut self, ctx: &Ctx, payload_bytes: u32) -> DeliverySeq {
        self.delivered = self.delivered(ctx) + 1;
        self.delivered_bytes += payload_bytes as usize;
        DeliverySeq { entry: self.entry, number: self.delivered }
    }

    /// Counts a skipped message. Returns false if this log entry has skipped enough.
    pub(crate) fn try_skip(&mut self, ctx: &Ctx) -> bool {
        self.enter(ctx);
        self.skipped += 1;
        self.skipped <= SKIPPED_MAX && self.may_move(ctx)
    }

    pub(crate) fn may_serve(&mut self, ctx: &Ctx) -> bool {
        self.enter(ctx);
        is_within_budget(ctx, self.delivered_bytes)
    }

    /// Counts a new dead letter.
    pub(crate) fn count_moved(&mut self, ctx: &Ctx, payload_bytes: usize) {
        self.enter(ctx);
        self.moved_bytes += payload_bytes;
    }

    pub(crate) fn may_move(&self, ctx: &Ctx) -> bool {
        self.entry != ctx.at.index || is_within_budget(ctx, self.moved_bytes)
    }

    fn enter(&mut self, ctx: &Ctx) {
        if self.entry != ctx.at.index {
            *self =
                Self { pending: core::mem::take(&mut self.pending), entry: ctx.at.index, ..Self::default() };
        }
    }
}

fn is_within_budget(ctx: &Ctx, bytes: usize) -> bool {
    bytes < BODY_BYTES_MAX || !ctx.level.has(LevelChange::MessageBytesBudgeted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_commands::ctx_at;

    #[test]
    fn each_log_entry_has_its_own_limits_and_numbers() {
        let (mut dispatch, first, second) = (Dispatch::default(), ctx_at(1, 0), ctx_at(2, 0));
        dispatch.next_seq(&first, 1);
        assert_eq!(dispatch.next_seq(&first, 8 << 20), DeliverySeq { entry: 1, number: 2 });
        dispatch.count_moved(&first, BODY_BYTES_MAX);
        assert!(!dispatch.may_serve(&first) && !dispatch.may_move(&first));
        dispatch.wake(5);
        assert!(dispatch.may_move(&second) && dispatch.may_serve(&second));
        assert_eq!(dispatch.next_seq(&second, 1), DeliverySeq { entry: 2, number: 1 });
        assert_eq!([dispatch.next_group(), dispatch.next_group()], [Some(5), None]);
    }

    #[test]
    fn a_log_entry_skips_a_limited_number_of_messages() {
        let (mut dispatch, ctx) = (Dispatch::default(), ctx_at(1, 0));
        assert_eq!((0..2 * SKIPPED_MAX).filter(|_| dispatch.try_skip(&ctx)).count(), SKIPPED_MAX);
    }
}
