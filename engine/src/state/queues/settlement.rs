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
use quorate_protocol::op::{Ack, DEFAULT_GROUP, Extend, Nack, OnExpiry, Receipt, holds_dead_letters};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::rows::{
    Delivery, DeliveryKey, DeliverySeq, GroupNumber, MessageLease, MessageState, Reason, Receiver,
};
use super::statistics::Event;
use super::suspects::Evidence;
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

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
    /// The connection has ended. Only suspects count as failures (`suspects.rs`), or else the
    /// oldest delivery of each group, because the client has probably not begun with the others.
    Disconnected { is_failure: bool },
    /// The node is the reason why the connection has ended.
    Aborted,
    /// A node or a link has failed, and the consumer may have done nothing wrong. But a job can
    /// also take its machine down, with the node on it. So this counts as a failure if the message
    /// has had more than `UNCOUNTED_MAX` deliveries that did not count.
    ClusterFault,
}

impl Cause {
    /// The reason that the server stores if this is a failure. Digests depend on these texts.
    fn reason(self) -> Option<&'static str> {
        match self {
            Self::Expired => Some("the lease has ended without an answer of the consumer"),
            Self::Disconnected { .. } => Some("the connection of the consumer has ended"),
            Self::ClusterFault => Some("the node of the consumer has failed, or its link to the leader"),
            Self::Rejected(_) | Self::Kept(_) | Self::Aborted => None,
        }
    }
}

/// What has become of a message after a delivery without an ACK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is delivered again after this delay, in milliseconds.
    Waits(u64),
    Dead,
    Dropped,
}

impl Queues {
    /// Applies ACK: settles messages that were processed.
    pub fn ack(&mut self, ctx: &Ctx, requester: &Requester, op: Ack, out: &mut Outcomes) {
        let group = match self.find_group(&op.topic, op.group.as_ref()) {
            Err(unknown) => return push_reply(out, *requester, unknown),
            Ok(None) => return push_reply(out, *requester, Reply::Int(0)),
            Ok(Some(group)) => group,
        };
        let mut settled = 0;
        let mut answered: BTreeMap<ConnId, Vec<DeliverySeq>> = BTreeMap::new();
        for receipt in &op.receipts {
            let Some((conn, seq)) =
                self.acknowledge(ctx, requester.conn, group, receipt, op.result.as_deref())
            else {
                continue;
            };
            settled += 1;
            answered.entry(conn).or_default().push(seq);
        }
        for (conn, seqs) in answered {
            self.restart_leases(ctx, conn, &seqs, None);
        }
        if settled > 0 {
            self.end_slowdown(group);
            let group = op.group.as_deref().unwrap_or(DEFAULT_GROUP);
            self.count(ctx, &op.topic, Event::Acknowledged { group, messages: settled });
        }
        push_reply(out, *requester, Reply::int(settled));
        self.dispatch.wake(group);
        self.deliver(ctx, out);
    }

    /// Settles a message if the ACK names its newest delivery, and returns the consumer and the
    /// delivery. An ACK of an older one has no effect, because another consumer may be processing
    /// the message now.
    fn acknowledge(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        group: GroupNumber,
        receipt: &Receipt,
        result: Option<&Bytes>,
    ) -> Option<(ConnId, DeliverySeq)> {
        self.record_answer(conn, group, receipt);
        let key = (group, receipt.id);
        let delivery = self.deliveries.get(key)?;
        if (!delivery.matches(receipt) || self.has_waited(key, delivery.attempt))
            && !self.bug.is(Bug::StaleAckAccepted)
        {
            return None;
        }
        // If the lease has ended, its position is not known any more. Then all leases of the
        // connection restart.
        let answered =
            delivery.lease().map_or((conn, DeliverySeq::default()), |lease| (lease.conn, lease.seq));
        self.complete_child(ctx, key, result);
        if self.bug.is(Bug::AckCrossesGroups) {
            self.delete_in_all_groups(ctx, self.groups.get(group).topic, receipt.id);
        } else if !self.bug.is(Bug::LostAck) {
            self.settle(ctx, key);
        }
        Some(answered)
    }

