//! Leases ready messages to consumers. `Deliveries` chooses the message, `Consumers` the consumer,
//! and `Throttles` whether the group may get one.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::FETCH_BYTES_MAX;
use quorate_protocol::peer::{Delivery as Pushed, FullDelivery, Push};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Added;

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Audience, Ctx, Outcome, Outcomes, push_reply};
use crate::state::queues::parts::consumers::{Consumer, FetchWaiter};
use crate::state::queues::parts::deliveries::{Accepts, Delivery, ServedAt};
use crate::state::queues::parts::messages::Message;
use crate::state::queues::parts::statistics::Counted;
use crate::state::queues::parts::steps::job_key;
use crate::state::queues::types::{
    CrashStreak, DeliveryKey, DeliverySeq, GroupNumber, Isolation, Label, LeaseStart, MessageLease,
    MessageState, Order, Receiver,
};
use crate::state::queues::views::checks::plan::FetchBudget;
use crate::state::work_budget::WorkBudget;

/// A command delivers about this many messages to waiting consumers. The next log entry continues.
/// After a change of the leader, a hundred subscriptions can resume at once, and each may get
/// thousands of messages.
const SERVED_MAX: u32 = 1024;
/// While the next log entry must continue the deliveries of a group, a command delivers only this
/// many of the group's messages. This is more than one, so that the backlog shrinks even if each
/// command adds a message.
const SERVED_WHILE_INTERRUPTED_MAX: u32 = 2;

/// To whom a message is leased, and for how many milliseconds.
#[derive(Clone, Copy)]
struct LeaseTerms<'a> {
    conn: ConnId,
    /// The number of the FETCH.
    request: Option<u64>,
    length: u64,
    receiver: Receiver,
    worker: Option<&'a Label>,
    /// The option ISOLATE.
    isolates: bool,
}

impl Queues {
    /// Delivers the ready messages of the groups that were woken. During a transaction, this
    /// function does nothing: the messages are delivered when the transaction ends.
    pub(super) fn deliver(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        if self.in_transaction {
            return;
        }
        let mut served = 0;
        while let Some(group) = self.next_woken_group() {
            let Some(row) = self.topics.try_group(group) else { continue };
            let (topic, is_interrupted) = (row.topic, row.is_interrupted);
            let max = if is_interrupted { SERVED_WHILE_INTERRUPTED_MAX } else { SERVED_MAX };
            while let Some(consumer) = self.next_consumer(group) {
                if served >= max || !self.dispatch.may_serve(ctx) {
                    self.topics.interrupt(group);
                    break;
                }
                let before = self.dispatch.delivered(ctx);
                let is_served = match consumer {
                    Consumer::FetchWaiter(position) => self.serve_waiter(ctx, position, out),
                    Consumer::Subscription(conn) => self.push(ctx, group, conn, out),
                };
                served += self.dispatch.delivered(ctx) - before;
                // A consumer gets nothing if all messages that it accepts have expired, or if it
                // has just been reserved. The loop continues only if another consumer is next,
                // which may accept a suspect.
                if !is_served && self.next_consumer(group) == Some(consumer) {
                    break;
                }
            }
            self.topics.save_cursor(group);
            self.remove_topic_if_idle(ctx.level, topic);
        }
    }

    fn next_woken_group(&mut self) -> Option<GroupNumber> {
        let has_ready = |group| {
            let rows = self.deliveries.of(group);
            self.topics.new_messages(group) + rows.ready() > 0
                && self.throttles.admit(group, || rows.leased())
        };
        self.consumers.next_resumed(has_ready).or_else(|| self.dispatch.next_group())
    }

    fn next_consumer(&self, group: GroupNumber) -> Option<Consumer> {
        if self.view().ready(group) == 0 || self.view().is_throttled(group) {
            return None;
        }
        self.consumers.next(group, self.deliveries.restricts_connections(), |conn| {
            match self.deliveries.accepts(conn, group) {
                Accepts::All => true,
                accepts => self.view().next_job(group, self.view().next_new(group), accepts).is_some(),
            }
        })
    }

    fn serve_waiter(&mut self, ctx: &Ctx, position: u64, out: &mut Outcomes) -> bool {
        let waiter = self.consumers.waiters().get(position).clone();
        let Some(messages) = self.fetch_ready(ctx, &waiter, &mut FetchBudget::default(), out.audience) else {
            return false;
        };
        self.consumers.remove_waiter(position);
        push_reply(out, waiter.requester, messages);
        true
    }

