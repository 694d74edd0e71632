//! The limits and pauses of tenants. `parts/shares.rs` decides which tenant is served next.
//!
//! Invariants:
//! - A tenant has a row while a group has one of its messages, while it has own limits or a pause,
//!   and while deliveries count toward its rate.
//! - The gate of a tenant in a group follows from this row alone. So a change of the defaults must
//!   revisit all rows. That may take many log entries, and the reply comes last.
//! - QDEL gives its topic a new scope for these rows. The old ones are *orphans*: they have no
//!   effect any more, and a revisit removes them.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::op::{Pub, SetTenant, TenantLimits};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::plan::QueuePlan;
use super::rows::{
    DeliveryKey, GroupNumber, RateWindow, Revisit, Stage, Tenant, TenantKey, TenantRow, TopicNumber,
};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::work_budget::WorkBudget;

/// One unit of `WorkBudget` pays for the revisit of this many pairs of a tenant and a group.
const REVISITS_PER_UNIT: usize = 2;

impl Queues {
    pub(super) fn tenant_key(&self, topic: TopicNumber, tenant: &Tenant) -> TenantKey {
        (self.topics.get(topic).tenant_scope(), tenant.clone())
    }

    pub(super) fn tenant_defaults(&self, topic: TopicNumber) -> TenantLimits {
        self.topics.get(topic).settings.tenant_defaults.as_deref().copied().unwrap_or_default()
    }

    /// The MAXLEN of a tenant, which need not have a row.
    pub(super) fn tenant_max_len(&self, topic: TopicNumber, row: Option<&TenantRow>) -> Option<u64> {
        row.map(|row| row.own).unwrap_or_default().or(self.tenant_defaults(topic)).max_len.flatten()
    }

    fn is_orphan(&self, (scope, _): &TenantKey, row: &TenantRow) -> bool {
        !self.topics.contains(row.topic) || self.topics.get(row.topic).tenant_scope() != *scope
    }

    /// Changes the row of a tenant, which need not exist before or afterwards.
    fn change_tenant(
        &mut self,
        topic: TopicNumber,
        tenant: &Tenant,
        now: u64,
        change: impl FnOnce(&mut TenantRow),
    ) {
        let key = self.tenant_key(topic, tenant);
        let (key, mut row) = self.tenants.remove(&key).unwrap_or_else(|| (key, self.new_tenant(topic)));
        change(&mut row);
        self.apply_limits(&mut row);
        row.windows.retain_mut(|(_, window)| {
            window.forget_old(row.rules.rate, now);
            !window.0.is_empty()
        });
        if self.set_gates(tenant, &row) || row.is_lasting() {
            self.tenants.insert(key, row);
        }
    }

    fn new_tenant(&self, topic: TopicNumber) -> Box<TenantRow> {
        let mut row = Box::new(TenantRow { topic, ..TenantRow::default() });
        self.apply_limits(&mut row);
        row
    }

    fn apply_limits(&self, row: &mut TenantRow) {
        let limits = row.own.or(self.tenant_defaults(row.topic));
        let excess = u32::from(self.bug.is(Bug::TenantMaxLeasedExceeded));
        row.rules.rate = limits.rate.flatten();
        row.rules.max_leased = limits.max_leased.flatten().map(|max| max + excess);
    }

    /// Returns true if a group has messages of the tenant.
    fn set_gates(&mut self, tenant: &Tenant, row: &TenantRow) -> bool {
        let mut has_messages = false;
        for &group in self.groups.of_topic(row.topic) {
            has_messages |= self.deliveries.set_gate(group, tenant, row.gate(&self.groups.get(group).name));
            self.census.mark(group);
        }
        has_messages
    }

    pub(super) fn load_tenant(&mut self, key: TenantKey, mut row: Box<TenantRow>) {
        row.windows.iter_mut().for_each(|(group, _)| *group = Bytes::copy_from_slice(group));
        if !self.is_orphan(&key, &row) {
            self.set_gates(&key.1, &row);
        }
        self.tenants.remove(&key);
        self.tenants.insert(key, row);
    }

    /// Called when a group has got its first message of a tenant.
    pub(super) fn open_tenant(&mut self, group: GroupNumber, tenant: &Tenant) {
        let (topic, name) = (self.groups.get(group).topic, &self.groups.get(group).name);
        let key = self.tenant_key(topic, tenant);
        if self.tenants.get(&key).is_none() {
            self.tenants.insert(key.clone(), self.new_tenant(topic));
        }
        let gate = self.tenants.get(&key).map(|row| row.gate(name)).unwrap_or_default();
        self.deliveries.set_gate(group, tenant, gate);
    }

    /// Called when a group has lost its last message of a tenant.
    pub(super) fn close_tenant(&mut self, group: GroupNumber, tenant: &Tenant) {
        let topic = self.groups.get(group).topic;
        let key = self.tenant_key(topic, tenant);
        let stays = |row: &TenantRow| match row.is_configured() {
            false if self.bug.is(Bug::IdleTenantForgetsRate) => false,
            _ => row.is_lasting(),
        };
        if !self.tenants.get(&key).is_some_and(stays) && !self.has_messages_of(topic, tenant) {
            self.tenants.remove(&key);
        }
    }

