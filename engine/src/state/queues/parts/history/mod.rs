//! The histories of topics: their limits, which events each has, and which one must go next.
//!
//! The events themselves are rows of the message store, with the number of their history in place
//! of a topic. An event leaves only at the old end of its history. A deleted history is invisible
//! at once, and later log entries remove its events.
//!
//! | file | purpose |
//! |---|---|
//! | `event.rs` | the stored form of an event |
//! | `index.rs` | the events of one history, and their search |
//!
//! Invariants:
//! - Each of `rows` has one of `indexes`, which is computed from its stored events.
//! - `by_topic` has each row with a `topic`. That topic exists.
//! - `deadlines` and `by_length` have the `Standing` of each row.

mod event;
mod index;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use quorate_protocol::op::HistoryLimits;
use quorate_protocol::wire_struct;

use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::sorter::Sorter;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::types::{HistoryNumber, TopicNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;
pub(crate) use event::{EndedJob, Event, KeptResult, ParentName};
pub(crate) use index::{EventIndex, LoadedEvent};

/// Old events are removed at multiples of this time, so that each does not need its own log entry.
const REMOVAL_INTERVAL_MS: u64 = 1000;

wire_struct! {
    /// A history. The key of this row is its number.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct HistoryRow {
        /// `None` if the history is deleted.
        pub topic: Option<u64>,
        pub limits: HistoryLimits,
    }
}

/// The place of a history among all others.
#[derive(Clone, Copy, PartialEq)]
struct Standing {
    /// The shard time after which its oldest event must go.
    deadline: Option<u64>,
    length: usize,
}

impl Standing {
    fn of(row: &HistoryRow, index: &EventIndex) -> Self {
        let length = index.len();
        if row.topic.is_none() || length > row.limits.events as usize {
            return Self { deadline: Some(0), length };
        }
        let end = |(_, time): (u64, u64)| (time + row.limits.age_ms).next_multiple_of(REMOVAL_INTERVAL_MS);
        Self { deadline: index.oldest().map(end), length }
    }
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct History {
        replicated {
            rows: Table<HistoryNumber, HistoryRow> = Table::new(TableId::Histories),
            /// Has the key 0 while only the events with a result are written.
            pause: Table<u8, ()> = Table::new(TableId::EventPause),
        }
        local {
            indexes: BTreeMap<HistoryNumber, Box<EventIndex>>,
            by_topic: BTreeMap<TopicNumber, HistoryNumber>,
            deadlines: BTreeSet<(u64, HistoryNumber)>,
            by_length: BTreeSet<(usize, HistoryNumber)>,
            /// What the indexes of names lack during a load. Each entry begins with its history.
            loaded_names: Sorter<3>,
        }
    }
}

