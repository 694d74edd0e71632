//! Lists the tables for a snapshot, and loads their rows together with the indexes.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::ConnId;
use quorate_protocol::wire::Malformed;

use super::Queues;
use super::message_store::{CHUNK_TABLE, MEMORY_TABLE};
use super::tables::{
    Delivery, DeliveryKey, Group, GroupNumber, Lane, Message, MessageTtl, PublisherId, State, Subscription,
    Topic, TopicNumber, Turn, UnansweredKey, Unique, Waiter,
};
use crate::compact_bytes::compact_bytes;
use crate::state::ordered_table::{Rows, load_row, take_row};

impl Queues {
    /// All tables of a level, in the order in which a snapshot contains them. Each table precedes
    /// those that refer to it.
    pub fn tables(&mut self, level: FeatureLevel) -> Vec<&mut dyn Rows> {
        let [chunks, memory] = self.messages.tables();
        let mut tables: Vec<&mut dyn Rows> = alloc::vec![
            &mut self.counters,
            &mut self.topics,
            &mut self.groups,
            &mut self.turns,
            chunks,
            memory,
            &mut self.deliveries,
            &mut self.waiters,
            &mut self.subscriptions,
            &mut self.unanswered,
            &mut self.answers,
            &mut self.publisher_ids,
            &mut self.uniques,
            &mut self.ttls,
            &mut self.disconnecting,
            &mut self.answered_redrives,
            &mut self.sweeps,
        ];
        if level.has(LevelChange::TopicCommandsReplyLast) {
            tables.push(&mut self.topic_commands);
        }
        if level.has(LevelChange::DuplicateExtendsTtl) {
            tables.push(&mut self.longer_ttls);
        }
        if level.has(LevelChange::ClusterFaultsNotCounted) {
            tables.push(&mut self.aborted);
        }
        tables
    }

    /// Loads a row of the table with the ID `table` from a snapshot.
    ///
    /// # Errors
    /// If the row is malformed, its table is unknown, or it refers to a missing row.
    pub fn load(&mut self, table: u64, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            MEMORY_TABLE | CHUNK_TABLE => {
                if let Some((id, message)) = self.messages.load(table, input)? {
                    self.index_message(id, &message)?;
                }
            }
            n if n == self.counters.id() => load_row(&mut self.counters, input)?,
            n if n == self.topics.id() => {
                let (name, topic) = take_row::<Bytes, Topic>(input)?;
                let name = compact_bytes(name);
                self.index.add_topic(name.clone(), &topic);
                self.topics.insert(name, topic);
            }
            n if n == self.groups.id() => {
                let (number, group) = take_row::<GroupNumber, Group>(input)?;
                let group = Group { name: compact_bytes(group.name), ..group };
                self.check_topic(group.topic)?;
                let key_limit = self.key_limit(group.topic);
                self.index.add_group(number, &group, key_limit);
                self.groups.insert(number, group);
            }
            n if n == self.turns.id() => {
                let ((group, lane), turn) = take_row::<(GroupNumber, Lane), Turn>(input)?;
                self.check_group(group)?;
                let lane = if let Lane::Keyed(key) = lane { Lane::Keyed(compact_bytes(key)) } else { lane };
                self.index.group(group).turns.load_turn(&lane, turn);
                self.turns.insert((group, lane), turn);
            }
            n if n == self.deliveries.id() => self.load_delivery(input)?,
            n if n == self.waiters.id() => {
                let (place, waiter) = take_row::<u64, Waiter>(input)?;
                self.check_group(waiter.group)?;
                self.index.add_waiter(place, &waiter);
                self.waiters.insert(place, waiter);
            }
            n if n == self.subscriptions.id() => {
                let (key, row) = take_row::<(GroupNumber, ConnId), Subscription>(input)?;
                self.check_group(key.0)?;
                self.index.add_subscription(key.0, key.1, &row);
                self.subscriptions.insert(key, row);
            }
            n if n == self.unanswered.id() => {
                let (key, value) = take_row::<UnansweredKey, u8>(input)?;
                self.index.add_unanswered(key);
                self.unanswered.insert(key, value);
            }
            n if n == self.publisher_ids.id() => {
                let (key, row) = take_row::<(TopicNumber, Bytes), PublisherId>(input)?;
                self.check_topic(key.0)?;
                let key = (key.0, compact_bytes(key.1));
                self.index.add_publisher_id(&key, &row);
                self.publisher_ids.insert(key, row);
            }
            n if n == self.uniques.id() => {
                let ((topic, text), row) = take_row::<(TopicNumber, Bytes), Unique>(input)?;
                self.uniques.insert((topic, compact_bytes(text)), row);
            }
            n if n == self.ttls.id() => {
                let (id, ttl) = take_row::<u64, MessageTtl>(input)?;
                self.ttls.insert(id, ttl);
                self.update_special(id);
            }
            _ => self.load_unindexed(table, input)?,
        }
        Ok(())
    }

    /// Loads a row of a table to which no secondary index refers.
    fn load_unindexed(&mut self, table: u64, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            n if n == self.answers.id() => load_row(&mut self.answers, input),
            n if n == self.disconnecting.id() => load_row(&mut self.disconnecting, input),
            n if n == self.answered_redrives.id() => load_row(&mut self.answered_redrives, input),
            n if n == self.sweeps.id() => load_row(&mut self.sweeps, input),
            n if n == self.topic_commands.id() => load_row(&mut self.topic_commands, input),
            n if n == self.longer_ttls.id() => load_row(&mut self.longer_ttls, input),
            n if n == self.aborted.id() => load_row(&mut self.aborted, input),
            _ => Err(Malformed("unknown table")),
        }
    }

    fn load_delivery(&mut self, input: &mut Bytes) -> Result<(), Malformed> {
        let (key, mut delivery) = take_row::<DeliveryKey, Delivery>(input)?;
        self.check_group(key.0)?;
        delivery.order.key = delivery.order.key.map(compact_bytes);
        self.insert_delivery(key, delivery);
        Ok(())
    }

    /// Adds a message to the indexes, after it was loaded from a snapshot or a message file.
    pub(super) fn index_message(&mut self, id: u64, message: &Message) -> Result<(), Malformed> {
        self.check_topic(message.topic)?;
        let purged = self.topic(message.topic).purged;
        self.index.add_message(id, message, purged);
        if self.index.special.contains_key(&id) {
            // The messages in files are loaded after the rows of `deliveries`.
            let leases = self.all_groups(message.topic).filter(|group| self.is_leased(*group, id)).count();
            self.index.special.entry(id).and_modify(|special| special.leases = leases);
            self.update_special(id);
        }
        Ok(())
    }

    fn is_leased(&self, group: GroupNumber, id: u64) -> bool {
        self.index.groups[&group].leased > 0
            && self.deliveries.get(&(group, id)).is_some_and(|row| matches!(row.state, State::Leased(_)))
    }

    fn check_topic(&self, number: TopicNumber) -> Result<(), Malformed> {
        if self.index.topics.contains_key(&number) { Ok(()) } else { Err(Malformed("a row without a topic")) }
    }

    fn check_group(&self, number: GroupNumber) -> Result<(), Malformed> {
        if self.index.groups.contains_key(&number) { Ok(()) } else { Err(Malformed("a row without a group")) }
    }
}
