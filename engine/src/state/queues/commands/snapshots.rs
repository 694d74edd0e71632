//! Loads the rows of a snapshot and the messages of its files, and checks their references.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};

use super::Queues;
use crate::collections::compact_bytes::compact_bytes;
use crate::state::inventory::Listed;
use crate::state::ordered_table::take_row;
use crate::state::queues::parts::consumers::{FetchWaiter, SubscriptionKey, WorkerKey};
use crate::state::queues::parts::deliveries::{Delivery, SubqueueKey};
use crate::state::queues::parts::history::{Event, HistoryRow, LoadedEvent};
use crate::state::queues::parts::messages::{LoadedMessage, MappedChunk, Message};
use crate::state::queues::parts::steps::JobKey;
use crate::state::queues::parts::tenants::TenantRow;
use crate::state::queues::parts::topics::Group;
use crate::state::queues::types::{
    DeliveryKey, GroupNumber, HashedKey, HistoryNumber, NO_GROUP, NO_TOPIC, Topic, TopicNumber,
};
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables};

/// What an entry of an index counts toward the budget of a load, which is in bytes.
const INDEX_ENTRY_COST: usize = 128;

impl Part for Queues {
    fn list_items(&self, items: &mut Vec<Listed>) {
        self.view().list_topics(items);
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            TableId::Topics => {
                let (name, mut topic) = take_row::<Bytes, Topic>(input)?;
                topic.settings.dlq = topic.settings.dlq.map(compact_bytes);
                self.insert_topic(compact_bytes(name), topic);
            }
            TableId::Groups => {
                let (number, group) = take_row::<GroupNumber, Group>(input)?;
                self.check_topic(group.topic)?;
                self.insert_group(number, Group { name: compact_bytes(group.name), ..group });
            }
            TableId::Histories => {
                let (number, row) = take_row::<u64, HistoryRow>(input)?;
                row.topic.map_or(Ok(()), |topic| self.check_topic(topic))?;
                self.history.set_row(number, row);
            }
            TableId::LastServed => {
                let (key, served_at) = take_row::<SubqueueKey, _>(input)?;
                self.check_group(key.0)?;
                self.deliveries.load_last_served(key, served_at);
            }
            TableId::TenantsServed => {
                let ((group, tenant), served_at) = take_row(input)?;
                self.check_group(group)?;
                self.deliveries.set_tenant_served(group, tenant, served_at);
            }
            TableId::Tenants => {
                let (key, mut row) = take_row::<_, Box<TenantRow>>(input)?;
                for (group, _) in &mut row.windows {
                    *group = Bytes::copy_from_slice(group);
                }
                self.load_tenant(key, row);
            }
            TableId::Messages => {
                let (id, mut message) = take_row::<u64, Message>(input)?;
                message.copy_out_of_snapshot();
                if self.history.contains(message.topic) {
                    let event = LoadedEvent::of(id, &Event::from_wire(message.body.clone())?);
                    self.history.load(message.topic, &[event]);
                    self.messages.load_event(id, message)?;
                } else {
                    let loaded = self.messages.load(id, message)?;
                    self.count_loaded_message(loaded);
                }
            }
            TableId::Deliveries => {
                let (key, delivery) = take_row::<DeliveryKey, Delivery>(input)?;
                self.check_group(key.group)?;
                self.count_lease(key, &delivery);
                self.deliveries.insert(key, delivery);
            }
            TableId::Waiters => {
                let (position, waiter) = take_row::<u64, FetchWaiter>(input)?;
                self.check_group(waiter.group)?;
                self.consumers.add_waiter(position, waiter);
            }
            TableId::Subscriptions => {
                let (key, row) = take_row::<SubscriptionKey, _>(input)?;
                self.check_group(key.0)?;
                self.consumers.subscribe(key, row);
            }
            _ => self.load_row_of_job(table, input)?,
        }
        Ok(())
    }

    fn has_counters(&self) -> bool {
        self.counters.are_complete()
    }
}

