//! The values of the option ID of PUB. A PUB with a known ID is a duplicate, and renews the time
//! for which this ID stays known (QSET DEDUP).
//!
//! A *name* (the option NAME) is an ID with the deadline `NEVER`. When its job has ended,
//! `end_name` makes it an ordinary ID.
//!
//! | file | what it stores |
//! |---|---|
//! | `texts.rs` | names, which replies show; before `LevelChange::NamesHashed`, all IDs |
//! | `hashes.rs` | all other IDs. `hash_old_text` moves those of earlier levels here |
//! | `hashed_rows.rs` | the rows of `hashes.rs`, packed |
//!
//! QDEL *forgets* the IDs of a topic (`Topic::forgotten`). A sweep then removes their rows in
//! slices. Before `LevelChange::QueueLimitsRaised`, they stay until their deadlines.
//!
//! Invariant: an ID of a topic has at most one row, in either of the two.

mod hashed_rows;
mod hashes;
mod texts;

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::id_hash::IdHash;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{HashedId, HashedKey, IdHolder, Topic, TopicNumber};
use crate::state::tables::tables;
use hashes::HashedIds;
use texts::{PublisherId, TextIds};

/// The key of a row.
pub(crate) enum IdKey {
    Text(TopicNumber, Bytes),
    Hashed(HashedKey),
}

impl IdKey {
    pub(crate) fn topic(&self) -> TopicNumber {
        match self {
            Self::Text(topic, _) => *topic,
            Self::Hashed(key) => key.topic(),
        }
    }

    pub(crate) fn hash(&self) -> IdHash {
        match self {
            Self::Text(_, text) => IdHash::of(text),
            Self::Hashed(key) => key.hash,
        }
    }
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct PublisherIds {
        replicated {
            texts: TextIds,
            hashes: HashedIds,
        }
    }
}

impl PublisherIds {
    /// Each node should have another `seed`, which clients do not know. No result depends on it.
    pub(crate) fn with_seed(seed: u64) -> Self {
        Self { texts: TextIds::default(), hashes: HashedIds::with_seed(seed) }
    }

    #[inline]
    pub(crate) fn texts(&self) -> &TextIds {
        &self.texts
    }

    pub(crate) fn hashes(&self) -> &HashedIds {
        &self.hashes
    }

    pub(crate) fn len(&self) -> usize {
        self.texts.len() + self.hashes.len()
    }

    /// The number of a topic's IDs, including the forgotten ones.
    pub(crate) fn stored(&self, topic: TopicNumber) -> usize {
        self.texts.stored(topic) + self.hashes.stored(topic)
    }

    pub(crate) fn known(&self, topic: TopicNumber) -> usize {
        self.texts.known(topic) + self.hashes.known(topic)
    }

    /// The key of an ID and its job, also if QDEL has forgotten it.
    pub(crate) fn find(&self, topic: TopicNumber, id: &Bytes) -> Option<(IdKey, IdHolder)> {
        match self.texts.get(topic, id) {
            Some(row) => Some((IdKey::Text(topic, id.clone()), row.holder)),
            None => self.hashes.find(topic, id).map(|(key, row)| (IdKey::Hashed(key), row.holder)),
        }
    }

    /// The job of an earlier PUB with this ID, unless QDEL has forgotten it.
    pub(crate) fn known_holder(&self, topic: &Topic, id: &Bytes) -> Option<IdHolder> {
        self.find(topic.number, id)
            .map(|(_, holder)| holder)
            .filter(|holder| holder.message > topic.forgotten)
    }

