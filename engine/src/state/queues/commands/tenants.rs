//! QSET and QPAUSE with TENANT, and the link between `Tenants` and `Deliveries`.
//!
//! Invariant: in each group that has messages of a tenant, `Share::throttle` equals
//! `TenantRow::throttle`.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::{SetTenant, TenantLimits};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::deliveries::Deliveries;
use crate::state::queues::parts::statistics::Statistics;
use crate::state::queues::parts::tenants::{TenantChange, TenantRow, changed_limits};
use crate::state::queues::parts::topic_work::Stage;
use crate::state::queues::parts::topics::{Group, Topics};
use crate::state::queues::types::{DeliveryKey, GroupNumber, Tenant, TenantKey, TopicNumber};
use crate::state::work_budget::WorkBudget;

/// One unit of `WorkBudget` pays for the scan of this many pairs of a tenant and a group.
const SCANNED_PER_UNIT: usize = 2;

/// Passes the throttles of a tenant to the groups of its topic. Returns true if one of them has
/// messages of the tenant.
fn set_throttles(
    topics: &Topics,
    deliveries: &mut Deliveries,
    statistics: &mut Statistics,
    tenant: &Tenant,
    row: &TenantRow,
) -> bool {
    let mut has_messages = false;
    for &group in topics.groups_of(row.topic) {
        has_messages |=
            deliveries.set_tenant_throttle(group, tenant, row.throttle(&topics.group(group).name));
        statistics.mark_changed(group);
    }
    has_messages
}

impl Queues {
    fn change_tenant(&mut self, topic: TopicNumber, tenant: &Tenant, now: u64, change: TenantChange<'_>) {
        self.tenants.change(self.topics.get(topic), tenant, now, change, |row| {
            set_throttles(&self.topics, &mut self.deliveries, &mut self.statistics, tenant, row)
        });
    }

    /// Returns false for a row that QDEL has left behind.
    fn is_current(&self, (scope, _): &TenantKey, row: &TenantRow) -> bool {
        self.topics.contains(row.topic) && self.topics.get(row.topic).tenant_scope() == *scope
    }

    pub(super) fn load_tenant(&mut self, key: TenantKey, row: Box<TenantRow>) {
        if self.is_current(&key, &row) {
            set_throttles(&self.topics, &mut self.deliveries, &mut self.statistics, &key.1, &row);
        }
        self.tenants.load(key, row);
    }

    /// Called when a group has got its first message of a tenant.
    pub(super) fn open_tenant(&mut self, group: GroupNumber, tenant: &Tenant) {
        let Group { topic, name, .. } = self.topics.group(group);
        let throttle = self.tenants.open(self.topics.get(*topic), tenant, name);
        self.deliveries.set_tenant_throttle(group, tenant, throttle);
    }

    /// Called when a message of a tenant has left a group, which may have been its last one.
    pub(super) fn close_tenant(&mut self, group: GroupNumber, tenant: &Tenant) {
        if self.deliveries.of(group).share(tenant).is_none() {
            let topic = self.topics.topic_of(group);
            let has_messages = || self.deliveries.has_messages_of(self.topics.groups_of(topic), tenant);
            self.tenants.close(self.topics.get(topic), tenant, has_messages);
        }
    }

    pub(super) fn count_tenant_delivery(
        &mut self,
        ctx: &Ctx,
        DeliveryKey { group, .. }: DeliveryKey,
        tenant: &Tenant,
    ) {
        let Group { topic, name, .. } = self.topics.group(group);
        if self.tenants.has_rate(self.topics.get(*topic), tenant) {
            self.change_tenant(*topic, tenant, ctx.time, TenantChange::Delivery(&name.clone()));
        }
    }

