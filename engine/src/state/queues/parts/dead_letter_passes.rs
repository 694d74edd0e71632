//! How far the search for old dead letters has come in each topic with DEADTTL.
//!
//! A *pass* visits the dead letters of a topic from the oldest one on, until one is too young.
//!
//! Invariant: `by_time` has each of `rows`.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use quorate_protocol::wire_struct;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::types::TopicNumber;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// The key of this row is the number of the topic.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Pass {
        /// The pass begins after this shard time.
        pub deadline: u64,
        /// It has visited the messages below this ID.
        pub next: u64,
        /// The number of those that had to stay.
        pub kept: u64,
    }
}

tables! {
    pub(crate) struct DeadLetterPasses {
        replicated {
            rows: Table<TopicNumber, Pass> = Table::new(TableId::DeadLetterPasses),
        }
        local {
            by_time: BTreeSet<(u64, TopicNumber)>,
        }
    }
}

impl DeadLetterPasses {
    #[inline]
    pub(crate) fn first(&self) -> Option<(TopicNumber, Pass)> {
        let &(_, topic) = self.by_time.first()?;
        Some((topic, *self.rows.get(&topic)?))
    }

    pub(crate) fn contains(&self, topic: TopicNumber) -> bool {
        self.rows.contains(&topic)
    }

    /// Replaces the pass of a topic with a new one.
    pub(crate) fn schedule(&mut self, topic: TopicNumber, deadline: u64) {
        self.save(topic, Pass { deadline, next: 0, kept: 0 });
    }

    pub(crate) fn save(&mut self, topic: TopicNumber, pass: Pass) {
        self.remove(topic);
        self.by_time.insert((pass.deadline, topic));
        self.rows.insert(topic, pass);
    }

    pub(crate) fn remove(&mut self, topic: TopicNumber) {
        if let Some(pass) = self.rows.remove(&topic) {
            self.by_time.remove(&(pass.deadline, topic));
        }
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.by_time, deferred);
    }
}
