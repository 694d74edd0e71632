//! Estimates the memory and the disk space of all queues, and of single topics.
//!
//! `state/usage.rs` adds the small tables, which no topic counts.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::View;
use crate::state::queues::parts::steps::StepCounts;
use crate::state::queues::types::TopicNumber;
use crate::usage::{Kind, Space, TopicUsage, Usage, share};

// The sizes of items with their indexes, without the texts of clients.
const TOPIC: Space = Space::new(1100, 128);
const MESSAGE: Space = Space::new(48, 24);
/// The state of a message in a group.
const DELIVERY: Space = Space::new(200, 100);
/// What a dead letter, or a message with UNIQUE or TTL, needs in addition.
const INDEXED_OPTIONS: Space = Space::new(180, 64);
/// The memory of these options while the message is not in a file.
const DECODED_OPTIONS_BYTES: u64 = 280;
/// A byte of KEY is in the row of a delivery and in its subqueue, and in the message's file.
const KEY_BYTE: Space = Space::new(2, 2);
const NAME: Space = Space::new(230, 28);
pub(crate) const HASHED_ID: Space = Space::new(42, 45);
const DURABLE_JOB: Space = Space::new(160, 48);
const STEP_ENTRY: Space = Space::new(170, 32);
pub(super) const EVENT: Space = Space::new(56, 21);

/// The numbers of items of one topic, or of all.
#[derive(Default)]
struct Contents {
    topics: usize,
    messages: usize,
    message_bytes: u64,
    deliveries: usize,
    key_bytes: usize,
    tenant_bytes: usize,
    indexed_options: usize,
    unique_bytes: usize,
    names: usize,
    name_bytes: u64,
    hashed_ids: usize,
    steps: StepCounts,
    events: usize,
    event_bytes: u64,
}

impl Contents {
    /// The usage if all messages and events are in files.
    fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        usage.add(Kind::Jobs, TOPIC.times(self.topics));
        usage.add(Kind::Jobs, MESSAGE.times(self.messages));
        usage.add(Kind::Jobs, DELIVERY.times(self.deliveries));
        usage.add(Kind::Jobs, KEY_BYTE.times(self.key_bytes));
        usage
            .add(Kind::Jobs, INDEXED_OPTIONS.times(self.indexed_options).with_data(self.unique_bytes as u64));
        usage.memory[Kind::Jobs] += self.tenant_bytes as u64;
        usage.disk[Kind::Jobs] += self.message_bytes;
        usage.add(Kind::Names, NAME.times(self.names).with_data(self.name_bytes));
        usage.add(Kind::Names, HASHED_ID.times(self.hashed_ids));
        usage.add(Kind::Steps, DURABLE_JOB.times(self.steps.jobs));
        usage.add(Kind::Steps, STEP_ENTRY.times(self.steps.entries).with_data(self.steps.bytes));
        usage.add(Kind::Events, EVENT.times(self.events));
        usage.disk[Kind::Events] += self.event_bytes;
        usage
    }

    /// The weights of the messages and of the events in `MessageStore::memory_bytes`.
    fn weights(&self) -> [(Kind, u64); 2] {
        let weight = |count: usize, bytes: u64| 128 * count as u64 + bytes;
        [
            (Kind::Jobs, weight(self.messages, self.message_bytes)),
            (Kind::Events, weight(self.events, self.event_bytes)),
        ]
    }
}

impl View<'_> {
    pub(crate) fn usage(&self) -> Usage {
        self.usage_with_bodies(&self.all_contents())
    }

    /// What a topic takes of each kind, if all its messages and events are in files.
    pub(super) fn topic_usage(&self, topic: TopicNumber) -> Usage {
        self.contents_of(topic).usage()
    }

    /// The size by which a topic is ranked. It changes only with the topic itself.
    pub(crate) fn topic_space(&self, topic: TopicNumber) -> Space {
        self.topic_usage(topic).total()
    }

    /// The `count` topics with the most memory, and those with the most disk space.
    pub(crate) fn largest_topics(&self, count: usize) -> Vec<TopicUsage> {
        let topics: BTreeSet<TopicNumber> = self.statistics.summaries().largest(count).collect();
        let describe = |topic| TopicUsage {
            name: self.topics.name(topic).clone(),
            usage: self.usage_with_bodies(&self.contents_of(topic)),
        };
        topics.into_iter().filter(|topic| self.topics.contains(*topic)).map(describe).collect()
    }

    /// Nothing counts whose bodies are not in files yet. So they are divided in proportion.
    fn usage_with_bodies(&self, contents: &Contents) -> Usage {
        let all = self.all_contents().weights().iter().map(|(_, weight)| weight).sum();
        let in_memory = self.messages.store().memory_bytes() as u64;
        let mut usage = contents.usage();
        for (kind, weight) in contents.weights() {
            usage.memory[kind] += share(in_memory, weight, all);
        }
        usage.memory[Kind::Jobs] +=
            share(contents.indexed_options as u64 * DECODED_OPTIONS_BYTES, in_memory, all);
        usage
    }

    fn all_contents(&self) -> Contents {
        let (events, event_bytes) = self.messages.event_totals();
        Contents {
            topics: self.topics.len(),
            messages: self.messages.len(),
            message_bytes: self.messages.all_payload_bytes(),
            deliveries: self.deliveries.row_count(),
            key_bytes: self.deliveries.key_bytes(),
            tenant_bytes: self.deliveries.tenant_bytes(),
            indexed_options: self.messages.options_count(),
            unique_bytes: self.messages.all_unique_bytes(),
            names: self.publisher_ids.texts().len(),
            hashed_ids: self.publisher_ids.hashes().len(),
            name_bytes: self.publisher_ids.texts().all_text_bytes(),
            steps: self.steps.all_counts(),
            events,
            event_bytes,
        }
    }

    /// The steps of dead letters belong to no group, so they are missing here.
    fn contents_of(&self, topic: TopicNumber) -> Contents {
        let backlog = self.messages.backlog(topic);
        let mut contents = Contents {
            topics: 1,
            messages: backlog.stored(),
            message_bytes: backlog.payload_bytes(),
            indexed_options: backlog.options_count(),
            unique_bytes: backlog.unique_bytes(),
            names: self.publisher_ids.texts().stored(topic),
            hashed_ids: self.publisher_ids.hashes().stored(topic),
            name_bytes: self.publisher_ids.texts().text_bytes(topic),
            ..Contents::default()
        };
        for &group in self.topics.groups_of(topic) {
            let deliveries = self.deliveries.of(group);
            contents.deliveries += deliveries.unleased_count() + deliveries.leased();
            contents.key_bytes += deliveries.key_bytes;
            contents.tenant_bytes += deliveries.tenant_bytes();
            contents.steps += self.steps.counts_of(group);
        }
        if let Some(history) = self.history.of_topic(topic) {
            contents.events = self.history.events(history).len();
            contents.event_bytes = self.messages.event_bytes_of(history);
        }
        contents
    }
}
