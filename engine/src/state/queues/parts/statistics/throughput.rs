//! The counters of each topic for QSTATS. Only the leader has them, and they are not replicated.
//!
//! A well-served topic is removed whenever it is empty, so the counters are stored by name. They
//! are in two generations, which bounds them: when the newer one is full, the older one is dropped.
//! A topic that is in use moves to the newer one, and so keeps its counters.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::RUN_TIME_BOUNDS_MS;

use super::failures::{RecentFailures, Totals};
use super::lock_returns::LockReturn;
use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::discard;

/// A generation has room for all existing topics, and for this many removed ones.
const REMOVED_TOPICS_MAX: usize = 1024;

/// How long consumers have taken from a delivery to its answer.
#[derive(Default)]
pub(crate) struct RunTimes {
    /// The number of answers in each bucket of `RUN_TIME_BOUNDS_MS`; not cumulative.
    pub counts: [u64; RUN_TIME_BOUNDS_MS.len() + 1],
    pub sum_ms: u64,
}

#[derive(Default)]
pub(crate) struct TopicThroughput {
    pub published: u64,
    pub acknowledged: u64,
    pub redelivered: u64,
    pub dead_letters: u64,
    pub failures: u64,
    pub crashes: u64,
    /// `None` until the first failure or crash.
    pub recent: Option<Box<RecentFailures>>,
    /// The return whose delay ends last.
    pub lock_return: Option<Box<LockReturn>>,
    /// The shard time of the last change.
    pub changed_ms: u64,
    /// `None` until the first answer.
    pub run_times: Option<Box<RunTimes>>,
    acknowledged_by_group: Vec<(Bytes, u64)>,
}

impl TopicThroughput {
    pub(crate) fn acknowledged_by(&self, group: &[u8]) -> u64 {
        self.acknowledged_by_group.iter().find(|(name, _)| name == group).map_or(0, |(_, count)| *count)
    }

    pub(crate) fn totals(&self) -> Totals {
        Totals { failures: self.failures, crashes: self.crashes, acknowledged: self.acknowledged }
    }

    /// Counts a delivery that was a failure, a crash, or both.
    pub(super) fn count_failure(&mut self, now: u64, first_id: u64, is_failure: bool, is_crash: bool) {
        let totals = self.totals();
        let recent = self.recent.get_or_insert_with(|| RecentFailures::new(now, totals).into());
        recent.note(now, totals);
        if is_failure {
            recent.note_failed_job(first_id);
        }
        self.failures += u64::from(is_failure);
        self.crashes += u64::from(is_crash);
    }

    pub(super) fn note_lock_return(&mut self, new: LockReturn) {
        if self
            .lock_return
            .as_ref()
            .is_none_or(|old| old.due_ms <= new.due_ms || old.first_id == new.first_id)
        {
            self.lock_return = Some(new.into());
        }
    }

    pub(super) fn count_run(&mut self, run_ms: u64) {
        let times = self.run_times.get_or_insert_default();
        times.counts[RUN_TIME_BOUNDS_MS.iter().take_while(|bound| **bound < run_ms).count()] += 1;
        times.sum_ms = times.sum_ms.saturating_add(run_ms);
    }

    pub(super) fn acknowledge(&mut self, group: &[u8], messages: u64) {
        self.acknowledged += messages;
        match self.acknowledged_by_group.iter_mut().find(|(name, _)| name == group) {
            Some((_, count)) => *count += messages,
            None => self.acknowledged_by_group.push((Bytes::copy_from_slice(group), messages)),
        }
    }
}

type Generation = BTreeMap<Bytes, TopicThroughput>;

#[derive(Default)]
pub(crate) struct Throughput {
    /// A topic is in at most one generation.
    newer: Generation,
    older: Generation,
    /// Generations whose memory is not freed yet.
    dropped: Vec<Generation>,
}

impl Throughput {
    pub(crate) fn of(&self, topic: &Bytes) -> Option<&TopicThroughput> {
        self.newer.get(topic).or_else(|| self.older.get(topic))
    }

    pub(super) fn of_mut(&mut self, topic: &Bytes) -> Option<&mut TopicThroughput> {
        self.newer.get_mut(topic).or(self.older.get_mut(topic))
    }

    /// For each generation, the topics in the order of their names, beginning with `first`.
    pub(crate) fn starting_at(&self, first: &Bytes) -> [impl Iterator<Item = &Bytes> + use<'_>; 2] {
        [&self.newer, &self.older].map(|generation| generation.range(first.clone()..).map(|(name, _)| name))
    }

    /// Changes the counters of a topic. `topics` is the number of existing topics.
    pub(super) fn change(&mut self, topic: &Bytes, topics: usize, change: impl FnOnce(&mut TopicThroughput)) {
        if let Some(throughput) = self.newer.get_mut(topic) {
            return change(throughput);
        }
        // Without a copy, the name would keep the memory of its log entry in use.
        let new = || (Bytes::copy_from_slice(topic), TopicThroughput::default());
        let (name, mut throughput) = self.older.remove_entry(topic).unwrap_or_else(new);
        change(&mut throughput);
        if self.newer.len() >= topics + REMOVED_TOPICS_MAX {
            self.begin_generation();
        }
        self.newer.insert(name, throughput);
    }

    fn begin_generation(&mut self) {
        self.dropped.push(core::mem::replace(&mut self.older, core::mem::take(&mut self.newer)));
    }

    pub(super) fn remove_group(&mut self, topic: &Bytes, group: &[u8]) {
        if let Some(throughput) = self.of_mut(topic) {
            throughput.acknowledged_by_group.retain(|(name, _)| name != group);
        }
    }

    pub(super) fn remove_topic(&mut self, topic: &Bytes) {
        self.newer.remove(topic);
        self.older.remove(topic);
    }

    pub(super) fn remove_all(&mut self) {
        self.dropped.extend([&mut self.newer, &mut self.older].map(core::mem::take));
    }

    pub(super) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        for generation in self.dropped.drain(..) {
            discard(generation, deferred);
        }
    }
}
