//! The events of one history in their order, and what a search needs to know without reading them.
//!
//! Invariants:
//! - `by_job` has one row for each of `events`, and `by_name` for each with a name. During a
//!   load, the rows for `by_name` wait in `History::loaded_names`.
//! - The shard times of `events` never fall. Their wall times may, but only at one of `clocks`.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};
use quorate_protocol::op::{EventOutcome, ListEvents, TimeRange};
use xxhash_rust::xxh3::xxh3_64;

use super::event::Event;
use crate::collections::packed_rows::{HashIndex, PackedRows};
use crate::state::queues::types::shard_time;

/// A job may have many failures in other groups. This limits the work to find its success.
const DONE_SEARCHED_MAX: usize = 64;

/// The hashes are short, so a search must still compare the texts of the events that they select.
#[derive(Clone, Copy)]
struct Summary {
    id: u64,
    first_id: u64,
    time: u64,
    outcome: u64,
    /// These three hashes are 0 for an event without the text.
    name: u64,
    tenant: u64,
    key: u64,
}

impl Summary {
    fn of(id: u64, event: &Event) -> Self {
        Self {
            id,
            first_id: event.first_id,
            time: event.time,
            outcome: event.outcome as u64,
            name: event.name.as_deref().map_or(0, name_hash),
            tenant: event.tenant.as_deref().map_or(0, label_hash),
            key: event.key.as_deref().map_or(0, label_hash),
        }
    }

    fn from_row([id, first_id, time, outcome, name, tenant, key]: [u64; 7]) -> Self {
        Self { id, first_id, time, outcome, name, tenant, key }
    }

    fn to_row(self) -> [u64; 7] {
        [self.id, self.first_id, self.time, self.outcome, self.name, self.tenant, self.key]
    }
}

/// What an index needs of an event. A load collects these for a whole chunk.
pub(crate) struct LoadedEvent {
    summary: Summary,
    clock: i64,
}

impl LoadedEvent {
    pub(crate) fn of(id: u64, event: &Event) -> Self {
        Self { summary: Summary::of(id, event), clock: event.clock() }
    }
}

fn label_hash(text: &[u8]) -> u64 {
    xxh3_64(text) & u64::from(u16::MAX)
}

/// It has no seed, so that all replicas end a page at the same event. Names with equal hashes cost
/// no more than one name with as many events.
fn name_hash(name: &[u8]) -> u64 {
    (xxh3_64(name) & u64::from(u32::MAX)).max(1)
}

/// The IDs that an index has for `key` among `ids`, the highest first.
fn indexed_ids<const IS_HASHED: bool>(
    index: &PackedRows<2, IS_HASHED>,
    key: u64,
    ids: Range<u64>,
) -> impl Iterator<Item = u64> {
    index.rows_below([key, ids.end]).take_while(move |row| *row >= [key, ids.start]).map(|[_, id]| id)
}

#[derive(Default, PartialEq)]
pub(crate) struct EventIndex {
    /// The `Summary` of each event.
    events: PackedRows<7>,
    /// The first ID of the job, and the ID of the event.
    by_job: PackedRows<2>,
    /// The hash of the name, and the ID of the event.
    by_name: HashIndex,
    /// `Event::clock` of the first event, and of each that has another one than its predecessor.
    clocks: BTreeMap<u64, i64>,
}

impl EventIndex {
    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    /// The ID and the shard time of the oldest event.
    pub(crate) fn oldest(&self) -> Option<(u64, u64)> {
        self.events.first().map(Summary::from_row).map(|summary| (summary.id, summary.time))
    }

