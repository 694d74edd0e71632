//! The limits, pauses and recent deliveries of the tenants of each topic.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use bytes::Bytes;
use quorate_protocol::op::TenantLimits;

use super::shares::Gate;
use crate::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::rows::{Revisit, Tenant, TenantKey, TenantRow, TenantScope};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct TenantCounts {
    pub all: usize,
    /// Those with own limits or a pause.
    pub configured: usize,
    pub paused: usize,
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Tenants {
        replicated {
            rows: Table<TenantKey, Box<TenantRow>> = Table::new(TableId::Tenants),
            pub(crate) revisits: Table<TenantScope, Revisit> = Table::new(TableId::TenantRevisits),
        }
        local {
            counts: BTreeMap<TenantScope, TenantCounts>,
            /// Each `TenantRow::deadline`.
            deadlines: BTreeSet<(u64, TenantKey)>,
        }
    }
}

impl TenantRow {
    pub(crate) fn is_configured(&self) -> bool {
        self.own != TenantLimits::default() || self.rules.is_paused
    }

    /// Returns true if the row must stay although the tenant has no messages.
    pub(crate) fn is_lasting(&self) -> bool {
        self.is_configured() || !self.windows.is_empty()
    }

    pub(crate) fn gate(&self, group: &Bytes) -> Gate {
        let window = self.windows.iter().find(|(name, _)| name == group);
        Gate {
            is_paused: self.rules.is_paused,
            is_at_rate: window.is_some_and(|(_, window)| window.used_up_until(self.rules.rate).is_some()),
            max_leased: self.rules.max_leased,
        }
    }

    /// The first shard time after which a gate opens, or a window is empty.
    fn deadline(&self) -> Option<u64> {
        let rate = self.rules.rate;
        self.windows.iter().filter_map(|(_, window)| window.used_up_until(rate).or(window.end(rate))).min()
    }
}

impl Tenants {
    pub(crate) fn get(&self, key: &TenantKey) -> Option<&TenantRow> {
        self.rows.get(key).map(Box::as_ref)
    }

    pub(crate) fn counts(&self, scope: TenantScope) -> TenantCounts {
        self.counts.get(&scope).copied().unwrap_or_default()
    }

    /// The tenants in the order of their names, beginning with `first`.
    pub(crate) fn starting_at(
        &self,
        (scope, first): TenantKey,
    ) -> impl Iterator<Item = (&Tenant, &TenantRow)> {
        let rows = self.rows.range((scope, first)..).take_while(move |((other, _), _)| *other == scope);
        rows.map(|((_, name), row)| (name, &**row))
    }

    pub(crate) fn first_deadline(&self) -> Option<&(u64, TenantKey)> {
        self.deadlines.first()
    }

    /// The deadline that has passed last before the shard time `time`.
    pub(crate) fn newest_due(&self, time: u64) -> Option<&(u64, TenantKey)> {
        self.first_deadline().filter(|(first, _)| *first < time)?;
        self.deadlines.range(..(time, (0, Tenant::new(b"")))).next_back()
    }

    /// The tenant must have no row.
    pub(crate) fn insert(&mut self, key: TenantKey, row: Box<TenantRow>) {
        let counts = self.counts.entry(key.0).or_default();
        counts.all += 1;
        counts.configured += usize::from(row.is_configured());
        counts.paused += usize::from(row.rules.is_paused);
        self.deadlines.extend(row.deadline().map(|time| (time, key.clone())));
        self.rows.insert(key, row);
    }

    pub(crate) fn remove(&mut self, key: &TenantKey) -> Option<(TenantKey, Box<TenantRow>)> {
        let (key, row) = self.rows.remove_entry(key)?;
        let counts = self.counts.entry(key.0).or_default();
        counts.all -= 1;
        counts.configured -= usize::from(row.is_configured());
        counts.paused -= usize::from(row.rules.is_paused);
        if counts.all == 0 {
            self.counts.remove(&key.0);
        }
        row.deadline().into_iter().for_each(|time| _ = self.deadlines.remove(&(time, key.clone())));
        Some((key, row))
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.counts, deferred);
        discard(self.deadlines, deferred);
    }
}