    /// The IDs that stand for a message. There are several if UNIQUE has merged their PUBs.
    pub(crate) fn of_message(&self, topic: TopicNumber, message: u64) -> impl Iterator<Item = IdKey> {
        let texts = self.texts.of_message(message).filter(move |(other, _)| *other == topic);
        let texts = texts.map(move |(_, text)| IdKey::Text(topic, text.clone()));
        texts.chain(self.hashes.of_message(topic, message).map(IdKey::Hashed))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (IdKey, PublisherId)> {
        let texts =
            self.texts.iter().map(|((topic, text), row)| (IdKey::Text(*topic, text.clone()), row.clone()));
        texts.chain(self.hashes.iter().map(|(key, row)| {
            (IdKey::Hashed(key), PublisherId { holder: row.holder, until: key.until.get() })
        }))
    }

    /// Counts the IDs whose deadlines have passed at the lease time `time`, up to `max`.
    pub(crate) fn count_due(&self, time: u64, max: usize) -> usize {
        let texts = self.texts.count_due(time, max);
        texts + self.hashes.due(time).take(max - texts).count()
    }

    #[inline]
    pub(crate) fn first_deadline(&self) -> Option<u64> {
        let of_text = self.texts.first_deadline().map(|(time, _)| *time);
        of_text.into_iter().chain(self.hashes.first_deadline().map(|(time, _)| time)).min()
    }

    /// The ID that has `first_deadline`.
    pub(crate) fn first_due(&self) -> Option<IdKey> {
        let deadline = self.first_deadline()?;
        match self.texts.first_deadline() {
            Some((time, (topic, text))) if *time == deadline => Some(IdKey::Text(*topic, text.clone())),
            _ => self.hashes.due(deadline + 1).next().map(IdKey::Hashed),
        }
    }

    /// Stores a new ID that stands for `holder`. Its window begins now.
    pub(crate) fn add(&mut self, ctx: &Ctx, topic: &Topic, id: Bytes, holder: IdHolder) {
        if ctx.level.has(LevelChange::NamesHashed) {
            self.begin_window(topic, IdHash::of(&id), holder, ctx.time);
        } else {
            self.texts.add(topic, id, holder, ctx.time);
        }
    }

    fn begin_window(&mut self, topic: &Topic, hash: IdHash, holder: IdHolder, now: u64) {
        let until = now.saturating_add(topic.dedup_ms());
        self.add_hash(topic, hash, until, HashedId::new(holder, topic.dedup_ms()));
    }

    fn add_hash(&mut self, topic: &Topic, hash: IdHash, until: u64, row: HashedId) {
        // The sweep after QDEL may have passed the place of this row. So it expires at once.
        let until = if row.holder.message > topic.forgotten { until } else { 0 };
        self.hashes.insert(topic, HashedKey::new(topic.number, until, hash), row);
    }

    /// Stores the name of a new job.
    pub(crate) fn add_name(&mut self, topic: &Topic, name: Bytes, holder: IdHolder) {
        self.texts.add_name(topic, name, holder);
    }

    /// Makes a known ID the name of its job, which must exist. Does nothing if the job has a name.
    pub(crate) fn turn_into_name(&mut self, topic: &Topic, id: &Bytes) {
        if let Some((key, holder)) = self.find(topic.number, id)
            && self.texts.name_of(holder.message).is_none()
        {
            self.remove(topic, key);
            self.add_name(topic, id.clone(), holder);
        }
    }

    /// Called when a job has ended. Begins the window of its name.
    pub(crate) fn end_name(&mut self, ctx: &Ctx, topic: &Topic, first_id: u64) {
        if !ctx.level.has(LevelChange::NamesHashed) {
            return self.texts.end_name(topic, first_id, ctx.time);
        }
        if let Some((_, name)) = self.texts.name_of(first_id).cloned()
            && let Some(row) = self.texts.remove(topic, name.clone())
        {
            self.begin_window(topic, IdHash::of(&name), row.holder, ctx.time);
        }
    }

    /// Returns the message for which a known ID stands. With the present lease time as
    /// `renewed_at`, its window begins again, unless it is a name. A forgotten ID is removed, so
    /// that the PUB can store it anew.
    pub(crate) fn repeat(&mut self, topic: &Topic, id: &Bytes, renewed_at: Option<u64>) -> Option<u64> {
        if let Some(message) = self.texts.repeat(topic, id, renewed_at) {
            return Some(message);
        }
        let (key, row) = self.hashes.find(topic.number, id)?;
        if row.holder.message <= topic.forgotten {
            self.hashes.remove(topic, &key);
            return None;
        }
        if let Some(now) = renewed_at {
            self.hashes.remove(topic, &key);
            self.begin_window(topic, key.hash, row.holder, now);
        }
        Some(row.holder.message)
    }

    pub(crate) fn load_text(&mut self, topic: &Topic, id: Bytes, row: PublisherId) {
        self.texts.insert(topic, id, row);
    }

    pub(crate) fn load_hash(&mut self, topic: &Topic, key: HashedKey, row: HashedId) {
        self.hashes.load(topic, key, row);
    }

    /// See `HashedIds::index_loaded`.
    pub(crate) fn index_loaded(&mut self) -> usize {
        self.hashes.index_loaded()
    }

    pub(crate) fn remove(&mut self, topic: &Topic, key: IdKey) {
        match key {
            IdKey::Text(_, text) => _ = self.texts.remove(topic, text),
            IdKey::Hashed(key) => self.hashes.remove(topic, &key),
        }
    }

    /// An ID that has its text although it is no name, and its topic.
    #[inline]
    pub(crate) fn first_old_text(&self) -> Option<&(TopicNumber, Bytes)> {
        self.texts.first_deadline().map(|(_, key)| key)
    }

    /// Replaces such a text by its hash. The deadline stays.
    pub(crate) fn hash_old_text(&mut self, topic: &Topic, text: Bytes, now: u64) {
        let hash = IdHash::of(&text);
        let Some(PublisherId { holder, until }) = self.texts.remove(topic, text) else { return };
        // The row does not say which DEDUP it had. But its window cannot begin in the future.
        let window_ms = topic.dedup_ms().max(until.saturating_sub(now).next_multiple_of(1000));
        self.add_hash(topic, hash, until, HashedId::new(holder, window_ms));
    }

    /// Examines `count` IDs of a topic from `first` on, and removes those whose windows have begun
    /// by the lease time `time`. Returns the key at which to continue, unless no ID is left.
    pub(crate) fn remove_old(
        &mut self,
        topic: &Topic,
        first: HashedKey,
        count: usize,
        time: u64,
    ) -> Option<HashedKey> {
        self.hashes.remove_where(topic, first, count, |key, row| row.window_start(key) <= time)
    }

    /// Called when `Topic::forgotten` has risen above all messages.
    pub(crate) fn forget_all(&mut self, topic: TopicNumber) {
        self.texts.forget_all(topic);
        self.hashes.forget_all(topic);
    }

    pub(crate) fn start_sweep(&mut self, topic: TopicNumber) {
        self.texts.start_sweep(topic);
        self.hashes.start_sweep(topic);
    }

    pub(crate) fn first_swept(&self) -> Option<TopicNumber> {
        self.texts.first_swept().or_else(|| self.hashes.first_swept())
    }

    /// Examines the next `count` texts and hashes of a sweep, and removes the forgotten ones.
    pub(crate) fn sweep(&mut self, topic: &Topic, count: usize) {
        self.texts.sweep(topic, count);
        self.hashes.sweep(topic, count);
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        self.texts.discard_index(deferred);
        self.hashes.discard_index(deferred);
    }
}

#[cfg(test)]
mod tests;
