//! The stored messages with the option UNIQUE. Each text has a first message, and at most one more
//! that waits until the first is settled.

use bytes::Bytes;

use crate::compact_bytes::compact_bytes;
use crate::state::ordered_table::Table;
use crate::state::queues::rows::{MessageState, TopicNumber, Unique};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    pub(crate) struct Uniques {
        replicated {
            rows: Table<(TopicNumber, Bytes), Unique> = Table::new(TableId::Uniques),
        }
    }
}

impl Uniques {
    pub(crate) fn get(&self, topic: TopicNumber, text: &Bytes) -> Option<&Unique> {
        self.rows.get(&(topic, text.clone()))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&(TopicNumber, Bytes), &Unique)> {
        self.rows.iter()
    }

    pub(crate) fn insert(&mut self, topic: TopicNumber, text: Bytes, row: Unique) {
        self.rows.insert((topic, compact_bytes(text)), row);
    }

    /// Adds a message. Returns true if it must wait for an earlier one, and gets `state` then.
    pub(crate) fn add(&mut self, topic: TopicNumber, text: &Bytes, id: u64, state: &MessageState) -> bool {
        let wait = |row: &mut Unique| (row.next, row.next_state) = (Some(id), state.clone());
        let waits = self.rows.change(&(topic, text.clone()), wait).is_some();
        if !waits {
            self.insert(topic, text.clone(), Unique::new(id));
        }
        waits
    }

    /// Removes a message. If another one has waited for it, returns its ID and its new state.
    pub(crate) fn remove(&mut self, topic: TopicNumber, text: Bytes, id: u64) -> Option<(u64, MessageState)> {
        let key = (topic, text);
        let Unique { first, next, next_state } = self.rows.get(&key)?.clone();
        match next {
            Some(next) if first == id => {
                self.rows.change(&key, |row| *row = Unique::new(next));
                return Some((next, next_state));
            }
            None if first == id => _ = self.rows.remove(&key),
            Some(next) if next == id => _ = self.rows.change(&key, |row| row.next = None),
            _ => {}
        }
        None
    }
}
