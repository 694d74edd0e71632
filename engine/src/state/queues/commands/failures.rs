//! Deliveries that end without an ACK: whether they count as failures, and when the message is
//! delivered again.

use alloc::format;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::op::{EventOutcome, OnExpiry};
use quorate_protocol::peer::JobDelivery;

use super::Queues;
use super::job_end::JobEnd;
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcome, Outcomes};
use crate::state::queues::parts::deliveries::{Blame, Case, Delivery, Evidence, Suspicion};
use crate::state::queues::parts::statistics::{Counted, Suspect};
use crate::state::queues::types::{DeliveryKey, Isolation, MessageLease, MessageState, Reason, Receiver};
use crate::state::queues::views::replies::jobs::Returned;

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
    /// The connection has ended. If it held a suspect, this is a failure of the suspect. Otherwise
    /// only the oldest delivery of each group fails, because the client has probably not begun with
    /// the others.
    Disconnected { is_failure: bool, had_company: bool },
    /// The node is the reason why the connection has ended, or the worker had announced its stop.
    Aborted,
    /// A node or a link has failed, and the consumer may have done nothing wrong. This is a failure
    /// only if `View::has_many_uncounted`.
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

    fn is_answer(self) -> bool {
        matches!(self, Self::Rejected(_) | Self::Kept(_))
    }

    fn evidence(self, is_failure: bool) -> Evidence {
        match self {
            Self::Rejected(_) => Evidence::ConsumerSurvived,
            Self::Expired | Self::Disconnected { .. } => Evidence::ConsumerVanished,
            Self::ClusterFault if is_failure => Evidence::ConsumerVanished,
            Self::ClusterFault | Self::Aborted | Self::Kept(_) => Evidence::None,
        }
    }
}

