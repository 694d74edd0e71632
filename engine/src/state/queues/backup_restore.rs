//! Prepares topics for a cluster that is restored from a backup. The consumers of the old cluster
//! do not belong to the new one.

use crate::state::ordered_table::Rows;
use alloc::vec::Vec;
use quorate_protocol::id::ConnId;

use super::Queues;
use super::tables::{DeliveryKey, GroupNumber, State, TopicNumber};

impl Queues {
    /// Removes all subscriptions, waiting FETCHes and unanswered REDRIVEs, and makes leased
    /// messages ready for their next delivery.
    pub fn restore(&mut self) {
        self.redrives.clear();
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
