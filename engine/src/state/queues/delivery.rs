//! Delivers messages: FETCH and SUB, and the choice of the consumer.
//!
//! The consumer with the fewest unacknowledged messages is served first; among equals, the one that
//! has waited longest. A waiting FETCH is treated as a consumer without unacknowledged messages,
//! which has waited since its log entry.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::{CONSUMERS_MAX, FETCH_BYTES_MAX, MESSAGE_LEASE, PRIORITY};
use quorate_protocol::op::{Fetch, Group, Op, Sub};
use quorate_protocol::peer::{Delivery as Pushed, Push};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::tables::{
    Delivery, DeliveryKey, GroupNumber, Lease, Order, Receiver, State, Subscription, Turn, Waiter,
};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Audience, Ctx, Outcome, Outcomes, Requester, push_reply};
use crate::state::work_budget::WorkBudget;

/// A log entry skips at most this many messages that cannot be delivered, because they have failed
/// too often or their TTL is over.
const SKIPPED_MAX: usize = 1000;

/// A command delivers about this many messages to waiting consumers. The next log entry continues.
/// After a change of the leader, a hundred subscriptions can resume at once, and each may get
/// thousands of messages.
const SERVED_MAX: u32 = 1024;
/// While the next log entry must continue the deliveries of a group, a command delivers only this
/// many of the group's messages. This is more than one, so that the backlog shrinks even if each
/// command adds a message.
const SERVED_WHILE_INTERRUPTED_MAX: u32 = 2;

/// The consumer that gets the next message: a waiting FETCH, by its log position, or a
/// subscription, by its connection.
enum Consumer {
    Fetch(u64),
    Subscription(ConnId),
}

/// A message that is about to be delivered.
struct Next {
    id: u64,
    body_bytes: u32,
    /// True if the group has never received the message, and the message is in the main lane, that
    /// is, it has neither a key nor a priority (`turns.rs`).
    is_new: bool,
}

/// The parameters of a delivery to a consumer, which has sent FETCH or SUB.
struct Request {
    conn: ConnId,
    lease: u64,
    receiver: Receiver,
}

impl Queues {
    /// Applies FETCH: returns ready messages, or waits for them.
    pub fn fetch(&mut self, ctx: &Ctx, asker: &Requester, op: Fetch, out: &mut Outcomes) {
        let group = match self.find_group(&op.topic, op.group.as_ref()) {
            Ok(group) => group,
            Err(unknown) => return push_reply(out, *asker, unknown),
        };
        let receiver = if op.detached { Receiver::Detached } else { Receiver::Fetch };
        if let Some(group) = group
            && let Some(messages) =
                self.fetch_ready(ctx, group, asker, (op.count, op.lease, receiver), FETCH_BYTES_MAX)
        {
            push_reply(out, *asker, messages);
            return self.deliver(ctx, out);
        }
        if op.block == 0 {
            push_reply(out, *asker, Reply::Nil);
            return self.deliver(ctx, out);
        }
        let group = match self.open_for_consumer(ctx, &op.topic, group) {
            Ok(group) => group,
            Err(full) => return push_reply(out, *asker, Reply::error(Code::Err, full)),
        };
        let deadline = ctx.time.saturating_add(op.block);
        let waiter = Waiter { group, asker: *asker, count: op.count, lease: op.lease, receiver, deadline };
        let place = ctx.at.serial();
        self.index.add_waiter(place, &waiter);
        self.waiters.insert(place, waiter);
        out.push(Outcome::Waits { to: *asker });
        self.deliver(ctx, out);
    }

    /// Returns the group for a new consumer. Creates the topic if it does not exist.
    ///
    /// If a limit is reached, returns an error text. The caller sends it with the error code ERR,
    /// not BUSY, because BUSY tells the client that its command was not written to the log. This
    /// command was.
    fn open_for_consumer(
        &mut self,
        ctx: &Ctx,
        topic: &Bytes,
        group: Option<GroupNumber>,
    ) -> Result<GroupNumber, String> {
        self.check_topic_limit(ctx, topic)?;
        if group.is_some_and(|group| self.index.groups[&group].consumers() >= CONSUMERS_MAX) {
            return Err(format!(
                "the group has {CONSUMERS_MAX} consumers, which is the limit; end some of them"
            ));
        }
        Ok(group.unwrap_or_else(|| {
            let topic = self.open_topic(topic);
            self.index.topics[&topic].groups[0]
        }))
    }

