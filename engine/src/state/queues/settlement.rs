//! Ends deliveries: by ACK or NACK, or because the lease has ended without an answer. Also applies
//! EXTEND.
//!
//! Subtlety: an answer counts only if it is for the newest delivery of the message. An ACK counts
//! even after the lease of this delivery has ended, until the message is delivered again. Thus the
//! work of a slow consumer need not be repeated.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::MAX_DELIVER;
use quorate_protocol::op::{Ack, Extend, Nack, Receipt, holds_dead_letters};
use quorate_protocol::reply::{Code, Reply};

use super::tables::{
    Answers, Delivery, DeliveryKey, Extension, GroupNumber, Lease, Receiver, Restart, State,
};
use super::{PUSHES_LOST, Queues};
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

/// The maximum number of answers that are stored for a connection. It needs several if it processes
/// several messages at a time.
const ANSWERS_MAX: usize = 64;

/// See `Cause::ClusterFault`.
const UNCOUNTED_MAX: u32 = 16;

/// Why a delivery has ended without an ACK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The consumer has sent NACK. Contains the delay until the next attempt in milliseconds, if
    /// the command had the option DELAY.
    Rejected(Option<u64>),
    /// The consumer has sent NACK KEEP, which does not count as a failure. Contains the delay until
    /// the next attempt in milliseconds, or 0.
    Kept(u64),
    /// The lease has ended, and the consumer has not answered.
    Expired,
    /// The connection has ended. Only the oldest unanswered delivery of each group counts as a
    /// failure, because the client has probably not begun with the others.
    Disconnected { is_failure: bool },
    /// A node or a link has failed, and the consumer may have done nothing wrong. But a job can
    /// also take its machine down, with the node on it. So this counts as a failure if the message
    /// has had more than `UNCOUNTED_MAX` deliveries that did not count.
    ClusterFault,
}

impl Queues {
    /// Applies ACK: settles messages that were processed.
    pub fn ack(&mut self, ctx: &Ctx, asker: &Requester, op: Ack, out: &mut Outcomes) {
        let group = match self.find_group(&op.topic, op.group.as_ref()) {
            Err(unknown) => return push_reply(out, *asker, unknown),
            Ok(None) => return push_reply(out, *asker, Reply::Int(0)),
            Ok(Some(group)) => group,
        };
        let mut settled = 0;
        // For each consumer: the order of each delivery that this command settles.
        let mut orders: BTreeMap<ConnId, Vec<(u64, u32)>> = BTreeMap::new();
        for receipt in &op.receipts {
            let Some((conn, order)) = self.acknowledge(ctx, asker.conn, group, receipt) else { continue };
            settled += 1;
            orders.entry(conn).or_default().push(order);
        }
        for (conn, orders) in orders {
            self.restart_leases(ctx, conn, &orders, None);
        }
        push_reply(out, *asker, Reply::Int(settled));
        self.pending.push(group);
        self.deliver(ctx, out);
    }

    /// Settles a message if the ACK names its newest delivery, and returns the consumer and the
    /// order of this delivery. An ACK of an older delivery has no effect, because another consumer
    /// may be processing the message now.
    fn acknowledge(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        group: GroupNumber,
        receipt: &Receipt,
    ) -> Option<(ConnId, (u64, u32))> {
        self.record_answer(conn, group, receipt);
        let key = (group, receipt.id);
        let delivery = self.deliveries.get(&key)?;
        let is_newest =
            delivery.attempt > 0 && receipt.attempt.is_none_or(|attempt| attempt == delivery.attempt);
        let is_newest = is_newest || self.bug.is(Bug::StaleAckAccepted);
        if !is_newest {
            return None;
        }
        let answered = match &delivery.state {
            State::Leased(lease) => (lease.conn, lease.order()),
            // The lease has ended, so the order of this delivery is not known any more. The order
            // (0, 0) is before all deliveries, so all leases of the connection restart.
            _ => (conn, (0, 0)),
        };
        if !self.bug.is(Bug::LostAck) {
            self.remove_delivery(key);
            let topic = self.index.groups[&group].topic;
            self.delete_if_settled(ctx, topic, receipt.id);
        }
        Some(answered)
    }

