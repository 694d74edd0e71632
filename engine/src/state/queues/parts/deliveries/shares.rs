//! Which tenant of a group is served next.
//!
//! Each tenant *offers* the message that its own `FairQueue` would deliver, unless its throttle
//! holds it back. Of the offers with the highest priority, that of the tenant with the fewest
//! leased messages wins. So tenants share the handlers, and not the deliveries: slow jobs cannot
//! crowd out quick ones. Among equals, the tenant wins that has waited longest. The messages
//! without a tenant take part as one more tenant, which has no throttle.
//!
//! Invariants:
//! - Between two calls, `totals` is the sum of each tenant's `Contribution`. So a delivery takes
//!   logarithmic time, however many tenants are held back.
//! - All data here is computed from replicated rows. So every replica chooses the same message.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::cmp::Reverse;

use super::fair_queue::Accepts;
use super::rows::{Delivery, ServedAt};
use super::share::Share;
use super::tenant_queue::BegunId;
use super::upcoming::{Lane, Upcoming, in_turns};
use crate::collections::multiset::Multiset;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::queues::types::Tenant;

/// The memory of a share with its offer, and of its name in the share and in the first row.
fn entry_bytes(tenant: &Tenant) -> usize {
    230 + 2 * tenant.len()
}

/// The lowest offer is delivered next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    priority: Reverse<u8>,
    leased: usize,
    /// The tenant's last delivery, or the PUB of this message if that was later. Only the two
    /// offers of one tenant can have the same.
    waits_since: ServedAt,
    /// False for a suspect. A tenant offers one only if it precedes its next ordinary message.
    is_ordinary: bool,
    id: u64,
}

impl Offer {
    fn new((id, priority): (u64, u8), leased: usize, last_served: ServedAt) -> Self {
        let waits_since = last_served.max(ServedAt { at: id, number: 0 });
        Self { priority: Reverse(priority), leased, waits_since, is_ordinary: true, id }
    }
}

/// What a tenant contributes to the sets and sums of `Shares`.
#[derive(Clone, Copy, Default, PartialEq)]
struct Contribution {
    /// The offer for a connection that accepts no suspects, and the suspect that precedes it.
    offers: [Option<Offer>; 2],
    /// The oldest ready job that has begun.
    begun: Option<BegunId>,
    ready_since_ms: Option<u64>,
    ready: usize,
    leased: usize,
    has_max_leased: bool,
    allocated_bytes: usize,
}

impl Contribution {
    fn of(share: &Share, bug: ActiveBug) -> Self {
        let is_open = share.is_open();
        let leased = if bug.is(Bug::TenantLeasesIgnored) { 0 } else { share.leased() };
        let offer = |accepts| {
            let next = share.offer(accepts).filter(|_| is_open)?;
            Some(Offer::new(next, leased, share.last_served()))
        };
        let ordinary = offer(Accepts::NoSuspects);
        let suspect = offer(Accepts::All).filter(|any| Some(*any) != ordinary);
        Self {
            offers: [ordinary, suspect.map(|offer| Offer { is_ordinary: false, ..offer })],
            begun: share.queue().and_then(|queue| queue.ready_begun().first().copied()).filter(|_| is_open),
            // The age of a tenant that is paused or at a limit is left out, so that it causes no
            // alert.
            ready_since_ms: share.ready_since_ms().filter(|_| is_open),
            ready: share.ready(),
            leased: share.leased(),
            allocated_bytes: share.allocated_bytes(),
            has_max_leased: share.throttle().max_leased.is_some(),
        }
    }
}

/// The sums over all tenants of a group.
#[derive(Default, PartialEq)]
struct Totals {
    offers: [BTreeSet<Offer>; 2],
    begun: BTreeSet<BegunId>,
    ready_times: Multiset,
    ready: usize,
    leased: usize,
    with_max_leased: usize,
    /// Also includes `entry_bytes`.
    memory_bytes: usize,
}

impl Totals {
    fn change<R>(&mut self, share: &mut Share, bug: ActiveBug, change: impl FnOnce(&mut Share) -> R) -> R {
        let old = Contribution::of(share, bug);
        let result = change(share);
        share.shorten();
        self.replace(&old, &Contribution::of(share, bug));
        result
    }