    fn push(&mut self, ctx: &Ctx, group: GroupNumber, conn: ConnId, out: &mut Outcomes) -> bool {
        let Some((id, size)) = self.next_message_for(ctx, group, conn) else {
            return false;
        };
        let row = self.consumers.serve((group, conn), ctx.at.serial());
        let terms = LeaseTerms {
            conn,
            request: None,
            length: self.topics.lease_length(group, row.lease),
            receiver: Receiver::Subscription,
            worker: row.worker.as_ref(),
            isolates: row.isolates,
        };
        let (attempt, seq) = self.lease_message(ctx, DeliveryKey { group, id }, size, terms);
        if out.audience == Audience::All {
            let topic = self.topics.topic_name_of(group).clone();
            let message = self.leased_message(id);
            let push = if row.full.is_some() {
                let fields = self.view().full_delivery(ctx, DeliveryKey { group, id }, &message);
                Push::FullMessage(FullDelivery {
                    topic,
                    group: self.topics.group(group).name.clone(),
                    fields,
                })
            } else {
                let group = self.topics.group_name_unless_default(group).cloned();
                Push::Message(Pushed { topic, group, id, attempt, body: message.body })
            };
            out.push(Outcome::Delivered { to: conn, seq, push });
        }
        true
    }

    /// Leases ready messages to a connection. Returns the reply `[[id, attempt, body], …]`, or
    /// `None` if there are no messages. The array is empty if this replica does not use the reply.
    ///
    /// Reduces the work of `budget`. If its bytes are at least `FETCH_BYTES_MAX`, then the first
    /// message may be longer. Otherwise a very long message could never be delivered.
    pub(super) fn fetch_ready(
        &mut self,
        ctx: &Ctx,
        fetch: &FetchWaiter,
        budget: &mut FetchBudget,
        audience: Audience,
    ) -> Option<Reply> {
        let &FetchWaiter { group, ref requester, count, lease, receiver, .. } = fetch;
        let terms = LeaseTerms {
            conn: requester.conn,
            request: Some(requester.request),
            length: self.topics.lease_length(group, lease),
            receiver,
            worker: fetch.worker.as_ref(),
            isolates: fetch.isolates,
        };
        self.throttles.note_consumer(group, ctx.time);
        // A replica that sends no reply still needs it in two cases: a client session stores it,
        // and in a transaction its size limits the later FETCHes.
        let is_stored = requester.client.is_some();
        let needs_reply = is_stored || self.in_transaction || audience.includes(requester);
        let mut messages = Vec::new();
        let (mut leased, mut bytes) = (0, 0);
        while leased < count && (leased == 0 || budget.work != Some(0)) && !self.view().is_throttled(group) {
            let Some((id, size)) = self.next_message_for(ctx, group, terms.conn) else {
                break;
            };
            bytes += size as usize;
            let may_exceed = leased == 0 && budget.bytes >= FETCH_BYTES_MAX;
            if bytes > budget.bytes && !may_exceed {
                break;
            }
            let (attempt, _) = self.lease_message(ctx, DeliveryKey { group, id }, size, terms);
            leased += 1;
            budget.work = budget
                .work
                .map(|work| work.saturating_sub(self.view().lease_work(DeliveryKey { group, id })));
            if needs_reply {
                let mut message = self.leased_message(id);
                // A stored reply gets a copy of the body. Without the copy, it would keep the
                // memory of a whole log entry in use.
                if is_stored {
                    message.body = Bytes::copy_from_slice(&message.body);
                    message.compact_details();
                }
                messages.push(if fetch.is_full {
                    self.view().full_delivery(ctx, DeliveryKey { group, id }, &message)
                } else {
                    Reply::Array(
                        [Reply::int(id), Reply::int(attempt.into()), Reply::Bulk(message.body)].into(),
                    )
                });
            }
        }
        self.topics.save_cursor(group);
        (leased > 0).then_some(Reply::Array(messages))
    }

    fn leased_message(&self, id: u64) -> Message {
        self.messages.get(id).expect("a leased message is stored")
    }

    /// Like `next_message`, for a connection. If it must be reserved for the message, it gets none.
    fn next_message_for(&mut self, ctx: &Ctx, group: GroupNumber, conn: ConnId) -> Option<(u64, u32)> {
        let mut accepts = self.deliveries.accepts(conn, group);
        if self.throttles.crash_streak(group).is_some_and(CrashStreak::passes_suspects)
            && accepts == Accepts::All
            && self.view().next_job(group, self.view().next_new(group), Accepts::NoSuspects).is_some()
        {
            accepts = Accepts::NoSuspects;
        }
        let (id, size) = self.next_message(ctx, group, accepts)?;
        if !self.deliveries.reserve_if_busy(ctx, conn, DeliveryKey { group, id }) {
            return Some((id, size));
        }
        let goes_on = self.bug.is(Bug::BusyWorkerNeverReserved);
        goes_on.then(|| self.next_message(ctx, group, Accepts::NoSuspects))?
    }