    /// Called when a consumer has answered the deliveries with these orders. Restarts the leases of
    /// the deliveries that the connection got after the first of them, from all topics. After an
    /// EXTEND, they last at least until `extended_until`.
    ///
    /// There can be thousands of these leases, so they are not changed here. The answer is stored,
    /// and `restarted_until` applies it when a lease ends.
    fn restart_leases(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        answered: &[(u64, u32)],
        extended_until: Option<u64>,
    ) {
        if self.bug.is(Bug::LeasesNotRestarted) {
            return;
        }
        let order = *answered.iter().min().expect("a delivery was answered");
        let has_later = self.index.leases_between(conn, order, None).next().is_some();
        if !has_later && !self.answers.contains(&conn) {
            return;
        }
        let (entry, number) = order;
        let Answers { mut restarts, mut extensions } = self.answers.remove(&conn).unwrap_or_default();
        // The new answer replaces those to later deliveries, and an earlier one that no delivery
        // needs any more.
        while let Some(last) = restarts.last()
            && (last.order() >= order
                || self.index.leases_between(conn, last.order(), Some(order)).next().is_none())
        {
            restarts.pop();
        }
        // An earlier EXTEND of these deliveries has no effect any more: they are settled, or have a
        // new lease.
        extensions.retain(|extension| {
            !answered.contains(&extension.order()) && !is_over(extension.until, ctx.time)
        });
        if has_later {
            restarts.push(Restart { entry, number, time: ctx.time });
            if let Some(until) = extended_until {
                extensions.push(Extension { entry, number, at: ctx.at.index, until });
            }
        }
        if restarts.len() > ANSWERS_MAX {
            // Of the two answers that are closest in time, the later one is removed. The leases
            // behind it then end a little earlier.
            let gap = |at: &usize| restarts[*at].time - restarts[*at - 1].time;
            let at = (1..restarts.len()).min_by_key(gap).expect("there are several answers");
            restarts.remove(at);
        }
        if extensions.len() > ANSWERS_MAX {
            let first_to_end = (0..extensions.len()).min_by_key(|at| extensions[*at].until);
            extensions.remove(first_to_end.expect("there are several extensions"));
        }
        if !restarts.is_empty() || !extensions.is_empty() {
            self.answers.insert(conn, Answers { restarts, extensions });
        }
    }

    /// The shard time at which a lease ends, after the answers of its consumer to earlier
    /// deliveries.
    fn restarted_until(&self, lease: &Lease) -> u64 {
        match self.answers.get(&lease.conn) {
            Some(answers) if lease.receiver != Receiver::Detached => answers.lease_end(lease),
            _ => lease.until,
        }
    }

    /// Applies NACK: a consumer returns a message that it could not process.
    pub fn nack(&mut self, ctx: &Ctx, asker: &Requester, op: Nack, out: &mut Outcomes) {
        let (key, lease) = match self.find_lease(asker, &op.topic, op.group.as_ref(), &op.receipt) {
            Ok(found) => found,
            Err(reply) => return self.refuse(ctx, asker, reply, out),
        };
        if op.dead && self.is_dead_letter(key) {
            let text = "the message is a dead letter already; ACK it, or NACK it without DEAD";
            return self.refuse(ctx, asker, Reply::error(Code::Err, text), out);
        }
        push_reply(out, *asker, Reply::Int(1));
        if op.dead {
            let failures = self.deliveries.get(&key).expect("it was just found").failures + 1;
            self.dead_letter(ctx, key, failures);
        } else {
            let cause = if op.keep { Cause::Kept(op.delay.unwrap_or(0)) } else { Cause::Rejected(op.delay) };
            self.return_message(ctx, key, cause);
        }
        self.restart_leases(ctx, lease.conn, &[lease.order()], None);
        self.deliver(ctx, out);
    }

