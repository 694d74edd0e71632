//! The values of the option ID of PUB, with which a repeated PUB is detected.
//!
//! QDEL *forgets* the IDs of a topic (`Topic::forgotten`). A sweep then removes their rows in
//! steps. Before `LevelChange::QueueLimitsRaised`, they stay until their deadlines.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

use crate::compact_bytes::compact_bytes;
use crate::deferred_drop::DeferredDrop;
use crate::deque_map::DequeSet;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::rows::{PublisherId, Topic, TopicNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

#[derive(Clone, Copy, Default, PartialEq)]
struct Counts {
    stored: usize,
    known: usize,
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct PublisherIds {
        replicated {
            rows: Table<(TopicNumber, Bytes), PublisherId> = Table::new(TableId::PublisherIds),
            /// For each topic with a sweep, the first ID that is not examined yet.
            sweeps: Table<TopicNumber, Bytes> = Table::new(TableId::PublisherIdSweeps),
        }
        local {
            counts: BTreeMap<TopicNumber, Counts>,
            deadlines: DequeSet<(u64, (TopicNumber, Bytes))>,
            /// By the ID of the message, for QREMOVE FORGET.
            by_message: DequeSet<(u64, (TopicNumber, Bytes))>,
        }
    }
}

impl PublisherIds {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The number of a topic's IDs, including the forgotten ones.
    pub(crate) fn stored(&self, topic: TopicNumber) -> usize {
        self.counts.get(&topic).map_or(0, |counts| counts.stored)
    }

    pub(crate) fn known(&self, topic: TopicNumber) -> usize {
        self.counts.get(&topic).map_or(0, |counts| counts.known)
    }

    pub(crate) fn get(&self, topic: TopicNumber, id: &Bytes) -> Option<&PublisherId> {
        self.rows.get(&(topic, id.clone()))
    }

    /// The IDs that stand for a message. There are several if UNIQUE has merged their PUBs.
    pub(crate) fn of_message(&self, message: u64) -> impl Iterator<Item = &(TopicNumber, Bytes)> {
        let entries = self.by_message.range((message, (0, Bytes::new()))..);
        entries.take_while(move |(other, _)| *other == message).map(|(_, key)| key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&(TopicNumber, Bytes), &PublisherId)> {
        self.rows.iter()
    }

    /// Counts the IDs whose deadlines have passed at the shard time `time`, up to `max`.
    pub(crate) fn count_due(&self, time: u64, max: usize) -> usize {
        self.deadlines.range(..).take(max).take_while(|(deadline, _)| *deadline < time).count()
    }

    pub(crate) fn first_deadline(&self) -> Option<&(u64, (TopicNumber, Bytes))> {
        self.deadlines.first()
    }

    pub(crate) fn insert(&mut self, topic: &Topic, id: Bytes, row: PublisherId) {
        let counts = self.counts.entry(topic.number).or_default();
        counts.stored += 1;
        counts.known += usize::from(row.message > topic.forgotten);
        let key = (topic.number, compact_bytes(id));
        self.deadlines.insert((row.until, key.clone()));
        self.by_message.insert((row.message, key.clone()));
        self.rows.insert(key, row);
    }

    pub(crate) fn remove(&mut self, topic: &Topic, id: Bytes) -> Option<PublisherId> {
        let key = (topic.number, id);
        let row = self.rows.remove(&key)?;
        let counts = self.counts.get_mut(&topic.number).expect("every row is counted");
        counts.stored -= 1;
        counts.known -= usize::from(row.message > topic.forgotten);
        if counts.stored == 0 {
            self.counts.remove(&topic.number);
            self.sweeps.remove(&topic.number);
        }
        let entry = (row.until, key);
        self.deadlines.remove(&entry);
        self.by_message.remove(&(row.message, entry.1));
        Some(row)
    }

    /// Called when `Topic::forgotten` has risen above all messages.
    pub(crate) fn forget_all(&mut self, topic: TopicNumber) {
        self.counts.entry(topic).and_modify(|counts| counts.known = 0);
    }

    pub(crate) fn start_sweep(&mut self, topic: TopicNumber) {
        if self.stored(topic) > 0 {
            self.sweeps.insert(topic, Bytes::new());
        }
    }

    pub(crate) fn first_swept(&self) -> Option<TopicNumber> {
        self.sweeps.first().map(|(topic, _)| *topic)
    }

    /// Examines the next `count` IDs of a sweep, and removes the forgotten ones.
    pub(crate) fn sweep(&mut self, topic: &Topic, count: usize) {
        let Some(first) = self.sweeps.remove(&topic.number) else { return };
        let rows = self.rows.range((topic.number, first)..(topic.number + 1, Bytes::new()));
        let mut ids: Vec<_> = rows.take(count + 1).map(|((_, id), row)| (id.clone(), row.message)).collect();
        if ids.len() > count
            && let Some((next, _)) = ids.pop()
        {
            self.sweeps.insert(topic.number, next);
        }
        for (id, _) in ids.into_iter().filter(|(_, message)| *message <= topic.forgotten) {
            self.remove(topic, id);
        }
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.counts, deferred);
        discard(self.deadlines.into_keys(), deferred);
        discard(self.by_message.into_keys(), deferred);
    }
}
