//! The option TTL of PUB: a message that no consumer has when its time is over is dropped, or
//! becomes a dead letter (QSET ONEXPIRY). Each group decides this on its own.

use alloc::vec::Vec;
use quorate_protocol::limits::REASON_BYTES_MAX;
use quorate_protocol::op::{OnExpiry, cut_text};

use super::Queues;
use super::job_end::JobEnd;
use crate::deliberate_bugs::Bug;
use crate::state::activity::DropCause;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{DeliveryKey, Reason, TopicNumber};

/// The reason of a dead letter that has expired. Digests depend on this text.
const EXPIRED: &[u8] = b"the TTL of the message has ended";

impl Queues {
    /// Removes a message whose TTL is over from the groups that do not keep it. Returns the number
    /// of groups in which it has become a dead letter or an event.
    pub(super) fn expire_message(&mut self, ctx: &Ctx, id: u64) -> usize {
        let topic = self.messages.options(id).expect("a message with a TTL is indexed").topic();
        self.backfill_early(ctx, topic, id);
        let unsettled: Vec<DeliveryKey> = self.view().unsettled(topic, id).collect();
        if unsettled.iter().any(|key| self.view().keeps_expired(*key)) {
            return self.expire_in_other_groups(ctx, topic, id, &unsettled);
        }
        let events = if self.history.of_topic(topic).is_some() { unsettled.len() } else { 0 };
        let mut dead_letters = 0;
        for key in unsettled {
            if self.view().on_expiry(key) == OnExpiry::Dead {
                let (failures, reason) = (self.deliveries.failures(key), self.expiry_reason(ctx, key, None));
                self.end_job(ctx, key, JobEnd::Dead { failures, reason: Some(&reason) });
                dead_letters += 1;
            } else {
                self.end_job(ctx, key, JobEnd::Expired { reason: None });
            }
        }
        if dead_letters == 0 {
            self.count_expired(ctx, topic, id);
        }
        self.wake_groups(topic);
        self.delete_message(ctx, topic, id);
        self.take_next_message(Bug::TtlTakesNextMessage, ctx, topic, id);
        dead_letters.max(events)
    }

    /// Like `expire_message`, while a group keeps the message.
    fn expire_in_other_groups(
        &mut self,
        ctx: &Ctx,
        topic: TopicNumber,
        id: u64,
        unsettled: &[DeliveryKey],
    ) -> usize {
        let (has_history, mut stored) = (self.history.of_topic(topic).is_some(), 0);
        for &key in unsettled {
            if self.view().keeps_expired(key) {
                continue;
            }
            if self.view().is_new(key) {
                // A cursor cannot leave out one message. The group drops it when it comes to it, or
                // when no group keeps it any more.
                if self.view().next_new(key.group) != Some(id) {
                    continue;
                }
                self.topics.advance(key);
                self.topics.save_cursor(key.group);
            }
            stored += usize::from(has_history || self.view().on_expiry(key) == OnExpiry::Dead);
            self.expire_in_group(ctx, key, self.deliveries.failures(key), None);
        }
        self.messages.note_ttl_applied(id);
        stored
    }

    /// Removes a message whose TTL is over from one group. `failures` and `reason` include the
    /// delivery that has just ended, if there is one.
    pub(super) fn expire_in_group(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        failures: u32,
        reason: Option<&Reason>,
    ) {
        let DeliveryKey { group, id } = key;
        match self.view().on_expiry(key) {
            _ if self.bug.is(Bug::ReturnedExpiredJobDropped) => self.settle(ctx, key, JobEnd::Lost),
            OnExpiry::Drop => {
                self.count_expired(ctx, self.topics.topic_of(group), id);
                self.settle(ctx, key, JobEnd::Expired { reason });
            }
            OnExpiry::Dead => {
                let reason = self.expiry_reason(ctx, key, reason);
                self.settle(ctx, key, JobEnd::Dead { failures, reason: Some(&reason) });
            }
        }
        // `deliver` then removes the topic if it is empty.
        self.dispatch.wake(group);
    }

    /// The reason of a dead letter that has expired. It includes that of the `last` failure.
    fn expiry_reason(&self, ctx: &Ctx, key: DeliveryKey, last: Option<&Reason>) -> Reason {
        let text = match last.or(self.deliveries.reason(key)) {
            Some(last) => {
                cut_text(&[EXPIRED, b"; the last failure: ", &last.text].concat(), REASON_BYTES_MAX)
            }
            None => EXPIRED.into(),
        };
        Reason { text, time: ctx.time }
    }

    /// Counts a dropped message once, however many groups drop it.
    fn count_expired(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if self.messages.count_expiry_once(id) && id > self.topics.get(topic).purged {
            self.statistics.count_drop(DropCause::MessageTtl);
            self.topics.count_expired(topic, ctx.time);
        }
    }
}