    /// Applies EXTEND: gives a delivery a new lease, which begins now. The consumer cannot begin
    /// with its later deliveries before, so their leases last at least as long.
    pub fn extend(&mut self, ctx: &Ctx, asker: &Requester, op: &Extend, out: &mut Outcomes) {
        let (key, lease) = match self.find_lease(asker, &op.topic, op.group.as_ref(), &op.receipt) {
            Ok(found) => found,
            Err(reply) => return self.refuse(ctx, asker, reply, out),
        };
        let until = ctx.time.saturating_add(op.lease);
        self.change_delivery(key, |delivery| {
            if let State::Leased(lease) = &mut delivery.state {
                (lease.until, lease.length) = (until, op.lease);
            }
        });
        self.restart_leases(ctx, lease.conn, &[lease.order()], Some(until));
        // The lease is longer than requested if an earlier delivery was extended further.
        let until = self.restarted_until(&Lease { until, ..lease });
        push_reply(out, *asker, Reply::int(until.saturating_sub(ctx.time)));
        self.deliver(ctx, out);
    }

    fn refuse(&mut self, ctx: &Ctx, asker: &Requester, reply: Reply, out: &mut Outcomes) {
        push_reply(out, *asker, reply);
        // An ACK, NACK or EXTEND that comes after the end of the lease is refused. But it shows
        // that the subscriber is alive, so the subscriber gets messages again.
        self.deliver(ctx, out);
    }

    /// Finds the delivery that a NACK or EXTEND names. If its lease has ended or a newer delivery
    /// exists, returns the reply with which the command is refused.
    fn find_lease(
        &mut self,
        asker: &Requester,
        topic: &Bytes,
        group: Option<&Bytes>,
        receipt: &Receipt,
    ) -> Result<(DeliveryKey, Lease), Reply> {
        let group = self.find_group(topic, group)?.ok_or(Reply::Int(0))?;
        self.record_answer(asker.conn, group, receipt);
        let key = (group, receipt.id);
        let Some(Delivery { attempt, state: State::Leased(lease), .. }) = self.deliveries.get(&key) else {
            return Err(Reply::Int(0));
        };
        match receipt.attempt {
            Some(named) if named != *attempt => Err(Reply::Int(0)),
            None if lease.conn != asker.conn => {
                let text = "another connection received this message; name the delivery as id@attempt";
                Err(Reply::error(Code::Err, text))
            }
            _ => Ok((key, lease.clone())),
        }
    }

    /// Handles the end of a delay or a lease. After a delay, the message is ready. The end of a
    /// lease counts as a failure of the message.
    pub(super) fn end_lease_or_delay(&mut self, ctx: &Ctx, key: DeliveryKey, out: &mut Outcomes) {
        let delivery = self.deliveries.get(&key).expect("every index entry has a row");
        let attempt = delivery.attempt;
        let State::Leased(lease) = delivery.state.clone() else {
            return self.end_delay(ctx, key);
        };
        let until = self.restarted_until(&lease);
        if !is_over(until, ctx.time) {
            // The lease may be longer because an earlier delivery was extended. But if that one is
            // answered soon, this lease need not last so long. So it is examined again.
            let until = until.min(ctx.time.saturating_add(lease.length.max(1)));
            return self.change_delivery(key, |delivery| {
                delivery.state = State::Leased(Lease { until, ..lease });
            });
        }
        if self.bug.is(Bug::NoRedelivery) {
            self.remove_delivery(key);
            let topic = self.index.groups[&key.0].topic;
            return self.delete_if_settled(ctx, topic, key.1);
        }
        // If the leader has changed or a link has failed since the delivery, the message may have
        // been lost on its way. A client that never got it cannot answer it.
        let is_certain = Some(&lease.entry) >= self.counters.get(&PUSHES_LOST);
        if lease.receiver == Receiver::Subscription && is_certain {
            self.suspend_subscription(key, lease.conn, attempt);
        }
        let may_be_lost = lease.receiver == Receiver::Subscription && !is_certain;
        let cause = match self.cause_of_node(ctx, lease.conn) {
            Some(cause) if lease.receiver != Receiver::Detached => cause,
            _ if may_be_lost && ctx.level.has(LevelChange::ClusterFaultsNotCounted) => Cause::ClusterFault,
            _ => Cause::Expired,
        };
        self.return_message(ctx, key, cause);
        self.deliver(ctx, out);
    }

