//! The option TTL of PUB: drops a message that no consumer has when its time is over.
//!
//! Invariant: a message lives as long as each PUB that it stands for has asked.

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::{Pub, Start};

use super::Queues;
use super::deadlines::shard_time;
use super::publish::NEVER;
use super::tables::{DeliveryKey, Due, LongerTtl, MessageTtl, TopicNumber};
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::outcome::Ctx;

/// After a message has expired, its topic stays for this time even if it is empty, in milliseconds.
/// So QINFO can show where missing messages are.
const EXPIRED_COUNT_MS: u64 = 3_600_000;

impl Queues {
    /// Starts the TTL of a message that can be delivered now. Does nothing if it has started
    /// before.
    pub(super) fn start_ttl(&mut self, ctx: &Ctx, id: u64) {
        if let Some(ttl) = self.first_ttl(id)
            && !self.ttls.contains(&id)
        {
            let longer = self.longer_ttls.remove(&id).unwrap_or_default();
            let ends = ctx.time.saturating_add(ttl.max(longer.length_ms)).max(longer.until);
            self.ttls.insert(id, MessageTtl { ends, is_counted: false });
            self.update_special(id);
        }
    }

    /// The TTL of the PUB that has stored a message, in milliseconds.
    fn first_ttl(&self, id: u64) -> Option<u64> {
        self.index.special.get(&id)?.ttl
    }

    /// Returns true if a PUB has a longer TTL than the one that has stored the message `id`.
    pub(super) fn asks_for_longer_ttl(&self, op: &Pub, id: u64) -> bool {
        self.first_ttl(id).is_some_and(|first| op.ttl.is_none_or(|ttl| ttl > first))
    }

    /// Lets the message `id` live at least as long as the message of `op` would have.
    pub(super) fn extend_ttl(&mut self, ctx: &Ctx, id: u64, op: &Pub, clock: i64) {
        if !ctx.level.has(LevelChange::DuplicateExtendsTtl) || self.bug.is(Bug::FirstTtlWins) {
            return;
        }
        if self.first_ttl(id).is_none() || self.is_expired(ctx, id) {
            return;
        }
        let ready_at = match op.start {
            Start::Now => ctx.time,
            Start::After(ms) => ctx.time.saturating_add(ms),
            Start::At(unix_ms) => shard_time(unix_ms, clock).max(ctx.time),
        };
        let length_ms = op.ttl.unwrap_or(NEVER);
        let until = ready_at.saturating_add(length_ms).min(NEVER);
        if let Some(&ttl) = self.ttls.get(&id) {
            self.index.due.remove(&(ttl.ends, Due::Message(id)));
            self.ttls.insert(id, MessageTtl { ends: ttl.ends.max(until), ..ttl });
            self.update_special(id);
        } else {
            let old = self.longer_ttls.get(&id).copied().unwrap_or_default();
            let longer = LongerTtl { length_ms: length_ms.max(old.length_ms), until: until.max(old.until) };
            self.longer_ttls.insert(id, longer);
        }
    }

    /// Removes the TTL of a deleted message.
    pub(super) fn remove_ttl(&mut self, id: u64) {
        if let Some(ttl) = self.ttls.remove(&id) {
            self.index.due.remove(&(ttl.ends, Due::Message(id)));
        }
        if !self.longer_ttls.is_empty() {
            self.longer_ttls.remove(&id);
        }
    }

    /// Returns true if the TTL of a message is over. If many messages expire at the same time, then
    /// the message may still be stored.
    pub(super) fn is_expired(&self, ctx: &Ctx, id: u64) -> bool {
        self.ttls.get(&id).is_some_and(|ttl| is_over(ttl.ends, ctx.time))
    }

    /// Deletes a message whose TTL is over. No consumer has it.
    pub(super) fn expire_message(&mut self, ctx: &Ctx, id: u64) {
        let topic = self.index.special[&id].topic;
        self.count_expired(ctx, topic, id);
        for group in self.index.topics[&topic].groups.clone() {
            self.remove_delivery((group, id));
            self.pending.push(group);
        }
        self.delete_message(ctx, topic, id);
    }

    /// Drops a message for one group, because its TTL is over. `is_new` is true if the group has
    /// never received the message (`Next::is_new`).
    pub(super) fn drop_expired(&mut self, ctx: &Ctx, (group, id): DeliveryKey, is_new: bool) {
        let topic = self.index.groups[&group].topic;
        self.count_expired(ctx, topic, id);
        if is_new {
            self.index.advance(group, id);
        } else {
            self.remove_delivery((group, id));
        }
        self.delete_if_settled(ctx, topic, id);
        // `deliver` then removes the topic if it is empty.
        self.pending.push(group);
    }

    /// Counts a message that a group drops because its TTL is over. Several groups may drop the
    /// same message, but it counts once.
    fn count_expired(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        let was_counted = self.ttls.change(&id, |ttl| core::mem::replace(&mut ttl.is_counted, true));
        if was_counted == Some(false) && id > self.topic(topic).purged {
            let name = self.index.topics[&topic].name.clone();
            self.topics.change(&name, |topic| topic.expired += 1);
            self.keep_topic_until(topic, ctx.time.saturating_add(EXPIRED_COUNT_MS));
        }
    }
}
