//! The options ID and UNIQUE of PUB: finds the earlier message that stands for a new one.

use bytes::Bytes;
use quorate_protocol::op::Pub;

use crate::state::outcome::Ctx;
use crate::state::queues::types::{DeliveryKey, TopicNumber};
use crate::state::queues::views::View;

impl View<'_> {
    /// Returns true if an earlier PUB had the same value of the option ID.
    pub(crate) fn has_known_id(&self, op: &Pub) -> bool {
        let Some(id) = &op.id else { return false };
        self.topics.find(&op.topic).is_some_and(|topic| self.publisher_ids.known_holder(topic, id).is_some())
    }

    /// Returns true if a message with the same UNIQUE text waits, so that this PUB stores no other
    /// one.
    pub(crate) fn has_waiting_duplicate(&self, ctx: &Ctx, op: &Pub) -> bool {
        let Some(topic) = self.topics.number(&op.topic) else { return false };
        op.unique.as_ref().is_some_and(|text| self.waiting_duplicate(ctx, topic, text).is_some())
    }

    /// The ID of a message that waits in this topic and has the UNIQUE text `unique`.
    pub(crate) fn waiting_duplicate(&self, ctx: &Ctx, topic: TopicNumber, unique: &Bytes) -> Option<u64> {
        let row = self.uniques.get(topic, unique)?;
        let purged = self.topics.get(topic).purged;
        row.next
            .filter(|next| *next > purged)
            .or_else(|| self.waits_everywhere(topic, row.first).then_some(row.first))
            .filter(|id| !self.messages.ttls().is_over(*id, ctx.time))
    }

    /// Returns true if a message waits for its first delivery in all consumer groups. After a
    /// delivery, it is too late: even if the message was returned, the consumer may still finish
    /// its work and send ACK. Then no consumer would see the change that the next PUB announces.
    fn waits_everywhere(&self, topic: TopicNumber, id: u64) -> bool {
        self.topics.groups_of(topic).iter().all(|group| {
            match self.deliveries.get(DeliveryKey { group: *group, id }) {
                Some(delivery) => delivery.attempt == 0,
                None => {
                    self.is_new(DeliveryKey { group: *group, id })
                        || self.group_awaiting(topic, id) == Some(*group)
                }
            }
        })
    }
}