    /// Lets a suspended subscription get messages again if this was its last missing answer.
    pub(super) fn record_answer(&mut self, conn: ConnId, group: GroupNumber, receipt: &Receipt) {
        for _ in 0..self.subscriptions.record_answer((group, conn), receipt) {
            self.dispatch.wake(group);
        }
    }

    pub(super) fn restart_leases(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        answered: &[DeliverySeq],
        extended_until: Option<u64>,
    ) {
        if !self.bug.is(Bug::LeasesNotRestarted) {
            self.answers.record(ctx, conn, answered, extended_until, &self.deliveries);
        }
    }

    /// Applies NACK: a consumer returns a message that it could not process.
    pub fn nack(&mut self, ctx: &Ctx, requester: &Requester, op: Nack, out: &mut Outcomes) {
        let (key, lease) = match self.find_lease(requester, &op.topic, op.group.as_ref(), &op.receipt) {
            Ok(found) => found,
            Err(Reply::Int(0)) if op.full.is_some() => return self.refuse(ctx, requester, Reply::Nil, out),
            Err(reply) => return self.refuse(ctx, requester, reply, out),
        };
        if op.dead && self.is_dead_letter(key) {
            let text = "the message is a dead letter already; ACK it, or NACK it without DEAD";
            return self.refuse(ctx, requester, Reply::error(Code::Err, text), out);
        }
        self.count_return(key.0, &op, out);
        let reason = op.reason.0.map(|text| Reason { text, time: ctx.time });
        let fate = if op.dead {
            let failures = self.deliveries.get(key).expect("it was just found").failures + 1;
            self.dead_letter(ctx, key, failures, reason);
            Fate::Dead
        } else {
            let delay = op.backoff.map(|()| self.backoff_ms(key)).or(op.delay);
            let cause = if op.keep { Cause::Kept(delay.unwrap_or(0)) } else { Cause::Rejected(delay) };
            self.return_message(ctx, key, cause, reason)
        };
        let reply = if op.full.is_some() { self.describe_return(ctx, key, fate) } else { Reply::Int(1) };
        push_reply(out, *requester, reply);
        self.restart_leases(ctx, lease.conn, &[lease.seq], None);
        self.deliver(ctx, out);
    }

    /// Applies EXTEND: gives a delivery a new lease, which begins now. The consumer cannot begin
    /// with its later deliveries before, so their leases last at least as long.
    pub fn extend(&mut self, ctx: &Ctx, requester: &Requester, op: &Extend, out: &mut Outcomes) {
        let (key, lease) = match self.find_lease(requester, &op.topic, op.group.as_ref(), &op.receipt) {
            Ok(found) => found,
            Err(reply) => return self.refuse(ctx, requester, reply, out),
        };
        let until = ctx.time.saturating_add(op.lease);
        self.change_delivery(key, |delivery| {
            if let MessageState::Leased(lease) = &mut delivery.state {
                (lease.until, lease.length) = (until, op.lease);
            }
        });
        self.restart_leases(ctx, lease.conn, &[lease.seq], Some(until));
        // The lease is longer than requested if an earlier delivery was extended further.
        let until = self.answers.lease_end(&MessageLease { until, ..lease });
        push_reply(out, *requester, Reply::int(until.saturating_sub(ctx.time)));
        self.deliver(ctx, out);
    }

    fn refuse(&mut self, ctx: &Ctx, requester: &Requester, reply: Reply, out: &mut Outcomes) {
        push_reply(out, *requester, reply);
        // An ACK, NACK or EXTEND that comes after the end of the lease is refused. But it shows
        // that the subscriber is alive, so the subscriber gets messages again.
        self.deliver(ctx, out);
    }

