//! A summary of each topic, the sums over all topics, and their order by depth, age and size.
//!
//! A command only marks the topic or group that it changes, which costs it almost nothing. The
//! ticks of the replica compute the summaries again (`Queues::update_summaries`).
//!
//! Invariant: `total`, `owed` and the orders follow from `summaries`.

use alloc::collections::{BTreeMap, BTreeSet};
use bytes::Bytes;
use core::cmp::Reverse;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::discard;
use crate::state::queues::types::TopicNumber;
use crate::usage::Space;

/// Smaller topics are not ranked by size, because a shard may have a million of them.
const RANKED_MIN_BYTES: u64 = 4 << 10;

/// Numbers of messages, as `Activity` describes them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Amounts {
    pub ready: usize,
    pub delayed: usize,
    pub leased: usize,
    pub dead: usize,
}

impl Amounts {
    fn combine(&mut self, other: Self, operation: fn(usize, usize) -> usize) {
        self.ready = operation(self.ready, other.ready);
        self.delayed = operation(self.delayed, other.delayed);
        self.leased = operation(self.leased, other.leased);
        self.dead = operation(self.dead, other.dead);
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub name: Bytes,
    pub messages: usize,
    pub space: Space,
    /// See `GrowingHistory::owed`.
    pub owed: Space,
    pub amounts: Amounts,
    /// The shard time since which the oldest ready message waits, unless it is a dead letter.
    pub ready_since_ms: Option<u64>,
}

#[derive(Default)]
pub(crate) struct TopicSummaries {
    /// The numbers of topics and of groups, which come from one series.
    marked: BTreeSet<u64>,
    /// The number that `take_marked` returned last. The search continues after it, so that busy
    /// topics with low numbers cannot keep the others from being summarized.
    cursor: u64,
    summaries: BTreeMap<TopicNumber, Summary>,
    by_depth: BTreeSet<(Reverse<usize>, Bytes)>,
    by_age: BTreeSet<(u64, TopicNumber)>,
    by_memory: BTreeSet<(u64, TopicNumber)>,
    by_disk: BTreeSet<(u64, TopicNumber)>,
    total: Amounts,
    owed: Space,
}

impl TopicSummaries {
    pub(crate) fn total(&self) -> Amounts {
        self.total
    }

    pub(crate) fn owed(&self) -> Space {
        self.owed
    }

    /// The earliest `Summary::ready_since_ms`.
    pub(crate) fn ready_since_ms(&self) -> Option<u64> {
        self.by_age.first().map(|(time, _)| *time)
    }

    /// The topic with the latest `Summary::ready_since_ms` up to `latest`.
    pub(crate) fn last_ready_since(&self, latest: u64) -> Option<TopicNumber> {
        self.by_age.range(..=(latest, TopicNumber::MAX)).next_back().map(|(_, topic)| *topic)
    }

    /// The names that begin with `prefix`, the topic with the most messages first. This searches
    /// once for each depth, and does not visit the other names.
    pub(crate) fn by_depth(&self, prefix: Bytes) -> impl Iterator<Item = &Bytes> {
        let deepest =
            |max| self.by_depth.range((Reverse(max), Bytes::new())..).next().map(|(depth, _)| *depth);
        let depths =
            core::iter::successors(deepest(usize::MAX), move |depth| deepest(depth.0.checked_sub(1)?));
        depths.flat_map(move |depth| {
            let (topics, prefix) = (self.by_depth.range((depth, prefix.clone())..), prefix.clone());
            topics.map_while(move |(other, name)| {
                (*other == depth && name.starts_with(&prefix)).then_some(name)
            })
        })
    }

    /// The `count` topics with the most memory, then those with the most disk space.
    pub(crate) fn largest(&self, count: usize) -> impl Iterator<Item = TopicNumber> {
        let orders = [&self.by_memory, &self.by_disk];
        orders.into_iter().flat_map(move |order| order.iter().rev().take(count).map(|(_, topic)| *topic))
    }

    #[cfg(test)]
    pub(crate) fn all(&self) -> &BTreeMap<TopicNumber, Summary> {
        &self.summaries
    }

    #[cfg(test)]
    pub(crate) fn has_marks(&self) -> bool {
        !self.marked.is_empty()
    }

    pub(super) fn mark(&mut self, topic_or_group: u64) {
        self.marked.insert(topic_or_group);
    }

    pub(super) fn mark_all(&mut self) {
        self.marked.extend(self.summaries.keys());
    }

    pub(super) fn unmark(&mut self, topic_or_group: u64) {
        self.marked.remove(&topic_or_group);
    }

    pub(super) fn take_marked(&mut self) -> Option<u64> {
        self.cursor = *self.marked.range(self.cursor + 1..).next().or(self.marked.first())?;
        self.marked.take(&self.cursor)
    }

    pub(super) fn set(&mut self, topic: TopicNumber, summary: Summary) {
        self.remove(topic);
        self.total.combine(summary.amounts, |sum, part| sum + part);
        self.owed = self.owed + summary.owed;
        self.by_depth.insert((Reverse(summary.messages), summary.name.clone()));
        self.by_age.extend(summary.ready_since_ms.map(|time| (time, topic)));
        let Space { memory_bytes, disk_bytes } = summary.space;
        if memory_bytes.max(disk_bytes) >= RANKED_MIN_BYTES {
            self.by_memory.insert((memory_bytes, topic));
            self.by_disk.insert((disk_bytes, topic));
        }
        self.summaries.insert(topic, summary);
    }

    pub(super) fn remove(&mut self, topic: TopicNumber) {
        self.unmark(topic);
        let Some(summary) = self.summaries.remove(&topic) else { return };
        self.total.combine(summary.amounts, |sum, part| sum - part);
        self.owed = self.owed.saturating_sub(summary.owed);
        self.by_depth.remove(&(Reverse(summary.messages), summary.name));
        self.by_memory.remove(&(summary.space.memory_bytes, topic));
        self.by_disk.remove(&(summary.space.disk_bytes, topic));
        if let Some(time) = summary.ready_since_ms {
            self.by_age.remove(&(time, topic));
        }
    }

    pub(super) fn discard(self, deferred: &mut DeferredDrop) {
        discard(self.marked, deferred);
        discard(self.summaries, deferred);
        discard(self.by_depth, deferred);
        discard(self.by_age, deferred);
        discard(self.by_memory, deferred);
        discard(self.by_disk, deferred);
    }
}
