//! The topics, by name and by number.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use bytes::Bytes;
use quorate_protocol::op::DEAD_LETTERS;

use crate::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::rows::{Topic, TopicNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Topics {
        replicated {
            rows: Table<Bytes, Box<Topic>> = Table::new(TableId::Topics),
        }
        local {
            names: BTreeMap<TopicNumber, Bytes>,
            /// Each `Topic::stays_until` that is set.
            deadlines: BTreeSet<(u64, TopicNumber)>,
        }
    }
}

impl Topics {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn contains(&self, number: TopicNumber) -> bool {
        self.names.contains_key(&number)
    }

    pub(crate) fn find(&self, name: &Bytes) -> Option<&Topic> {
        self.rows.get(name).map(Box::as_ref)
    }

    pub(crate) fn number(&self, name: &Bytes) -> Option<TopicNumber> {
        self.find(name).map(|topic| topic.number)
    }

    pub(crate) fn get(&self, number: TopicNumber) -> &Topic {
        self.find(self.name(number)).expect("every indexed topic has a row")
    }

    pub(crate) fn name(&self, number: TopicNumber) -> &Bytes {
        &self.names[&number]
    }

    /// The topics in the order of their names, beginning with `first`.
    pub(crate) fn starting_at(&self, first: Bytes) -> impl Iterator<Item = (&Bytes, &Topic)> {
        self.rows.range(first..).map(|(name, topic)| (name, &**topic))
    }

    /// The topic to which the dead letters of a topic move.
    pub(crate) fn dead_letter_topic(&self, number: TopicNumber) -> Bytes {
        let default = || Bytes::from([self.name(number), DEAD_LETTERS].concat());
        self.get(number).settings.dlq.clone().unwrap_or_else(default)
    }

    pub(crate) fn first_deadline(&self) -> Option<(u64, TopicNumber)> {
        self.deadlines.first().copied()
    }

    pub(crate) fn insert(&mut self, name: Bytes, topic: Topic) {
        self.names.insert(topic.number, name.clone());
        self.deadlines.extend(deadline(&topic));
        self.rows.insert(name, topic.into());
    }

    pub(crate) fn change(&mut self, number: TopicNumber, change: impl FnOnce(&mut Topic)) {
        self.rows.change(&self.names[&number], |topic| {
            self.deadlines.remove(&(topic.stays_until, number));
            change(topic);
            self.deadlines.extend(deadline(topic));
        });
    }

    pub(crate) fn remove(&mut self, number: TopicNumber) {
        let topic = self.names.remove(&number).and_then(|name| self.rows.remove(&name));
        self.deadlines.remove(&(topic.expect("the caller has seen it").stays_until, number));
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.names, deferred);
        discard(self.deadlines, deferred);
    }
}

fn deadline(topic: &Topic) -> Option<(u64, TopicNumber)> {
    (topic.stays_until > 0).then_some((topic.stays_until, topic.number))
}
