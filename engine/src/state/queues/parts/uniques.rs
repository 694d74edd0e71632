//! The stored messages with the option UNIQUE. Of the messages with one text, only the first can be
//! delivered. At most one more waits until the first is settled.
//!
//! Invariants:
//! - `rows` has a text as long as a stored message of the topic has it.
//! - `first < next` in each row, if it has a `next`.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire_struct;

use crate::collections::compact_bytes::compact_bytes;
use crate::state::ordered_table::Table;
use crate::state::queues::types::{MessageState, TopicNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// The messages of a topic that were published with the same UNIQUE text. The key of this row
    /// is (topic number, text).
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Unique {
        /// The oldest stored message with this text.
        pub first: u64,
        /// A message that was published after the first delivery of the message `first`. It becomes
        /// ready when all groups have settled `first`.
        pub next: Option<u64>,
        /// The state that the message `next` gets when `first` is settled. It may still be delayed.
        pub next_state: MessageState,
    }
}

impl Unique {
    pub(crate) fn new(first: u64) -> Self {
        Self { first, next: None, next_state: MessageState::Ready }
    }
}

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
        let set_next = |row: &mut Unique| {
            row.next = Some(id);
            row.next_state = state.clone();
        };
        let waits = self.rows.change(&(topic, text.clone()), set_next).is_some();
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

#[cfg(test)]
mod tests {
    use super::*;

    fn first_and_next() -> Uniques {
        let mut uniques = Uniques::default();
        assert!(!uniques.add(1, &"u".into(), 10, &MessageState::Ready));
        assert!(uniques.add(1, &"u".into(), 11, &MessageState::Delayed(500)));
        uniques
    }

    #[test]
    fn the_next_message_gets_its_state_when_the_first_is_gone() {
        let mut uniques = first_and_next();
        assert_eq!(uniques.remove(1, "u".into(), 10), Some((11, MessageState::Delayed(500))));
        assert_eq!(uniques.remove(1, "u".into(), 11), None);
        assert_eq!(uniques.iter().count(), 0);
    }

    #[test]
    fn a_removed_next_message_is_not_released() {
        let mut uniques = first_and_next();
        assert_eq!([11, 10].map(|id| uniques.remove(1, "u".into(), id)), [None, None]);
        assert_eq!(uniques.iter().count(), 0);
    }
}