    /// Finds the delivery that a NACK or EXTEND names. If its lease has ended or a newer delivery
    /// exists, returns the reply with which the command is refused.
    fn find_lease(
        &mut self,
        requester: &Requester,
        topic: &Bytes,
        group: Option<&Bytes>,
        receipt: &Receipt,
    ) -> Result<(DeliveryKey, MessageLease), Reply> {
        let group = self.find_group(topic, group)?.ok_or(Reply::Int(0))?;
        self.record_answer(requester.conn, group, receipt);
        let key = (group, receipt.id);
        let Some(Delivery { attempt, state: MessageState::Leased(lease), .. }) = self.deliveries.get(key)
        else {
            return Err(Reply::Int(0));
        };
        match receipt.attempt {
            Some(named) if named != *attempt => Err(Reply::Int(0)),
            None if lease.conn != requester.conn => {
                let text = "another connection received this message; name the delivery as id@attempt";
                Err(Reply::error(Code::Err, text))
            }
            _ => Ok((key, MessageLease::clone(lease))),
        }
    }

    /// Handles the end of a delay or a lease. After a delay, the message is ready. The end of a
    /// lease counts as a failure of the message.
    pub(super) fn end_lease_or_delay(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        is_live: impl Fn(&ConnId) -> bool,
        out: &mut Outcomes,
    ) {
        let delivery = self.deliveries.get(key).expect("every index entry has a row");
        let attempt = delivery.attempt;
        let Some(lease) = delivery.lease().cloned() else {
            return self.end_delay(ctx, key);
        };
        let until = self.answers.lease_end(&lease);
        if !is_over(until, ctx.time) {
            // The lease may be longer because an earlier delivery was extended. But if that one is
            // answered soon, this lease need not last so long. So it is examined again.
            let until = until.min(ctx.time.saturating_add(lease.length.max(1)));
            return self.change_delivery(key, |delivery| {
                delivery.state = MessageState::Leased(MessageLease { until, ..lease }.into());
            });
        }
        if self.bug.is(Bug::NoRedelivery) {
            return self.settle(ctx, key);
        }
        // A client that never got the message cannot answer it.
        let is_pushed = lease.receiver == Receiver::Subscription;
        let may_be_lost = is_pushed && self.counters.may_have_lost_pushes(lease.seq.entry);
        let subscription = (key.0, lease.conn);
        if is_pushed
            && !may_be_lost
            && self.subscriptions.contains(subscription)
            && !self.bug.is(Bug::SilentClientServed)
        {
            self.subscriptions.add_unanswered((subscription, (key.1, attempt)));
        }
        let cause = match self.cause_of_node(ctx, lease.conn) {
            Some(cause) if lease.receiver != Receiver::Detached => cause,
            _ if may_be_lost && ctx.level.has(LevelChange::ClusterFaultsNotCounted) => Cause::ClusterFault,
            // The waiting FETCH of a dead node may have taken the message.
            _ if !is_live(&lease.conn)
                && lease.receiver == Receiver::Detached
                && ctx.level.has(LevelChange::Suspects) =>
            {
                Cause::ClusterFault
            }
            _ => Cause::Expired,
        };
        self.return_message(ctx, key, cause, None);
        self.deliver(ctx, out);
    }

    /// Makes a delayed message ready.
    pub(super) fn end_delay(&mut self, ctx: &Ctx, key: DeliveryKey) {
        self.change_delivery(key, |delivery| delivery.state = MessageState::Ready.beginning(ctx));
        self.start_ttl(ctx, key.1);
        self.dispatch.wake(key.0);
    }

