//! Joins the parts of a backup into the data of one shard.
//!
//! - **Time.** The shard continues the clock that is furthest ahead. The deadlines of the other
//!   parts move by the difference, so each has the same time left.
//! - **Versions** are kept. Versions and message IDs were `index·2^20 + offset`, and are
//!   `index·2^13 + offset` at level 1. So the log continues at 128 times the highest index.
//! - **Message IDs** repeat between partitions, but must be unique in a shard. The messages of each
//!   topic get new IDs in their old order.
//! - **A dead letter in transit** is still stored in its old topic. If its new partition has it,
//!   this copy is dropped. Otherwise it moves to the end of its new topic.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::Malformed;
use xxhash_rust::xxh3::xxh3_64;

use super::read::{self, Key, MessageKey, PublisherId, Settings, Snapshot, State};

/// The IDs and versions that one log entry has in the first release, and at level 1.
const OLD_ENTRY_OFFSETS: u64 = 1 << 20;
pub(super) const ENTRY_OFFSETS: u64 = 1 << 13;
/// The first release cannot apply an entry with this index.
const OLD_INDEX_END: u64 = 1 << 43;
/// A restore skips this many log indexes. The new message IDs are the last ones of this range. So
/// they are also above the IDs that the old cluster has issued after the backup.
const SKIPPED_INDEXES: u64 = 1 << 32;
/// The default of the setting MAXDELIVER.
const MAX_DELIVER: u32 = 16;
/// The end of the name of a default topic for dead letters.
const DEAD_LETTERS: &[u8] = b".dlq";

/// The data of the shard. Times are milliseconds of shard time.
#[derive(Debug)]
pub(super) struct Shard {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) time: u64,
    pub(super) token: u64,
    /// The keys in the order of their table: by the hash of the name, then by the name.
    pub(super) keys: Vec<Key>,
    /// The topics by name. Their message IDs rise in this order.
    pub(super) topics: BTreeMap<Bytes, Topic>,
    /// No message and no publisher ID has a higher message ID.
    pub(super) last_message: u64,
}

#[derive(Debug, Default)]
pub(super) struct Topic {
    pub(super) settings: Settings,
    /// The messages in the order of their IDs.
    pub(super) messages: Vec<Message>,
    pub(super) publisher_ids: Vec<PublisherId>,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) id: u64,
    pub(super) body: Bytes,
    /// The number of the latest delivery; 0 if there was none.
    pub(super) attempt: u32,
    /// The failures that count towards MAXDELIVER.
    pub(super) failures: u32,
    pub(super) delayed_until: Option<u64>,
    /// Of a dead letter: the topic in which it has failed, and how often. The number is 0 if it is
    /// not known.
    pub(super) origin: Option<(Bytes, u32)>,
}

/// A dead letter that has not arrived, and the name of its new topic.
type InTransit = (Bytes, Message);

/// Joins the parts, which are in the order of their numbers.
pub(super) fn merge(mut parts: Vec<Snapshot>) -> Result<Shard, Malformed> {
    let highest = |number: fn(&Snapshot) -> u64| parts.iter().map(number).max().unwrap_or(0);
    let (old_index, term, time) =
        (highest(|part| part.index), highest(|part| part.term), highest(|part| part.time));
    if old_index >= OLD_INDEX_END {
        return Err(Malformed("a log index is too high"));
    }
    let index = (old_index + 1) * (OLD_ENTRY_OFFSETS / ENTRY_OFFSETS);
    let last_message = (index + SKIPPED_INDEXES) * ENTRY_OFFSETS - 1;
    let token = parts.first().and_then(|part| part.token).ok_or(Malformed("the fencing token is missing"))?;
    let mut shard =
        Shard { index, term, time, token, keys: Vec::new(), topics: BTreeMap::new(), last_message };

    drop_arrived_letters(&mut parts)?;
    let mut in_transit = Vec::new();
    for part in parts {
        shard.add_part(part, &mut in_transit)?;
    }
    for (topic, letter) in in_transit {
        shard.topics.entry(topic).or_default().messages.push(letter);
    }
    shard.renumber_messages();
    shard.keys.sort_by_cached_key(|key| (xxh3_64(&key.name), key.name.clone()));
    if shard.keys.windows(2).any(|pair| pair[0].name == pair[1].name) {
        return Err(Malformed("a key is stored twice"));
    }
    Ok(shard)
}

/// Removes the dead letters in transit that their new partition has received already.
///
/// The parts were saved at different times. If the sender was saved after a confirmation, but the
/// receiver before the arrival, then neither has the letter. The first release saves no such
/// backup.
fn drop_arrived_letters(parts: &mut [Snapshot]) -> Result<(), Malformed> {
    let arrivals = parts
        .iter()
        .flat_map(|target| target.arrived.iter().map(|(&source, &last)| ((source, target.number), last)));
    let arrivals: BTreeMap<(u16, u16), u64> = arrivals.collect();
    for Snapshot { number: source, confirmed, transfers, messages, .. } in parts {
        let has_arrived = |(&target, &transfer): (&u16, &u64)| {
            transfer <= arrivals.get(&(*source, target)).copied().unwrap_or(0)
        };
        if !confirmed.iter().all(has_arrived) {
            return Err(Malformed("a partition lacks dead letters that it has confirmed"));
        }
        messages.retain(|(key, _)| !transfers.get(key).is_some_and(|(to, number)| has_arrived((to, number))));
    }
    Ok(())
}