    /// The number of messages that a FETCH may deliver now, or the number of further groups that
    /// get the message of a PUB. With it, the leader limits the total work of the commands in
    /// flight.
    #[must_use]
    pub fn changed_by(&self, op: &Op) -> usize {
        let index = |topic| self.topic_number(topic).map(|number| &self.index.topics[&number]);
        match op {
            Op::Fetch(op) => index(&op.topic).map_or(0, |topic| topic.messages.min(op.count as usize)),
            Op::Pub(op) => index(&op.topic).map_or(0, |topic| topic.groups.len().saturating_sub(1)),
            _ => 0,
        }
    }

    /// Leases ready messages to a connection. Returns the reply `[[id, attempt, body], …]`, or
    /// `None` if there are no messages. The array is empty if this replica does not use the reply.
    ///
    /// `max_bytes` limits the total length of the bodies. If it is at least `FETCH_BYTES_MAX`, then
    /// the first message may be longer. Otherwise a very long message could never be delivered.
    pub(super) fn fetch_ready(
        &mut self,
        ctx: &Ctx,
        group: GroupNumber,
        asker: &Requester,
        (count, lease, receiver): (u32, Option<u64>, Receiver),
        max_bytes: usize,
    ) -> Option<Reply> {
        let lease = lease.unwrap_or_else(|| self.default_lease(group));
        let request = Request { conn: asker.conn, lease, receiver };
        // Each replica stores the replies of client sessions, and limits the reply to a
        // transaction.
        let is_stored = asker.client.is_some();
        let needs_reply = is_stored || self.in_transaction || self.audience.includes(asker);
        let mut messages = Vec::new();
        let (mut leased, mut bytes) = (0, 0);
        while leased < count {
            let Some(next) = self.next_message(ctx, group) else { break };
            bytes += next.body_bytes as usize;
            let may_exceed = leased == 0 && max_bytes >= FETCH_BYTES_MAX;
            if bytes > max_bytes && !may_exceed {
                break;
            }
            let attempt = self.lease_message(ctx, group, &next, &request);
            leased += 1;
            if needs_reply {
                let body = self.body(next.id);
                // A stored reply gets a copy of the body. Without the copy, it would keep the
                // memory of a whole log entry in use.
                let body = if is_stored { Bytes::copy_from_slice(&body) } else { body };
                let values = [Reply::int(next.id), Reply::int(u64::from(attempt)), Reply::Bulk(body)];
                messages.push(Reply::Array(values.into()));
            }
        }
        self.save_cursor(group);
        (leased > 0).then_some(Reply::Array(messages))
    }

    fn body(&self, id: u64) -> Bytes {
        self.messages.get(id).expect("a leased message is stored").body
    }

    /// Returns the next message that a consumer of the group gets. Messages that have failed too
    /// often become dead letters here, if `move_failed_messages` has not come to them yet.
    ///
    /// To limit the work, a log entry skips at most `SKIPPED_MAX` messages. Then this function
    /// returns `None`, and the next log entry continues.
    fn next_message(&mut self, ctx: &Ctx, group: GroupNumber) -> Option<Next> {
        loop {
            let new = self.index.next_new(group);
            let id = self.index.groups[&group].turns.next(new)?;
            let is_new = new == Some(id);
            let delivery = if is_new { None } else { self.deliveries.get(&(group, id)) };
            let failures = delivery.map_or(0, |delivery| delivery.failures);
            let has_failed = failures > 0 && self.has_failed((group, id), failures);
            let is_expired = self.is_expired(ctx, id);
            if !has_failed && !is_expired {
                let body_bytes = self.messages.body_bytes(id).expect("a ready message is stored");
                return Some(Next { id, body_bytes, is_new });
            }
            let progress = self.entry_progress(ctx);
            if progress.skipped == SKIPPED_MAX {
                self.interrupt(group);
                return None;
            }
            progress.skipped += 1;
            if has_failed {
                self.dead_letter(ctx, (group, id), failures);
                continue;
            }
            // The message still exists because a consumer of another group has it, or because
            // `expire` has not come to it yet.
            self.drop_expired(ctx, (group, id), is_new);
        }
    }

    /// Lets the next log entry deliver the ready messages of a group.
    pub(super) fn interrupt(&mut self, group: GroupNumber) {
        self.groups.change(&group, |row| row.is_interrupted = true);
        self.index.interrupted.insert(group);
    }

    /// Continues deliveries that the previous log entry has interrupted, because it had delivered
    /// or skipped too many messages. Skips them even if no consumer waits: otherwise each FETCH
    /// would return nil after 1,000 skipped messages.
    pub(super) fn resume_deliveries(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        for group in core::mem::take(&mut self.index.interrupted) {
            self.groups.change(&group, |row| row.is_interrupted = false);
            if self.index.groups[&group].is_deleted {
                // The messages were purged, or their group was deleted. They must not become dead
                // letters.
                continue;
            }
            self.move_failed_messages(ctx, group, budget);
            self.next_message(ctx, group);
            self.save_cursor(group);
            self.pending.push(group);
        }
        self.deliver(ctx, out);
    }

