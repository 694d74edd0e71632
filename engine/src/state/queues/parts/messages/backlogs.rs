//! Which messages each topic has. This index is computed from the stored messages, so commands need
//! not read a message file to count messages or to learn their options.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::num::NonZeroU64;
use quorate_protocol::limits::VALUE_MAX;

use super::rows::{Message, MessageOptions};
use crate::collections::compact_bytes::compact_bytes;
use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::deque_map::DequeSet;
use crate::state::ordered_table::discard;
use crate::state::queues::types::TopicNumber;

/// The names of the topic and the group in which a dead letter has failed.
type OriginGroup = Arc<(Bytes, Bytes)>;
/// Bodies up to this size are not counted by their size.
const SMALL_BODY_BYTES: u32 = 1 << 10;
/// The number of further powers of two up to the largest body.
const SIZE_CLASSES: usize = (VALUE_MAX.ilog2() - SMALL_BODY_BYTES.ilog2()) as usize;

/// The stored messages of a topic.
#[derive(Default, PartialEq)]
pub(crate) struct Backlog {
    main: DequeSet<u64>,
    stored: usize,
    /// The number of stored messages up to `last_purged`. Later log entries remove them.
    purged: usize,
    /// The value of `Topic::purged`.
    last_purged: u64,
    /// The number of dead letters that REDRIVE can return: they are neither leased nor purged.
    dead_letters: BTreeMap<OriginGroup, usize>,
    /// The number of all stored dead letters.
    stored_dead_letters: usize,
    /// The number of stored bodies of up to 2 KiB, up to 4 KiB, and so on, without the small ones.
    by_size: [u32; SIZE_CLASSES],
    /// The sum of `Message::payload_bytes`, and the number of messages with `IndexedOptions`.
    payload_bytes: u64,
    options_count: usize,
    /// The total length of the option UNIQUE.
    unique_bytes: usize,
}

impl Backlog {
    /// An upper bound for the size of any `count` bodies, if small ones are left out.
    pub(crate) fn largest_bytes(&self, mut count: u32) -> usize {
        let classes = self.by_size.iter().enumerate().rev();
        classes.fold(0, |bytes: usize, (class, stored)| {
            let taken = count.min(*stored);
            count -= taken;
            bytes.saturating_add((taken as usize).saturating_mul((2 * SMALL_BODY_BYTES as usize) << class))
        })
    }

    fn size_class(&mut self, payload_bytes: u32) -> Option<&mut u32> {
        let class = (payload_bytes.saturating_sub(1) / SMALL_BODY_BYTES).checked_ilog2()?;
        self.by_size.get_mut((class as usize).min(SIZE_CLASSES - 1))
    }

    /// An upper bound for the messages outside of the main subqueue that are not purged.
    pub(crate) fn separate(&self) -> usize {
        self.len().min(self.stored - self.main.len())
    }

    /// The number of messages as clients see it.
    pub(crate) fn len(&self) -> usize {
        self.stored - self.purged
    }

    pub(crate) fn purged(&self) -> usize {
        self.purged
    }

    pub(crate) fn last_purged(&self) -> u64 {
        self.last_purged
    }

    /// The number of messages, including the purged ones.
    pub(crate) fn stored(&self) -> usize {
        self.stored
    }

    pub(crate) fn payload_bytes(&self) -> u64 {
        self.payload_bytes
    }

    pub(crate) fn unique_bytes(&self) -> usize {
        self.unique_bytes
    }

    pub(crate) fn options_count(&self) -> usize {
        self.options_count
    }

    /// The IDs of the stored messages for which `Message::is_main` is true.
    pub(crate) fn main(&self) -> &DequeSet<u64> {
        &self.main
    }

    /// For each origin (topic and group), the number of dead letters that REDRIVE can return.
    pub(crate) fn dead_letters(&self) -> impl Iterator<Item = (&(Bytes, Bytes), usize)> {
        self.dead_letters.iter().map(|(origin, count)| (&**origin, *count))
    }

    pub(crate) fn has_dead_letters(&self) -> bool {
        self.stored_dead_letters > 0
    }

    pub(crate) fn stores_only_dead_letters(&self) -> bool {
        self.stored_dead_letters > 0 && self.stored_dead_letters == self.stored
    }

    pub(crate) fn has_dead_letters_from(&self, topic: &Bytes) -> bool {
        let mut origins = self.dead_letters.range::<(Bytes, Bytes), _>((topic.clone(), Bytes::new())..);
        origins.next().is_some_and(|(first, _)| first.0 == topic)
    }