    /// Applies the present defaults and the present time to a row, or removes one that QDEL has
    /// left behind.
    pub(super) fn refresh_tenant(&mut self, ctx: &Ctx, key: &TenantKey) {
        match self.tenants.get(key).filter(|row| self.is_current(key, row)) {
            Some(&TenantRow { topic, .. }) => {
                self.change_tenant(topic, &key.1, ctx.time, TenantChange::Refresh);
                if !self.bug.is(Bug::TenantRateWakesNobody) {
                    self.wake_groups(topic);
                }
            }
            None => drop(self.tenants.remove(key)),
        }
    }

    /// Changes the own limits or the pause of a tenant. Only a command that may need a new row is
    /// checked against the limits.
    pub(super) fn configure_tenant(
        &mut self,
        ctx: &Ctx,
        (name, tenant): (&Bytes, &Bytes),
        may_add: bool,
        change: TenantChange<'_>,
    ) -> Result<(), Reply> {
        if !may_add && self.topics.find(name).is_none() {
            return Ok(());
        }
        let full = |text| Reply::error(Code::QFull, text);
        self.view().check_topic_limit(ctx, name).map_err(full)?;
        let (topic, tenant) = (self.open_topic(name), Tenant::new(tenant));
        self.wake_groups(topic);
        if may_add {
            self.tenants.check_room(self.topics.get(topic), &tenant, self.limits.tenants).map_err(full)?;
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
        let result = match &op.tenant {
            Some(tenant) => {
                let may_add = op.limits != TenantLimits::default();
                self.configure_tenant(ctx, (&op.topic, tenant), may_add, TenantChange::Limits(op))
            }
            None => self.set_tenant_defaults(ctx, op),
        };
        let must_wait = result.is_ok() && op.tenant.is_none() && self.view().is_scanning_tenants(&op.topic);
        if !must_wait {
            push_reply(out, *requester, result.err().unwrap_or(Reply::OK));
        }
        self.deliver(ctx, out);
        must_wait.then_some(Stage::ScanningTenants)
    }

    fn set_tenant_defaults(&mut self, ctx: &Ctx, op: &SetTenant) -> Result<(), Reply> {
        self.view().check_topic_limit(ctx, &op.topic).map_err(|full| Reply::error(Code::QFull, full))?;
        let topic = self.open_topic(&op.topic);
        let limits = changed_limits(op, self.topics.get(topic).tenant_defaults());
        if self.topics.set_tenant_defaults(topic, limits) && !self.bug.is(Bug::TenantDefaultsNotApplied) {
            self.tenants.start_scan(self.topics.get(topic).tenant_scope());
            self.continue_tenant_scans(ctx, &mut WorkBudget::of_command());
        }
        self.wake_groups(topic);
        Ok(())
    }

    /// Ends the limits, pauses and rates of all tenants of a topic at once, for QDEL.
    pub(super) fn forget_tenants(&mut self, topic: TopicNumber) {
        if self.tenants.start_scan(self.topics.get(topic).tenant_scope()) {
            self.topics.set_tenant_scope(topic, self.counters.next_number());
        }
    }

    pub(super) fn continue_tenant_scans(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        if !self.tenants.has_scans() {
            return;
        }
        budget.spend_in_parts(SCANNED_PER_UNIT, |parts| {
            while parts.has_units()
                && let Some((key, topic)) = self.tenants.advance_scan()
            {
                parts.take(self.topics.groups_of(topic).len().max(1));
                self.refresh_tenant(ctx, &key);
            }
        });
    }

    /// The deliberate bug in which only the leader knows what holds back a tenant.
    pub(super) fn lose_tenant_limits_with_leader(&mut self) {
        if self.bug.is(Bug::TenantLimitsLostWithLeader) {
            let keys = self
                .messages
                .backlogs()
                .map(|(topic, _)| self.topics.get(topic).tenant_key(&Tenant::new(b"")));
            let rows = keys.flat_map(|first| self.tenants.starting_at(first));
            for (topic, name) in rows.map(|(name, row)| (row.topic, name.clone())).collect::<Vec<_>>() {
                // At this time, no delivery counts toward a rate any more.
                self.change_tenant(topic, &name, u64::MAX, TenantChange::Pause(false));
            }
        }
    }
}
