//! The stored messages, which topic has which, when they were published, and when they expire.
//!
//! | file | purpose |
//! |---|---|
//! | `rows.rs` | a message and its options |
//! | `store.rs` | the messages, in memory and in message files |
//! | `blanks.rs` | copies of these files without the deleted messages, for backups |
//! | `pages.rs` | which parts of these files are in the page cache |
//! | `backlogs.rs` | the index by topic, so that commands need not read a message file |
//! | `ttls.rs` | the ends of the TTLs that have started |
//!
//! Invariants:
//! - A message is in `store` exactly if it is in `backlogs`. It never changes.
//! - The other rows of `store` are the events of histories, which `events` and `event_bytes` count.
//! - `ttls` has rows only for stored messages.
//! - A message lives as long as each PUB that it stands for has asked (`extend_ttl`).

mod backlogs;
mod blanks;
mod pages;
mod rows;
mod store;
mod ttls;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::{Pub, Start};
use quorate_protocol::wire::{Added, Malformed};

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::ordered_table::discard;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{HistoryNumber, NEVER, NO_TOPIC, Reason, TopicNumber, shard_time};
use crate::state::table_id::TableId;
use crate::state::tables::tables;
use crate::state::timeline::Timeline;
use backlogs::{Backlog, Backlogs, IndexedOptions};
pub use blanks::blank_deleted;
pub use pages::{FileNumber, FileSlice};
pub(crate) use rows::{JobDetails, Message, MessageOptions, Origin};
pub use store::{ChunkPlace, MappedChunk, MessageStore};
use ttls::{LongerTtl, MessageTtl, Ttls};

/// What other parts must know of a message that was loaded from a snapshot.
pub(crate) struct LoadedMessage {
    pub id: u64,
    pub topic: TopicNumber,
    pub is_main: bool,
}

tables! {
    pub(crate) struct Messages {
        replicated {
            store: MessageStore,
            ttls: Ttls,
            /// When the IDs were issued.
            times: Timeline = Timeline::new(TableId::MessageTimes),
        }
        local {
            backlogs: Backlogs,
            events: usize,
            event_bytes: u64,
            /// `event_bytes` for each history that has events.
            history_bytes: BTreeMap<HistoryNumber, u64>,
            bug: ActiveBug,
        }
    }
}

