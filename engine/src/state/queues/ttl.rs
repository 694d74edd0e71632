//! The option TTL of PUB: drops a message that no consumer has when its time is over.

use super::Queues;
use super::tables::{DeliveryKey, MessageTtl, TopicNumber};
use crate::shard_time::is_over;
use crate::state::outcome::Ctx;

/// After a message has expired, its topic stays for this time even if it is empty, in milliseconds.
/// So QINFO can show where missing messages are.
const EXPIRED_COUNT_MS: u64 = 3_600_000;

impl Queues {
    /// Starts the TTL of a message that can be delivered now. Does nothing if it has started
    /// before.
    pub(super) fn start_ttl(&mut self, ctx: &Ctx, id: u64) {
        if let Some(ttl) = self.index.special.get(&id).and_then(|special| special.ttl)
            && !self.ttls.contains(&id)
        {
            self.ttls.insert(id, MessageTtl { ends: ctx.time.saturating_add(ttl), is_counted: false });
            self.update_special(id);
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