    /// Makes a delayed message ready.
    pub(super) fn end_delay(&mut self, ctx: &Ctx, key: DeliveryKey) {
        self.change_delivery(key, |delivery| delivery.state = State::Ready);
        self.start_ttl(ctx, key.1);
        self.pending.push(key.0);
    }

    /// Ends a delivery that was not successful. The message becomes ready, delayed, or a dead
    /// letter. If its TTL is over, it is dropped.
    pub(super) fn return_message(&mut self, ctx: &Ctx, key: DeliveryKey, cause: Cause) {
        let &Delivery { attempt, failures, .. } = self.deliveries.get(&key).expect("the caller has seen it");
        let is_failure = match cause {
            Cause::ClusterFault => attempt.saturating_sub(failures) > UNCOUNTED_MAX,
            Cause::Rejected(_) => true,
            Cause::Expired => !self.bug.is(Bug::ExpiryIsNoFailure),
            Cause::Kept(_) => self.bug.is(Bug::KeepCountsAsFailure),
            Cause::Disconnected { is_failure } => is_failure,
        };
        let failures = failures + u32::from(is_failure);
        // QSET may have lowered MAXDELIVER during the lease, so earlier failures can suffice.
        if self.has_failed(key, failures) {
            return self.dead_letter(ctx, key, failures);
        }
        if self.is_expired(ctx, key.1) {
            return self.drop_expired(ctx, key, false);
        }
        let delay = match cause {
            Cause::Rejected(Some(delay)) | Cause::Kept(delay) => delay,
            Cause::Disconnected { .. } | Cause::ClusterFault if !is_failure => 0,
            Cause::Rejected(None) | Cause::Expired | Cause::Disconnected { .. } | Cause::ClusterFault => {
                let backoff = &self.settings(key.0).backoff;
                backoff.get((failures as usize).saturating_sub(1)).or(backoff.last()).copied().unwrap_or(0)
            }
        };
        let state = if delay == 0 { State::Ready } else { State::Delayed(ctx.time.saturating_add(delay)) };
        let is_retried = failures > 0 && !self.is_dead_letter(key);
        self.change_delivery(key, |delivery| {
            (delivery.failures, delivery.is_retried, delivery.state) = (failures, is_retried, state);
        });
        self.pending.push(key.0);
    }

    /// Returns true if a message with this number of failures becomes a dead letter. A dead letter
    /// stays where it is, and messages of a deleted group are about to be removed.
    pub(super) fn has_failed(&self, key: DeliveryKey, failures: u32) -> bool {
        !self.index.groups[&key.0].is_deleted
            && failures >= self.settings(key.0).max_deliver.unwrap_or(MAX_DELIVER)
            && !self.is_dead_letter(key)
    }

    /// Returns true if a message has failed in another topic, or is in a topic whose name shows
    /// that it holds dead letters.
    pub(super) fn is_dead_letter(&self, (group, id): DeliveryKey) -> bool {
        let topic = self.index.groups[&group].topic;
        holds_dead_letters(&self.index.topics[&topic].name)
            || self.index.special.get(&id).is_some_and(|special| special.origin.is_some())
    }
}