    /// The IDs of all events, the oldest first.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u64> {
        self.events.rows_from([]).map(|[id, ..]| id)
    }

    /// The ID of the newest event of a job.
    pub(crate) fn last_of_job(&self, first_id: u64) -> Option<u64> {
        indexed_ids(&self.by_job, first_id, 0..u64::MAX).next()
    }

    /// The events that a search must examine, the newest first and none from before the shard time
    /// `since`. Each ID comes with false if the event certainly does not match.
    pub(crate) fn candidates<'a>(
        &'a self,
        op: &'a ListEvents,
        since: u64,
    ) -> impl Iterator<Item = (u64, bool)> + 'a {
        let name = op.name.as_deref().map(name_hash);
        let end = op.last.saturating_add(1);
        let all = op.range.is_none().then_some(0..end);
        let ranges = op.range.iter().flat_map(move |range| self.ids_in(*range, end)).chain(all);
        let events =
            ranges.filter(|ids| !ids.is_empty()).flat_map(move |ids| self.events_of(op.job, name, ids));
        let tenant = op.filter.tenant.as_deref().map(label_hash);
        let key = op.filter.key.as_deref().map(label_hash);
        events.take_while(move |summary| summary.time >= since).map(move |summary| {
            let may_match = tenant.is_none_or(|tenant| tenant == summary.tenant)
                && key.is_none_or(|key| key == summary.key)
                && op.outcome.is_none_or(|outcome| outcome as u64 == summary.outcome)
                && name.is_none_or(|name| name == summary.name);
            (summary.id, may_match)
        })
    }

    /// The ID of the newest event that says that a job is done, unless it is older than `since`.
    pub(crate) fn newest_done(&self, job: u64, since: u64) -> Option<u64> {
        let events = self.events_of(Some(job), None, 0..u64::MAX).take(DONE_SEARCHED_MAX);
        let mut recent = events.take_while(|summary| summary.time >= since);
        recent.find(|summary| summary.outcome == EventOutcome::Done as u64).map(|summary| summary.id)
    }

    /// The IDs below `end` of the events in a range of wall time, the newest first.
    fn ids_in(&self, range: TimeRange, mut end: u64) -> impl Iterator<Item = Range<u64>> {
        self.clocks.range(..end).rev().map(move |(&first, &clock)| {
            let first_from = |unix_ms| {
                let time = shard_time(unix_ms, clock);
                let row = self.events.first_not(|row| Summary::from_row(row).time < time);
                row.map_or(end, |[id, ..]| id.clamp(first, end))
            };
            let ids = first_from(range.since)..first_from(range.until);
            end = first;
            ids
        })
    }

    /// The events among `ids` that the best index finds, the newest first.
    fn events_of(
        &self,
        job: Option<u64>,
        name: Option<u64>,
        ids: Range<u64>,
    ) -> Box<dyn Iterator<Item = Summary> + '_> {
        let summary = |id| self.events.rows_with([id]).next().map(Summary::from_row);
        match (job, name) {
            (Some(job), _) => Box::new(indexed_ids(&self.by_job, job, ids).filter_map(summary)),
            (None, Some(name)) => Box::new(indexed_ids(&self.by_name, name, ids).filter_map(summary)),
            (None, None) => {
                let summaries = self.events.rows_below([ids.end]).map(Summary::from_row);
                Box::new(summaries.take_while(move |summary| summary.id >= ids.start))
            }
        }
    }

    pub(super) fn insert(&mut self, id: u64, event: &Event) {
        let summary = Summary::of(id, event);
        self.by_job.insert([summary.first_id, id]);
        if summary.name != 0 {
            self.by_name.insert([summary.name, id]);
        }
        self.events.insert(summary.to_row());
        self.note_clock(id..=id, event.clock());
    }

    /// Adds rising events, between which no other event lies. Passes their entries for
    /// `index_names` to `note_name`.
    pub(super) fn load(&mut self, events: &[LoadedEvent], mut note_name: impl FnMut([u64; 2])) {
        for run in events.chunk_by(|one, next| one.clock == next.clock) {
            let summaries = || run.iter().map(|event| event.summary);
            let mut of_jobs = Vec::from_iter(summaries().map(|summary| [summary.first_id, summary.id]));
            of_jobs.sort_unstable();
            self.by_job.insert_sorted(&of_jobs);
            for summary in summaries().filter(|summary| summary.name != 0) {
                note_name([summary.name, summary.id]);
            }
            self.events.insert_sorted(&Vec::from_iter(summaries().map(Summary::to_row)));
            let (first, last) = (&run[0], &run[run.len() - 1]);
            self.note_clock(first.summary.id..=last.summary.id, first.clock);
        }
    }

    /// Adds rising entries that `load` has passed on.
    pub(super) fn index_names(&mut self, entries: &[[u64; 2]]) {
        self.by_name.insert_sorted(entries);
    }

    /// Called for new events with one clock. A load adds events in any order, so they may have a
    /// successor.
    fn note_clock(&mut self, ids: RangeInclusive<u64>, clock: i64) {
        let (id, last) = ids.into_inner();
        let clock_at = |id| self.clocks.range(..=id).next_back().map(|(_, clock)| *clock);
        if clock_at(id) == Some(clock) {
            return;
        }
        let next = self
            .events
            .rows_from([last.saturating_add(1)])
            .next()
            .and_then(|[next, ..]| Some((next, clock_at(next)?)));
        self.clocks.insert(id, clock);
        match next {
            Some((next, next_clock)) if next_clock == clock => self.clocks.remove(&next),
            Some((next, next_clock)) => self.clocks.insert(next, next_clock),
            None => None,
        };
    }

    /// Removes the oldest event, and returns its ID.
    pub(super) fn remove_oldest(&mut self) -> Option<u64> {
        let (id, _) = self.oldest()?;
        let summary = Summary::from_row(self.events.remove([id])?);
        if let Some((clock, (next, _))) = self.clocks.remove(&id).zip(self.oldest()) {
            self.clocks.entry(next).or_insert(clock);
        }
        self.by_job.remove([summary.first_id, id]);
        if summary.name != 0 {
            self.by_name.remove([summary.name, id]);
        }
        Some(id)
    }

    /// One item for each block and one for the index, so that their memory is freed in slices.
    pub(super) fn into_items(self) -> impl Iterator<Item = ()> + Send + 'static {
        let events = self.events.into_blocks().chain(self.by_job.into_blocks());
        events.chain(self.by_name.into_blocks()).chain([()])
    }
}
