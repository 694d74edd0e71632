//! Adds and deletes consumer groups, and deletes all messages of a topic.
//!
//! A group has rows of its own only for some messages: those with a key, a priority or a delay, and
//! those that were delivered. If it has such rows, then PURGE replaces it by a new group with the
//! same name. Otherwise PURGE only moves the group behind the last message.
//!
//! Later log entries do the rest in small steps: they remove the rows of deleted groups, and the
//! messages that no group needs any more (`Sweep`).
//!
//! Invariant: a deleted group needs no message. So a message is deleted as soon as the other groups
//! have settled it, and commands do not take longer while there are many deleted groups.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::ops::RangeInclusive;

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::GROUPS_MAX;
use quorate_protocol::op::{DEFAULT_GROUP, Group as GroupName, GroupAdd};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::tables::{Delivery, GroupNumber, Settings, Stage, State, Sweep, TopicNumber, UsedAttempts};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, EndedSubscription, Outcome, Outcomes, Push, Requester, push_reply};
use crate::state::work_budget::WorkBudget;

/// A new group can get at most this many existing messages that have a key, a priority or a delay,
/// because each of them needs a row of its own. The rows are created in one log entry, which takes
/// about 10 µs for each and delays all other requests.
const COPIED_MAX: usize = 20_000;

impl Queues {
    /// Applies GROUPADD: creates a consumer group.
    pub(super) fn add_consumer_group(
        &mut self,
        ctx: &Ctx,
        asker: &Requester,
        op: GroupAdd,
        out: &mut Outcomes,
    ) {
        let reply = match self.check_new_group(ctx, &op) {
            Ok(true) => {
                self.create_group(ctx, &op);
                Reply::OK
            }
            Ok(false) => Reply::OK,
            Err(text) => Reply::error(Code::Err, text),
        };
        push_reply(out, *asker, reply);
        self.deliver(ctx, out);
    }

    /// Checks that GROUPADD may create the group. Returns false if the group exists already.
    fn check_new_group(&self, ctx: &Ctx, op: &GroupAdd) -> Result<bool, String> {
        self.check_topic_limit(ctx, &op.topic)?;
        if matches!(self.find_group(&op.topic, op.group.as_ref()), Ok(Some(_))) {
            return Ok(false);
        }
        let Some(topic) = self.topic_number(&op.topic) else { return Ok(true) };
        let index = &self.index.topics[&topic];
        if index.groups.len() >= GROUPS_MAX {
            return Err(format!(
                "the topic has {GROUPS_MAX} groups, which is the limit; delete one with GROUPDEL"
            ));
        }
        let purged_separate = || {
            if !ctx.level.has(LevelChange::LeftoversIgnored) {
                return 0;
            }
            index.purged - index.main.range(..=self.topic(topic).purged).count()
        };
        let separate = index.messages - index.main.len();
        if op.from_start && separate > COPIED_MAX && separate > COPIED_MAX + purged_separate() {
            return Err(format!(
                "the topic holds more than {COPIED_MAX} messages with a key, a priority or a delay; send GROUPADD without \
                 FROM START, or create groups before such messages are published"
            ));
        }
        Ok(true)
    }

    fn create_group(&mut self, ctx: &Ctx, op: &GroupAdd) {
        let topic = self.open_topic(&op.topic);
        let name =
            op.group.as_ref().map_or(Bytes::from_static(DEFAULT_GROUP), |name| Bytes::copy_from_slice(name));
        if op.group.is_none() && matches!(self.find_group(&op.topic, None), Ok(Some(_))) {
            // The command names the default group. `open_topic` has just created it together with
            // the topic, so nothing is left to do.
            return;
        }
        let cursor = if op.from_start { self.topic(topic).purged } else { self.last_id(ctx) };
        let separate = if op.from_start { self.separate_messages(topic) } else { BTreeMap::new() };
        let group = self.add_group(topic, name, cursor);
        for (id, row) in separate {
            self.insert_delivery((group, id), row);
        }
        self.pending.push(group);
    }

