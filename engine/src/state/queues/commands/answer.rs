//! ACK, NACK and EXTEND: the answers of a consumer to a delivery.
//!
//! Subtlety: an answer counts only if it is for the newest delivery of the message. An ACK counts
//! even after the lease of this delivery has ended, until the message is delivered again. Thus the
//! work of a slow consumer need not be repeated.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::MULTI_WORK_MAX;
use quorate_protocol::op::{Ack, DEFAULT_GROUP, Extend, Nack, Op, Receipt};
use quorate_protocol::reply::{Code, Reply};
use smallvec::SmallVec;

use super::Queues;
use super::failures::Cause;
use super::job_end::JobEnd;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::statistics::{Counted, LockReturn};
use crate::state::queues::types::{
    DeliveryKey, DeliverySeq, GroupNumber, Isolation, MessageLease, MessageState, Reason,
};
use crate::state::queues::views::replies::jobs::Returned;

/// The shard times at which the deliveries of an ACK began.
type StartTimes = SmallVec<u64, 16>;

impl Queues {
    /// Applies ACK: settles messages that were processed.
    pub fn ack(&mut self, ctx: &Ctx, requester: &Requester, op: Ack, out: &mut Outcomes) {
        let group = match self.topics.find_group(&op.topic, op.group.as_ref()) {
            Err(unknown) => return push_reply(out, *requester, unknown),
            Ok(None) => return push_reply(out, *requester, Reply::Int(0)),
            Ok(Some(group)) => group,
        };
        if let Err(text) = self.view().check_result_stays(&op) {
            return push_reply(out, *requester, Reply::error(Code::Err, text));
        }
        if self.view().unread_work_of_ack(ctx.level, &op) > MULTI_WORK_MAX {
            let text = "nothing was done: these jobs have too many unread messages; name fewer at a time";
            return push_reply(out, *requester, Reply::error(Code::TooBig, text));
        }
        let mut settled = 0;
        let mut answered: BTreeMap<ConnId, Vec<DeliverySeq>> = BTreeMap::new();
        let mut started = StartTimes::new();
        for receipt in &op.receipts {
            let Some((conn, seq)) = self.acknowledge(ctx, requester.conn, group, receipt, &op, &mut started)
            else {
                continue;
            };
            settled += 1;
            answered.entry(conn).or_default().push(seq);
        }
        for (conn, seqs) in answered {
            self.deliveries.restart_leases(&self.downtime.for_leases(ctx), conn, &seqs, None);
        }
        if settled > 0 {
            self.end_slowdown(group);
            self.end_crash_streak(group);
            let group = op.group.as_deref().unwrap_or(DEFAULT_GROUP);
            self.count(ctx, &op.topic, Counted::Acknowledged { group, messages: settled, started: &started });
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
        op: &Ack,
        started: &mut StartTimes,
    ) -> Option<(ConnId, DeliverySeq)> {
        self.note_answer(conn, group, receipt);
        let key = DeliveryKey { group, id: receipt.id };
        let delivery = self.deliveries.get(key)?;
        if !self.view().may_answer_row(key, delivery, receipt) && !self.bug.is(Bug::StaleAckAccepted) {
            return None;
        }
        let answered = delivery.answered_by(conn);
        if let Some(start) = delivery.lease_start() {
            started.push(start.time);
        }
        if self.bug.is(Bug::AckCrossesGroups) {
            self.give_result_to_parent(ctx, key, op.result.as_deref());
            self.remove_job(ctx, self.topics.topic_of(group), receipt.id, &mut Outcomes::new());
        } else if !self.bug.is(Bug::LostAck) {
            self.settle(ctx, key, JobEnd::Done(op));
        }
        Some(answered)
    }

    /// Applies NACK: a consumer returns a message that it could not process.
    pub fn nack(&mut self, ctx: &Ctx, requester: &Requester, op: Nack, out: &mut Outcomes) {
        let (key, lease) = match self.find_lease(requester, &op.topic, op.group.as_ref(), &op.receipt) {
            Ok(found) => found,
            Err(Reply::Int(0)) if op.full.is_some() => return self.refuse(ctx, requester, Reply::Nil, out),
            Err(reply) => return self.refuse(ctx, requester, reply, out),
        };
        if op.dead && self.view().is_dead_letter(key) {
            let text = "the message is a dead letter already; ACK it, or NACK it without DEAD";
            return self.refuse(ctx, requester, Reply::error(Code::Err, text), out);
        }
        self.count_return(key.group, &op, out);
        self.count_run_time(ctx, key);
        let reason = op.reason.0.map(|text| Reason { text, time: ctx.time });
        let first_id = self.messages.first_id(key.id).unwrap_or(key.id);
        let returned = if op.dead {
            self.count(ctx, &op.topic, Counted::Failed { first_id, is_failure: true, is_crash: false });
            self.dead_letter(ctx, key, self.deliveries.failures(key) + 1, reason.as_ref());
            Returned::Dead
        } else {
            let delay = op.backoff.map(|()| self.backoff_ms(key)).or(op.delay);
            if op.keep && reason.as_ref().is_some_and(|reason| LockReturn::has_reason(&reason.text)) {
                let delay_ms = delay.unwrap_or(0);
                let returned = LockReturn { first_id, delay_ms, due_ms: ctx.time.saturating_add(delay_ms) };
                self.count(ctx, &op.topic, Counted::LockReturn(returned));
            }
            let cause = if op.keep { Cause::Kept(delay.unwrap_or(0)) } else { Cause::Rejected(delay) };
            self.return_message(ctx, key, cause, reason)
        };
        let reply =
            if op.full.is_some() { self.view().describe_return(ctx, key, returned) } else { Reply::Int(1) };
        push_reply(out, *requester, reply);
        self.deliveries.restart_leases(&self.downtime.for_leases(ctx), lease.conn, &[lease.seq], None);
        self.deliver(ctx, out);
    }

    /// Applies EXTEND: gives a delivery a new lease, which begins now. The consumer cannot begin
    /// with its later deliveries before, so their leases last at least as long.
    pub fn extend(&mut self, ctx: &Ctx, requester: &Requester, op: &Extend, out: &mut Outcomes) {
        let (key, lease) = match self.find_lease(requester, &op.topic, op.group.as_ref(), &op.receipt) {
            Ok(found) => found,
            Err(reply) => return self.refuse(ctx, requester, reply, out),
        };
        let now = self.downtime.lease_time(ctx.time);
        let (until, ignores_shared) = (now.saturating_add(op.lease), self.bug.is(Bug::SharedIgnored));
        self.change_delivery(key, |delivery| {
            if let MessageState::Leased(lease) = &mut delivery.state {
                lease.until = until;
                lease.length = op.lease;
                lease.isolation = match (*op.is_alone, lease.isolation) {
                    (Some(true), _) => Isolation::Alone,
                    (Some(false), Isolation::Alone) if !ignores_shared => Isolation::Shared,
                    (_, unchanged) => unchanged,
                };
            }
        });
        self.deliveries.restart_leases(&self.downtime.for_leases(ctx), lease.conn, &[lease.seq], Some(until));
        // The lease is longer than requested if an earlier delivery was extended further.
        let until = self.deliveries.lease_end(&MessageLease { until, ..lease });
        push_reply(out, *requester, Reply::int(until.saturating_sub(now)));
        self.deliver(ctx, out);
    }

    /// Counts the time of a delivery that NACK or QWAIT is about to end.
    pub(super) fn count_run_time(&mut self, ctx: &Ctx, key: DeliveryKey) {
        if let Some(start) = self.deliveries.get(key).and_then(Delivery::lease_start) {
            let topic = self.topics.topic_name_of(key.group).clone();
            self.count(ctx, &topic, Counted::Returned { started: start.time });
        }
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
        let group = self.topics.find_group(topic, group)?.ok_or(Reply::Int(0))?;
        self.note_answer(requester.conn, group, receipt);
        let key = DeliveryKey { group, id: receipt.id };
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

    /// Lets a suspended subscription get messages again if this was its last missing answer.
    pub(super) fn note_answer(&mut self, conn: ConnId, group: GroupNumber, receipt: &Receipt) {
        for _ in 0..self.consumers.note_answer((group, conn), receipt) {
            self.dispatch.wake(group);
        }
    }

    /// Notes that a client has answered the deliveries that an aborted transaction names. A
    /// client that has not answered a delivery in time gets no further messages until it answers.
    /// Its ACK counts as an answer even if it has no other effect.
    pub fn note_answers(&mut self, ctx: &Ctx, requester: &Requester, commands: &[Op], out: &mut Outcomes) {
        for op in commands {
            let Some((topic, group, receipts)) = op.answered_deliveries() else { continue };
            if let Ok(Some(group)) = self.topics.find_group(topic, group) {
                for receipt in receipts {
                    self.note_answer(requester.conn, group, receipt);
                }
            }
        }
        self.deliver(ctx, out);
    }
}