    fn replace(&mut self, old: &Contribution, new: &Contribution) {
        for ((set, old), new) in self.offers.iter_mut().zip(old.offers).zip(new.offers) {
            if old != new {
                if let Some(offer) = &old {
                    set.remove(offer);
                }
                set.extend(new);
            }
        }
        if old.begun != new.begun {
            if let Some(job) = &old.begun {
                self.begun.remove(job);
            }
            self.begun.extend(new.begun);
        }
        if old.ready_since_ms != new.ready_since_ms {
            if let Some(time) = old.ready_since_ms {
                self.ready_times.remove(time);
            }
            if let Some(time) = new.ready_since_ms {
                self.ready_times.insert(time);
            }
        }
        self.ready = self.ready - old.ready + new.ready;
        self.leased = self.leased - old.leased + new.leased;
        self.memory_bytes = self.memory_bytes - old.allocated_bytes + new.allocated_bytes;
        self.with_max_leased -= usize::from(old.has_max_leased);
        self.with_max_leased += usize::from(new.has_max_leased);
    }
}

/// The tenants that have messages in a group.
#[derive(Default, PartialEq)]
pub(super) struct Shares {
    by_name: BTreeMap<Tenant, Share>,
    totals: Totals,
    /// When a message without a tenant was last delivered.
    others_last_served: ServedAt,
}

impl Shares {
    pub(super) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns the stored name too, so that rows can share its memory.
    pub(super) fn get(&self, tenant: &Tenant) -> Option<(&Tenant, &Share)> {
        self.by_name.get_key_value(tenant)
    }

    pub(super) fn ready(&self) -> usize {
        self.totals.ready
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.totals.memory_bytes
    }

    pub(super) fn with_max_leased(&self) -> usize {
        self.totals.with_max_leased
    }

    /// Leaves out the tenants that are paused or at a limit.
    pub(super) fn ready_since_ms(&self) -> Option<u64> {
        self.totals.ready_times.first()
    }

    /// For each tenant that may get a message, its oldest ready job that has begun.
    pub(super) fn ready_begun(&self) -> &BTreeSet<BegunId> {
        &self.totals.begun
    }

    /// The ID of the next message. `other` is the offer of the messages without a tenant, and
    /// `leased` the number of all leases of the group.
    pub(super) fn next(&self, other: Option<(u64, u8)>, leased: usize, accepts: Accepts) -> Option<u64> {
        let sets = match accepts {
            Accepts::Nothing => return None,
            Accepts::NoSuspects => &self.totals.offers[..1],
            Accepts::All => &self.totals.offers,
        };
        let other = other.map(|next| Offer::new(next, leased - self.totals.leased, self.others_last_served));
        sets.iter().filter_map(BTreeSet::first).chain(&other).min().map(|offer| offer.id)
    }

    /// Like `next`, for `Deliveries::upcoming`. `other.served` counts all leases of the group.
    pub(super) fn upcoming<'a>(
        &'a self,
        other: Lane<'a>,
        row_of: impl Fn(u64) -> Option<&'a Delivery> + Copy + 'a,
    ) -> Upcoming<'a> {
        let tenants = self.totals.offers[0].iter().filter_map(move |offer| {
            let share = self.by_name.get(row_of(offer.id)?.tenant.as_ref()?)?;
            let max_leased = share.throttle().max_leased.map_or(usize::MAX, |max| max as usize);
            let messages = share.upcoming(row_of).take(max_leased.saturating_sub(share.leased()));
            Some(Lane { served: offer.leased, messages: Box::new(messages) })
        });
        in_turns(Lane { served: other.served - self.totals.leased, ..other }, tenants)
    }

    /// Changes the share of a tenant, and creates it if necessary.
    pub(super) fn change<R>(
        &mut self,
        tenant: &Tenant,
        (key_limit, bug): (u32, ActiveBug),
        change: impl FnOnce(&mut Share) -> R,
    ) -> R {
        let share = self.by_name.entry(tenant.clone()).or_insert_with(|| {
            self.totals.memory_bytes += entry_bytes(tenant);
            Share::new(key_limit)
        });
        self.totals.change(share, bug, change)
    }

    pub(super) fn set_others_last_served(&mut self, served_at: ServedAt) {
        self.others_last_served = served_at;
    }

    /// Removes a share that has no messages.
    pub(super) fn remove(&mut self, tenant: &Tenant) {
        if let Some(share) = self.by_name.remove(tenant) {
            self.totals.memory_bytes -= entry_bytes(tenant);
            self.totals.with_max_leased -= usize::from(share.throttle().max_leased.is_some());
        }
    }

    pub(super) fn change_all(&mut self, bug: ActiveBug, change: impl Fn(&mut Share)) {
        for share in self.by_name.values_mut() {
            self.totals.change(share, bug, &change);
        }
    }

    /// Moves all data out, so that its memory can be freed in slices.
    pub(super) fn into_items(self) -> impl Iterator<Item = u64> + Send + 'static {
        let shares = self.by_name.into_values().flat_map(Share::into_items);
        let offers = self.totals.offers.into_iter().flatten().map(|offer| offer.id);
        shares.chain(offers).chain(self.totals.ready_times.into_distinct())
    }
}