    /// Returns the messages with a key, a priority or a delay that some group has not settled yet.
    /// Each comes with the row that it gets in a new group: if no group has received the message,
    /// then it keeps its delay. Messages that REDRIVE has returned belong to one group only.
    fn separate_messages(&self, topic: TopicNumber) -> BTreeMap<u64, Delivery> {
        let index = &self.index.topics[&topic];
        let first = self.topic(topic).purged + 1;
        let rows = index
            .groups
            .iter()
            .flat_map(|&group| self.deliveries.range((group, first)..=(group, u64::MAX)))
            .filter(|((_, id), _)| !index.main.contains(id))
            .filter(|((_, id), _)| self.index.special.get(id).is_none_or(|special| !special.is_redriven));
        let mut copies = BTreeMap::new();
        for ((_, id), row) in rows {
            let is_delayed = row.attempt == 0 && !matches!(row.state, State::Leased(_));
            let state = if is_delayed { row.state.clone() } else { State::Ready };
            copies.insert(
                *id,
                Delivery {
                    attempt: 0,
                    failures: 0,
                    is_retried: false,
                    size: row.size,
                    order: row.order.clone(),
                    state,
                },
            );
        }
        copies
    }

    /// Creates the default group if the topic has no group, so that its next message has a
    /// recipient.
    pub(super) fn ensure_group(&mut self, ctx: &Ctx, topic: TopicNumber) {
        if self.index.topics[&topic].groups.is_empty() {
            let cursor = self.last_id(ctx);
            self.add_group(topic, Bytes::from_static(DEFAULT_GROUP), cursor);
        }
    }

    /// Begins a GROUPDEL: deletes a consumer group. Either replies, or returns the work that comes
    /// before the reply.
    pub(super) fn delete_consumer_group(
        &mut self,
        ctx: &Ctx,
        asker: &Requester,
        op: &GroupName,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        let is_leftover = |group: &GroupNumber| {
            ctx.level.has(LevelChange::LeftoversIgnored) && self.is_leftover(self.index.groups[group].topic)
        };
        let group = self.find_group(&op.topic, op.group.as_ref()).ok().flatten();
        let Some(group) = group.filter(|group| !is_leftover(group)) else {
            push_reply(out, *asker, Reply::Int(0));
            self.deliver(ctx, out);
            return None;
        };
        let (topic, cursor) = (self.index.groups[&group].topic, self.index.groups[&group].cursor);
        let has_messages = |other: &GroupNumber| {
            *other != group && (self.index.groups[other].new > 0 || self.first_delivery(*other).is_some())
        };
        // If other groups have messages, then only a sweep finds out which messages stay.
        let needs_sweep = self.index.topics[&topic].groups.iter().any(has_messages);
        let replies_last =
            ctx.level.has(LevelChange::TopicCommandsReplyLast) && !self.bug.is(Bug::GroupDelRepliesFirst);
        let rest = (needs_sweep && replies_last).then_some(Stage::Sweeping);
        if rest.is_none() {
            push_reply(out, *asker, Reply::Int(1));
        }
        self.end_consumers(group, out);
        self.record_used_attempts(ctx, group);
        self.delete_group(group);
        if needs_sweep {
            self.start_sweep(topic, cursor);
        } else {
            self.discard_messages(ctx, topic);
        }
        self.continue_deletions(ctx, &mut WorkBudget::of_command());
        self.remove_topic_if_idle(topic);
        self.deliver(ctx, out);
        rest
    }

    /// Stores the numbers of a group's deliveries in its topic, because the group is deleted.
    fn record_used_attempts(&mut self, ctx: &Ctx, group: GroupNumber) {
        let row = self.groups.get(&group).expect("every indexed group has a row");
        let (highest, last_message) = (row.highest_attempt, self.last_id(ctx));
        if highest > 0 {
            self.topics.change(&self.index.topics[&row.topic].name, |topic| {
                let highest = highest.max(topic.used_attempts.highest);
                topic.used_attempts = UsedAttempts { last_message, highest };
            });
        }
    }

    /// Deletes a group without consumers. If it has rows in `deliveries` or `unanswered`, then
    /// `continue_deletions` must remove them.
    fn delete_group(&mut self, group: GroupNumber) {
        if self.first_delivery(group).is_none() && self.first_unanswered(group).is_none() {
            return self.remove_group(group);
        }
        self.groups.change(&group, |row| row.is_deleted = true);
        self.index.delete_group(group);
    }

    /// The ID of the first message that has a row in `deliveries` for this group.
    fn first_delivery(&self, group: GroupNumber) -> Option<u64> {
        self.deliveries.range((group, 0)..=(group, u64::MAX)).next().map(|((_, id), _)| *id)
    }

