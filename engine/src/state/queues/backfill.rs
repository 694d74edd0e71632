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
use quorate_protocol::op::Op;

use super::Queues;
use super::rows::{Backfill, Delivery, DeliveryKey, GroupNumber, MessageState, Stage, TopicNumber};
use crate::state::outcome::Ctx;
use crate::state::work_budget::WorkBudget;

/// One unit of `WorkBudget` pays for this many pairs of a message and a group.
const EXAMINED_PER_UNIT: usize = 16;

impl Queues {
    /// Returns true if the backfill is complete already.
    pub(super) fn start_backfill(&mut self, ctx: &Ctx, topic: TopicNumber, group: GroupNumber) -> bool {
        let backfill = Backfill {
            group,
            next: self.backlogs.of(topic).last_purged() + 1,
            last: self.counters.last_id(ctx),
        };
        let has_steps = ctx.level.has(LevelChange::QueueLimitsRaised);
        let mut budget = if has_steps { WorkBudget::of_command() } else { WorkBudget::endless() };
        self.advance_backfill(ctx, topic, backfill, &mut budget)
    }

    pub(super) fn continue_backfills(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        while let Some((&topic, &backfill)) = self.backfills.first().filter(|_| budget.has_units()) {
            if self.advance_backfill(ctx, topic, backfill, budget) {
                self.backfills.remove(&topic);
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
                let groups = self.groups.of_topic(topic);
                let firsts =
                    groups.iter().filter_map(|group| self.deliveries.rows_from(*group, backfill.next).next());
                let Some(id) = firsts.map(|(id, _)| id).min().filter(|id| *id <= backfill.last) else {
                    return true;
                };
                if !parts.take(groups.len()) {
                    self.backfills.insert(topic, backfill);
                    return false;
                }
                self.copy_row(ctx, topic, (backfill.group, id));
                backfill.next = id + 1;
            }
        })
    }

    /// Must be called before a group gives up a message that other groups may still need.
    pub(super) fn backfill_early(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if let Some(group) = self.group_awaiting(topic, id) {
            self.copy_row(ctx, topic, (group, id));
        }
    }

    /// The group whose backfill will still come to a message of this topic.
    pub(super) fn group_awaiting(&self, topic: TopicNumber, id: u64) -> Option<GroupNumber> {
        let Backfill { group, next, last } = *self.backfills.get(&topic)?;
        ((next..=last).contains(&id) && self.needs_copy(topic, (group, id))).then_some(group)
    }

    /// A message that REDRIVE has returned belongs to one group only.
    fn needs_copy(&self, topic: TopicNumber, key @ (_, id): DeliveryKey) -> bool {
        !self.backlogs.of(topic).main().contains(&id)
            && self.backlogs.options(id).is_none_or(|options| !options.is_redriven)
            && !self.deliveries.contains(key)
    }

    /// The copy keeps the delay of a message that the other group has not received yet.
    fn copy_row(&mut self, ctx: &Ctx, topic: TopicNumber, key @ (_, id): DeliveryKey) {
        let source =
            self.groups.of_topic(topic).iter().rev().find_map(|other| self.deliveries.get((*other, id)));
        let Some(row) = source.filter(|_| self.needs_copy(topic, key)) else { return };
        let is_unreceived = row.attempt == 0 && row.lease().is_none();
        let state = if is_unreceived { row.state.clone() } else { MessageState::Ready.beginning(ctx) };
        self.insert_delivery(key, Delivery::new(row.size, row.order(), state));
    }

    pub(super) fn is_backfilling(&self, group: GroupNumber) -> bool {
        !self.backfills.is_empty()
            && self
                .backfills
                .get(&self.groups.get(group).topic)
                .is_some_and(|backfill| backfill.group == group)
    }

    /// Estimates the rows that a command would copy for a new group.
    pub(crate) fn backfill_rows(&self, op: &Op) -> usize {
        match op {
            Op::GroupAdd(op) if op.from_start && self.find_group(&op.topic, op.group.as_ref()).is_err() => {
                self.topics.number(&op.topic).map_or(0, |topic| self.separate_messages(topic))
            }
            _ => 0,
        }
    }

    /// Estimates the rows that the commands in progress will still copy.
    pub(crate) fn remaining_backfill_rows(&self) -> usize {
        if self.backfills.is_empty() && self.topic_commands.is_empty() {
            return 0;
        }
        let running = self.backfills.iter().map(|(topic, backfill)| {
            self.separate_messages(*topic).saturating_sub(self.deliveries.of(backfill.group).unleased_count())
        });
        let waiting = self.topic_commands.iter().map(|(_, command)| match &command.stage {
            Stage::Waiting(op) => self.backfill_rows(op),
            _ => 0,
        });
        running.chain(waiting).sum()
    }

    fn separate_messages(&self, topic: TopicNumber) -> usize {
        let backlog = self.backlogs.of(topic);
        backlog.len().min(backlog.stored() - backlog.main().len())
    }
}
