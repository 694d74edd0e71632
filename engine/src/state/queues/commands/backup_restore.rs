//! Prepares topics for a cluster that is restored from a backup. The consumers of the old cluster
//! do not belong to the new one.

use alloc::vec::Vec;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::LogPos;

use super::Queues;
use super::job_end::JobEnd;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{DeliveryKey, MessageState, TopicNumber};

impl Queues {
    /// An ID that separates the existing messages from later ones.
    pub(crate) fn last_id(&self, ctx: &Ctx) -> u64 {
        self.counters.last_id(ctx)
    }

    pub(crate) fn continue_ids_after(&mut self, id: u64) {
        self.counters.continue_ids_after(id);
    }

    /// Removes all subscriptions, waiting FETCHes and unanswered commands, and makes leased
    /// messages ready for their next delivery.
    pub fn restore(&mut self, level: FeatureLevel) {
        self.topic_work.forget_commands();
        self.consumers.remove_all();
        self.job_hold.set(None);
        self.history.set_paused(false);
        self.deliveries.forget_all_answers();
        for group in self.deliveries.reservations().groups().collect::<Vec<_>>() {
            self.deliveries.reservations_mut().remove(group);
        }
        let leased = self.deliveries.iter().filter(|(_, delivery)| delivery.lease().is_some());
        let leased: Vec<DeliveryKey> = leased.map(|(key, _)| key).collect();
        for key in leased {
            self.change_delivery(key, |delivery| delivery.state = MessageState::Ready);
            if self.bug.is(Bug::RestoreDropsLeasedMessages) {
                self.end_job(&Ctx { at: LogPos::default(), time: 0, level }, key, JobEnd::Lost);
            }
        }
        let topics: Vec<TopicNumber> = self.messages.backlogs().map(|(topic, _)| topic).collect();
        for topic in topics {
            self.remove_topic_if_idle(level, topic);
        }
    }
}
