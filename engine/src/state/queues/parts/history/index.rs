//! The events of one history in their order, and what a search needs to know without reading them.
//!
//! Invariants:
//! - `by_job` has one element for each of `events`, and `by_name` for each with a name.
//! - The shard times of `events` never fall. Their wall times may, but only at one of `clocks`.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::num::NonZeroU32;
use core::ops::Range;
use quorate_protocol::op::{EventOutcome, ListEvents, TimeRange};
use xxhash_rust::xxh3::xxh3_64;

use super::event::Event;
use crate::collections::deque_map::{DequeMap, DequeSet};
use crate::state::queues::types::shard_time;

/// The hashes are short, so a search must still compare the texts of the events that they select.
#[derive(Clone, Copy, PartialEq)]
struct Summary {
    first_id: u64,
    /// The shard time without its highest byte, which is 0 for two million years.
    time: [u8; 7],
    outcome: EventOutcome,
    name: Option<NonZeroU32>,
    tenant: u16,
    key: u16,
}

const _: () = assert!(size_of::<(u64, Summary)>() == 32, "a history may have millions of events");

impl Summary {
    fn time(&self) -> u64 {
        let mut bytes = [0; 8];
        bytes[..7].copy_from_slice(&self.time);
        u64::from_le_bytes(bytes)
    }
}

fn label_hash(text: &[u8]) -> u16 {
    let [low, high, ..] = xxh3_64(text).to_le_bytes();
    u16::from_le_bytes([low, high])
}

fn name_hash(name: &[u8]) -> NonZeroU32 {
    let [a, b, c, d, ..] = xxh3_64(name).to_le_bytes();
    NonZeroU32::new(u32::from_le_bytes([a, b, c, d])).unwrap_or(NonZeroU32::MIN)
}

/// The ID is in bytes that sort like it, because a `u64` would need padding.
fn name_key(hash: NonZeroU32, id: u64) -> (NonZeroU32, [u8; 8]) {
    (hash, id.to_be_bytes())
}

#[derive(Default, PartialEq)]
pub(crate) struct EventIndex {
    /// By the ID of the event.
    events: DequeMap<u64, Summary>,
    /// The first ID of the job, and the ID of the event.
    by_job: DequeSet<(u64, u64)>,
    by_name: DequeSet<(NonZeroU32, [u8; 8])>,
    /// `Event::clock` of the first event, and of each that has another one than its predecessor.
    clocks: BTreeMap<u64, i64>,
}

impl EventIndex {
    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    /// The ID and the shard time of the oldest event.
    pub(crate) fn oldest(&self) -> Option<(u64, u64)> {
        self.events.first_key_value().map(|(id, summary)| (*id, summary.time()))
    }

    /// The IDs of all events, the oldest first.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u64> {
        self.events.range(..).map(|(id, _)| *id)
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
        events.take_while(move |(_, summary)| summary.time() >= since).map(move |(id, summary)| {
            let may_match = tenant.is_none_or(|tenant| tenant == summary.tenant)
                && key.is_none_or(|key| key == summary.key)
                && op.outcome.is_none_or(|outcome| outcome == summary.outcome)
                && (name.is_none() || name == summary.name);
            (id, may_match)
        })
    }

    /// The IDs below `end` of the events in a range of wall time, the newest first.
    fn ids_in(&self, range: TimeRange, mut end: u64) -> impl Iterator<Item = Range<u64>> {
        self.clocks.range(..end).rev().map(move |(&first, &clock)| {
            let first_from = |unix_ms| {
                let id = self.events.partition_key(|summary| summary.time() < shard_time(unix_ms, clock));
                id.map_or(end, |id| (*id).clamp(first, end))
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
        name: Option<NonZeroU32>,
        ids: Range<u64>,
    ) -> Box<dyn Iterator<Item = (u64, &Summary)> + '_> {
        let with_summary = |id: u64| (id, &self.events[&id]);
        match (job, name) {
            (Some(job), _) => {
                let keys = self.by_job.range((job, ids.start)..(job, ids.end));
                Box::new(keys.rev().map(|(_, id)| *id).map(with_summary))
            }
            (None, Some(name)) => {
                let keys = self.by_name.range(name_key(name, ids.start)..name_key(name, ids.end));
                Box::new(keys.rev().map(|(_, id)| u64::from_be_bytes(*id)).map(with_summary))
            }
            (None, None) => Box::new(self.events.range(ids).rev().map(|(id, summary)| (*id, summary))),
        }
    }

    pub(super) fn insert(&mut self, id: u64, event: &Event) {
        let [time @ .., _] = event.time.to_le_bytes();
        let summary = Summary {
            first_id: event.first_id,
            time,
            outcome: event.outcome,
            name: event.name.as_deref().map(name_hash),
            tenant: event.tenant.as_deref().map_or(0, label_hash),
            key: event.key.as_deref().map_or(0, label_hash),
        };
        self.by_job.insert((event.first_id, id));
        if let Some(name) = summary.name {
            self.by_name.insert(name_key(name, id));
        }
        self.events.insert(id, summary);
        self.note_clock(id, event.clock());
    }

    /// A snapshot loads events in any order, so the new one may have a successor.
    fn note_clock(&mut self, id: u64, clock: i64) {
        let clock_at = |id| self.clocks.range(..=id).next_back().map(|(_, clock)| *clock);
        if clock_at(id) == Some(clock) {
            return;
        }
        let next = self.events.range(id + 1..).next().and_then(|(next, _)| Some((*next, clock_at(*next)?)));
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
        let summary = self.events.remove(&id)?;
        if let Some((clock, (next, _))) = self.clocks.remove(&id).zip(self.oldest()) {
            self.clocks.entry(next).or_insert(clock);
        }
        self.by_job.remove(&(summary.first_id, id));
        if let Some(name) = summary.name {
            self.by_name.remove(&name_key(name, id));
        }
        Some(id)
    }

    /// One item for each element and one for the index, so that their memory is freed in slices.
    pub(super) fn into_items(self) -> impl Iterator<Item = ()> + Send + 'static {
        let events = self.events.into_elements().map(drop).chain(self.by_job.into_keys().map(drop));
        events.chain(self.by_name.into_keys().map(drop)).chain([()])
    }
}
