//! The limits, pauses and recent deliveries of the tenants of each topic. They decide whether a
//! tenant may get another message. `deliveries/shares.rs` decides which of these tenants is next.
//!
//! Invariants:
//! - A tenant is in `rows` while a group has one of its messages, and while
//!   `TenantRow::is_lasting`.
//! - `TenantRow::throttle` needs only the row, because `rules` includes the defaults of the topic.
//!   So new defaults must be applied to all rows. `scans` has the progress of this work, which may
//!   take many log entries.
//! - QDEL gives its topic a new scope. Rows with another scope than their topic have no effect, and
//!   a scan removes them.
//! - `counts` and `deadlines` follow from `rows`.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::{SetTenant, TenantLimits};
use quorate_protocol::wire_struct;

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::types::{
    RateWindow, Tenant, TenantKey, TenantScope, TenantThrottle, ThrottleRules, Topic, TopicNumber,
};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// A tenant of a topic. The key of this row is a `TenantKey`.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct TenantRow {
        pub topic: u64,
        /// What QSET has set for this tenant.
        pub own: TenantLimits,
        /// Its pause, and the limits that are in effect: its own ones, or else the defaults.
        pub rules: ThrottleRules,
        /// The groups that have lately got its messages, by name, because PURGE replaces a group.
        pub windows: Vec<(Bytes, RateWindow)>,
    }
}

wire_struct! {
    /// The progress in applying new defaults to the tenants of a topic, or in removing them after
    /// QDEL. The key of this row is their `TenantScope`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TenantScan {
        pub next: Tenant,
    }
}

