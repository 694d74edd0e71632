//! Gives the older messages of a topic to a group that was added with FROM START.
//!
//! For the main subqueue, the cursor of the group is enough. Each other message needs a row, which
//! is copied from an older group. There may be millions, so each log entry copies some of them.
//!
//! Invariants:
//! - The group gets the messages that the topic held when the group was added. So before another
//!   group gives up a message, `backfill_early` copies it out of turn.
//! - The group delivers nothing until it has all rows. Otherwise a message could overtake one with
//!   the same key or a higher priority.
//! - Commands on the whole topic wait, so a topic has at most one backfill. After a restore, it
//!   continues without its GROUPADD.

use quorate_protocol::feature_level::LevelChange;

use super::Queues;
use crate::state::outcome::Ctx;
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::topic_work::Backfill;
use crate::state::queues::types::{DeliveryKey, GroupNumber, MessageState, TopicNumber};
use crate::state::work_budget::WorkBudget;

/// One unit of `WorkBudget` pays for this many pairs of a message and a group.
const EXAMINED_PER_UNIT: usize = 16;

impl Queues {
    /// Returns true if the backfill is complete already.
    pub(super) fn start_backfill(&mut self, ctx: &Ctx, topic: TopicNumber, group: GroupNumber) -> bool {
        let backfill = Backfill {
            group,
            next: self.messages.backlog(topic).last_purged() + 1,
            last: self.counters.last_id(ctx),
        };
        let has_slices = ctx.level.has(LevelChange::QueueLimitsRaised);
        let mut budget = if has_slices { WorkBudget::of_command() } else { WorkBudget::endless() };
        self.advance_backfill(ctx, topic, backfill, &mut budget)
    }

    pub(super) fn continue_backfills(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        while let Some((topic, backfill)) = self.topic_work.first_backfill().filter(|_| budget.has_units()) {
            if self.advance_backfill(ctx, topic, backfill, budget) {
                self.topic_work.finish_backfill(topic);
                self.dispatch.wake(backfill.group);
            }
        }
    }

    /// Returns true if no row is left to copy. Otherwise stores the progress.
    fn advance_backfill(
        &mut self,
        ctx: &Ctx,
        topic: TopicNumber,
        mut backfill: Backfill,
        budget: &mut WorkBudget,
    ) -> bool {
        budget.spend_in_parts(EXAMINED_PER_UNIT, |parts| {
            loop {
                let groups = self.topics.groups_of(topic);
                let firsts =
                    groups.iter().filter_map(|group| self.deliveries.rows_from(*group, backfill.next).next());
                let Some(id) = firsts.map(|(id, _)| id).min().filter(|id| *id <= backfill.last) else {
                    return true;
                };
                if !parts.take(groups.len()) {
                    self.topic_work.save_backfill(topic, backfill);
                    return false;
                }
                self.copy_row(ctx, topic, DeliveryKey { group: backfill.group, id });
                backfill.next = id + 1;
            }
        })
    }

    /// Must be called before a group gives up a message that other groups may still need.
    pub(super) fn backfill_early(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if let Some(group) = self.view().group_awaiting(topic, id) {
            self.copy_row(ctx, topic, DeliveryKey { group, id });
        }
    }

    /// The copy keeps the delay of a message that the other group has not received yet.
    fn copy_row(&mut self, ctx: &Ctx, topic: TopicNumber, key: DeliveryKey) {
        let id = key.id;
        let source = self
            .topics
            .groups_of(topic)
            .iter()
            .rev()
            .find_map(|other| self.deliveries.get(DeliveryKey { group: *other, id }));
        let Some(row) = source.filter(|_| self.view().needs_copy(topic, key)) else { return };
        let is_unreceived = row.attempt == 0 && row.lease().is_none();
        let state = if is_unreceived { row.state.clone() } else { MessageState::Ready.beginning(ctx) };
        self.insert_delivery(key, Delivery::new(row.size, row.order(), state));
    }
}
