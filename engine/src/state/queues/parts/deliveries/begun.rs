//! The jobs that have begun, in the order of their `Seniority`. Near the limit of memory, they come
//! before new ones. The caller says which jobs these are.
//!
//! Invariants:
//! - Each key of `seniorities` has a row. If that is ready, it is in `TenantQueue::ready_begun`,
//!   and if it is leased, in `GroupDeliveries::leased_begun`.
//! - `Deliveries::leased_begun` is the number of the leased ones.

use super::Deliveries;
use super::rows::Delivery;
use crate::state::queues::types::{DeliveryKey, GroupNumber, Seniority};

impl Deliveries {
    /// Returns `None` unless the job has begun.
    pub(crate) fn seniority(&self, key: DeliveryKey) -> Option<Seniority> {
        self.seniorities.get(&key).copied()
    }

    pub(crate) fn leased_begun_jobs(&self) -> usize {
        self.leased_begun
    }

    /// The groups that have such jobs, beginning with `first`.
    pub(crate) fn groups_with_begun_jobs(&self, first: GroupNumber) -> impl Iterator<Item = GroupNumber> {
        let group_from = |first| {
            self.seniorities.range(DeliveryKey { group: first, id: 0 }..).next().map(|(key, _)| key.group)
        };
        core::iter::successors(group_from(first), move |group| group_from(group + 1))
    }

    /// Returns false, and does nothing, if the job has no row or has begun before.
    pub(crate) fn begin_job(&mut self, key: DeliveryKey, seniority: Seniority) -> bool {
        let Some(row) = self.get(key).filter(|_| self.seniority(key).is_none()).cloned() else {
            return false;
        };
        self.seniorities.insert(key, seniority);
        self.group(key.group).count_begun(|count| count + 1);
        self.index_begun(key, &row, true);
        true
    }

    /// Called after the row was removed from the indexes.
    pub(super) fn forget_begun(&mut self, key: DeliveryKey) {
        if self.seniorities.remove(&key).is_some() {
            self.group(key.group).count_begun(|count| count - 1);
        }
    }

    /// Adds a row to the indexes, or removes it from them, if its job has begun.
    #[inline]
    pub(super) fn index_begun(&mut self, key: DeliveryKey, row: &Delivery, is_added: bool) {
        let Some(seniority) = self.seniority(key) else { return };
        if row.lease().is_some() {
            self.leased_begun = if is_added { self.leased_begun + 1 } else { self.leased_begun - 1 };
        }
        self.change_group(key.group, |group| group.index_begun((seniority, key.id), row, is_added));
    }
}