    /// Applies `change` to the number of dead letters, if it includes this message.
    fn count_dead_letter(&mut self, id: u64, options: &IndexedOptions, change: fn(usize) -> usize) {
        let is_counted = !options.is_leased() && id > self.last_purged;
        let Some(origin) = options.origin.as_ref().filter(|_| is_counted) else { return };
        let count = self.dead_letters.entry(origin.clone()).or_default();
        *count = change(*count);
        if *count == 0 {
            self.dead_letters.remove(origin);
        }
    }
}

/// The options of a dead letter, of a redriven message, or of one with UNIQUE or TTL. Other
/// messages are not in this index.
#[derive(PartialEq)]
pub(crate) struct IndexedOptions {
    topic: TopicNumber,
    unique: Option<Bytes>,
    ttl: Option<u64>,
    is_redriven: bool,
    is_unread_letter: bool,
    origin: Option<OriginGroup>,
    first_id: Option<NonZeroU64>,
    /// The number of groups in which a consumer has the message. A deleted group counts until its
    /// row is removed.
    leases: u32,
}

impl IndexedOptions {
    pub(crate) fn topic(&self) -> TopicNumber {
        self.topic
    }

    pub(crate) fn unique(&self) -> Option<&Bytes> {
        self.unique.as_ref()
    }

    /// The option TTL, in milliseconds.
    pub(crate) fn ttl(&self) -> Option<u64> {
        self.ttl
    }

    pub(crate) fn is_redriven(&self) -> bool {
        self.is_redriven
    }

    /// See `Message::is_unread_letter`.
    pub(crate) fn is_unread_letter(&self) -> bool {
        self.is_unread_letter
    }

    /// The topic and the group in which a dead letter has failed.
    pub(crate) fn origin(&self) -> Option<&(Bytes, Bytes)> {
        self.origin.as_deref()
    }

    /// The ID that PUB has returned, if the message has moved since.
    pub(crate) fn first_id(&self) -> Option<u64> {
        self.first_id.map(NonZeroU64::get)
    }

    pub(crate) fn is_leased(&self) -> bool {
        self.leases > 0
    }
}

#[derive(Default, PartialEq)]
pub(super) struct Backlogs {
    by_topic: BTreeMap<TopicNumber, Box<Backlog>>,
    options: BTreeMap<u64, IndexedOptions>,
    /// The first and the present ID of each message that has moved.
    moved: BTreeSet<(u64, u64)>,
    /// The counts of purged dead letters, until they are freed. A million topics may share a DLQ.
    dropped: Vec<BTreeMap<OriginGroup, usize>>,
    /// The sums over all topics.
    payload_bytes: u64,
    unique_bytes: usize,
}

impl Backlogs {
    pub(super) fn payload_bytes(&self) -> u64 {
        self.payload_bytes
    }

    pub(super) fn unique_bytes(&self) -> usize {
        self.unique_bytes
    }

    pub(super) fn options_count(&self) -> usize {
        self.options.len()
    }

