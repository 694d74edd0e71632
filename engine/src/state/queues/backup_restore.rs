//! Prepares topics for a cluster that is restored from a backup. The consumers of the old cluster
//! do not belong to the new one.

use crate::state::ordered_table::Rows;
use crate::state::outcome::Ctx;
use alloc::vec::Vec;
use quorate_protocol::id::ConnId;

use super::Queues;
use super::tables::{DeliveryKey, GroupNumber, State, TopicNumber};

impl Queues {
    /// The number of messages in all topics.
    #[must_use]
    pub fn message_count(&self) -> usize {
        self.index.topics.values().map(|topic| topic.messages - topic.purged).sum()
    }

    /// Gives up the messages that the loaded snapshot names and that no message file has provided,
    /// and removes the rows that refer to them.
    pub(crate) fn drop_missing_messages(&mut self, ctx: &Ctx) {
        self.messages.drop_missing_chunks();
        let deliveries: Vec<DeliveryKey> = self.deliveries.iter().map(|(&key, _)| key).collect();
        for key in deliveries {
            if !self.messages.contains(key.1) {
                self.remove_delivery(key);
            }
        }
        let ttls = self.ttls.iter().map(|(&id, _)| id).chain(self.longer_ttls.iter().map(|(&id, _)| id));
        let missing: Vec<u64> = ttls.filter(|id| !self.messages.contains(*id)).collect();
        missing.into_iter().for_each(|id| self.remove_ttl(id));
        let uniques: Vec<_> =
            self.uniques.iter().map(|(key, row)| (key.clone(), row.next, row.first)).collect();
        for ((topic, text), next, first) in uniques {
            for id in next.into_iter().chain([first]) {
                if !self.messages.contains(id) {
                    self.forget_unique(ctx, topic, Some(&text), id);
                }
            }
        }
    }

    /// Removes all subscriptions, waiting FETCHes and unanswered commands, and makes leased
    /// messages ready for their next delivery.
    pub fn restore(&mut self) {
        self.topic_commands.clear();
        let waiters: Vec<u64> = self.waiters.iter().map(|(&place, _)| place).collect();
        for place in waiters {
            self.remove_waiter(place);
        }
        let subscriptions: Vec<(GroupNumber, ConnId)> =
            self.subscriptions.iter().map(|(&key, _)| key).collect();
        for (group, conn) in subscriptions {
            self.remove_subscription(group, conn);
        }
        let answers: Vec<ConnId> = self.answers.iter().map(|(&conn, _)| conn).collect();
        answers.iter().for_each(|conn| drop(self.answers.remove(conn)));
        let leased =
            self.deliveries.iter().filter(|(_, delivery)| matches!(delivery.state, State::Leased(_)));
        let leased: Vec<DeliveryKey> = leased.map(|(&key, _)| key).collect();
        for key in leased {
            self.change_delivery(key, |delivery| delivery.state = State::Ready);
        }
        let topics: Vec<TopicNumber> = self.index.topics.keys().copied().collect();
        topics.into_iter().for_each(|topic| self.remove_topic_if_idle(topic));
    }
}
