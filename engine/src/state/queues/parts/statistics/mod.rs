//! The figures for metrics and QSTATS. They are not replicated, so no command may depend on them.
//!
//! | file | purpose |
//! |---|---|
//! | `failures.rs` | how many deliveries of each topic have failed recently |
//! | `lock_returns.rs` | which jobs have returned because of a busy lock |
//! | `summaries.rs` | how many messages each topic holds, and since when |
//! | `throughput.rs` | how many messages each topic has passed on |
//!
//! Invariants:
//! - `throughput` is empty, and `counters` do not change, unless the replica counts
//!   (`State::set_counting`).
//! - The summary of a topic is right unless `mark_changed` was called for it or for one of its
//!   groups since.

mod failures;
mod lock_returns;
mod summaries;
mod throughput;

use bytes::Bytes;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::activity::{Activity, ActivityCounter, DropCause};
use crate::state::queues::types::{GroupNumber, TopicNumber};
pub(crate) use failures::Suspect;
pub(crate) use lock_returns::LockReturn;
use summaries::TopicSummaries;
pub(crate) use summaries::{Amounts, Summary};
use throughput::Throughput;
pub(crate) use throughput::TopicThroughput;

/// A tick summarizes this many changed topics, and one more for each `TOPICS_PER_SUMMARY` topics.
/// So a summary is at most 10 s old, even if 125,000 topics change. With more topics,
/// `SUMMARIES_PER_TICK_MAX` applies, and summaries may be older.
const SUMMARIES_PER_TICK: usize = 4;
const SUMMARIES_PER_TICK_MAX: usize = 256;
const TOPICS_PER_SUMMARY: usize = 500;
/// A full node may omit events many times a second. The log has their sum for this time.
const DROP_LINE_INTERVAL_MS: u64 = 10_000;

/// The number of changed topics that a tick summarizes in a shard with this many topics.
pub(crate) fn summaries_per_tick(topics: usize) -> usize {
    SUMMARIES_PER_TICK_MAX.min(SUMMARIES_PER_TICK + topics / TOPICS_PER_SUMMARY)
}

/// What happens to messages of a topic.
#[derive(Clone, Copy)]
pub(crate) enum Counted<'a> {
    Published,
    /// `started` has the shard times at which their deliveries began, as far as they are known.
    Acknowledged {
        group: &'a [u8],
        messages: u64,
        started: &'a [u64],
    },
    /// NACK or QWAIT has ended a delivery that began at this shard time.
    Returned {
        started: u64,
    },
    Redelivered,
    DeadLetter,
    /// A delivery has failed, or its consumer has vanished, or both.
    Failed {
        first_id: u64,
        is_failure: bool,
        is_crash: bool,
    },
    LockReturn(LockReturn),
}

#[derive(Default)]
pub(crate) struct Statistics {
    summaries: TopicSummaries,
    throughput: Throughput,
    counters: ActivityCounter,
    /// The number of events that were not kept for lack of room and are not logged, and the last
    /// topic.
    dropped_events: Option<(u64, Bytes)>,
    /// The shard time from which the next line about them may be logged.
    next_drop_line_ms: u64,
}

impl Statistics {
    pub(crate) fn summaries(&self) -> &TopicSummaries {
        &self.summaries
    }

    pub(crate) fn throughput(&self) -> &Throughput {
        &self.throughput
    }

    pub(crate) fn set_counting(&mut self, is_counting: bool) {
        if self.counters.is_counting && !is_counting {
            self.throughput.remove_all();
        }
        self.counters.is_counting = is_counting;
    }

