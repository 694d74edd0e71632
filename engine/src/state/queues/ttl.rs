//! The option TTL of PUB: a message that no consumer has when its time is over is dropped, or
//! becomes a dead letter (QSET ONEXPIRY).
//!
//! Invariant: a message lives as long as each PUB that it stands for has asked.

use alloc::vec::Vec;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::REASON_BYTES_MAX;
use quorate_protocol::op::{OnExpiry, Pub, Start, cut_text};

use super::Queues;
use super::deadlines::shard_time;
use super::rows::{DeliveryKey, LongerTtl, NEVER, Reason, TopicNumber};
use crate::deliberate_bugs::Bug;
use crate::state::activity::DropCause;
use crate::state::outcome::Ctx;

/// After a message has expired, its topic stays for this time even if it is empty, in milliseconds.
/// So QINFO can show where missing messages are.
const EXPIRED_COUNT_MS: u64 = 3_600_000;
/// The reason of a dead letter that has expired. Digests depend on this text.
const EXPIRED: &[u8] = b"the TTL of the message has ended";

impl Queues {
    /// Starts the TTL of a message that can be delivered now. Does nothing if it has started
    /// before.
    pub(super) fn start_ttl(&mut self, ctx: &Ctx, id: u64) {
        if let Some(options) = self.backlogs.options(id) {
            self.ttls.start(id, options, ctx.time);
        }
    }

    /// Returns true if a PUB has a longer TTL than the one that has stored the message `id`.
    pub(super) fn asks_for_longer_ttl(&self, op: &Pub, id: u64) -> bool {
        let first = self.backlogs.options(id).and_then(|options| options.ttl);
        first.is_some_and(|first| op.ttl.is_none_or(|ttl| ttl > first))
    }

    /// Lets the message `id` live at least as long as the message of `op` would have.
    pub(super) fn extend_ttl(&mut self, ctx: &Ctx, id: u64, op: &Pub, clock: i64) {
        if !ctx.level.has(LevelChange::DuplicateExtendsTtl) || self.bug.is(Bug::FirstTtlWins) {
            return;
        }
        let Some(options) = self.backlogs.options(id) else { return };
        if options.ttl.is_none() || self.ttls.is_over(id, ctx.time) {
            return;
        }
        let ready_at = match op.start {
            Start::Now => ctx.time,
            Start::After(ms) => ctx.time.saturating_add(ms),
            Start::At(unix_ms) => shard_time(unix_ms, clock).max(ctx.time),
        };
        let length_ms = op.ttl.unwrap_or(NEVER);
        let until = ready_at.saturating_add(length_ms).min(NEVER);
        self.ttls.extend(id, options, LongerTtl { length_ms, until });
    }

    /// What happens to a message in a group if it has a TTL, and that is over.
    pub(super) fn on_expiry(&self, key @ (group, id): DeliveryKey) -> OnExpiry {
        let can_move =
            || self.ttls.end(id).is_some() && !self.groups.get(group).is_deleted && !self.is_dead_letter(key);
        self.settings(group).on_expiry.filter(|_| can_move()).unwrap_or_default()
    }

    /// Removes a message whose TTL is over from all groups. No consumer has it. Returns the number
    /// of new dead letters.
    pub(super) fn expire_message(&mut self, ctx: &Ctx, id: u64) -> usize {
        let topic = self.backlogs.options(id).expect("a message with a TTL is indexed").topic;
        self.backfill_early(ctx, topic, id);
        let keys = self.groups.of_topic(topic).iter().map(|group| (*group, id));
        let dying: Vec<_> =
            keys.filter(|key| self.on_expiry(*key) == OnExpiry::Dead && self.is_unsettled(*key)).collect();
        for &key in &dying {
            let failures = self.deliveries.get(key).map_or(0, |row| row.failures);
            self.add_expired_dead_letter(ctx, key, failures, None);
        }
        if dying.is_empty() {
            self.count_expired(ctx, topic, id);
        }
        self.delete_in_all_groups(ctx, topic, id);
        self.take_next_message(Bug::TtlTakesNextMessage, ctx, topic, id);
        dying.len()
    }

    /// Removes a message whose TTL is over from one group. `failures` and `reason` include the
    /// delivery that has just ended, if there is one.
    pub(super) fn expire_in_group(
        &mut self,
        ctx: &Ctx,
        key @ (group, id): DeliveryKey,
        failures: u32,
        reason: Option<&Reason>,
    ) {
        self.backfill_early(ctx, self.groups.get(group).topic, id);
        match self.on_expiry(key) {
            _ if self.bug.is(Bug::ReturnedExpiredJobDropped) => {}
            OnExpiry::Drop => self.count_expired(ctx, self.groups.get(group).topic, id),
            OnExpiry::Dead => self.add_expired_dead_letter(ctx, key, failures, reason),
        }
        self.settle(ctx, key);
        // `deliver` then removes the topic if it is empty.
        self.dispatch.wake(group);
    }

    fn add_expired_dead_letter(&mut self, ctx: &Ctx, key: DeliveryKey, failures: u32, last: Option<&Reason>) {
        let text = match last.or(self.reasons.get(key)) {
            Some(last) => {
                cut_text(&[EXPIRED, b"; the last failure: ", &last.text].concat(), REASON_BYTES_MAX)
            }
            None => EXPIRED.into(),
        };
        self.add_dead_letter(ctx, key, failures, Some(Reason { text, time: ctx.time }));
    }

    fn count_expired(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if self.ttls.count_once(id) && id > self.topics.get(topic).purged {
            self.tally.count_drop(DropCause::MessageTtl);
            self.topics.change(topic, |topic| {
                topic.expired += 1;
                topic.stays_until = ctx.time.saturating_add(EXPIRED_COUNT_MS);
            });
        }
    }
}