    /// Ends the waiting FETCHes and the subscriptions of a deleted group, and notifies their
    /// clients.
    fn end_consumers(&mut self, group: GroupNumber, out: &mut Outcomes) {
        while let Some(&place) = self.index.groups[&group].waiters.first() {
            let waiter = self.remove_waiter(place);
            push_reply(
                out,
                waiter.asker,
                Reply::error(Code::NoGroup, "the consumer group was deleted".to_owned()),
            );
        }
        let topic = self.index.topics[&self.index.groups[&group].topic].name.clone();
        let name = self.shown_name(group);
        while let Some(conn) = self.first_subscriber(group) {
            self.remove_subscription(group, conn);
            let ended = EndedSubscription { topic: topic.clone(), group: name.clone() };
            out.push(Outcome::Push { to: conn, push: Push::Ended(ended) });
        }
    }

    fn first_subscriber(&self, group: GroupNumber) -> Option<ConnId> {
        let mut rows = self.subscriptions.range((group, ConnId::default())..);
        rows.next().filter(|((other, _), _)| *other == group).map(|((_, conn), _)| *conn)
    }

    /// The first connection that has not answered a delivery of the group in time.
    fn first_unanswered(&self, group: GroupNumber) -> Option<ConnId> {
        let mut rows = self.unanswered.range(((group, ConnId::default()), (0, 0))..);
        rows.next().filter(|(((other, _), _), _)| *other == group).map(|(((_, conn), _), _)| *conn)
    }

    /// Applies PURGE: deletes all messages of a topic.
    pub(super) fn purge(&mut self, ctx: &Ctx, asker: &Requester, topic: &Bytes, out: &mut Outcomes) {
        let count = self.topic_number(topic).map_or(0, |topic| self.delete_messages(ctx, topic));
        push_reply(out, *asker, Reply::int(count));
        self.continue_deletions(ctx, &mut WorkBudget::of_command());
        self.deliver(ctx, out);
    }

    /// Applies QDEL: deletes all messages, settings and groups of a topic. Consumers of the default
    /// group continue to wait for messages.
    pub(super) fn delete_topic(&mut self, ctx: &Ctx, asker: &Requester, topic: &Bytes, out: &mut Outcomes) {
        let Some(number) = self.topic_number(topic) else { return push_reply(out, *asker, Reply::Int(0)) };
        let count = self.delete_messages(ctx, number);
        push_reply(out, *asker, Reply::int(count));
        for group in self.index.topics[&number].groups.clone() {
            if self.groups.get(&group).is_some_and(|row| row.name != DEFAULT_GROUP) {
                self.end_consumers(group, out);
                self.delete_group(group);
            }
        }
        if !matches!(self.find_group(topic, None), Ok(Some(_))) {
            let cursor = self.last_id(ctx);
            self.add_group(number, Bytes::from_static(DEFAULT_GROUP), cursor);
        }
        let last = self.last_id(ctx);
        self.topics.change(topic, |topic| {
            (topic.settings, topic.expired, topic.forgotten) = (Settings::default(), 0, last);
        });
        let index = self.index.topic(number);
        (index.forgotten, index.forgotten_ids) = (last, index.publisher_ids);
        self.keep_topic_until(number, 0);
        self.apply_key_limit(number);
        self.continue_deletions(ctx, &mut WorkBudget::of_command());
        self.deliver(ctx, out);
        self.remove_topic_if_idle(number);
    }

    /// Marks all messages of a topic as deleted, so that no later group gets them. Returns their
    /// number and the ID of the last one.
    fn discard_messages(&mut self, ctx: &Ctx, topic: TopicNumber) -> (usize, u64) {
        let index = self.index.topic(topic);
        let count = index.messages - index.purged;
        index.purged = index.messages;
        index.letters.clear();
        let (name, last) = (index.name.clone(), self.last_id(ctx));
        self.topics.change(&name, |topic| topic.purged = last);
        self.answered_redrives.remove(&topic);
        self.sweeps.insert(topic, Sweep { next: 0, last, repeat_after: None });
        (count, last)
    }

