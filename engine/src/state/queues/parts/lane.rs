//! The messages of one tenant in a group, or those without a tenant.

use super::fair_queue::{FairQueue, RowChange};
use crate::multiset::Multiset;
use crate::state::queues::rows::{Delivery, MessageState, Order, ServedAt};
use crate::state::timeline::RESOLUTION_MS;

#[derive(Default, PartialEq)]
pub(super) struct Lane {
    pub(super) queue: FairQueue,
    /// The times in `MessageState::ReadySince`. They are rounded, so that many share an entry.
    ready_times: Multiset,
}

fn ready_time(delivery: &Delivery) -> Option<u64> {
    if let MessageState::ReadySince(time) = delivery.state { Some(time - time % RESOLUTION_MS) } else { None }
}

impl Lane {
    pub(super) fn new(key_limit: u32) -> Self {
        Self { queue: FairQueue::new(key_limit), ready_times: Multiset::default() }
    }

    /// The earliest time in a `MessageState::ReadySince`, rounded down.
    pub(super) fn ready_since_ms(&self) -> Option<u64> {
        self.ready_times.first()
    }

    pub(super) fn add(&mut self, id: u64, delivery: &Delivery) {
        ready_time(delivery).into_iter().for_each(|time| self.ready_times.insert(time));
        let order = delivery.order();
        match delivery.state {
            MessageState::Delayed(_) | MessageState::Scheduled(_) => self.queue.add_delayed(id, &order),
            MessageState::Leased(_) => self.queue.begin_lease(id, &order),
            _ if delivery.suspicion.is_suspect() => self.queue.add_suspect(id, &order),
            _ => self.queue.add_ready(id, &order),
        }
    }

    pub(super) fn remove(&mut self, id: u64, delivery: &Delivery) -> RowChange {
        ready_time(delivery).into_iter().for_each(|time| self.ready_times.remove(time));
        match delivery.state {
            MessageState::Leased(_) => self.queue.end_lease(id, &delivery.order()),
            _ => self.queue.remove(id, &delivery.order()),
        }
    }

    /// Called after `add` of a new lease. `ready` is the earlier row, if the message had one.
    pub(super) fn serve(
        &mut self,
        id: u64,
        order: &Order,
        ready: Option<&Delivery>,
        at: ServedAt,
    ) -> RowChange {
        ready.and_then(ready_time).into_iter().for_each(|time| self.ready_times.remove(time));
        self.queue.serve(id, order, at)
    }

    /// Moves all data out, so that its memory can be freed in small steps.
    pub(super) fn into_items(self) -> impl Iterator<Item = u64> + Send + 'static {
        self.queue.into_ids().chain(self.ready_times.into_distinct())
    }
}
