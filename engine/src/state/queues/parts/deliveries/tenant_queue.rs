//! The messages of one tenant in a group, or those without a tenant.

use alloc::collections::BTreeSet;
use quorate_protocol::limits::PRIORITY;

use super::fair_queue::{Accepts, FairQueue, RowChange};
use super::rows::{Delivery, ServedAt};
use crate::collections::multiset::Multiset;
use crate::state::queues::types::{MessageState, Order, Seniority};
use crate::state::timeline::RESOLUTION_MS;

/// The seniority and the ID of a job that has begun.
pub(crate) type BegunId = (Seniority, u64);

#[derive(Default, PartialEq)]
pub(super) struct TenantQueue {
    subqueues: FairQueue,
    /// These jobs are in `subqueues` too.
    ready_begun: BTreeSet<BegunId>,
    /// The times in `MessageState::ReadySince`. They are rounded, so that few are different.
    ready_times: Multiset,
}

/// The short form of a `TenantQueue` with one message, which has no key, no priority and no lease,
/// is no suspect, and is not a ready job that has begun.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Single {
    pub id: u64,
    pub is_ready: bool,
    pub ready_since_ms: Option<u64>,
}

impl Single {
    pub(super) fn offer(self, accepts: Accepts) -> Option<(u64, u8)> {
        (self.is_ready && accepts != Accepts::Nothing).then_some((self.id, PRIORITY))
    }
}

fn ready_time(delivery: &Delivery) -> Option<u64> {
    if let MessageState::ReadySince(time) = delivery.state { Some(time - time % RESOLUTION_MS) } else { None }
}

impl TenantQueue {
    pub(super) fn new(key_limit: u32) -> Self {
        Self { subqueues: FairQueue::new(key_limit), ..Self::default() }
    }

    pub(super) fn of_single(single: Single, key_limit: u32) -> Self {
        let mut queue = Self::new(key_limit);
        if single.is_ready {
            queue.subqueues.add_ready_to_main(single.id);
        }
        if let Some(time) = single.ready_since_ms {
            queue.ready_times.insert(time);
        }
        queue
    }

    /// Returns the short form if that loses nothing. `id` must be the only message, and unleased.
    pub(super) fn as_single(&self, id: u64) -> Option<Single> {
        let single =
            Single { id, is_ready: self.subqueues.ready() > 0, ready_since_ms: self.ready_since_ms() };
        (self.subqueues.has_only_main() && self.ready_begun.is_empty()).then_some(single)
    }

    pub(super) fn subqueues(&self) -> &FairQueue {
        &self.subqueues
    }

    pub(super) fn subqueues_mut(&mut self) -> &mut FairQueue {
        &mut self.subqueues
    }

    pub(super) fn ready_begun(&self) -> &BTreeSet<BegunId> {
        &self.ready_begun
    }

    pub(super) fn set_ready_begun(&mut self, job: BegunId, is_ready: bool) {
        if is_ready {
            self.ready_begun.insert(job);
        } else {
            self.ready_begun.remove(&job);
        }
    }

    /// The earliest time in a `MessageState::ReadySince`, rounded down.
    pub(super) fn ready_since_ms(&self) -> Option<u64> {
        self.ready_times.first()
    }

    pub(super) fn add(&mut self, id: u64, delivery: &Delivery) {
        if let Some(time) = ready_time(delivery) {
            self.ready_times.insert(time);
        }
        let order = delivery.order();
        match delivery.state {
            MessageState::Delayed(_) | MessageState::Scheduled(_) => self.subqueues.add_delayed(id, &order),
            MessageState::Leased(_) => self.subqueues.begin_lease(id, &order),
            _ if delivery.suspicion.is_suspect() => self.subqueues.add_suspect(id, &order),
            _ => self.subqueues.add_ready(id, &order),
        }
    }

    pub(super) fn remove(&mut self, id: u64, delivery: &Delivery) -> RowChange {
        if let Some(time) = ready_time(delivery) {
            self.ready_times.remove(time);
        }
        match delivery.state {
            MessageState::Leased(_) => self.subqueues.end_lease(id, &delivery.order()),
            _ => self.subqueues.remove(id, &delivery.order()),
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
        if let Some(time) = ready.and_then(ready_time) {
            self.ready_times.remove(time);
        }
        self.subqueues.serve(id, order, at)
    }

    /// Moves all data out, so that its memory can be freed in slices.
    pub(super) fn into_items(self) -> impl Iterator<Item = u64> + Send + 'static {
        let begun = self.ready_begun.into_iter().map(|(_, id)| id);
        self.subqueues.into_ids().chain(self.ready_times.into_distinct()).chain(begun)
    }
}