impl History {
    /// Returns true if no topic has a history. Each end of a job asks this first.
    #[inline]
    pub(crate) fn is_unused(&self) -> bool {
        self.by_topic.is_empty()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.pause.contains(&0)
    }

    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        if is_paused {
            self.pause.insert(0, ())
        } else {
            self.pause.remove(&0)
        };
    }

    pub(crate) fn of_topic(&self, topic: TopicNumber) -> Option<HistoryNumber> {
        self.by_topic.get(&topic).copied()
    }

    /// Returns true for the number of a history, also of a deleted one.
    pub(crate) fn contains(&self, number: u64) -> bool {
        self.rows.contains(&number)
    }

    pub(crate) fn row(&self, number: HistoryNumber) -> &HistoryRow {
        self.rows.get(&number).expect("every indexed history has a row")
    }

    pub(crate) fn events(&self, number: HistoryNumber) -> &EventIndex {
        debug_assert!(self.loaded_names.is_empty(), "the load has ended");
        &self.indexes[&number]
    }

    /// Returns true if a further event would exceed the limit.
    pub(crate) fn is_full(&self, number: HistoryNumber) -> bool {
        self.events(number).len() >= self.row(number).limits.events as usize
    }

    /// The history that must lose its oldest event next, and the shard time after which it must.
    #[inline]
    pub(crate) fn first_deadline(&self) -> Option<(u64, HistoryNumber)> {
        self.deadlines.first().copied()
    }

    /// The history with the most events, unless all are empty.
    pub(crate) fn longest(&self) -> Option<HistoryNumber> {
        self.by_length.last().filter(|(length, _)| *length > 0).map(|(_, number)| *number)
    }

    /// Gives a topic a history, or changes its limits.
    pub(crate) fn set_limits(
        &mut self,
        topic: TopicNumber,
        limits: HistoryLimits,
        new_number: impl FnOnce() -> HistoryNumber,
    ) {
        let number = self.of_topic(topic).unwrap_or_else(new_number);
        self.set_row(number, HistoryRow { topic: Some(topic), limits });
    }

    /// Deletes the history of a topic, if it has one.
    pub(crate) fn delete(&mut self, topic: TopicNumber) {
        if let Some(number) = self.by_topic.remove(&topic) {
            self.set_row(number, HistoryRow { topic: None, ..*self.row(number) });
        }
    }

    /// Adds or replaces a row.
    pub(crate) fn set_row(&mut self, number: HistoryNumber, row: HistoryRow) {
        let index = self.indexes.entry(number).or_default();
        let old = self.rows.insert(number, row).map(|old| Standing::of(&old, index));
        let new = Standing::of(&row, index);
        self.by_topic.extend(row.topic.map(|topic| (topic, number)));
        self.update(number, old, Some(new));
    }

    /// Indexes an event that the caller stores.
    pub(crate) fn add(&mut self, number: HistoryNumber, id: u64, event: &Event) {
        self.change_events(number, |events| events.insert(id, event));
    }

    /// Like `add`, for rising events between which the history has no other one. A search by name
    /// finds them only after `index_loaded`.
    pub(crate) fn load(&mut self, number: HistoryNumber, events: &[LoadedEvent]) {
        let mut names = core::mem::take(&mut self.loaded_names);
        self.change_events(number, |index| index.load(events, |[name, id]| names.push([number, name, id])));
        self.loaded_names = names;
    }

    /// Adds some names of loaded events to their indexes. Returns their number; 0 if none is left.
    pub(crate) fn index_loaded(&mut self) -> usize {
        let names = self.loaded_names.take_lowest();
        for of_history in names.chunk_by(|[one, ..], [next, ..]| one == next) {
            let [number, ..] = of_history[0];
            let entries = Vec::from_iter(of_history.iter().map(|[_, entry @ ..]| *entry));
            self.indexes.get_mut(&number).expect("every row has an index").index_names(&entries);
        }
        names.len()
    }

    /// Returns the ID of the oldest event, which the caller must delete. If there is none and the
    /// history is deleted, removes the history.
    pub(crate) fn remove_oldest(&mut self, number: HistoryNumber) -> Option<u64> {
        let id = self.change_events(number, EventIndex::remove_oldest);
        if id.is_none() && self.row(number).topic.is_none() {
            self.update(number, Some(Standing::of(self.row(number), self.events(number))), None);
            self.rows.remove(&number);
            self.indexes.remove(&number);
        }
        id
    }

    fn change_events<R>(&mut self, number: HistoryNumber, change: impl FnOnce(&mut EventIndex) -> R) -> R {
        let row = *self.row(number);
        let index = self.indexes.get_mut(&number).expect("every row has an index");
        let old = Standing::of(&row, index);
        let result = change(index);
        let new = Standing::of(&row, index);
        self.update(number, Some(old), Some(new));
        result
    }

    fn update(&mut self, number: HistoryNumber, old: Option<Standing>, new: Option<Standing>) {
        let [old_deadline, new_deadline] = [old, new].map(|standing| standing?.deadline);
        if old_deadline != new_deadline {
            if let Some(time) = old_deadline {
                self.deadlines.remove(&(time, number));
            }
            self.deadlines.extend(new_deadline.map(|time| (time, number)));
        }
        if let Some(old) = old {
            self.by_length.remove(&(old.length, number));
        }
        self.by_length.extend(new.map(|new| (new.length, number)));
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.indexes.into_values().flat_map(|index| index.into_items()), deferred);
        discard(self.by_topic, deferred);
        discard(self.deadlines, deferred);
        discard(self.by_length, deferred);
        self.loaded_names.discard(deferred);
    }
}

#[cfg(test)]
mod tests;
