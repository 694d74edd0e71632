//! Collects what an event keeps of a job, and says how much room events need.
//!
//! Invariant: an event is small whatever its job has stored. A long message is not even read.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::{EVENT_BYTES_MAX, EVENT_MESSAGE_BYTES_MAX, EVENT_VALUE_BYTES_MAX};
use quorate_protocol::op::EventOutcome;
use quorate_protocol::peer::HistorySize;
use quorate_protocol::wire::{Added, Wire};
use quorate_protocol::wire_struct;

use super::View;
use crate::state::outcome::Ctx;
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::history::{EndedJob, Event};
use crate::state::queues::parts::messages::Message;
use crate::state::queues::parts::steps::{DEAD, DurableJob, JobKey, StepEntry, job_key};
use crate::state::queues::types::{DeliveryKey, GroupNumber, HistoryNumber, Label, Order};

/// A bound for the memory of an event in a message file. `Work::DropEvents` depends on it.
pub(crate) const EVENT_MEMORY_BYTES: u64 = 110;
/// The bytes of an event's row in a message file beside its encoded form.
const EVENT_ROW_BYTES: u64 = 21;
/// What a step entry counts toward `EVENT_BYTES_MAX` beside its name and its value.
const ENTRY_BYTES: usize = 64;

wire_struct! {
    /// A step entry in an event.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct KeptEntry {
        pub label: Label,
        /// The whole length of the value, of which `entry` may have only the beginning.
        pub size: u32,
        pub entry: StepEntry,
    }
}

/// Converts a shard time. `clock` is the time in milliseconds since 1970 at which it was 0.
pub(crate) fn unix_ms(time: u64, clock: i64) -> u64 {
    time.saturating_add_signed(clock)
}

