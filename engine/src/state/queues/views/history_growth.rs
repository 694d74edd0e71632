//! Estimates how large the histories become when the queued jobs have ended.

use bytes::Bytes;
use quorate_protocol::limits::EVENT_MESSAGE_BYTES_MAX;
use quorate_protocol::op::HistoryLimits;

use super::View;
use super::usage::EVENT;
use crate::state::queues::types::TopicNumber;
use crate::usage::{Kind, Space};

/// An event has about this many bytes beside its message and its result.
const EVENT_FIELDS_BYTES: u64 = 100;
/// The largest history is among this many of the largest topics, or has the most events.
const EXAMINED_TOPICS: usize = 4;

/// The history of a topic, and the jobs that will add their events.
pub(crate) struct GrowingHistory {
    pub name: Bytes,
    pub limits: HistoryLimits,
    pub events: u64,
    /// A job counts once for each group.
    pub queued: u64,
    /// The size of `events`.
    pub stored: Space,
    /// The size with the events of the queued jobs, as far as the count permits.
    pub with_queued: Space,
    /// By how much these events exceed what their jobs take now.
    pub owed: Space,
    /// All data of the topic, with `owed`.
    pub topic: Space,
}

impl GrowingHistory {
    /// Returns false if the event of a further job would only replace an old one.
    pub(crate) fn is_below_count(&self) -> bool {
        self.events + self.queued < u64::from(self.limits.events)
    }
}

impl<'a> View<'a> {
    /// Returns the size of all events, and the sum of `GrowingHistory::owed`.
    pub(crate) fn history_space(&self) -> (Space, Space) {
        let (events, bytes) = self.messages.event_totals();
        (EVENT.times(events) + Space::new(0, bytes), self.statistics.summaries().owed())
    }

    pub(crate) fn growing_history(&self, topic: TopicNumber) -> Option<GrowingHistory> {
        let history = self.history.of_topic(topic)?;
        let (limits, events) = (self.history.row(history).limits, self.history.events(history).len());
        let unsettled = |&group| {
            let rows = self.deliveries.of(group);
            self.topics.new_messages(group) + rows.unleased_count() + rows.leased()
        };
        let queued: usize = self.topics.groups_of(topic).iter().map(unsettled).sum();
        let added = queued.min((limits.events as usize).saturating_sub(events));

        // Only the earlier events show how large the results are.
        let backlog = self.messages.backlog(topic);
        let mean = |bytes: u64, count: usize| bytes / count.max(1) as u64;
        let body_bytes = mean(backlog.payload_bytes(), backlog.stored()).min(EVENT_MESSAGE_BYTES_MAX as u64);
        let event_bytes =
            mean(self.messages.event_bytes_of(history), events).max(body_bytes + EVENT_FIELDS_BYTES);
        let future = (EVENT + Space::new(0, event_bytes)).times(added);

        let usage = self.topic_usage(topic);
        let space_of = |kind| Space::new(usage.memory[kind], usage.disk[kind]);
        let (stored, owed) = (space_of(Kind::Events), future.saturating_sub(space_of(Kind::Jobs)));
        Some(GrowingHistory {
            name: self.topics.name(topic).clone(),
            limits,
            events: events as u64,
            queued: queued as u64,
            stored,
            with_queued: stored + future,
            owed,
            topic: usage.total() + owed,
        })
    }

    /// Returns a few histories, among which is the largest.
    pub(crate) fn largest_histories(&'a self) -> impl Iterator<Item = GrowingHistory> + 'a {
        let longest = self.history.longest().and_then(|history| self.history.row(history).topic);
        let topics = self.statistics.summaries().largest(EXAMINED_TOPICS).chain(longest);
        topics.filter_map(|topic| self.growing_history(topic))
    }
}
