//! Checks that the rows of a snapshot refer only to topics and groups that it contains.

use alloc::collections::BTreeMap;
use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};

use crate::state::ordered_table::take_row;
use crate::state::queues::types::{NO_GROUP, NO_TOPIC, Topic};
use crate::state::table_id::TableId;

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
            TableId::Histories => {
                // An event has this number in place of a topic.
                self.topics.insert(in_key()?);
                let Some(topic) = take_row::<u64, Option<u64>>(&mut rows.clone())?.1 else { return Ok(()) };
                (&self.topics, topic, NO_TOPIC)
            }
            TableId::Messages => (&self.topics, in_value()?, NO_TOPIC),
            TableId::PublisherIds | TableId::HashedIds => (&self.topics, in_key()?, NO_TOPIC),
            TableId::LastServed | TableId::TenantsServed | TableId::Deliveries | TableId::Subscriptions => {
                (&self.groups, in_key()?, NO_GROUP)
            }
            TableId::Waiters => (&self.groups, in_value()?, NO_GROUP),
            _ => return Ok(()),
        };
        if known.contains(number) { Ok(()) } else { Err(error) }
    }
}