impl View<'_> {
    pub(crate) fn history_size(&self) -> HistorySize {
        let (events, bytes) = self.messages.event_totals();
        let events = events as u64;
        HistorySize {
            memory_bytes: events * EVENT_MEMORY_BYTES,
            disk_bytes: bytes + events * EVENT_ROW_BYTES,
        }
    }

    /// The history that gets the events of a group. The jobs of a deleted group have ended already.
    pub(crate) fn history_of_group(&self, group: GroupNumber) -> Option<HistoryNumber> {
        if self.history.is_unused() {
            return None;
        }
        let group = self.topics.group(group);
        self.history.of_topic(group.topic).filter(|_| !group.is_deleted)
    }

    /// Returns `None` if the event is cold or its file is damaged. Then no reply is sent.
    pub(crate) fn read_event(&self, id: u64) -> Option<Event> {
        Event::from_wire(self.messages.get(id)?.body).ok()
    }

    pub(crate) fn new_event(
        &self,
        ctx: &Ctx,
        clock: i64,
        key: DeliveryKey,
        outcome: EventOutcome,
        reason: Option<&Bytes>,
    ) -> Event {
        let DeliveryKey { group, id } = key;
        let (row, first_id) = (self.deliveries.get(key), self.messages.first_id(id).unwrap_or(id));
        let is_end = outcome != EventOutcome::Failed;
        // Only the message knows the tenant and the key of a dead letter.
        let is_needed = is_end || self.messages.origin(id).is_some();
        let is_short =
            self.messages.payload_bytes(id).is_some_and(|bytes| bytes as usize <= EVENT_MESSAGE_BYTES_MAX);
        let message = if is_needed && is_short { self.messages.get(id) } else { None };
        let order = match &message {
            Some(message) if message.origin().is_some() => message.first_order(),
            _ => row.map_or(Order::MAIN, Delivery::order),
        };
        let start = row.and_then(Delivery::lease_start);
        let ended_at = unix_ms(ctx.time, clock);
        // A wall clock may have been set back. The times of an event are in order all the same.
        let date = |time, latest| {
            self.clock_changes.date(time).map_or(unix_ms(time, clock), |date| date.min(latest))
        };
        let started_at = start.map(|start| date(start.time, ended_at));
        Event {
            outcome,
            first_id,
            time: ctx.time,
            name: self.name_of_job(first_id).cloned(),
            tenant: order.tenant.0,
            key: order.key,
            group: self.topics.group(group).name.clone(),
            attempt: row.map_or(0, |row| row.attempt),
            worker: start.and_then(|start| start.worker.clone()),
            reason: reason.cloned(),
            published_at: self
                .messages
                .time_of(first_id)
                .map(|time| date(time, started_at.unwrap_or(ended_at))),
            started_at,
            ended_at,
            job: is_end.then(|| self.ended_job(key, outcome, message)),
        }
    }

    fn ended_job(&self, key: DeliveryKey, outcome: EventOutcome, message: Option<Message>) -> EndedJob {
        let DeliveryKey { group, id } = key;
        let message = message.map(|message| {
            let details = message.options.and_then(|options| options.details.0);
            (details.map(|details| details.headers).unwrap_or_default(), message.body)
        });
        let size = match &message {
            Some((_, body)) => u32::try_from(body.len()).ok(),
            None => self.messages.payload_bytes(id),
        };
        let row = self.steps.job(self.key_in_steps(key));
        let room =
            EVENT_BYTES_MAX - message.as_ref().map_or(0, |(headers, body)| headers.bytes() + body.len());
        let is_dead = outcome == EventOutcome::Dead;
        EndedJob {
            message,
            size: size.unwrap_or(0),
            result: Added(None),
            unread: Added(row.and_then(DurableJob::unread_messages)),
            parent: row.and_then(|row| self.parent_name(row.parent.as_ref()?)),
            steps: row.map_or(0, |row| row.entries),
            entries: row.map(|row| self.kept_entries(row, room)).unwrap_or_default(),
            dlq: is_dead.then(|| self.topics.dead_letter_topic(self.topics.topic_of(group))),
        }
    }

    fn key_in_steps(&self, key: DeliveryKey) -> JobKey {
        let id = key.id;
        if self.messages.origin(id).is_some() { JobKey { id, group: DEAD } } else { job_key(key) }
    }

    /// Encodes as many `KeptEntry`s as `room` permits, in the order of `StepEntryKind`.
    fn kept_entries(&self, job: &DurableJob, mut room: usize) -> Bytes {
        let mut encoded = Vec::new();
        for ((_, label), entry) in self.steps.entries_of(job.number) {
            let (mut entry, size) = (entry.clone(), entry.value.as_ref().map_or(0, |value| value.len()));
            if size > EVENT_VALUE_BYTES_MAX {
                entry.value = entry.value.map(|value| Label::new(&value[..EVENT_VALUE_BYTES_MAX]));
            }
            if let Some(details) = &mut entry.details {
                details.until = None;
                details.body_crc.0 = None;
            }
            let topic_bytes = entry.child().map_or(0, |(topic, _)| topic.len());
            let bytes = ENTRY_BYTES + label.len() + size.min(EVENT_VALUE_BYTES_MAX) + topic_bytes;
            let Some(rest) = room.checked_sub(bytes) else { break };
            room = rest;
            let size = u32::try_from(size).expect("a value has a limit");
            KeptEntry { label: label.clone(), size, entry }.put(&mut encoded);
        }
        encoded.into()
    }

    /// An estimate of the bytes and of the step entries that the event of a job's end copies.
    pub(crate) fn event_contents(&self, key: DeliveryKey) -> (usize, usize) {
        let id = key.id;
        let message = self.messages.payload_bytes(id).map(|bytes| bytes as usize);
        let row = self.steps.job(self.key_in_steps(key));
        let bytes = message.filter(|bytes| *bytes <= EVENT_MESSAGE_BYTES_MAX).unwrap_or(0)
            + row.map_or(0, |row| row.bytes as usize);
        let entries = row.map_or(0, |row| usize::from(row.entries));
        (bytes.min(EVENT_BYTES_MAX), entries.min(EVENT_BYTES_MAX / ENTRY_BYTES))
    }
}