impl Queues {
    /// Handles the end of a delay or a lease. After a delay, the message is ready. The end of a
    /// lease counts as a failure of the message.
    pub(super) fn end_lease_or_delay(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        is_live: impl Fn(&ConnId) -> bool,
        out: &mut Outcomes,
    ) {
        let delivery = self.deliveries.get(key).expect("every indexed key has a row");
        let attempt = delivery.attempt;
        let Some(lease) = delivery.lease().cloned() else {
            return self.end_delay(ctx, key);
        };
        // A client that never got the message cannot answer it.
        let is_pushed = lease.receiver == Receiver::Subscription;
        let may_be_lost = is_pushed && self.counters.may_have_lost_pushes(lease.seq.entry);
        let (until, now) = (self.deliveries.lease_end(&lease), self.downtime.lease_time(ctx.time));
        if !is_over(until, now) {
            if may_be_lost && !self.bug.is(Bug::LostPushStaysLeased) {
                let (topic, group) =
                    (self.topics.topic_name_of(key.group), &self.topics.group(key.group).name);
                let job = JobDelivery { topic: topic.clone(), group: group.clone(), id: key.id, attempt };
                out.push(Outcome::InDoubt { to: lease.conn, seq: lease.seq, job });
            }
            // The lease may be longer because an earlier delivery was extended. But if that one is
            // answered soon, this lease need not last so long. So it is examined again.
            let until = until.min(now.saturating_add(lease.length.max(1)));
            return self.change_delivery(key, |delivery| {
                delivery.state = MessageState::Leased(MessageLease { until, ..lease }.into());
            });
        }
        if self.bug.is(Bug::NoRedelivery) {
            return self.settle(ctx, key, JobEnd::Lost);
        }
        let subscription = (key.group, lease.conn);
        if is_pushed
            && !may_be_lost
            && self.consumers.subscriptions().contains(subscription)
            && !self.bug.is(Bug::SilentClientServed)
        {
            self.consumers.add_unanswered((subscription, (key.id, attempt)));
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

    /// If a connection is being released because of its node: the cause with which its deliveries
    /// end.
    pub(super) fn cause_of_node(&self, ctx: &Ctx, conn: ConnId) -> Option<Cause> {
        if self.disconnects.is_aborted(conn) {
            return Some(Cause::Aborted);
        }
        let is_excused =
            ctx.level.has(LevelChange::ClusterFaultsNotCounted) && !self.bug.is(Bug::SessionEndIsFailure);
        (self.disconnects.has_lost_session(conn) && is_excused).then_some(Cause::ClusterFault)
    }

    /// Ends a delivery that was not successful. The message becomes ready, delayed, or a dead
    /// letter. If its TTL is over, it expires.
    pub(super) fn return_message(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        cause: Cause,
        reason: Option<Reason>,
    ) -> Returned {
        let is_stopping = self.deliveries.get(key).and_then(Delivery::lease).is_some_and(|it| it.is_stopping);
        let cause = if is_stopping && !cause.is_answer() { Cause::Aborted } else { cause };
        if matches!(cause, Cause::Disconnected { .. }) {
            self.count_crash_of_group(ctx, key);
        }
        let is_failure = match cause {
            Cause::ClusterFault => self.view().has_many_uncounted(key),
            Cause::Aborted => false,
            Cause::Rejected(_) => true,
            Cause::Expired => !self.bug.is(Bug::ExpiryIsNoFailure),
            Cause::Kept(_) => self.bug.is(Bug::KeepCountsAsFailure),
            Cause::Disconnected { is_failure, .. } => is_failure,
        };
        let is_crash = matches!(cause.evidence(is_failure), Evidence::ConsumerVanished);
        if !is_failure && !is_crash {
            return self.store_return(ctx, key, cause, false, reason);
        }
        let topic = self.topics.topic_name_of(key.group).clone();
        let first_id = self.messages.first_id(key.id).unwrap_or(key.id);
        self.count(ctx, &topic, Counted::Failed { first_id, is_failure, is_crash });
        let crashes = self.deliveries.crashes(key).saturating_add(1);
        let has_crashed = self.deliveries.get(key).is_some_and(|row| row.suspicion != Suspicion::None);
        let ran_alone = self.view().isolation(key) == Isolation::Alone;
        let returned = self.store_return(ctx, key, cause, is_failure, reason);
        if is_crash && has_crashed {
            let groups = self.topics.number(&topic).map_or(&[][..], |topic| self.topics.groups_of(topic));
            let is_suspect = |id| self.deliveries.is_suspect_in(groups, id);
            let new =
                Suspect { id: key.id, first_id, crashes, is_dead: returned == Returned::Dead, ran_alone };
            self.statistics.note_suspect(&topic, new, is_suspect);
        }
        returned
    }

    fn store_return(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        cause: Cause,
        is_failure: bool,
        reason: Option<Reason>,
    ) -> Returned {
        let evidence = cause.evidence(is_failure);
        let Blame { failures, mut suspicion, is_crash } = self.blame(ctx, key, cause, is_failure);
        let has_survived_alone = cause.is_answer()
            && self.view().isolation(key) == Isolation::Alone
            && !self.bug.is(Bug::SurvivorStaysSuspect);
        if has_survived_alone && self.deliveries.count_survival(key, is_failure) {
            suspicion = Suspicion::None;
        }
        let is_counted = is_failure || !self.bug.is(Bug::OnlyBlamedCrashesCount);
        if is_crash && is_counted && ctx.level.has(LevelChange::CrashesLimited) {
            if self.view().is_last_crash(key) {
                self.dead_letter_after_crashes(ctx, key, cause);
                return Returned::Dead;
            }
            self.deliveries.count_crash(key);
        }
        let own = cause.reason().filter(|_| is_failure && ctx.level.has(LevelChange::Jobs));
        let reason = reason.or(own.map(|text| Reason { text: text.into(), time: ctx.time }));
        // QSET may have lowered MAXDELIVER during the lease, so earlier failures can suffice.
        if self.view().has_failed(key, failures) {
            self.dead_letter(ctx, key, failures, reason.as_ref());
            return Returned::Dead;
        }
        if self.view().is_expired(key, ctx.time) {
            let returned =
                if self.view().on_expiry(key) == OnExpiry::Dead { Returned::Dead } else { Returned::Dropped };
            self.expire_in_group(ctx, key, failures, reason.as_ref());
            return returned;
        }
        if is_failure {
            self.add_event(ctx, key, EventOutcome::Failed, reason.as_ref().map(|reason| &reason.text), None);
        }
        let delay = match cause {
            Cause::Rejected(Some(delay)) | Cause::Kept(delay) => delay,
            Cause::Aborted => 0,
            Cause::Rejected(None) if self.has_default_backoff(ctx, key) => {
                self.topics.plain_backoff_ms(key, failures)
            }
            Cause::Disconnected { .. } | Cause::ClusterFault if !is_failure => 0,
            Cause::Rejected(None) | Cause::Expired | Cause::Disconnected { .. } | Cause::ClusterFault => {
                self.topics.configured_delay_ms(key.group, failures).unwrap_or(0)
            }
        };
        let delay = delay.max(self.deliveries.delay_of_suspect(key, evidence));
        let state = if delay == 0 {
            MessageState::Ready.beginning(ctx)
        } else {
            MessageState::Delayed(ctx.time.saturating_add(delay))
        };
        if let Some(reason) = reason {
            let max_bytes = if self.bug.is(Bug::ReasonCutEarly) { 0 } else { self.limits.reasons_bytes };
            if self.deliveries.set_reason(key, &reason, max_bytes) {
                self.statistics.count_drop(DropCause::ReasonLimit);
            }
        }
        let is_retried = failures > 0 && !self.view().is_dead_letter(key);
        self.change_delivery(key, |delivery| {
            delivery.failures = failures;
            delivery.is_retried = is_retried;
            delivery.state = state;
            delivery.suspicion = suspicion;
        });
        self.dispatch.wake(key.group);
        Returned::After(delay)
    }

    /// A dead letter needs no delay, because its failures have no limit.
    fn has_default_backoff(&self, ctx: &Ctx, key: DeliveryKey) -> bool {
        ctx.level.has(LevelChange::NacksBackOff)
            && !self.view().is_dead_letter(key)
            && !self.bug.is(Bug::PlainNackNeverWaits)
    }

    fn blame(&self, ctx: &Ctx, key: DeliveryKey, cause: Cause, is_failure: bool) -> Blame {
        let row = self.deliveries.get(key).expect("the caller has seen it");
        if !ctx.level.has(LevelChange::Suspects) || self.view().is_dead_letter(key) {
            let failures = row.failures + u32::from(is_failure);
            return Blame { failures, suspicion: Suspicion::None, is_crash: false };
        }
        let had_company = match cause {
            Cause::Disconnected { had_company, .. } => had_company,
            _ => row.lease().is_some_and(|lease| self.deliveries.has_several_leases(lease.conn)),
        };
        row.blame(Case {
            is_failure,
            evidence: cause.evidence(is_failure),
            had_company: had_company && self.deliveries.heeds_earlier_messages(ctx),
            isolation: self.view().isolation(key),
            has_crashed: self.deliveries.crashes(key) > 0,
            max_deliver: self.topics.max_deliver(key.group),
            is_last_crash: self.view().is_last_crash(key),
        })
    }

    fn dead_letter_after_crashes(&mut self, ctx: &Ctx, key: DeliveryKey, cause: Cause) {
        // Digests depend on this text.
        let text = format!(
            "the job has reached MAXCRASHES, and probably crashes its worker; the last time, {}",
            cause.reason().unwrap_or_default()
        );
        let failures = self.deliveries.failures(key) + 1;
        self.dead_letter(ctx, key, failures, Some(&Reason { text: text.into(), time: ctx.time }));
    }

    /// The delay for NACK BACKOFF, of a delivery that is about to fail.
    pub(super) fn backoff_ms(&self, key: DeliveryKey) -> u64 {
        let row = self.deliveries.get(key).expect("a leased message has a row");
        let earlier = if self.bug.is(Bug::BackoffCountsAttempts) { row.attempt - 1 } else { row.failures };
        self.topics.backoff_ms(key, earlier)
    }
}