    /// Leases a message to a consumer. Returns the number of this delivery.
    fn lease_message(&mut self, ctx: &Ctx, group: GroupNumber, next: &Next, request: &Request) -> u32 {
        let Next { id, body_bytes: size, is_new } = *next;
        let progress = self.entry_progress(ctx);
        progress.delivered += 1;
        let number = progress.delivered;
        let at = if self.bug.is(Bug::TurnsIgnored) { 0 } else { ctx.at.serial() };
        let turn = Turn { at, number };
        let (last_attempt, failures, is_retried, order) = if is_new {
            self.index.advance(group, id);
            (0, 0, false, Order { priority: PRIORITY, key: None })
        } else {
            let row = self.deliveries.get(&(group, id)).expect("a message without a row is new");
            (row.attempt, row.failures, row.is_retried, row.order.clone())
        };
        let attempt = self.next_attempt((group, id), last_attempt);
        let lease = Lease {
            until: ctx.time.saturating_add(request.lease),
            length: request.lease,
            conn: request.conn,
            entry: ctx.at.index,
            number,
            receiver: request.receiver,
        };
        let row = Delivery {
            attempt,
            failures,
            is_retried,
            size,
            order: order.clone(),
            state: State::Leased(lease),
        };
        self.insert_delivery((group, id), row);
        let change = self.index.group(group).turns.deliver(id, &order, is_new, turn);
        self.store_turn(group, &order, change);
        attempt
    }

    /// Returns a number for a delivery that no earlier delivery of the message has had in a group
    /// of this name. `last` is the number of its last delivery in this group, or 0.
    fn next_attempt(&mut self, (group, id): DeliveryKey, last: u32) -> u32 {
        let row = self.groups.get(&group).expect("every indexed group has a row");
        let used = if id <= row.used_attempts.last_message { row.used_attempts.highest } else { 0 };
        let attempt = last.max(used).saturating_add(1);
        if attempt > row.highest_attempt {
            self.groups.change(&group, |row| row.highest_attempt = attempt);
        }
        attempt
    }

    /// Copies the cursor of a group from the index to the group's row, because only the row is
    /// replicated. The cursor is the last message that the group received, of those without a key
    /// or priority.
    fn save_cursor(&mut self, group: GroupNumber) {
        let cursor = self.index.groups[&group].cursor;
        if self.groups.get(&group).is_some_and(|row| row.cursor != cursor) {
            self.groups.change(&group, |row| row.cursor = cursor);
        }
    }

    fn default_lease(&self, group: GroupNumber) -> u64 {
        self.settings(group).lease.unwrap_or(MESSAGE_LEASE)
    }

    /// Delivers ready messages of the groups in `pending` to their consumers. During a transaction,
    /// this function does nothing: the messages are delivered when the transaction ends.
    pub(super) fn deliver(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        if self.in_transaction {
            return;
        }
        let mut served = 0;
        while let Some(group) = self.index.next_resumed().or_else(|| self.pending.pop()) {
            let Some(topic) = self.index.groups.get(&group).map(|group| group.topic) else { continue };
            let is_interrupted = self.index.interrupted.contains(&group);
            let max = if is_interrupted { SERVED_WHILE_INTERRUPTED_MAX } else { SERVED_MAX };
            while let Some(consumer) = self.next_consumer(group) {
                if served >= max {
                    self.interrupt(group);
                    break;
                }
                let before = self.entry_progress(ctx).delivered;
                let is_served = match consumer {
                    Consumer::Fetch(place) => self.serve_waiter(ctx, group, place, out),
                    Consumer::Subscription(conn) => self.push(ctx, group, conn, out),
                };
                served += self.entry_progress(ctx).delivered - before;
                if !is_served {
                    break;
                }
            }
            self.save_cursor(group);
            self.remove_topic_if_idle(topic);
        }
    }

    fn next_consumer(&self, number: GroupNumber) -> Option<Consumer> {
        let group = &self.index.groups[&number];
        if group.ready() == 0 {
            return None;
        }
        match (group.waiters.first(), self.index.next_subscription(number)) {
            (Some(&place), Some((unacknowledged, last_served, _)))
                if (0, place) < (unacknowledged, last_served) =>
            {
                Some(Consumer::Fetch(place))
            }
            (_, Some((.., conn))) => Some(Consumer::Subscription(conn)),
            (Some(&place), None) => Some(Consumer::Fetch(place)),
            (None, None) => None,
        }
    }