    /// Ends a delivery that was not successful. The message becomes ready, delayed, or a dead
    /// letter. If its TTL is over, it expires.
    pub(super) fn return_message(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        cause: Cause,
        reason: Option<Reason>,
    ) -> Fate {
        let is_failure = match cause {
            Cause::ClusterFault => self.has_many_uncounted(key),
            Cause::Aborted => false,
            Cause::Rejected(_) => true,
            Cause::Expired => !self.bug.is(Bug::ExpiryIsNoFailure),
            Cause::Kept(_) => self.bug.is(Bug::KeepCountsAsFailure),
            Cause::Disconnected { is_failure } => is_failure,
        };
        let evidence = match cause {
            Cause::Rejected(_) => Evidence::ConsumerSurvived,
            Cause::Expired | Cause::Disconnected { .. } => Evidence::ConsumerVanished,
            Cause::ClusterFault if is_failure => Evidence::ConsumerVanished,
            Cause::ClusterFault | Cause::Aborted | Cause::Kept(_) => Evidence::None,
        };
        let (failures, suspicion) = self.judge(ctx, key, is_failure, evidence);
        let own = cause.reason().filter(|_| is_failure && ctx.level.has(LevelChange::Jobs));
        let reason = reason.or(own.map(|text| Reason { text: text.into(), time: ctx.time }));
        // QSET may have lowered MAXDELIVER during the lease, so earlier failures can suffice.
        if self.has_failed(key, failures) {
            self.dead_letter(ctx, key, failures, reason);
            return Fate::Dead;
        }
        if self.ttls.is_over(key.1, ctx.time) {
            let fate = if self.on_expiry(key) == OnExpiry::Dead { Fate::Dead } else { Fate::Dropped };
            self.expire_in_group(ctx, key, failures, reason.as_ref());
            return fate;
        }
        let delay = match cause {
            Cause::Rejected(Some(delay)) | Cause::Kept(delay) => delay,
            Cause::Aborted => 0,
            Cause::Disconnected { .. } | Cause::ClusterFault if !is_failure => 0,
            Cause::Rejected(None) | Cause::Expired | Cause::Disconnected { .. } | Cause::ClusterFault => {
                self.delay_of_topic(key, failures).unwrap_or(0)
            }
        };
        let delay = delay.max(self.delay_of_suspect(key, evidence));
        let state = if delay == 0 {
            MessageState::Ready.beginning(ctx)
        } else {
            MessageState::Delayed(ctx.time.saturating_add(delay))
        };
        if let Some(reason) = reason {
            let max_bytes = if self.bug.is(Bug::ReasonCutEarly) { 0 } else { self.max_reasons_bytes };
            self.reasons.insert(key, &reason, max_bytes);
            if self.reasons.get(key).is_some_and(|stored| stored.text.len() < reason.text.len()) {
                self.tally.count_drop(DropCause::ReasonLimit);
            }
        }
        let is_retried = failures > 0 && !self.is_dead_letter(key);
        self.change_delivery(key, |delivery| {
            (delivery.failures, delivery.is_retried, delivery.state) = (failures, is_retried, state);
            delivery.suspicion = suspicion;
        });
        self.dispatch.wake(key.0);
        Fate::Waits(delay)
    }

    /// See `Cause::ClusterFault`.
    pub(super) fn has_many_uncounted(&self, key: DeliveryKey) -> bool {
        self.deliveries.get(key).is_some_and(|row| {
            self.recent_attempts(key, row.attempt).saturating_sub(row.failures) > UNCOUNTED_MAX
        })
    }

    /// Nil for a dead letter, which has no limit.
    pub(super) fn shown_max_deliver(&self, key: DeliveryKey) -> Reply {
        if self.is_dead_letter(key) { Reply::Nil } else { Reply::int(self.max_deliver(key.0).into()) }
    }

    pub(super) fn max_deliver(&self, group: GroupNumber) -> u32 {
        self.settings(group).max_deliver.unwrap_or(MAX_DELIVER)
    }

    /// Returns true if a message with this number of failures becomes a dead letter. A dead letter
    /// stays where it is, and messages of a deleted group are about to be removed.
    pub(super) fn has_failed(&self, key: DeliveryKey, failures: u32) -> bool {
        !self.groups.get(key.0).is_deleted && failures >= self.max_deliver(key.0) && !self.is_dead_letter(key)
    }

    /// Returns true if a message has failed in another topic, or is in a topic whose name shows
    /// that it holds dead letters.
    pub(super) fn is_dead_letter(&self, (group, id): DeliveryKey) -> bool {
        let topic = self.groups.get(group).topic;
        holds_dead_letters(self.topics.name(topic)) || self.backlogs.origin(id).is_some()
    }
}
