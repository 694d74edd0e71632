//! The messages of one tenant in a group, with what decides about its next delivery.
//!
//! A topic may have a million tenants with one message each. Such a tenant has a short form, which
//! needs no allocation.
//!
//! Invariant: after `shorten`, each share that fits into a `Single` is stored as one. So equal rows
//! give equal shares, in whichever order they were added.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use super::fair_queue::{Accepts, RowChange};
use super::rows::{Delivery, ServedAt};
use super::tenant_queue::{Single, TenantQueue};
use super::upcoming::Upcoming;
use crate::state::queues::types::{TenantThrottle, is_at_max_leased};

// The memory of the long form, and of its indexes, as measured on real nodes.
const LONG_FORM_BYTES: usize = 650;
const SUBQUEUE_MAP_BYTES: usize = 800;
const BEGUN_SET_BYTES: usize = 350;

#[derive(Default, PartialEq)]
struct Messages {
    queue: TenantQueue,
    ids: BTreeSet<u64>,
    leased: usize,
}

#[derive(PartialEq)]
enum Form {
    Short { single: Single, key_limit: u32 },
    Long(Box<Messages>),
}

#[derive(PartialEq)]
pub(crate) struct Share {
    form: Form,
    last_served: ServedAt,
    throttle: TenantThrottle,
}

impl Share {
    pub(super) fn new(key_limit: u32) -> Self {
        let messages = Box::new(Messages { queue: TenantQueue::new(key_limit), ..Messages::default() });
        Self {
            form: Form::Long(messages),
            last_served: ServedAt::default(),
            throttle: TenantThrottle::default(),
        }
    }

    /// The number of messages in any state.
    pub(crate) fn len(&self) -> usize {
        match &self.form {
            Form::Short { .. } => 1,
            Form::Long(messages) => messages.ids.len(),
        }
    }

    /// Estimates the memory of the share's allocations, without what each message adds.
    pub(super) fn allocated_bytes(&self) -> usize {
        let Some(queue) = self.queue().filter(|_| self.len() > 0) else { return 0 };
        let begun_bytes = if queue.ready_begun().is_empty() { 0 } else { BEGUN_SET_BYTES };
        LONG_FORM_BYTES + queue.subqueues().used_maps() * SUBQUEUE_MAP_BYTES + begun_bytes
    }

    pub(crate) fn ready(&self) -> usize {
        match &self.form {
            Form::Short { single, .. } => single.is_ready.into(),
            Form::Long(messages) => messages.queue.subqueues().ready(),
        }
    }

    pub(crate) fn leased(&self) -> usize {
        match &self.form {
            Form::Short { .. } => 0,
            Form::Long(messages) => messages.leased,
        }
    }

    pub(crate) fn ready_since_ms(&self) -> Option<u64> {
        match &self.form {
            Form::Short { single, .. } => single.ready_since_ms,
            Form::Long(messages) => messages.queue.ready_since_ms(),
        }
    }

    /// The lowest ID from `from` on.
    pub(crate) fn next_id(&self, from: u64) -> Option<u64> {
        match &self.form {
            Form::Short { single, .. } => (single.id >= from).then_some(single.id),
            Form::Long(messages) => messages.ids.range(from..).next().copied(),
        }
    }

    /// The ID and the priority of the next message, whatever the throttle says.
    pub(super) fn offer(&self, accepts: Accepts) -> Option<(u64, u8)> {
        match &self.form {
            Form::Short { single, .. } => single.offer(accepts),
            Form::Long(messages) => messages.queue.subqueues().offer(None, accepts),
        }
    }

    /// Like `offer`, for `Deliveries::upcoming`.
    pub(super) fn upcoming<'a>(&'a self, row_of: impl Fn(u64) -> Option<&'a Delivery> + 'a) -> Upcoming<'a> {
        match &self.form {
            Form::Short { single, .. } => Box::new(single.offer(Accepts::All).into_iter()),
            Form::Long(messages) => messages.queue.subqueues().upcoming(core::iter::empty(), row_of),
        }
    }

    /// `None` for the short form, which has no key and no job that has begun.
    pub(super) fn queue(&self) -> Option<&TenantQueue> {
        if let Form::Long(messages) = &self.form { Some(&messages.queue) } else { None }
    }

    pub(crate) fn throttle(&self) -> TenantThrottle {
        self.throttle
    }

    /// Returns true unless the tenant's pause or one of its limits holds it back.
    pub(crate) fn is_open(&self) -> bool {
        let TenantThrottle { is_paused, is_at_rate, max_leased } = self.throttle;
        !is_paused && !is_at_rate && !is_at_max_leased(max_leased, self.leased())
    }

    pub(super) fn last_served(&self) -> ServedAt {
        self.last_served
    }

    pub(super) fn set_throttle(&mut self, throttle: TenantThrottle) {
        self.throttle = throttle;
    }

    pub(super) fn set_last_served(&mut self, served_at: ServedAt) {
        self.last_served = served_at;
    }

    pub(super) fn set_key_limit(&mut self, limit: u32) {
        match &mut self.form {
            Form::Short { key_limit, .. } => *key_limit = limit,
            Form::Long(messages) => messages.queue.subqueues_mut().set_key_limit(limit),
        }
    }

    pub(super) fn queue_mut(&mut self) -> &mut TenantQueue {
        &mut self.expand().queue
    }

    pub(super) fn add(&mut self, id: u64, delivery: &Delivery) {
        let messages = self.expand();
        messages.ids.insert(id);
        messages.leased += usize::from(delivery.lease().is_some());
        messages.queue.add(id, delivery);
    }

    pub(super) fn remove(&mut self, id: u64, delivery: &Delivery) -> RowChange {
        let messages = self.expand();
        messages.ids.remove(&id);
        messages.leased -= usize::from(delivery.lease().is_some());
        messages.queue.remove(id, delivery)
    }

    fn expand(&mut self) -> &mut Messages {
        if let Form::Short { single, key_limit } = self.form {
            let queue = TenantQueue::of_single(single, key_limit);
            self.form = Form::Long(Box::new(Messages { queue, ids: [single.id].into(), leased: 0 }));
        }
        let Form::Long(messages) = &mut self.form else { unreachable!("the share was just expanded") };
        messages
    }

    /// Must follow each change.
    pub(super) fn shorten(&mut self) {
        if let Form::Long(messages) = &self.form
            && (messages.ids.len(), messages.leased) == (1, 0)
            && let Some(single) = messages.ids.first().and_then(|id| messages.queue.as_single(*id))
        {
            self.form = Form::Short { single, key_limit: messages.queue.subqueues().key_limit() };
        }
    }

    /// Moves all data out, so that its memory can be freed in slices.
    pub(super) fn into_items(self) -> impl Iterator<Item = u64> + Send + 'static {
        let (id, messages) = match self.form {
            Form::Short { single, .. } => (Some(single.id), None),
            Form::Long(messages) => (None, Some(messages)),
        };
        id.into_iter().chain(messages.into_iter().flat_map(|long| long.queue.into_items().chain(long.ids)))
    }
}