impl Messages {
    pub(crate) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
        self.store.set_bug(bug);
    }

    pub(crate) fn store(&self) -> &MessageStore {
        &self.store
    }

    /// Lets the replica move messages between memory and files. Only this part can add or delete
    /// one.
    pub(crate) fn store_mut(&mut self) -> &mut MessageStore {
        &mut self.store
    }

    pub(crate) fn len(&self) -> usize {
        self.store.len() - self.events
    }

    /// The number of the events of all histories, and the length of their encoded forms.
    pub(crate) fn event_totals(&self) -> (usize, u64) {
        (self.events, self.event_bytes)
    }

    pub(crate) fn event_bytes_of(&self, history: HistoryNumber) -> u64 {
        self.history_bytes.get(&history).copied().unwrap_or(0)
    }

    /// The sum of `Message::payload_bytes` over all topics.
    pub(crate) fn all_payload_bytes(&self) -> u64 {
        self.backlogs.payload_bytes()
    }

    pub(crate) fn all_unique_bytes(&self) -> usize {
        self.backlogs.unique_bytes()
    }

    /// The number of messages for which `options` returns something.
    pub(crate) fn options_count(&self) -> usize {
        self.backlogs.options_count()
    }

    /// Stores an encoded event like a message, so that files and backups contain it too.
    pub(crate) fn add_event(&mut self, id: u64, history: HistoryNumber, event: Bytes) {
        self.count_event(history, event.len());
        self.store.insert(id, Message { topic: history, options: None, body: event });
    }

    /// Called for each event in a loaded chunk.
    pub(crate) fn count_event(&mut self, history: HistoryNumber, bytes: usize) {
        *self.history_bytes.entry(history).or_default() += bytes as u64;
        self.events += 1;
        self.event_bytes += bytes as u64;
    }

    pub(crate) fn remove_event(&mut self, history: HistoryNumber, id: u64) {
        let bytes = u64::from(self.store.payload_bytes(id).expect("an indexed event is stored"));
        self.events -= 1;
        self.event_bytes -= bytes;
        match self.event_bytes_of(history).saturating_sub(bytes) {
            0 => self.history_bytes.remove(&history),
            rest => self.history_bytes.insert(history, rest),
        };
        self.store.delete(id);
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.store.contains(id)
    }

    /// Returns a copy of a message. This may read a message file.
    pub(crate) fn get(&self, id: u64) -> Option<Message> {
        self.store.get(id)
    }

    pub(crate) fn payload_bytes(&self, id: u64) -> Option<u32> {
        self.store.payload_bytes(id)
    }

    pub(crate) fn backlog(&self, topic: TopicNumber) -> &Backlog {
        self.backlogs.of(topic)
    }

    pub(crate) fn backlogs(&self) -> impl Iterator<Item = (TopicNumber, &Backlog)> {
        self.backlogs.iter()
    }

    pub(crate) fn options(&self, id: u64) -> Option<&IndexedOptions> {
        self.backlogs.options(id)
    }

    /// The names of the topic and the group in which a dead letter has failed.
    pub(crate) fn origin(&self, id: u64) -> Option<&(Bytes, Bytes)> {
        self.options(id)?.origin()
    }

    /// The ID that PUB has returned, if the message has moved since.
    pub(crate) fn first_id(&self, id: u64) -> Option<u64> {
        self.options(id)?.first_id()
    }

    /// The IDs that a job may have now: its first one, and those of its dead letters and redriven
    /// messages.
    pub(crate) fn ids_of_job(&self, first_id: u64) -> impl Iterator<Item = u64> {
        iter::once(first_id).chain(self.backlogs.moved_from(first_id))
    }

    pub(crate) fn ttls(&self) -> &Ttls {
        &self.ttls
    }

    /// The shard time at which an ID was issued. `None` if that was before `LevelChange::Ages`.
    pub(crate) fn time_of(&self, id: u64) -> Option<u64> {
        self.times.time_of(id)
    }

    /// Like `time_of`, but never too early.
    pub(crate) fn latest_time_of(&self, id: u64) -> Option<u64> {
        self.times.latest_time_of(id)
    }

    /// The shard time of the PUB from which a message comes.
    pub(crate) fn published_at(&self, id: u64, message: &Message) -> Option<u64> {
        message.details().and_then(|details| details.published).or_else(|| self.time_of(id))
    }

    /// Returns true if the passing of shard time changes the age of a message.
    pub(crate) fn has_ages(&self) -> bool {
        !self.times.is_empty() && self.len() > 0
    }

    /// Lets the messages from before `LevelChange::Ages` age from the first log entry that has it.
    /// Otherwise a queue that stood still during the upgrade would never look old. Returns true if
    /// this is that entry.
    pub(crate) fn start_ages(&mut self, ctx: &Ctx) -> bool {
        let starts = self.times.is_empty() && self.len() > 0 && ctx.level.has(LevelChange::Ages);
        if starts {
            self.times.note(ctx, 0, true);
        }
        starts
    }

    /// What the message `id` takes along to another topic. `reason` replaces an earlier one.
    pub(crate) fn moved_details(
        &self,
        ctx: &Ctx,
        id: u64,
        message: &Message,
        reason: Option<&Reason>,
    ) -> Added<Box<JobDetails>> {
        Added(ctx.level.has(LevelChange::Jobs).then(|| {
            Box::new(JobDetails {
                headers: message
                    .details()
                    .filter(|_| !self.bug.is(Bug::MoveDropsHeaders))
                    .map(|details| details.headers.clone())
                    .unwrap_or_default(),
                first_id: message.first_id().or(Some(id)),
                published: self.published_at(id, message),
                reason: reason.or(message.reason()).cloned(),
            })
        }))
    }

    /// `last_purged` is `Topic::purged`.
    pub(crate) fn add_topic(&mut self, topic: TopicNumber, last_purged: u64) {
        self.backlogs.add_topic(topic, last_purged);
    }

    /// Removes a topic that has no messages.
    pub(crate) fn remove_topic(&mut self, topic: TopicNumber) {
        self.backlogs.remove_topic(topic);
    }

    /// Hides all messages of a topic from clients. None of them has a higher ID than `last`.
    pub(crate) fn purge(&mut self, topic: TopicNumber, last: u64) {
        self.backlogs.purge(topic, last);
    }

    /// A message must not share its time with one from before an outage, or it would get that date.
    /// `has_outage` says whether one lies between two shard times.
    #[inline]
    pub(crate) fn add(
        &mut self,
        ctx: &Ctx,
        id: u64,
        message: Message,
        has_outage: impl Fn(u64, u64) -> bool,
    ) {
        self.times.note_with_gaps(ctx, id, self.len() > 0, has_outage);
        self.backlogs.add(id, &message);
        self.store.insert(id, message);
    }

    /// Deletes a message. Returns true if it was in the main subqueue, and its UNIQUE text.
    #[inline]
    pub(crate) fn remove(&mut self, topic: TopicNumber, id: u64) -> (bool, Option<Bytes>) {
        let removed = self.backlogs.remove(topic, id, self.store.payload_bytes(id).unwrap_or(0));
        self.ttls.remove(id);
        self.store.delete(id);
        removed
    }

    /// Changes the number of groups in which a consumer has a message. A lease keeps a message from
    /// REDRIVE.
    pub(crate) fn count_leases(&mut self, id: u64, change: impl FnOnce(usize) -> usize) {
        if let Some(options) = self.backlogs.count_leases(id, change) {
            self.ttls.update_deadline(id, options);
        }
    }

    /// Starts the TTL of a message that can be delivered now. Does nothing if it has started
    /// before.
    pub(crate) fn start_ttl(&mut self, ctx: &Ctx, id: u64) {
        if let Some(options) = self.backlogs.options(id) {
            let ends_by_group =
                ctx.level.has(LevelChange::TtlEndsByGroup) && !self.bug.is(Bug::GroupsShareTtl);
            self.ttls.start(id, options, ctx.time, ends_by_group);
        }
    }

    /// Returns true if a PUB has a longer TTL than the one that has stored the message `id`.
    pub(crate) fn asks_for_longer_ttl(&self, op: &Pub, id: u64) -> bool {
        let first = self.backlogs.options(id).and_then(|options| options.ttl());
        first.is_some_and(|first| op.ttl.is_none_or(|ttl| ttl > first))
    }

    /// Lets the message `id` live at least as long as the message of `op` would have.
    pub(crate) fn extend_ttl(&mut self, ctx: &Ctx, id: u64, op: &Pub, clock: i64) {
        if !ctx.level.has(LevelChange::DuplicateExtendsTtl) || self.bug.is(Bug::FirstTtlWins) {
            return;
        }
        let Some(options) = self.backlogs.options(id) else { return };
        if options.ttl().is_none() || self.ttls.is_over(id, ctx.time) {
            return;
        }
        let ready_at = match op.start {
            Start::Now => ctx.time,
            Start::After(ms) => ctx.time.saturating_add(ms),
            Start::At(unix_ms) => shard_time(unix_ms, clock).max(ctx.time),
        };
        let length_ms = op.ttl.unwrap_or(NEVER);
        let until = ready_at.saturating_add(length_ms).min(NEVER);
        self.ttls.extend(id, options, LongerTtl { length_ms, until });
    }

    /// Lets a job that has made progress stay in the default group, however long it waits.
    pub(crate) fn cancel_ttl(&mut self, id: u64) {
        let Some(options) = self.backlogs.options(id).filter(|options| options.ttl().is_some()) else {
            return;
        };
        if self.ttls.by_group(id).is_some() {
            self.ttls.change_by_group(id, options, |by_group| by_group.has_progress = true);
        } else {
            self.ttls.extend(id, options, LongerTtl { length_ms: NEVER, until: NEVER });
        }
    }

    /// Notes that a message whose TTL is over has left each group that can give it up now.
    pub(crate) fn note_ttl_applied(&mut self, id: u64) {
        if let Some(options) = self.backlogs.options(id) {
            self.ttls.change_by_group(id, options, |by_group| {
                by_group.has_ended = true;
                by_group.is_applied = true;
            });
        }
    }

    /// Makes an applied TTL due again, because a group may no longer keep its message.
    #[inline]
    pub(crate) fn review_ttl(&mut self, id: u64) {
        if self.ttls.by_group(id).is_some_and(|by_group| by_group.is_applied)
            && let Some(options) = self.backlogs.options(id)
        {
            self.ttls.change_by_group(id, options, |by_group| by_group.is_applied = false);
        }
    }

    /// Returns true for the first of the groups that drop an expired message.
    pub(crate) fn count_expiry_once(&mut self, id: u64) -> bool {
        self.ttls.count_once(id)
    }

    /// Adds a message of a snapshot.
    pub(crate) fn load(&mut self, id: u64, message: Message) -> Result<LoadedMessage, Malformed> {
        self.check_unused(id)?;
        let loaded = self.index_loaded(id, &message)?;
        self.store.insert(id, message);
        Ok(loaded)
    }

    /// Adds an event of a snapshot.
    pub(crate) fn load_event(&mut self, id: u64, row: Message) -> Result<(), Malformed> {
        self.check_unused(id).map(|()| self.add_event(id, row.topic, row.body))
    }

    fn check_unused(&self, id: u64) -> Result<(), Malformed> {
        if self.contains(id) { Err(Malformed("a message is stored twice")) } else { Ok(()) }
    }

    /// Returns the rows in a chunk of a message file, if the loaded snapshot refers to it. The
    /// caller must pass each to `index_loaded` or `count_event`.
    pub(crate) fn load_chunk(&mut self, chunk: MappedChunk) -> Result<Vec<(u64, Message)>, Malformed> {
        self.store.load_chunk(chunk)
    }

    pub(crate) fn index_loaded(&mut self, id: u64, message: &Message) -> Result<LoadedMessage, Malformed> {
        if !self.backlogs.has_topic(message.topic) {
            return Err(NO_TOPIC);
        }
        self.backlogs.add(id, message);
        Ok(LoadedMessage { id, topic: message.topic, is_main: message.is_main() })
    }

    pub(crate) fn load_ttl(&mut self, id: u64, ttl: MessageTtl) {
        self.ttls.insert(id, ttl, self.backlogs.options(id));
    }

    /// Gives up the messages that the loaded snapshot names and that no message file has provided.
    pub(crate) fn drop_missing(&mut self) {
        self.store.drop_missing_chunks();
        let missing: Vec<u64> = self.ttls.ids().filter(|id| !self.store.contains(*id)).collect();
        for id in missing {
            self.ttls.remove(id);
        }
    }

    pub(crate) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.backlogs.take_deferred_drops(deferred);
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        self.ttls.discard_index(deferred);
        self.backlogs.discard(deferred);
        discard(self.history_bytes, deferred);
    }

    /// Returns true if both have the same indexes.
    #[cfg(test)]
    pub(crate) fn has_indexes_of(&self, other: &Self) -> bool {
        self.backlogs == other.backlogs
            && self.ttls == other.ttls
            && self.history_bytes == other.history_bytes
            && self.event_totals() == other.event_totals()
    }
}

#[cfg(test)]
mod tests;
