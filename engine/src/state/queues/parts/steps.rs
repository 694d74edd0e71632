//! The records and entries of jobs with durable steps.
//!
//! Invariant: each entry belongs to a record or to an ended one, and `Record::entries` and
//! `Record::bytes` count them.

use alloc::boxed::Box;

use crate::state::ordered_table::Table;
use crate::state::queues::label::Label;
use crate::state::queues::step_rows::{Entry, EntryKey, Parent, Record, RecordKey};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    pub(crate) struct Steps {
        replicated {
            pub(crate) records: Table<RecordKey, Record> = Table::new(TableId::StepRecords),
            pub(crate) entries: Table<EntryKey, Entry> = Table::new(TableId::StepEntries),
            /// The numbers of the records of jobs that are gone, while they have entries, or a
            /// parent that must still learn of it.
            pub(crate) ended: Table<u64, Option<Box<Parent>>> = Table::new(TableId::EndedStepRecords),
        }
    }
}

impl Steps {
    /// The records of a message, in any group.
    pub(crate) fn records_of(&self, id: u64) -> impl Iterator<Item = (RecordKey, &Record)> {
        self.records.range((id, 0)..=(id, u64::MAX)).map(|(key, record)| (*key, record))
    }

    pub(crate) fn entries_of(&self, number: u64) -> impl Iterator<Item = (&EntryKey, &Entry)> {
        self.entries.range((number, Label::new(b""))..).take_while(move |((other, _), _)| *other == number)
    }

    pub(crate) fn entry(&self, key: RecordKey, label: &Label) -> Option<&Entry> {
        self.entries.get(&(self.records.get(&key)?.number, label.clone()))
    }

    /// Adds or replaces an entry of a job that has a record.
    pub(crate) fn put(&mut self, key: RecordKey, label: Label, mut entry: Entry) {
        let entries = &mut self.entries;
        self.records.change(&key, |record| {
            let entry_key = (record.number, label);
            let (freed, added) = match entries.get(&entry_key) {
                Some(old) => (old.bytes(), entry.bytes()),
                None => {
                    entry.position = record.entries;
                    record.entries = record.entries.saturating_add(1);
                    (0, entry.bytes() + entry_key.1.len().saturating_sub(1))
                }
            };
            record.bytes =
                u32::try_from((record.bytes as usize + added).saturating_sub(freed)).unwrap_or(u32::MAX);
            entries.insert(entry_key, entry);
        });
    }

    /// Removes one entry of a record that is gone. Returns false if there was none.
    pub(crate) fn remove_entry_of(&mut self, number: u64) -> bool {
        let first = self.entries_of(number).next().map(|(key, _)| key.clone());
        first.is_some_and(|key| self.entries.remove(&key).is_some())
    }
}