impl Shard {
    /// Adds the keys and topics of a part. Its messages keep their old IDs.
    fn add_part(&mut self, mut part: Snapshot, in_transit: &mut Vec<InTransit>) -> Result<(), Malformed> {
        const NO_TOPIC: Malformed = Malformed("a row belongs to no topic");
        let shift_ms = self.time - part.time;
        let shifted = |time: u64| time.saturating_add(shift_ms);
        let keys = part.keys.into_iter();
        self.keys.extend(keys.map(|key| Key { deadline: key.deadline.map(shifted), ..key }));

        let topics = part.topics.into_iter().map(|(number, read::Topic { name, settings })| {
            (number, (name, Topic { settings, ..Topic::default() }))
        });
        let mut topics: BTreeMap<u64, (Bytes, Topic)> = topics.collect();
        part.messages.sort_by_key(|(key, _): &(MessageKey, _)| *key);
        for (key, old) in part.messages {
            let (name, topic) = topics.get_mut(&key.0).ok_or(NO_TOPIC)?;
            let body = part.bodies.remove(&key).ok_or(Malformed("a message has no body"))?;
            let mut message = Message {
                id: key.1,
                body,
                attempt: old.attempts,
                failures: failures(&old, &topic.settings),
                delayed_until: None,
                origin: origin(name, &old).map(|origin| (origin, 0)),
            };
            match old.state {
                State::Ready | State::Leased => {}
                State::Delayed(until) => message.delayed_until = Some(shifted(until)),
                State::InTransit(target) => {
                    let origin = Some((name.clone(), old.attempts.saturating_sub(old.earlier_attempts)));
                    in_transit.push((target, Message { id: u64::MAX, failures: 0, origin, ..message }));
                    continue;
                }
            }
            topic.messages.push(message);
        }
        for (number, row) in part.publisher_ids {
            let (_, topic) = topics.get_mut(&number).ok_or(NO_TOPIC)?;
            topic.publisher_ids.push(PublisherId { until: shifted(row.until), ..row });
        }
        for (name, topic) in topics.into_values() {
            if self.topics.insert(name, topic).is_some() {
                return Err(Malformed("a topic is stored twice"));
            }
        }
        Ok(())
    }

    /// Gives all messages new IDs that end at `last_message`. A publisher ID whose message was
    /// settled gets an ID of its own, in the same order.
    fn renumber_messages(&mut self) {
        let mut next = self.last_message;
        for topic in self.topics.values_mut().rev() {
            let of_messages = topic.messages.iter_mut().map(|message| (&mut message.id, true));
            let of_publishers = topic.publisher_ids.iter_mut().map(|row| (&mut row.message, false));
            // The sort is stable, so the publisher IDs come before the message with their ID.
            let mut ids: Vec<(&mut u64, bool)> = of_publishers.chain(of_messages).collect();
            ids.sort_by_key(|(id, _)| **id);
            let mut previous = None;
            for (id, is_message) in ids.into_iter().rev() {
                if is_message || previous != Some(*id) {
                    next -= 1;
                }
                previous = Some(core::mem::replace(id, next + 1));
            }
        }
    }
}

/// Returns the failures of a message in its topic. As in every restore, the end of a lease is no
/// failure. The result is below MAXDELIVER, because the first release would deliver the message at
/// least once more.
fn failures(message: &read::Message, settings: &Settings) -> u32 {
    let attempts = message.attempts.saturating_sub(message.earlier_attempts);
    let failures = attempts.saturating_sub(u32::from(matches!(message.state, State::Leased)));
    failures.min(settings.max_deliver.unwrap_or(MAX_DELIVER).saturating_sub(1))
}

/// Returns the topic in which a dead letter has failed, if the name of its present topic shows it.
/// The first release does not store it. Several topics may name one topic in their setting DLQ, so
/// the origin of a letter that came this way is not known.
fn origin(topic: &Bytes, message: &read::Message) -> Option<Bytes> {
    let origin = topic.strip_suffix(DEAD_LETTERS).filter(|origin| !origin.is_empty())?;
    let was_published_here = message.attempts == 0 && matches!(message.state, State::Delayed(_));
    (message.earlier_attempts == 0 && !was_published_here).then(|| topic.slice(..origin.len()))
}

/// Returns true if a message cannot become a dead letter, because it is one.
pub(super) fn is_dead_letter(topic: &Bytes, message: &Message) -> bool {
    topic.ends_with(DEAD_LETTERS) || message.origin.is_some()
}
