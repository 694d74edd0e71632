//! Prepares topics for a cluster that is restored from a backup. The consumers of the old cluster
//! do not belong to the new one.

use alloc::vec::Vec;

use quorate_protocol::feature_level::FeatureLevel;

use super::Queues;
use super::parts::answers::Answers;
use super::parts::waiters::Waiters;
use super::rows::{DeliveryKey, MessageState, NEVER, TopicNumber, Unique};
use crate::deliberate_bugs::Bug;
use crate::state::ordered_table::Rows;
use crate::state::outcome::Ctx;

impl Queues {
    /// The number of messages in all topics.
    #[must_use]
    pub fn message_count(&self) -> usize {
        self.backlogs.iter().map(|(_, backlog)| backlog.len()).sum()
    }

    /// Gives up the messages that the loaded snapshot names and that no message file has provided,
    /// and removes the rows that refer to them.
    pub(crate) fn drop_missing_messages(&mut self, ctx: &Ctx) {
        self.messages.drop_missing_chunks();
        let deliveries: Vec<DeliveryKey> = self.deliveries.iter().map(|(key, _)| key).collect();
        for key in deliveries {
            if !self.messages.contains(key.1) {
                self.remove_delivery(key);
            }
        }
        let records = self.steps.records.iter().map(|(key, _)| *key);
        let orphans = Vec::from_iter(records.filter(|(id, _)| !self.messages.contains(*id)));
        orphans.into_iter().for_each(|key| self.end_record(key));
        let missing: Vec<u64> = self.ttls.ids().filter(|id| !self.messages.contains(*id)).collect();
        missing.into_iter().for_each(|id| self.ttls.remove(id));
        let uniques: Vec<_> =
            self.uniques.iter().map(|(key, row)| (key.clone(), row.next, row.first)).collect();
        for ((topic, text), next, first) in uniques {
            for id in next.into_iter().chain([first]) {
                if !self.messages.contains(id) {
                    self.remove_unique(ctx, topic, Some(text.clone()), id);
                }
            }
        }
    }

    /// Replaces the end of each delay for which `to_unix` has a Unix time.
    pub(crate) fn make_delays_absolute(&mut self, to_unix: impl Fn(u64) -> Option<u64>) {
        let absolute = |state: &MessageState| match *state {
            MessageState::Delayed(until) if until < NEVER => to_unix(until).map(MessageState::Scheduled),
            _ => None,
        };
        let delayed = self.deliveries.iter().filter_map(|(key, row)| Some((key, absolute(&row.state)?)));
        for (key, state) in delayed.collect::<Vec<_>>() {
            self.change_delivery(key, |delivery| delivery.state = state);
        }
        self.make_deadlines_absolute(absolute);
        let waiting = self.uniques.iter().filter_map(|(key, row)| {
            Some((key.clone(), Unique { next_state: absolute(&row.next_state)?, ..row.clone() }))
        });
        for ((topic, text), row) in waiting.collect::<Vec<_>>() {
            self.uniques.insert(topic, text, row);
        }
    }

    /// Removes all subscriptions, waiting FETCHes and unanswered commands, and makes leased
    /// messages ready for their next delivery.
    pub fn restore(&mut self, level: FeatureLevel) {
        self.topic_commands.clear();
        self.waiters = Waiters::default();
        self.subscriptions.remove_all();
        self.answers = Answers::default();
        let leased = self.deliveries.iter().filter(|(_, delivery)| delivery.lease().is_some());
        let leased: Vec<DeliveryKey> = leased.map(|(key, _)| key).collect();
        for key in leased {
            self.change_delivery(key, |delivery| delivery.state = MessageState::Ready);
            if self.bug.is(Bug::RestoreDropsLeasedMessages) {
                self.remove_delivery(key);
            }
        }
        let topics: Vec<TopicNumber> = self.backlogs.iter().map(|(topic, _)| topic).collect();
        topics.into_iter().for_each(|topic| self.remove_topic_if_idle(level, topic));
    }
}