/// A change of one tenant.
pub(crate) enum TenantChange<'a> {
    /// Only applies the present defaults and the present time.
    Refresh,
    /// QPAUSE or QRESUME.
    Pause(bool),
    /// QSET TENANT.
    Limits(&'a SetTenant),
    /// The group with this name has got a message, which counts toward the rate.
    Delivery(&'a Bytes),
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct TenantCounts {
    pub all: usize,
    /// Those with own limits or a pause.
    pub configured: usize,
    pub paused: usize,
    /// Those with a rate, their own or the default.
    pub with_rate: usize,
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Tenants {
        replicated {
            rows: Table<TenantKey, Box<TenantRow>> = Table::new(TableId::Tenants),
            scans: Table<TenantScope, TenantScan> = Table::new(TableId::TenantScans),
        }
        local {
            counts: BTreeMap<TenantScope, TenantCounts>,
            /// Each `TenantRow::deadline`.
            deadlines: BTreeSet<(u64, TenantKey)>,
            bug: ActiveBug,
        }
    }
}

impl TenantRow {
    fn new(topic: &Topic, bug: ActiveBug) -> Box<Self> {
        let mut row = Box::new(Self { topic: topic.number, ..Self::default() });
        row.apply_defaults(topic, bug);
        row
    }

    pub(crate) fn is_configured(&self) -> bool {
        self.own != TenantLimits::default() || self.rules.is_paused
    }

    /// Returns true if the row must stay although the tenant has no messages.
    pub(crate) fn is_lasting(&self) -> bool {
        self.is_configured() || !self.windows.is_empty()
    }

    /// What holds back the tenant in the group with this name.
    pub(crate) fn throttle(&self, group: &Bytes) -> TenantThrottle {
        let window = self.windows.iter().find(|(name, _)| name == group);
        TenantThrottle {
            is_paused: self.rules.is_paused,
            is_at_rate: window.is_some_and(|(_, window)| window.used_up_until(self.rules.rate).is_some()),
            max_leased: self.rules.max_leased,
        }
    }

    /// The first shard time after which the rate permits a delivery again, or a window is empty.
    fn deadline(&self) -> Option<u64> {
        let rate = self.rules.rate;
        self.windows.iter().filter_map(|(_, window)| window.used_up_until(rate).or(window.end(rate))).min()
    }

    fn apply_defaults(&mut self, topic: &Topic, bug: ActiveBug) {
        let limits = self.own.or(topic.tenant_defaults());
        let excess = u32::from(bug.is(Bug::TenantMaxLeasedExceeded));
        self.rules.rate = limits.rate.flatten();
        self.rules.max_leased = limits.max_leased.flatten().map(|max| max + excess);
    }

    fn count_delivery(&mut self, group: &Bytes, now: u64) {
        let Some(rate) = self.rules.rate else { return };
        let at = self.windows.iter().position(|(name, _)| name == group).unwrap_or(self.windows.len());
        if at == self.windows.len() {
            self.windows.push((group.clone(), RateWindow::default()));
        }
        self.windows[at].1.count_delivery(rate, now);
    }
}

impl Tenants {
    pub(crate) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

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

    /// The topic of each tenant whose deadline has passed before the shard time `time`.
    pub(crate) fn due_topics(&self, time: u64) -> impl Iterator<Item = TopicNumber> {
        let due = self.deadlines.iter().take_while(move |(deadline, _)| *deadline < time);
        due.filter_map(|(_, key)| Some(self.get(key)?.topic))
    }

    /// The deadline that has passed last before the shard time `time`.
    pub(crate) fn newest_due(&self, time: u64) -> Option<&(u64, TenantKey)> {
        self.first_deadline().filter(|(first, _)| *first < time)?;
        self.deadlines.range(..(time, (0, Tenant::new(b"")))).next_back()
    }

    pub(crate) fn has_rate(&self, topic: &Topic, tenant: &Tenant) -> bool {
        self.get(&topic.tenant_key(tenant)).is_some_and(|row| row.rules.rate.is_some())
    }

    /// The MAXLEN of a tenant, which need not have a row.
    pub(crate) fn max_len(&self, topic: &Topic, tenant: &Tenant) -> Option<u64> {
        let own = self.get(&topic.tenant_key(tenant)).map(|row| row.own).unwrap_or_default();
        own.or(topic.tenant_defaults()).max_len.flatten()
    }

    /// Checks that the tenant has a row, or that the topic has fewer than `max` tenants.
    pub(crate) fn check_room(&self, topic: &Topic, tenant: &Tenant, max: usize) -> Result<(), String> {
        let key = topic.tenant_key(tenant);
        if self.counts(key.0).all >= max && self.get(&key).is_none() {
            return Err(format!(
                "the topic holds {max} tenants; FETCH and ACK their messages, or RESET their limits"
            ));
        }
        Ok(())
    }

    /// Called when a group has got its first message of a tenant. Returns the tenant's throttle in
    /// this group.
    pub(crate) fn open(&mut self, topic: &Topic, tenant: &Tenant, group: &Bytes) -> TenantThrottle {
        let key = topic.tenant_key(tenant);
        if let Some(row) = self.get(&key) {
            return row.throttle(group);
        }
        let row = TenantRow::new(topic, self.bug);
        let throttle = row.throttle(group);
        self.insert(key, row);
        throttle
    }

    /// Called when a group has lost its last message of a tenant. `has_messages` returns true if
    /// another group of the topic has one.
    pub(crate) fn close(&mut self, topic: &Topic, tenant: &Tenant, has_messages: impl FnOnce() -> bool) {
        let key = topic.tenant_key(tenant);
        let stays = |row: &TenantRow| {
            if self.bug.is(Bug::IdleTenantForgetsRate) { row.is_configured() } else { row.is_lasting() }
        };
        if !self.get(&key).is_some_and(stays) && !has_messages() {
            self.remove(&key);
        }
    }

    /// Changes the row of a tenant, which need not exist before or afterwards. `apply` must pass
    /// the throttles of the new row to the groups, and return true if one of these has messages of
    /// the tenant.
    pub(crate) fn change(
        &mut self,
        topic: &Topic,
        tenant: &Tenant,
        now: u64,
        change: TenantChange<'_>,
        apply: impl FnOnce(&TenantRow) -> bool,
    ) {
        let key = topic.tenant_key(tenant);
        let (key, mut row) = self.remove(&key).unwrap_or_else(|| (key, TenantRow::new(topic, self.bug)));
        match change {
            TenantChange::Refresh => {}
            TenantChange::Pause(is_paused) => row.rules.is_paused = is_paused,
            TenantChange::Limits(op) => row.own = changed_limits(op, row.own),
            TenantChange::Delivery(group) => row.count_delivery(group, now),
        }
        row.apply_defaults(topic, self.bug);
        row.windows.retain_mut(|(_, window)| {
            window.forget_old(row.rules.rate, now);
            !window.0.is_empty()
        });
        if apply(&row) || row.is_lasting() {
            self.insert(key, row);
        }
    }

    /// Adds or replaces a row as a snapshot has it.
    pub(crate) fn load(&mut self, key: TenantKey, mut row: Box<TenantRow>) {
        // Without a copy, a name would keep the buffer of the snapshot in memory.
        for (group, _) in &mut row.windows {
            *group = Bytes::copy_from_slice(group);
        }
        self.remove(&key);
        self.insert(key, row);
    }

    /// Begins to visit all tenants of a scope. Returns false if it has none.
    pub(crate) fn start_scan(&mut self, scope: TenantScope) -> bool {
        let has_tenants = self.counts(scope).all > 0;
        if has_tenants {
            self.scans.insert(scope, TenantScan { next: Tenant::new(b"") });
        }
        has_tenants
    }

    pub(crate) fn has_scans(&self) -> bool {
        !self.scans.is_empty()
    }

    pub(crate) fn is_scanning(&self, scope: TenantScope) -> bool {
        self.scans.contains(&scope)
    }

    /// Returns the next tenant that a scan visits, with the number of its topic.
    pub(crate) fn advance_scan(&mut self) -> Option<(TenantKey, TopicNumber)> {
        loop {
            let (&scope, scan) = self.scans.first()?;
            let (visited, next) = {
                let mut rows = self.starting_at((scope, scan.next.clone()));
                let visited = rows.next().map(|(name, row)| ((scope, name.clone()), row.topic));
                (visited, rows.next().map(|(name, _)| name.clone()))
            };
            match next {
                Some(next) => self.scans.insert(scope, TenantScan { next }),
                None => self.scans.remove(&scope),
            };
            if visited.is_some() {
                return visited;
            }
        }
    }

    /// The tenant must have no row.
    fn insert(&mut self, key: TenantKey, row: Box<TenantRow>) {
        let counts = self.counts.entry(key.0).or_default();
        counts.all += 1;
        counts.configured += usize::from(row.is_configured());
        counts.paused += usize::from(row.rules.is_paused);
        counts.with_rate += usize::from(row.rules.rate.is_some());
        self.deadlines.extend(row.deadline().map(|time| (time, key.clone())));
        self.rows.insert(key, row);
    }

    pub(crate) fn remove(&mut self, key: &TenantKey) -> Option<(TenantKey, Box<TenantRow>)> {
        let (key, row) = self.rows.remove_entry(key)?;
        let counts = self.counts.entry(key.0).or_default();
        counts.all -= 1;
        counts.configured -= usize::from(row.is_configured());
        counts.paused -= usize::from(row.rules.is_paused);
        counts.with_rate -= usize::from(row.rules.rate.is_some());
        if counts.all == 0 {
            self.counts.remove(&key.0);
        }
        if let Some(time) = row.deadline() {
            self.deadlines.remove(&(time, key.clone()));
        }
        Some((key, row))
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.counts, deferred);
        discard(self.deadlines, deferred);
    }
}

/// The limits of a tenant, or the defaults of a topic, after a QSET with TENANT.
pub(crate) fn changed_limits(op: &SetTenant, old: TenantLimits) -> TenantLimits {
    if op.resets { op.limits } else { op.limits.or(old) }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::op::Rate;

    use super::*;

    fn topic_with_rate() -> Topic {
        let rate = Some(Some(Rate { count: 1, window_ms: 1000 }));
        let mut topic = Topic::default();
        topic.settings.tenant_defaults.0 = Some(Box::new(TenantLimits { rate, ..TenantLimits::default() }));
        topic
    }

    #[test]
    fn a_tenant_stays_while_it_has_messages_or_a_pause() {
        let (mut tenants, topic, name) = (Tenants::default(), Topic::default(), Tenant::new(b"a"));
        assert_eq!(tenants.open(&topic, &name, &"g".into()), TenantThrottle::default());
        tenants.close(&topic, &name, || true);
        assert!(tenants.check_room(&topic, &name, 1).is_ok());
        assert!(tenants.check_room(&topic, &Tenant::new(b"b"), 1).is_err());
        tenants.change(&topic, &name, 0, TenantChange::Pause(true), |_| true);
        tenants.close(&topic, &name, || false);
        assert!(tenants.open(&topic, &name, &"g".into()).is_paused);
        tenants.change(&topic, &name, 0, TenantChange::Pause(false), |_| false);
        assert_eq!(tenants.counts(topic.tenant_scope()).all, 0);
    }

    #[test]
    fn a_rate_counts_for_each_group_and_outlasts_the_messages() {
        let (mut tenants, topic, name) = (Tenants::default(), topic_with_rate(), Tenant::new(b"a"));
        tenants.change(&topic, &name, 100, TenantChange::Delivery(&"g".into()), |_| false);
        assert_eq!(
            ["g", "other"].map(|group| tenants.open(&topic, &name, &group.into()).is_at_rate),
            [true, false]
        );
        assert_eq!(tenants.first_deadline().map(|(time, _)| *time), Some(1100));
        tenants.change(&topic, &name, 1101, TenantChange::Refresh, |_| false);
        assert_eq!((tenants.get(&topic.tenant_key(&name)), tenants.first_deadline()), (None, None));
    }

    #[test]
    fn a_scan_visits_each_tenant_of_its_scope_once() {
        let (mut tenants, topic) = (Tenants::default(), Topic::default());
        assert!(!tenants.start_scan(topic.tenant_scope()));
        for name in [b"b", b"a"] {
            tenants.open(&topic, &Tenant::new(name), &"g".into());
        }
        tenants.open(&Topic { number: 1, ..Topic::default() }, &Tenant::new(b"c"), &"g".into());
        assert!(tenants.start_scan(topic.tenant_scope()));
        let visited = core::iter::from_fn(|| tenants.advance_scan()).map(|((_, name), _)| name.to_bytes());
        assert_eq!(Vec::from_iter(visited), ["a", "b"]);
        assert!(!tenants.has_scans());
    }
}
