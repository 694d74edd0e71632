//! Changes the settings of a topic.

use alloc::vec::Vec;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::{DEDUPE_WINDOW, KEY_LIMIT, MAX_DELIVER, MESSAGE_LEASE, TOPIC_MESSAGES_MAX};
use quorate_protocol::op::{DEAD_LETTERS, OnExpiry, QSet};
use quorate_protocol::reply::{Code, Reply};

use bytes::Bytes;

use super::Queues;
use super::rows::{Settings, Stage, TopicNumber};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::work_budget::WorkBudget;

/// Returns the value of a setting that QSET must store. It is `None` for the default value, so that
/// a topic with default settings can be removed.
fn changed<T: PartialEq>(old: Option<T>, new: Option<T>, default: T) -> Option<T> {
    match new {
        None => old,
        Some(new) => Some(new).filter(|new| *new != default),
    }
}

impl Settings {
    fn apply(&mut self, op: QSet) {
        self.lease = changed(self.lease.take(), op.lease, MESSAGE_LEASE);
        self.max_deliver = changed(self.max_deliver.take(), op.max_deliver, MAX_DELIVER);
        self.dedup = changed(self.dedup.take(), op.dedup, DEDUPE_WINDOW);
        self.max_len = changed(self.max_len.take(), op.max_len, TOPIC_MESSAGES_MAX as u64);
        self.key_limit = changed(self.key_limit.take(), op.key_limit, KEY_LIMIT);
        self.on_expiry.0 = changed(*self.on_expiry, *op.on_expiry, OnExpiry::Drop);
        if let Some(backoff) = op.backoff {
            self.backoff = if backoff.iter().all(|delay| *delay == 0) { Vec::new() } else { backoff };
        }
        if let Some(dlq) = op.dlq {
            let is_default = dlq.strip_suffix(DEAD_LETTERS) == Some(&op.topic[..]);
            self.dlq = (!is_default).then(|| Bytes::copy_from_slice(&dlq));
        }
    }
}

impl Queues {
    /// Begins a QSET: changes the settings of a topic. Either replies, or returns the work that
    /// comes before the reply.
    pub(super) fn qset(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: QSet,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        if let Err(full) = self.check_topic_limit(ctx, &op.topic) {
            push_reply(out, *requester, Reply::error(Code::QFull, full));
            return None;
        }
        let replies_last = op.max_deliver.is_some() && ctx.level.has(LevelChange::TopicCommandsReplyLast);
        let topic = self.open_topic(&op.topic);
        if let Some(change) = *op.throttle {
            self.change_throttles(ctx, topic, |rules| {
                rules.rate = change.rate.unwrap_or(rules.rate);
                rules.max_leased = change.max_leased.unwrap_or(rules.max_leased);
            });
        }
        self.topics.change(topic, |topic| topic.settings.apply(op));
        self.apply_key_limit(topic);
        let rest = (replies_last && self.has_failed_messages(topic)).then_some(Stage::MovingFailed);
        if rest.is_none() {
            push_reply(out, *requester, Reply::OK);
        }
        let mut budget = WorkBudget::of_command();
        for group in self.groups.of_topic(topic).to_vec() {
            self.move_failed_messages(ctx, group, &mut budget);
        }
        // With a higher KEYLIMIT, messages that had to wait can be delivered.
        self.groups.of_topic(topic).iter().for_each(|group| self.dispatch.wake(*group));
        self.deliver(ctx, out);
        self.remove_topic_if_idle(ctx.level, topic);
        rest
    }

    /// The KEYLIMIT of a topic: the number of messages with the same key that consumers may process
    /// at a time.
    pub(super) fn key_limit(&self, topic: TopicNumber) -> u32 {
        let limit = self.topics.get(topic).settings.key_limit.unwrap_or(KEY_LIMIT);
        if limit > 1 && self.bug.is(Bug::KeyLimitExceeded) { limit + 1 } else { limit }
    }

    /// Applies the KEYLIMIT of a topic to its groups, after it has changed.
    pub(super) fn apply_key_limit(&mut self, topic: TopicNumber) {
        let limit = self.key_limit(topic);
        for group in self.groups.live_and_deleted(topic) {
            self.deliveries.set_key_limit(group, limit);
        }
    }
}