    /// Returns the ID and the size of the next message that a consumer of the group gets. Messages
    /// that have failed too often become dead letters here, if `move_failed_messages` has not come
    /// to them yet. If the log entry has skipped too many, then the next entry continues.
    fn next_message(&mut self, ctx: &Ctx, group: GroupNumber, accepts: Accepts) -> Option<(u64, u32)> {
        if self.view().is_backfilling(group) {
            return None;
        }
        loop {
            let new = self.view().next_new(group);
            let id = self.view().next_job(group, new, accepts)?;
            let delivery =
                if new == Some(id) { None } else { self.deliveries.get(DeliveryKey { group, id }) };
            let failures = delivery.map_or(0, |delivery| delivery.failures);
            let has_failed = failures > 0 && self.view().has_failed(DeliveryKey { group, id }, failures);
            if !has_failed && !self.view().is_expired(DeliveryKey { group, id }, ctx.time) {
                return Some((id, self.messages.payload_bytes(id).expect("a ready message is stored")));
            }
            if !self.dispatch.try_skip(ctx) {
                self.topics.interrupt(group);
                return None;
            }
            if has_failed {
                self.dead_letter(ctx, DeliveryKey { group, id }, failures, None);
                continue;
            }
            // The message still exists because another group keeps it, or because
            // `expire` has not come to it yet.
            if new == Some(id) {
                self.topics.advance(DeliveryKey { group, id });
            }
            self.expire_in_group(ctx, DeliveryKey { group, id }, failures, None);
        }
    }

    /// Leases the message that `next_message` has returned. Returns the number of this delivery.
    fn lease_message(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        size: u32,
        terms: LeaseTerms<'_>,
    ) -> (u32, DeliverySeq) {
        let LeaseTerms { conn, request, length, receiver, worker, isolates } = terms;
        let request = Added(request.filter(|_| ctx.level.has(LevelChange::FailedWaitsWithdrawn)));
        self.end_reservation_for(key);
        self.deliveries.accompany_suspect(conn);
        self.throttles.count_delivery(key.group, ctx.time);
        let mut row = self.deliveries.get(key).cloned().unwrap_or_else(|| {
            self.topics.advance(key);
            Delivery::new(size, Order::MAIN, MessageState::Ready)
        });
        let is_first = row.attempt == 0;
        if is_first {
            self.throttles.pause_if_slowed(key.group, ctx.time);
        } else if !self.steps.has_waited(job_key(key), row.attempt) {
            let topic = self.topics.topic_name_of(key.group).clone();
            self.count(ctx, &topic, Counted::Redelivered);
        }
        self.statistics.mark_changed(key.group);
        let (attempt, seq) = (self.topics.next_attempt(key, row.attempt), self.dispatch.next_seq(ctx, size));
        let start = ctx
            .level
            .has(LevelChange::WorkersNamed)
            .then(|| LeaseStart { time: ctx.time, worker: worker.cloned() });
        let lease = MessageLease {
            until: self.downtime.lease_time(ctx.time).saturating_add(length),
            length,
            conn,
            seq,
            start: Added(start),
            request,
            receiver,
            isolation: if isolates { Isolation::Shared } else { Isolation::Unknown },
            is_stopping: false,
        };
        row.attempt = attempt;
        row.state = MessageState::Leased(lease.into());
        self.deliveries.begin_suspect_hold(ctx, conn, key, &mut row);
        let at = if self.bug.is(Bug::TurnsIgnored) { 0 } else { ctx.at.serial() };
        self.count_lease(key, &row);
        if let Some(tenant) = &row.tenant {
            self.count_tenant_delivery(ctx, key, tenant);
        }
        self.deliveries.lease(key, row, ServedAt { at, number: seq.number });
        if is_first {
            self.note_begun(key);
        }
        (attempt, seq)
    }

    /// Continues deliveries that the previous log entry has interrupted, because it had delivered
    /// or skipped too many messages. Skips them even if no consumer waits: otherwise each FETCH
    /// would return nil after 1,000 skipped messages.
    pub(super) fn resume_deliveries(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        for group in self.topics.take_interrupted() {
            if self.topics.group(group).is_deleted {
                // The messages were purged, or their group was deleted. They must not become dead
                // letters.
                continue;
            }
            self.move_failed_messages(ctx, group, budget);
            self.next_message(ctx, group, Accepts::All);
            self.topics.save_cursor(group);
            self.dispatch.wake(group);
        }
        self.deliver(ctx, out);
    }
}
