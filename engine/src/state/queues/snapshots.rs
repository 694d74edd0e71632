//! Loads the rows of a snapshot and the messages of its files, and checks their references.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};

use super::Queues;
use super::parts::deliveries::SubqueueKey;
use super::parts::message_store::MappedChunk;
use super::rows::{
    Delivery, DeliveryKey, Group, GroupNumber, Message, SubscriptionKey, Topic, TopicNumber, Waiter,
};
use crate::compact_bytes::compact_bytes;
use crate::state::inventory::Listed;
use crate::state::ordered_table::take_row;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables};

const NO_TOPIC: Malformed = Malformed("a row without a topic");
const NO_GROUP: Malformed = Malformed("a row without a group");

/// A set with one bit for each number, so that a million topics are freed in a moment.
#[derive(Default)]
struct Numbers(BTreeMap<u64, u128>);

impl Numbers {
    fn insert(&mut self, number: u64) {
        *self.0.entry(number / 128).or_default() |= 1 << (number % 128);
    }

    fn contains(&self, number: u64) -> bool {
        self.0.get(&(number / 128)).is_some_and(|bits| bits & (1 << (number % 128)) != 0)
    }
}

/// Checks the references that `load_row` needs, for a snapshot that is being written.
#[derive(Default)]
pub(crate) struct References {
    topics: Numbers,
    groups: Numbers,
}

impl References {
    /// Checks the row at the beginning of `rows`.
    pub(crate) fn check(&mut self, table: TableId, rows: &Bytes) -> Result<(), Malformed> {
        // A reference is the first field of the key, or of the value after a numeric key.
        let in_key = || u64::take(&mut rows.clone());
        let in_value = || take_row::<u64, u64>(&mut rows.clone()).map(|(_, number)| number);
        let (known, number, error) = match table {
            TableId::Topics => {
                self.topics.insert(take_row::<Bytes, Topic>(&mut rows.clone())?.1.number);
                return Ok(());
            }
            TableId::Groups => {
                self.groups.insert(in_key()?);
                (&self.topics, in_value()?, NO_TOPIC)
            }
            TableId::Messages => (&self.topics, in_value()?, NO_TOPIC),
            TableId::PublisherIds => (&self.topics, in_key()?, NO_TOPIC),
            TableId::LastServed | TableId::TenantsServed | TableId::Deliveries | TableId::Subscriptions => {
                (&self.groups, in_key()?, NO_GROUP)
            }
            TableId::Waiters => (&self.groups, in_value()?, NO_GROUP),
            _ => return Ok(()),
        };
        if known.contains(number) { Ok(()) } else { Err(error) }
    }
}

impl Part for Queues {
    fn list_items(&self, items: &mut Vec<Listed>) {
        self.list_topics(items);
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            TableId::Topics => {
                let (name, topic) = take_row::<Bytes, Topic>(input)?;
                self.insert_topic(compact_bytes(name), topic);
            }
            TableId::Groups => {
                let (number, group) = take_row::<GroupNumber, Group>(input)?;
                self.check_topic(group.topic)?;
                self.insert_group(number, Group { name: compact_bytes(group.name), ..group });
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
            TableId::Tenants => take_row(input).map(|(key, row)| self.load_tenant(key, row))?,
            TableId::Messages => {
                let (id, message) = take_row(input)?;
                if self.messages.contains(id) {
                    return Err(Malformed("a message is stored twice"));
                }
                self.index_loaded_message(id, &message)?;
                self.messages.insert(id, message);
            }
            TableId::Deliveries => {
                let (key, delivery) = take_row::<DeliveryKey, Delivery>(input)?;
                self.check_group(key.0)?;
                self.count_lease(key, &delivery);
                self.deliveries.insert(key, delivery);
            }
            TableId::Waiters => {
                let (position, waiter) = take_row::<u64, Waiter>(input)?;
                self.check_group(waiter.group)?;
                self.waiters.insert(position, waiter);
            }
            TableId::Subscriptions => {
                let (key, row) = take_row::<SubscriptionKey, _>(input)?;
                self.check_group(key.0)?;
                self.subscriptions.insert(key, row);
            }
            TableId::Unanswered => self.subscriptions.add_unanswered(take_row::<_, u8>(input)?.0),
            TableId::PublisherIds => {
                let ((topic, id), row) = take_row(input)?;
                self.check_topic(topic)?;
                self.publisher_ids.insert(self.topics.get(topic), id, row);
            }
            TableId::Uniques => {
                let ((topic, text), row) = take_row(input)?;
                self.uniques.insert(topic, text, row);
            }
            TableId::Ttls => {
                let (id, ttl) = take_row(input)?;
                self.ttls.insert(id, ttl, self.backlogs.options(id));
            }
            TableId::Reasons => {
                take_row(input).map(|(key, row)| self.reasons.insert(key, &row, usize::MAX))?
            }
            TableId::Throttles => {
                take_row(input).map(|(group, row)| self.throttles.change(group, |new| *new = row))?
            }
            _ => self.load_unindexed(table, input)?,
        }
        Ok(())
    }

    fn has_counters(&self) -> bool {
        self.counters.are_complete()
    }
}

impl Queues {
    /// Loads a chunk of a message file if the loaded snapshot refers to it.
    ///
    /// # Errors
    /// If the chunk is damaged.
    pub fn load_chunk(&mut self, chunk: MappedChunk) -> Result<(), Malformed> {
        for (id, message) in self.messages.load_chunk(chunk)? {
            self.index_loaded_message(id, &message)?;
        }
        Ok(())
    }

    fn index_loaded_message(&mut self, id: u64, message: &Message) -> Result<(), Malformed> {
        self.check_topic(message.topic)?;
        self.index_message(id, message);
        if self.backlogs.options(id).is_some() {
            // The messages in files are loaded after their deliveries.
            let is_leased = |group: &GroupNumber| {
                self.deliveries.of(*group).leased() > 0
                    && self.deliveries.get((*group, id)).and_then(Delivery::lease).is_some()
            };
            let leases = self.groups.live_and_deleted(message.topic).filter(is_leased).count();
            self.change_lease_count(id, |_| leases);
        }
        Ok(())
    }

    fn check_topic(&self, number: TopicNumber) -> Result<(), Malformed> {
        if self.topics.contains(number) { Ok(()) } else { Err(NO_TOPIC) }
    }

    fn check_group(&self, number: GroupNumber) -> Result<(), Malformed> {
        self.groups.find(number).map(drop).ok_or(NO_GROUP)
    }
}