    pub(super) fn has_messages_of(&self, topic: TopicNumber, tenant: &Tenant) -> bool {
        self.groups.of_topic(topic).iter().any(|group| self.deliveries.of(*group).share(tenant).is_some())
    }

    pub(super) fn count_tenant_delivery(&mut self, ctx: &Ctx, (group, _): DeliveryKey, tenant: &Tenant) {
        let (topic, name) = (self.groups.get(group).topic, self.groups.get(group).name.clone());
        let Some(rate) = self.tenants.get(&self.tenant_key(topic, tenant)).and_then(|row| row.rules.rate)
        else {
            return;
        };
        self.change_tenant(topic, tenant, ctx.time, |row| {
            let at = row.windows.iter().position(|(other, _)| *other == name).unwrap_or(row.windows.len());
            if at == row.windows.len() {
                row.windows.push((name, RateWindow::default()));
            }
            row.windows[at].1.forget_old(Some(rate), ctx.time);
            row.windows[at].1.count_delivery(rate, ctx.time);
        });
    }

    /// Applies the present defaults and the present time to a row, or removes an orphan.
    pub(super) fn refresh_tenant(&mut self, ctx: &Ctx, key: &TenantKey) {
        match self.tenants.get(key).filter(|row| !self.is_orphan(key, row)) {
            Some(&TenantRow { topic, .. }) => {
                self.change_tenant(topic, &key.1, ctx.time, |_| {});
                if !self.bug.is(Bug::TenantRateWakesNobody) {
                    self.wake_groups(topic);
                }
            }
            None => drop(self.tenants.remove(key)),
        }
    }

    fn wake_groups(&mut self, topic: TopicNumber) {
        self.groups.of_topic(topic).iter().for_each(|group| self.dispatch.wake(*group));
    }

    /// Checks that a topic has room for a message of a tenant. `plan` contains the effects of
    /// earlier commands of the same transaction.
    pub(super) fn check_tenant(&self, op: &Pub, name: &Bytes, plan: &QueuePlan) -> Result<(), String> {
        let Some(topic) = self.topics.number(&op.topic) else { return Ok(()) };
        let tenant = Tenant::new(name);
        self.check_tenant_count(topic, &tenant)?;
        let row = self.tenants.get(&self.tenant_key(topic, &tenant));
        let Some(max) = self.tenant_max_len(topic, row) else { return Ok(()) };
        let (added, groups) = (plan.added_of_tenant(&op.topic, name), self.groups.of_topic(topic));
        // Otherwise a full tenant whose jobs publish further ones would stop for ever.
        if groups.iter().any(|group| plan.advances_tenant(*group, &tenant)) {
            return Ok(());
        }
        let is_full = |&group: &GroupNumber| {
            let rows = self.deliveries.of(group);
            let stored = match rows.share(&tenant) {
                _ if self.bug.is(Bug::TenantsShareMaxLen) => rows.unleased_count(),
                share => share.map_or(0, |share| share.len()),
            };
            (stored + added) as u64 >= max
        };
        if groups.iter().any(is_full) {
            let name = name.escape_ascii();
            return Err(format!(
                "the topic holds {max} messages of the tenant '{name}'; FETCH and ACK some, or raise its MAXLEN"
            ));
        }
        Ok(())
    }

    /// Returns true if a command only changes the limits or the pause in a row that exists. A full
    /// node accepts that, because a higher limit lets workers free its memory.
    pub(super) fn steers_known_tenant(&self, topic: &Bytes, tenant: Option<&Bytes>) -> bool {
        let has_row = |topic, name| self.tenants.get(&self.tenant_key(topic, &Tenant::new(name))).is_some();
        self.topics.number(topic).is_some_and(|topic| tenant.is_none_or(|name| has_row(topic, name)))
    }

    pub(super) fn check_tenant_count(&self, topic: TopicNumber, tenant: &Tenant) -> Result<(), String> {
        let (key, max) = (self.tenant_key(topic, tenant), self.max_tenants);
        if self.tenants.counts(key.0).all >= max && self.tenants.get(&key).is_none() {
            return Err(format!(
                "the topic holds {max} tenants; FETCH and ACK their messages, or RESET their limits"
            ));
        }
        Ok(())
    }

    /// Changes the own limits or the pause of a tenant. Only a command that may need a new row is
    /// checked against the limits.
    pub(super) fn configure_tenant(
        &mut self,
        ctx: &Ctx,
        (name, tenant): (&Bytes, &Bytes),
        may_add: bool,
        change: impl FnOnce(&mut TenantRow),
    ) -> Result<(), Reply> {
        if !may_add && self.topics.find(name).is_none() {
            return Ok(());
        }
        let full = |text| Reply::error(Code::QFull, text);
        self.check_topic_limit(ctx, name).map_err(full)?;
        let (topic, tenant) = (self.open_topic(name), Tenant::new(tenant));
        self.wake_groups(topic);
        if may_add {
            self.check_tenant_count(topic, &tenant).map_err(full)?;
        }
        self.change_tenant(topic, &tenant, ctx.time, change);
        Ok(())
    }