    /// Deletes all messages of a topic, and returns their number. The caller must then call
    /// `continue_deletions`, which frees the memory in small steps. `continue_deletions` also
    /// removes the topic if nothing needs it any more.
    fn delete_messages(&mut self, ctx: &Ctx, topic: TopicNumber) -> u64 {
        let (count, last) = self.discard_messages(ctx, topic);
        for old in self.index.topics[&topic].groups.clone() {
            if self.first_delivery(old).is_none() {
                self.index.skip_messages(old, last);
                self.groups.change(&old, |row| row.cursor = last);
                continue;
            }
            let name = self.groups.get(&old).expect("every indexed group has a row").name.clone();
            let new = self.add_group(topic, name, last);
            self.move_consumers(old, new);
            self.delete_group(old);
        }
        count as u64
    }

    fn move_consumers(&mut self, old: GroupNumber, new: GroupNumber) {
        while let Some(&place) = self.index.groups[&old].waiters.first() {
            let mut waiter = self.remove_waiter(place);
            waiter.group = new;
            self.index.add_waiter(place, &waiter);
            self.waiters.insert(place, waiter);
        }
        while let Some(conn) = self.first_subscriber(old) {
            let row = self.remove_subscription(old, conn).expect("the row was just seen");
            self.index.add_subscription(new, conn, &row);
            self.subscriptions.insert((new, conn), row);
            // If the client has not answered deliveries in time, then it must still answer the last
            // of them before it gets a message. The others are deleted with the old group, because
            // there may be thousands.
            let last = self.unanswered_of(old, conn).next_back();
            if let Some((_, delivery)) = last {
                self.add_unanswered(((new, conn), delivery));
            }
        }
    }

    /// Starts a sweep, which deletes the messages that only a deleted group needed. `cursor` is the
    /// last message that this group had received.
    fn start_sweep(&mut self, topic: TopicNumber, cursor: u64) {
        let index = &self.index.topics[&topic];
        // Another group needs all messages after its own cursor. So only those before the lowest
        // cursor are examined.
        let cursors = index.groups.iter().map(|group| self.index.groups[group].cursor);
        let last = cursors.min().unwrap_or(u64::MAX);
        if index.main.range(cursor + 1..).next().is_none_or(|id| *id > last) {
            return;
        }
        // If a sweep is in progress, then a single further one suffices for all groups that are
        // deleted meanwhile.
        let repeat = |sweep: &mut Sweep| {
            let after = sweep.repeat_after.map_or(cursor, |after| after.min(cursor));
            sweep.repeat_after = Some(after);
        };
        if self.sweeps.change(&topic, repeat).is_none() {
            self.sweeps.insert(topic, Sweep { next: cursor + 1, last, repeat_after: None });
        }
    }

    /// Removes the rows of deleted groups, and the messages that no group needs any more, but only
    /// as many as `budget` permits for one log entry.
    pub(super) fn continue_deletions(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        if !self.index.deleted.is_empty() || !self.sweeps.is_empty() {
            self.continue_deletions_in(ctx, 0..=TopicNumber::MAX, budget);
        }
    }

    /// Like `continue_deletions`, for some topics. Returns true if nothing is left to do in them.
    pub(super) fn continue_deletions_in(
        &mut self,
        ctx: &Ctx,
        topics: RangeInclusive<TopicNumber>,
        budget: &mut WorkBudget,
    ) -> bool {
        let groups = (*topics.start(), 0)..=(*topics.end(), GroupNumber::MAX);
        while let Some(&(topic, group)) = self.index.deleted.range(groups.clone()).next() {
            let Some(id) = self.first_delivery(group) else {
                if let Some(conn) = self.first_unanswered(group) {
                    if !budget.take(1) {
                        return false;
                    }
                    self.forget_unanswered(group, conn);
                    continue;
                }
                self.remove_group(group);
                self.remove_topic_if_idle(topic);
                continue;
            };
            if !budget.take(1) {
                return false;
            }
            self.remove_delivery((group, id));
            if self.messages.contains(id) {
                self.delete_if_settled(ctx, topic, id);
            }
        }
        loop {
            let Some((&topic, &sweep)) = self.sweeps.range(topics.clone()).next() else { return true };
            let next = self.index.topics[&topic].main.range(sweep.next..).next().copied();
            let Some(id) = next.filter(|id| *id <= sweep.last) else {
                self.sweeps.remove(&topic);
                if let Some(cursor) = sweep.repeat_after {
                    self.start_sweep(topic, cursor);
                }
                self.remove_topic_if_idle(topic);
                continue;
            };
            if !budget.take(1) {
                return false;
            }
            self.sweeps.change(&topic, |sweep| sweep.next = id + 1);
            self.delete_if_settled(ctx, topic, id);
        }
    }
}
