//! Ends the reservations of connections for isolated messages (`parts/deliveries/suspects.rs`).
//!
//! Invariant: whenever a connection may accept more than before, its groups are woken.

use quorate_protocol::id::ConnId;

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::queues::types::{DeliveryKey, GroupNumber};

impl Queues {
    /// Called when a message is leased, or leaves its group.
    #[inline]
    pub(super) fn end_reservation_for(&mut self, key: DeliveryKey) {
        let reservations = self.deliveries.reservations();
        if !reservations.is_empty() && reservations.of_message(key).is_some() {
            self.end_reservation(key.group);
        }
    }

    pub(super) fn end_reservation(&mut self, group: GroupNumber) {
        let Some(reservation) = self.deliveries.reservations_mut().remove(group) else { return };
        self.wake_consumers_of(reservation.conn);
        if !self.topics.group(group).is_deleted {
            self.dispatch.wake(group);
        }
    }

    /// Called just before or after a lease ends. Without leases, a connection accepts an isolated
    /// message.
    #[inline]
    pub(super) fn note_fewer_leases(&mut self, conn: ConnId) {
        if !self.deliveries.reservations().is_empty() && !self.deliveries.has_several_leases(conn) {
            self.wake_consumers_of(conn);
        }
    }

    /// Handles `Due::SuspectHold`. If the reserved connection is still busy, it has a long job,
    /// which may wait for this message. So any connection gets the message from now on.
    pub(super) fn end_suspect_hold(&mut self, time: u64, key: DeliveryKey) {
        let mut lingers = self.deliveries.end_suspect_hold(time, key);
        let reservation = self.deliveries.reservations().of_message(key);
        if let Some(reservation) = reservation.filter(|it| it.until == time) {
            lingers = self.deliveries.has_leases(reservation.conn) && !self.bug.is(Bug::SuspectHoldsForever);
            self.end_reservation(key.group);
        }
        if lingers {
            self.change_delivery(key, |row| row.lingers = true);
        }
    }
}
