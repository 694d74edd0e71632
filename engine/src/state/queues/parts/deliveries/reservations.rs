//! The connections that finish their jobs, so that an isolated message can run alone there.
//!
//! A busy worker always has another job. Without a reservation, it would either never get an
//! isolated message, or its crash would say nothing about that message.
//!
//! Invariants:
//! - A group has at most one reservation, and so has a connection.
//! - The message of a reservation has a row, and is not leased.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use quorate_protocol::id::ConnId;
use quorate_protocol::wire_struct;

use crate::state::ordered_table::Table;
use crate::state::queues::types::{DeliveryKey, GroupNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// The key of this row is the group of the message.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Reservation {
        pub id: u64,
        pub conn: ConnId,
        /// The shard time at which the message waits no longer.
        pub until: u64,
    }
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Reservations {
        replicated {
            rows: Table<GroupNumber, Reservation> = Table::new(TableId::WorkerReservations),
        }
        local {
            by_conn: BTreeMap<ConnId, DeliveryKey>,
        }
    }
}

impl Reservations {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_conn.is_empty()
    }

    pub(crate) fn of_group(&self, group: GroupNumber) -> Option<Reservation> {
        self.rows.get(&group).copied()
    }

    #[inline]
    pub(crate) fn of_message(&self, key: DeliveryKey) -> Option<Reservation> {
        self.of_group(key.group).filter(|reservation| reservation.id == key.id)
    }

    /// The message for which a connection is reserved.
    #[inline]
    pub(crate) fn of_conn(&self, conn: ConnId) -> Option<DeliveryKey> {
        self.by_conn.get(&conn).copied()
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupNumber> {
        self.rows.iter().map(|(group, _)| *group)
    }

    pub(crate) fn insert(&mut self, group: GroupNumber, reservation: Reservation) {
        self.by_conn.insert(reservation.conn, DeliveryKey { group, id: reservation.id });
        self.rows.insert(group, reservation);
    }

    pub(crate) fn remove(&mut self, group: GroupNumber) -> Option<Reservation> {
        self.rows.remove(&group).inspect(|reservation| _ = self.by_conn.remove(&reservation.conn))
    }
}