    /// `topics` is the number of existing topics, which limits how many have counters.
    pub(crate) fn count(&mut self, now: u64, topic: &Bytes, topics: usize, counted: Counted<'_>) {
        let Some(all) = self.counters.counters() else { return };
        self.throughput.change(topic, topics, |one| {
            one.changed_ms = now;
            let counters = match counted {
                Counted::Published => [&mut all.published, &mut one.published],
                Counted::Redelivered => [&mut all.redelivered, &mut one.redelivered],
                Counted::DeadLetter => [&mut all.dead_letters, &mut one.dead_letters],
                Counted::Failed { first_id, is_failure, is_crash } => {
                    return one.count_failure(now, first_id, is_failure, is_crash);
                }
                Counted::LockReturn(returned) => {
                    all.stuck_lock_returns += u64::from(returned.is_from_stuck_lock());
                    return one.note_lock_return(returned);
                }
                Counted::Returned { started } => return one.count_run(now.saturating_sub(started)),
                Counted::Acknowledged { group, messages, started } => {
                    for started in started {
                        one.count_run(now.saturating_sub(*started));
                    }
                    all.acknowledged += messages;
                    return one.acknowledge(group, messages);
                }
            };
            for counter in counters {
                *counter += 1;
            }
        });
    }

    /// Called after `Counted::Failed`. See `RecentFailures::note_suspect`.
    pub(crate) fn note_suspect(&mut self, topic: &Bytes, new: Suspect, is_suspect: impl Fn(u64) -> bool) {
        if let Some(recent) = self.throughput.of_mut(topic).and_then(|one| one.recent.as_mut()) {
            recent.note_suspect(new, is_suspect);
        }
    }

    /// Counts the messages that were in the inbox of a job at its end.
    #[inline]
    pub(crate) fn count_ended_unread(&mut self, messages: u64) {
        if let Some(all) = self.counters.counters() {
            all.ended_unread += messages;
        }
    }

    pub(crate) fn count_drop(&mut self, cause: DropCause) {
        self.counters.count_drop(cause);
    }

    pub(crate) fn note_dropped_event(&mut self, topic: &Bytes) {
        let earlier = self.dropped_events.as_ref().map_or(0, |(events, _)| *events);
        self.dropped_events = Some((earlier + 1, topic.clone()));
    }

    /// Returns the dropped events that are not logged yet, if it is time for a line.
    #[inline]
    pub(crate) fn take_dropped_events(&mut self, now: u64) -> Option<(u64, Bytes)> {
        let dropped = self.dropped_events.take_if(|_| now >= self.next_drop_line_ms)?;
        self.next_drop_line_ms = now + DROP_LINE_INTERVAL_MS;
        Some(dropped)
    }

    /// Returns the counts of all topics since the last call.
    pub(crate) fn take_counts(&mut self) -> Activity {
        self.counters.take()
    }

    /// Forgets the counters of a topic, for QDEL.
    pub(crate) fn reset_topic(&mut self, topic: &Bytes) {
        self.throughput.remove_topic(topic);
    }

    /// Forgets the counter of a group, for GROUPDEL.
    pub(crate) fn reset_group(&mut self, topic: &Bytes, group: &[u8]) {
        self.throughput.remove_group(topic, group);
    }

    /// Lets a later tick summarize a topic again. Topics and groups have numbers from one series.
    pub(crate) fn mark_changed(&mut self, topic_or_group: u64) {
        self.summaries.mark(topic_or_group);
    }

    pub(crate) fn mark_all_changed(&mut self) {
        self.summaries.mark_all();
    }

    pub(crate) fn unmark(&mut self, group: GroupNumber) {
        self.summaries.unmark(group);
    }

    /// Returns the next topic or group that has changed, and unmarks it.
    pub(crate) fn take_changed(&mut self) -> Option<u64> {
        self.summaries.take_marked()
    }

    pub(crate) fn set_summary(&mut self, topic: TopicNumber, summary: Summary) {
        self.summaries.set(topic, summary);
    }

    pub(crate) fn remove_summary(&mut self, topic: TopicNumber) {
        self.summaries.remove(topic);
    }

    pub(crate) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.throughput.take_deferred_drops(deferred);
    }

    pub(crate) fn discard(mut self, deferred: &mut DeferredDrop) {
        self.throughput.remove_all();
        self.take_deferred_drops(deferred);
        self.summaries.discard(deferred);
    }
}

#[cfg(test)]
mod tests;