    /// Begins a QSET with TENANT. Either replies, or returns the work that comes before the reply.
    pub(super) fn set_tenant(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &SetTenant,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        let changed = |old| if op.resets { op.limits } else { op.limits.or(old) };
        let result = match &op.tenant {
            Some(tenant) => {
                let may_add = op.limits != TenantLimits::default();
                self.configure_tenant(ctx, (&op.topic, tenant), may_add, |row| row.own = changed(row.own))
            }
            None => self.set_tenant_defaults(ctx, &op.topic, changed),
        };
        let must_wait = result.is_ok() && op.tenant.is_none() && self.is_revisiting(&op.topic);
        if !must_wait {
            push_reply(out, *requester, result.err().unwrap_or(Reply::OK));
        }
        self.deliver(ctx, out);
        must_wait.then_some(Stage::Revisiting)
    }

    fn set_tenant_defaults(
        &mut self,
        ctx: &Ctx,
        name: &Bytes,
        changed: impl FnOnce(TenantLimits) -> TenantLimits,
    ) -> Result<(), Reply> {
        self.check_topic_limit(ctx, name).map_err(|full| Reply::error(Code::QFull, full))?;
        let topic = self.open_topic(name);
        let old = self.tenant_defaults(topic);
        // For a default, OFF is the same as no value. Without any, an empty topic can be removed.
        let TenantLimits { rate, max_leased, max_len } = changed(old);
        let new = TenantLimits {
            rate: rate.filter(Option::is_some),
            max_leased: max_leased.filter(Option::is_some),
            max_len: max_len.filter(Option::is_some),
        };
        let stored = (new != TenantLimits::default()).then(|| Box::new(new));
        self.topics.change(topic, |topic| topic.settings.tenant_defaults.0 = stored);
        if (new.rate, new.max_leased) != (old.rate, old.max_leased)
            && !self.bug.is(Bug::TenantDefaultsNotApplied)
        {
            self.start_revisit(topic);
            self.continue_revisits(ctx, &mut WorkBudget::of_command());
        }
        self.wake_groups(topic);
        Ok(())
    }

    /// Ends the limits, pauses and windows of all tenants of a topic, for QDEL.
    pub(super) fn forget_tenants(&mut self, topic: TopicNumber) {
        if self.start_revisit(topic) {
            let scope = self.counters.next_number();
            self.topics.change(topic, |topic| topic.later_tenant_scope.0 = Some(scope));
        }
    }

    /// The deliberate bug in which only the leader knows what holds back a tenant.
    pub(super) fn lose_tenant_limits_with_leader(&mut self) {
        if self.bug.is(Bug::TenantLimitsLostWithLeader) {
            let keys = self.backlogs.iter().map(|(topic, _)| self.tenant_key(topic, &Tenant::new(b"")));
            let rows = keys.flat_map(|first| self.tenants.starting_at(first));
            for (topic, name) in rows.map(|(name, row)| (row.topic, name.clone())).collect::<Vec<_>>() {
                self.change_tenant(topic, &name, 0, |row| {
                    (row.rules.is_paused, row.windows) = (false, Vec::new())
                });
            }
        }
    }

    /// Returns false if the topic has no tenants.
    fn start_revisit(&mut self, topic: TopicNumber) -> bool {
        let scope = self.topics.get(topic).tenant_scope();
        let has_tenants = self.tenants.counts(scope).all > 0;
        if has_tenants {
            self.tenants.revisits.insert(scope, Revisit { next: Tenant::new(b"") });
        }
        has_tenants
    }

    pub(super) fn is_revisiting(&self, topic: &Bytes) -> bool {
        self.topics.find(topic).is_some_and(|topic| self.tenants.revisits.contains(&topic.tenant_scope()))
    }

    pub(super) fn continue_revisits(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        if self.tenants.revisits.is_empty() {
            return;
        }
        budget.spend_in_parts(REVISITS_PER_UNIT, |parts| {
            while let Some((&scope, revisit)) = self.tenants.revisits.first().filter(|_| parts.has_units()) {
                let rows = self.tenants.starting_at((scope, revisit.next.clone())).take(2);
                let mut rows =
                    rows.map(|(name, row)| (name.clone(), row.topic)).collect::<Vec<_>>().into_iter();
                let row = rows.next();
                match rows.next() {
                    Some((next, _)) => drop(self.tenants.revisits.insert(scope, Revisit { next })),
                    None => drop(self.tenants.revisits.remove(&scope)),
                }
                let Some((name, topic)) = row else { continue };
                parts.take(self.groups.of_topic(topic).len().max(1));
                self.refresh_tenant(ctx, &(scope, name));
            }
        });
    }
}