    fn serve_waiter(&mut self, ctx: &Ctx, group: GroupNumber, place: u64, out: &mut Outcomes) -> bool {
        let Waiter { asker, count, lease, receiver, .. } =
            self.waiters.get(&place).expect("every index entry has a row").clone();
        let messages = self.fetch_ready(ctx, group, &asker, (count, lease, receiver), FETCH_BYTES_MAX);
        let Some(messages) = messages else { return false };
        self.remove_waiter(place);
        push_reply(out, asker, messages);
        true
    }

    fn push(&mut self, ctx: &Ctx, group: GroupNumber, conn: ConnId, out: &mut Outcomes) -> bool {
        let Some(next) = self.next_message(ctx, group) else { return false };
        let served_at = ctx.at.serial();
        let key = (group, conn);
        let lease = self.subscriptions.change(&key, |row| {
            row.last_served = served_at;
            row.lease
        });
        let lease = lease.expect("every index entry has a row").unwrap_or_else(|| self.default_lease(group));
        let row = self.subscriptions.get(&key).expect("the row was just changed");
        self.index.change_subscription(group, conn, row);
        let request = Request { conn, lease, receiver: Receiver::Subscription };
        let attempt = self.lease_message(ctx, group, &next, &request);
        if self.audience == Audience::All {
            let topic = self.index.topics[&self.index.groups[&group].topic].name.clone();
            let (id, body) = (next.id, self.body(next.id));
            let delivery = Pushed { topic, group: self.shown_name(group), id, attempt, body };
            out.push(Outcome::Push { to: conn, push: Push::Message(delivery) });
        }
        true
    }

    /// Applies SUB: the connection receives the messages of a group without further requests.
    pub fn sub(&mut self, ctx: &Ctx, asker: &Requester, op: Sub, out: &mut Outcomes) {
        let group = match self.find_group(&op.topic, op.group.as_ref()) {
            Ok(group) => group,
            Err(unknown) => return push_reply(out, *asker, unknown),
        };
        let key = group.map(|group| (group, asker.conn)).filter(|key| self.subscriptions.contains(key));
        let group = if let Some(key) = key {
            self.subscriptions.change(&key, |row| (row.prefetch, row.lease) = (op.prefetch, op.lease));
            let row = self.subscriptions.get(&key).expect("the row was just changed");
            self.index.change_subscription(key.0, key.1, row);
            key.0
        } else {
            let group = match self.open_for_consumer(ctx, &op.topic, group) {
                Ok(group) => group,
                Err(full) => return push_reply(out, *asker, Reply::error(Code::Err, full)),
            };
            let row = Subscription { prefetch: op.prefetch, lease: op.lease, last_served: 0 };
            self.index.add_subscription(group, asker.conn, &row);
            self.subscriptions.insert((group, asker.conn), row);
            group
        };
        push_reply(out, *asker, Reply::OK);
        self.pending.push(group);
        self.deliver(ctx, out);
    }

    /// Applies UNSUB: ends a subscription.
    pub fn unsub(&mut self, ctx: &Ctx, asker: &Requester, op: &Group, out: &mut Outcomes) {
        let group = match self.find_group(&op.topic, op.group.as_ref()) {
            Ok(group) => group,
            Err(unknown) => return push_reply(out, *asker, unknown),
        };
        let existed = group.is_some_and(|group| {
            while self.forget_unanswered(group, asker.conn) {}
            self.remove_subscription(group, asker.conn).is_some()
        });
        self.pending.extend(group);
        self.deliver(ctx, out);
        push_reply(out, *asker, Reply::Int(i64::from(existed)));
    }

    /// Applies a FETCH without BLOCK in a transaction. `reply_budget` limits the total size of the
    /// messages, and is reduced by this size.
    pub fn fetch_within(
        &mut self,
        ctx: &Ctx,
        asker: &Requester,
        op: &Fetch,
        reply_budget: &mut usize,
        out: &mut Outcomes,
    ) {
        let receiver = if op.detached { Receiver::Detached } else { Receiver::Fetch };
        // If the limit is `FETCH_BYTES_MAX`, then `fetch_ready` returns the first message even if
        // this message is larger. A lower limit holds for the first message too, so the reply to
        // the transaction cannot become too large.
        let max_bytes = (*reply_budget).min(FETCH_BYTES_MAX - 1);
        let reply = match self.find_group(&op.topic, op.group.as_ref()) {
            Err(unknown) => unknown,
            Ok(group) => {
                let messages = group.and_then(|group| {
                    self.fetch_ready(ctx, group, asker, (op.count, op.lease, receiver), max_bytes)
                });
                messages.unwrap_or(Reply::Nil)
            }
        };
        *reply_budget = reply_budget.saturating_sub(reply.weight());
        push_reply(out, *asker, reply);
    }
}
