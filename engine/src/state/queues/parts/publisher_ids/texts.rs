//! The publisher IDs that are stored with their texts: the names of existing jobs, and all IDs from
//! before `LevelChange::NamesHashed`.
//!
//! Invariants:
//! - Each of `rows` is in `names` if it is a name, and otherwise in `deadlines` and `by_message`.
//!   So a job has at most one name.
//! - `counts[topic].stored` is the number of the topic's `rows`, and `counts[topic].known` the
//!   number of those with `message > Topic::forgotten`.
//! - A topic without `rows` is neither in `counts` nor in `sweeps`.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire_struct;

use crate::collections::compact_bytes::compact_bytes;
use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::deque_map::{DequeMap, DequeSet};
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::types::{IdHolder, NEVER, Topic, TopicNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// An ID that a publisher has chosen for a message (the option ID of PUB). If the publisher
    /// repeats its PUB, then the duplicate is detected. The key of this row is (topic number, ID).
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct PublisherId {
        pub holder: IdHolder,
        /// The lease time until which duplicates are detected. Then this row is removed. `NEVER`
        /// for a name.
        pub until: u64,
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Counts {
    stored: usize,
    known: usize,
    text_bytes: u64,
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct TextIds {
        replicated {
            rows: Table<(TopicNumber, Bytes), PublisherId> = Table::new(TableId::PublisherIds),
            /// For each topic with a sweep, the first ID that is not examined yet.
            sweeps: Table<TopicNumber, Bytes> = Table::new(TableId::PublisherIdSweeps),
        }
        local {
            counts: BTreeMap<TopicNumber, Counts>,
            text_bytes: u64,
            deadlines: DequeSet<(u64, (TopicNumber, Bytes))>,
            /// By the ID of the message, for QREMOVE FORGET.
            by_message: DequeSet<(u64, (TopicNumber, Bytes))>,
            /// By the first ID of the job.
            names: DequeMap<u64, (TopicNumber, Bytes)>,
        }
    }
}

impl TextIds {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The number of a topic's IDs, including the forgotten ones.
    pub(crate) fn stored(&self, topic: TopicNumber) -> usize {
        self.counts.get(&topic).map_or(0, |counts| counts.stored)
    }

    /// The sum of the lengths of these IDs.
    pub(crate) fn text_bytes(&self, topic: TopicNumber) -> u64 {
        self.counts.get(&topic).map_or(0, |counts| counts.text_bytes)
    }

    pub(crate) fn all_text_bytes(&self) -> u64 {
        self.text_bytes
    }

    pub(crate) fn known(&self, topic: TopicNumber) -> usize {
        self.counts.get(&topic).map_or(0, |counts| counts.known)
    }

    pub(crate) fn get(&self, topic: TopicNumber, id: &Bytes) -> Option<&PublisherId> {
        self.rows.get(&(topic, id.clone()))
    }

    /// The IDs that stand for a message. There are several if UNIQUE has merged their PUBs.
    pub(crate) fn of_message(&self, message: u64) -> impl Iterator<Item = &(TopicNumber, Bytes)> {
        let ids = self.by_message.range((message, (0, Bytes::new()))..);
        ids.take_while(move |(other, _)| *other == message).map(|(_, key)| key).chain(self.name_of(message))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&(TopicNumber, Bytes), &PublisherId)> {
        self.rows.iter()
    }

    /// Counts the IDs whose deadlines have passed at the lease time `time`, up to `max`.
    pub(crate) fn count_due(&self, time: u64, max: usize) -> usize {
        self.deadlines.range(..).take(max).take_while(|(deadline, _)| *deadline < time).count()
    }

    pub(crate) fn first_deadline(&self) -> Option<&(u64, (TopicNumber, Bytes))> {
        self.deadlines.first()
    }

    /// Stores a new ID that stands for `holder`, from the lease time `now` on.
    pub(crate) fn add(&mut self, topic: &Topic, id: Bytes, holder: IdHolder, now: u64) {
        self.insert(topic, id, PublisherId { holder, until: end_of_window(topic, now) });
    }

    #[inline]
    pub(crate) fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    /// The topic and the name of the job with this first ID, also if QDEL has forgotten it.
    pub(crate) fn name_of(&self, first_id: u64) -> Option<&(TopicNumber, Bytes)> {
        self.names.get(&first_id)
    }

    /// The first IDs of the jobs with a name.
    pub(crate) fn named_jobs(&self) -> impl Iterator<Item = u64> {
        self.names.range(..).map(|(first_id, _)| *first_id)
    }

    /// Stores the name of a new job.
    pub(crate) fn add_name(&mut self, topic: &Topic, name: Bytes, holder: IdHolder) {
        self.insert(topic, name, PublisherId { holder, until: NEVER });
    }

    /// Called when a job has ended at the lease time `now`. Begins the window of its name.
    pub(crate) fn end_name(&mut self, topic: &Topic, first_id: u64, now: u64) {
        let Some(key) = self.names.remove(&first_id) else { return };
        let until = end_of_window(topic, now);
        self.rows.change(&key, |row| row.until = until);
        self.by_message.insert((first_id, key.clone()));
        self.deadlines.insert((until, key));
    }

    /// Returns the message for which a known ID stands. With the present lease time as
    /// `renewed_at`, its window begins again, unless it is a name. A forgotten ID is removed, so
    /// that the PUB can store it anew.
    pub(crate) fn repeat(&mut self, topic: &Topic, id: &Bytes, renewed_at: Option<u64>) -> Option<u64> {
        let row = self.remove(topic, id.clone()).filter(|row| row.holder.message > topic.forgotten)?;
        match renewed_at {
            Some(now) if row.until != NEVER => self.add(topic, id.clone(), row.holder, now),
            _ => self.insert(topic, id.clone(), row.clone()),
        }
        Some(row.holder.message)
    }

    /// Adds a row, which must be new.
    pub(crate) fn insert(&mut self, topic: &Topic, id: Bytes, row: PublisherId) {
        let counts = self.counts.entry(topic.number).or_default();
        counts.stored += 1;
        counts.text_bytes += id.len() as u64;
        self.text_bytes += id.len() as u64;
        counts.known += usize::from(row.holder.message > topic.forgotten);
        let key = (topic.number, compact_bytes(id));
        if row.until == NEVER {
            self.names.insert(row.holder.message, key.clone());
        } else {
            self.deadlines.insert((row.until, key.clone()));
            self.by_message.insert((row.holder.message, key.clone()));
        }
        self.rows.insert(key, row);
    }

    pub(crate) fn remove(&mut self, topic: &Topic, id: Bytes) -> Option<PublisherId> {
        let key = (topic.number, id);
        let row = self.rows.remove(&key)?;
        let counts = self.counts.get_mut(&topic.number).expect("every row is counted");
        counts.stored -= 1;
        counts.text_bytes -= key.1.len() as u64;
        self.text_bytes -= key.1.len() as u64;
        counts.known -= usize::from(row.holder.message > topic.forgotten);
        if counts.stored == 0 {
            self.counts.remove(&topic.number);
            self.sweeps.remove(&topic.number);
        }
        let deadline = (row.until, key);
        if row.until == NEVER {
            self.names.remove(&row.holder.message);
        } else {
            self.deadlines.remove(&deadline);
            self.by_message.remove(&(row.holder.message, deadline.1));
        }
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
        let mut ids: Vec<_> =
            rows.take(count + 1).map(|((_, id), row)| (id.clone(), row.holder.message)).collect();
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
        discard(self.names.into_elements(), deferred);
    }
}

fn end_of_window(topic: &Topic, now: u64) -> u64 {
    now.saturating_add(topic.dedup_ms())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::queues::types::TenantHash;

    fn holder(message: u64) -> IdHolder {
        IdHolder { message, tenant: TenantHash::UNKNOWN }
    }

    #[test]
    fn a_repetition_renews_the_window() {
        let (mut ids, topic, id) = (TextIds::default(), Topic::default(), Bytes::from("a"));
        assert_eq!(ids.repeat(&topic, &id, Some(0)), None);
        ids.add(&topic, id.clone(), holder(7), 0);
        assert_eq!(ids.repeat(&topic, &id, Some(50)), Some(7));
        assert_eq!([1, 51].map(|late| ids.count_due(topic.dedup_ms() + late, 9)), [0, 1]);
        assert_eq!(ids.of_message(7).count(), 1);
    }

    #[test]
    fn a_sweep_removes_only_the_forgotten_ids() {
        let (mut ids, mut topic) = (TextIds::default(), Topic::default());
        for (message, id) in [(1, "a"), (2, "b"), (3, "d")] {
            ids.add(&topic, id.into(), holder(message), 0);
        }
        topic.forgotten = 3;
        ids.forget_all(topic.number);
        ids.start_sweep(topic.number);
        ids.add(&topic, "c".into(), holder(4), 0);
        assert_eq!((ids.stored(topic.number), ids.known(topic.number)), (4, 1));
        ids.sweep(&topic, 2);
        assert_eq!((ids.stored(topic.number), ids.first_swept()), (2, Some(topic.number)));
        ids.sweep(&topic, 2);
        assert_eq!((ids.stored(topic.number), ids.known(topic.number), ids.first_swept()), (1, 1, None));
    }
}
