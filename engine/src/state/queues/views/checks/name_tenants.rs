//! Refuses a PUB whose ID, NAME or UNIQUE text belongs to a job of another tenant. As a duplicate,
//! it would lose its own job, and get the ID of the other one, and with it that job's result.
//!
//! Invariant: a PUB of a transaction that passes these checks is no duplicate of another tenant's
//! job when it is applied. Where that is hard to foresee, the transaction is aborted.

use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::op::Pub;

use super::plan::QueuePlan;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{IdHolder, TenantHash};
use crate::state::queues::views::View;

const UNIQUE: &str = "UNIQUE text";

/// The error names neither the job nor its tenant.
pub(crate) fn of_other_tenant(option: &str) -> String {
    format!(
        "the {option} belongs to a job of another tenant; put the tenant into the name, as in acme:order:7. \
         The jobs without TENANT count as one tenant"
    )
}

fn id_option(op: &Pub) -> &'static str {
    if op.is_name.is_some() { "NAME" } else { "ID" }
}

impl View<'_> {
    /// Returns true if the job of a publisher ID is known to have another tenant.
    pub(crate) fn has_other_tenant(&self, topic: &Bytes, holder: IdHolder, tenant: Option<&[u8]>) -> bool {
        if self.bug.is(Bug::EndedNameLosesTenant) && !self.has_messages_of_job(holder.message) {
            return false;
        }
        if holder.tenant == TenantHash::UNKNOWN {
            return self
                .order_of_job(topic, holder.message)
                .is_some_and(|order| order.tenant.as_deref() != tenant);
        }
        holder.tenant != TenantHash::of(tenant)
    }

    /// Checks a PUB whose option ID or NAME stands for `holder`.
    pub(crate) fn check_id_tenant(
        &self,
        level: FeatureLevel,
        op: &Pub,
        holder: IdHolder,
    ) -> Result<(), String> {
        if level.has(LevelChange::TenantsKeptApart)
            && self.has_other_tenant(&op.topic, holder, op.tenant.as_deref())
        {
            return Err(of_other_tenant(id_option(op)));
        }
        Ok(())
    }

    /// Checks the option UNIQUE of a PUB that its ID does not make a duplicate.
    pub(crate) fn check_unique_tenant(&self, ctx: &Ctx, op: &Pub, plan: &QueuePlan) -> Result<(), String> {
        let Some(text) = op.unique.as_ref().filter(|_| ctx.level.has(LevelChange::TenantsKeptApart)) else {
            return Ok(());
        };
        let Some(topic) = self.topics.find(&op.topic) else { return Ok(()) };
        let Some(row) = self.uniques.get(topic.number, text) else { return Ok(()) };
        let is_answered = |id| {
            let mut keys = self.unsettled(topic.number, id).peekable();
            keys.peek().is_some()
                && keys.all(|key| plan.settled.contains(&key) && plan.removed.contains(&key))
        };
        let stays = |id: &u64| {
            *id > topic.purged
                && !self.messages.ttls().is_over(*id, ctx.time)
                && !is_answered(*id)
                && !plan.names.has_removed(&op.topic, *id)
        };
        let is_foreign = |id| {
            self.order_of_message(topic.number, id)
                .is_some_and(|order| order.tenant.as_deref() != op.tenant.as_deref())
        };
        if [row.first].into_iter().chain(row.next).filter(stays).any(is_foreign) {
            return Err(of_other_tenant(UNIQUE));
        }
        Ok(())
    }

    /// Checks a PUB of a transaction, also against the PUBs before it.
    pub(super) fn check_tenants_within(
        &self,
        ctx: &Ctx,
        op: &Pub,
        plan: &mut QueuePlan,
    ) -> Result<(), String> {
        if !ctx.level.has(LevelChange::TenantsKeptApart) || self.bug.is(Bug::TransactionMixesTenants) {
            return Ok(());
        }
        if let Some(id) = &op.id {
            let holder =
                self.topics.find(&op.topic).and_then(|topic| self.publisher_ids.known_holder(topic, id));
            if let Some(holder) = holder.filter(|holder| !plan.names.has_forgotten(&op.topic, holder.message))
            {
                self.check_id_tenant(ctx.level, op, holder)?;
                if !plan.frees_id_of(op) {
                    return Ok(());
                }
            }
            if !plan.names.claim_id(op, id) {
                return Err(of_other_tenant(id_option(op)));
            }
        }
        self.check_unique_tenant(ctx, op, plan)?;
        if op.unique.as_ref().is_some_and(|text| !plan.names.claim_unique(op, text)) {
            return Err(of_other_tenant(UNIQUE));
        }
        Ok(())
    }
}