impl Queues {
    /// Loads what belongs to single jobs, and the remaining tables.
    fn load_row_of_job(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            TableId::Unanswered => self.consumers.add_unanswered(take_row::<_, u8>(input)?.0),
            TableId::PublisherIds => {
                let ((topic, id), row) = take_row(input)?;
                self.check_topic(topic)?;
                self.publisher_ids.load_text(self.topics.get(topic), id, row);
            }
            TableId::HashedIds => {
                let (key, row) = take_row::<HashedKey, _>(input)?;
                self.check_topic(key.topic())?;
                self.publisher_ids.load_hash(self.topics.get(key.topic()), key, row);
            }
            TableId::Uniques => {
                let ((topic, text), row) = take_row(input)?;
                self.uniques.insert(topic, text, row);
            }
            TableId::Ttls => {
                let (id, ttl) = take_row(input)?;
                self.messages.load_ttl(id, ttl);
            }
            TableId::Reasons => {
                let (key, reason) = take_row(input)?;
                self.deliveries.set_reason(key, &reason, usize::MAX);
            }
            TableId::DurableJobs => {
                let ((id, group), row) = take_row(input)?;
                self.steps.load_job(JobKey { id, group }, row);
                self.note_begun(DeliveryKey { group, id });
            }
            TableId::WorkerReservations => {
                let (group, reservation) = take_row(input)?;
                self.check_group(group)?;
                self.deliveries.reservations_mut().insert(group, reservation);
            }
            TableId::Workers => {
                let (key, worker) = take_row::<WorkerKey, _>(input)?;
                self.check_group(key.1)?;
                self.consumers.workers_mut().insert(key, worker);
            }
            TableId::DeadLetterPasses => {
                let (topic, pass) = take_row(input)?;
                self.check_topic(topic)?;
                self.dead_letter_passes.save(topic, pass);
            }
            TableId::Throttles => take_row(input).map(|(group, row)| self.throttles.set(group, row))?,
            _ => self.load_unindexed(table, input)?,
        }
        Ok(())
    }

    /// Loads a chunk of a message file if the loaded snapshot refers to it.
    ///
    /// # Errors
    /// If the chunk is damaged.
    pub fn load_chunk(&mut self, chunk: MappedChunk) -> Result<(), Malformed> {
        let mut events: BTreeMap<HistoryNumber, Vec<_>> = BTreeMap::new();
        for (id, message) in self.messages.load_chunk(chunk)? {
            if self.history.contains(message.topic) {
                self.messages.count_event(message.topic, message.body.len());
                let event = LoadedEvent::of(id, &Event::from_wire(message.body)?);
                events.entry(message.topic).or_default().push(event);
            } else {
                let loaded = self.messages.index_loaded(id, &message)?;
                self.count_loaded_message(loaded);
            }
        }
        for (history, events) in events {
            self.history.load(history, &events);
        }
        Ok(())
    }

    /// Builds the indexes of the loaded names and events, until `budget` is used up. Returns true
    /// when they are complete. Only then may the queues be used.
    pub(crate) fn finish_load(&mut self, budget: &mut usize) -> bool {
        loop {
            let entries = self.publisher_ids.index_loaded() + self.history.index_loaded();
            *budget = budget.saturating_sub(entries * INDEX_ENTRY_COST);
            if entries == 0 || *budget == 0 {
                return entries == 0;
            }
        }
    }

    fn count_loaded_message(&mut self, LoadedMessage { id, topic, is_main }: LoadedMessage) {
        self.count_message(topic, id, is_main);
        if self.messages.options(id).is_some() {
            // The messages in files are loaded after their deliveries, so count the leases now.
            let is_leased = |group: &GroupNumber| {
                self.deliveries.of(*group).leased() > 0
                    && self
                        .deliveries
                        .get(DeliveryKey { group: *group, id })
                        .and_then(Delivery::lease)
                        .is_some()
            };
            let leases = self.topics.live_and_deleted_groups(topic).filter(is_leased).count();
            self.messages.count_leases(id, |_| leases);
        }
    }

    fn check_topic(&self, number: TopicNumber) -> Result<(), Malformed> {
        if self.topics.contains(number) { Ok(()) } else { Err(NO_TOPIC) }
    }

    fn check_group(&self, number: GroupNumber) -> Result<(), Malformed> {
        self.topics.try_group(number).map(drop).ok_or(NO_GROUP)
    }
}