    pub(super) fn of(&self, topic: TopicNumber) -> &Backlog {
        &self.by_topic[&topic]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (TopicNumber, &Backlog)> {
        self.by_topic.iter().map(|(topic, backlog)| (*topic, &**backlog))
    }

    pub(super) fn options(&self, id: u64) -> Option<&IndexedOptions> {
        self.options.get(&id)
    }

    pub(super) fn has_topic(&self, topic: TopicNumber) -> bool {
        self.by_topic.contains_key(&topic)
    }

    /// The dead letters and redriven messages with this first ID.
    pub(super) fn moved_from(&self, first_id: u64) -> impl Iterator<Item = u64> {
        self.moved.range((first_id, 0)..=(first_id, u64::MAX)).map(|(_, id)| *id)
    }

    pub(super) fn add_topic(&mut self, topic: TopicNumber, last_purged: u64) {
        self.by_topic.insert(topic, Backlog { last_purged, ..Backlog::default() }.into());
    }

    pub(super) fn remove_topic(&mut self, topic: TopicNumber) {
        self.by_topic.remove(&topic);
    }

    pub(super) fn add(&mut self, id: u64, message: &Message) {
        let backlog = self.by_topic.get_mut(&message.topic).expect("every topic has a backlog");
        backlog.stored += 1;
        backlog.payload_bytes += u64::from(message.payload_bytes());
        self.payload_bytes += u64::from(message.payload_bytes());
        if let Some(count) = backlog.size_class(message.payload_bytes()) {
            *count += 1;
        }
        backlog.purged += usize::from(id <= backlog.last_purged);
        if message.is_main() {
            backlog.main.insert(id);
        }
        let Some(options) = &message.options else { return };
        let origin = options.origin.as_ref().map(|origin| {
            let origin = Arc::new((compact_bytes(origin.topic.clone()), compact_bytes(origin.group.clone())));
            // All dead letters with the same origin share its memory.
            backlog.dead_letters.get_key_value(&origin).map_or(origin, |(shared, _)| shared.clone())
        });
        // The message may be in a mapped file, which the index must not keep or read.
        let unique = options.unique.clone().map(compact_bytes);
        let MessageOptions { ttl, is_redriven, .. } = **options;
        if unique.is_some() || ttl.is_some() || origin.is_some() || is_redriven {
            let first_id = message.first_id().and_then(NonZeroU64::new);
            self.moved.extend(first_id.map(|first_id| (first_id.get(), id)));
            let options = IndexedOptions {
                topic: message.topic,
                unique,
                ttl,
                is_redriven,
                is_unread_letter: message.is_unread_letter(),
                origin,
                first_id,
                leases: 0,
            };
            backlog.count_dead_letter(id, &options, |count| count + 1);
            backlog.stored_dead_letters += usize::from(options.origin.is_some());
            backlog.options_count += 1;
            let unique_bytes = options.unique.as_ref().map_or(0, Bytes::len);
            backlog.unique_bytes += unique_bytes;
            self.unique_bytes += unique_bytes;
            self.options.insert(id, options);
        }
    }

    /// Removes a message. Returns true if it was in the main subqueue, and its UNIQUE text.
    pub(super) fn remove(
        &mut self,
        topic: TopicNumber,
        id: u64,
        payload_bytes: u32,
    ) -> (bool, Option<Bytes>) {
        let backlog = self.by_topic.get_mut(&topic).expect("every topic has a backlog");
        backlog.stored -= 1;
        backlog.payload_bytes = backlog.payload_bytes.saturating_sub(payload_bytes.into());
        self.payload_bytes = self.payload_bytes.saturating_sub(payload_bytes.into());
        if let Some(count) = backlog.size_class(payload_bytes) {
            *count = count.saturating_sub(1);
        }
        backlog.purged -= usize::from(id <= backlog.last_purged);
        let unique = self.options.remove(&id).and_then(|options| {
            backlog.count_dead_letter(id, &options, |count| count - 1);
            backlog.options_count -= 1;
            let unique_bytes = options.unique.as_ref().map_or(0, Bytes::len);
            backlog.unique_bytes = backlog.unique_bytes.saturating_sub(unique_bytes);
            self.unique_bytes = self.unique_bytes.saturating_sub(unique_bytes);
            backlog.stored_dead_letters -= usize::from(options.origin.is_some());
            if let Some(first_id) = options.first_id {
                self.moved.remove(&(first_id.get(), id));
            }
            options.unique
        });
        (backlog.main.remove(&id), unique)
    }

    /// Changes the number of groups in which a consumer has a message. Returns `None` if the
    /// message has no options for which this matters.
    pub(super) fn count_leases(
        &mut self,
        id: u64,
        change: impl FnOnce(usize) -> usize,
    ) -> Option<&IndexedOptions> {
        let options = self.options.get_mut(&id)?;
        let backlog = self.by_topic.get_mut(&options.topic).expect("every topic has a backlog");
        backlog.count_dead_letter(id, options, |count| count - 1);
        options.leases = u32::try_from(change(options.leases as usize)).expect("a topic has few groups");
        backlog.count_dead_letter(id, options, |count| count + 1);
        Some(options)
    }

    /// Marks all messages of a topic as purged. None of them has a higher ID than `last`.
    pub(super) fn purge(&mut self, topic: TopicNumber, last: u64) {
        let backlog = self.by_topic.get_mut(&topic).expect("every topic has a backlog");
        backlog.purged = backlog.stored;
        backlog.last_purged = last;
        if !backlog.dead_letters.is_empty() {
            self.dropped.push(core::mem::take(&mut backlog.dead_letters));
        }
    }

    pub(super) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        for counts in self.dropped.drain(..) {
            discard(counts, deferred);
        }
    }

    pub(super) fn discard(self, deferred: &mut DeferredDrop) {
        // Each topic counts as an item, or one turn would free all empty ones.
        let items = |backlog: Box<Backlog>| {
            backlog.main.into_keys().map(drop).chain(backlog.dead_letters.into_keys().map(drop)).chain([()])
        };
        discard(self.by_topic.into_values().flat_map(items), deferred);
        discard(self.options, deferred);
        discard(self.moved, deferred);
    }
}
