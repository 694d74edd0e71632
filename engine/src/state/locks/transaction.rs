//! Checks the lock commands of a transaction before it is applied, and delays the grants of
//! released locks until its end.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::limits::LOCKS_MAX;
use quorate_protocol::op::{Lock, Op, Renew, Unlock};

use super::Locks;
use super::name::Name;
use super::plan::LockPlan;
use super::rows::owner_of;
use super::standing::{refusal_of_repeat, satisfies};
use crate::shard_time::is_over;
use crate::state::outcome::{Ctx, Outcomes, Requester};

impl Locks {
    /// Checks that a lock command of a transaction can be applied. `plan` contains the changes by
    /// the commands before it.
    ///
    /// # Errors
    /// If the command cannot be applied. The error text says why, and the whole transaction is
    /// aborted.
    pub(crate) fn check_exec(
        &self,
        ctx: &Ctx,
        requester: &Requester,
        op: &Op,
        plan: &mut LockPlan,
    ) -> Result<(), String> {
        let (Op::Lock(Lock { name, .. }) | Op::Unlock(Unlock { name, .. }) | Op::Renew(Renew { name, .. })) =
            op
        else {
            return Ok(());
        };
        if !plan.changed.insert(name.clone()) {
            return Err(
                "two commands of the transaction change this lock; send one of them outside the transaction"
                    .to_owned(),
            );
        }
        match op {
            Op::Lock(lock) => self.check_lock(ctx, requester, lock, plan),
            Op::Unlock(op) => self.check_hold(ctx, requester, op.owner.as_ref(), name, op.token),
            Op::Renew(op) => self.check_hold(ctx, requester, op.owner.as_ref(), name, op.token),
            _ => Ok(()),
        }
    }

    fn check_lock(
        &self,
        ctx: &Ctx,
        requester: &Requester,
        op: &Lock,
        plan: &mut LockPlan,
    ) -> Result<(), String> {
        let (owner, name) = (owner_of(op.owner.as_ref(), requester), Name::from(&op.name));
        let standing = self.standing(&owner, &name);
        let held = standing.own.as_ref().filter(|(_, hold)| !is_over(hold.deadline, ctx.time));
        if let Some(text) = held.and_then(|held| refusal_of_repeat(held, op.mode, ctx.level, self.bug)) {
            return Err(text);
        }
        if held.is_some_and(|(_, hold)| satisfies(hold.terms.mode, op.mode)) {
            return Ok(());
        }
        if self.find_wait(&owner, &name).is_some() {
            return Err("its owner is already waiting for this lock".to_owned());
        }
        if !standing.is_free(held.is_some(), op.mode, ctx.level, self.bug) {
            return Err("the lock is not free; LOCKINFO shows who holds it".to_owned());
        }
        plan.new += usize::from(held.is_none());
        if self.index.locks + plan.new > LOCKS_MAX {
            return Err(format!("{LOCKS_MAX} locks are held or awaited; release some"));
        }
        Ok(())
    }

    fn check_hold(
        &self,
        ctx: &Ctx,
        requester: &Requester,
        owner: Option<&Bytes>,
        name: &Bytes,
        token: Option<u64>,
    ) -> Result<(), String> {
        let held = self.requested_hold(requester, owner, &name.into(), token);
        if held.is_some_and(|(_, hold)| !is_over(hold.deadline, ctx.time)) {
            return Ok(());
        }
        Err(match token {
            Some(token) if owner.is_some() => {
                format!("the named owner does not hold the lock with token {token}; acquire it again")
            }
            Some(token) => format!("the lock is not held with token {token}; acquire it again"),
            None => "its owner does not hold the lock; acquire it first".to_owned(),
        })
    }

    /// Must be called before the commands of a transaction are applied. From then on, released
    /// locks are not granted to waiting requests until `grant_deferred` is called.
    pub fn defer_grants(&mut self) {
        self.deferred_grants = Some(BTreeSet::new());
    }

    /// Must be called after the last command of a transaction. Grants the released locks to waiting
    /// requests.
    pub fn grant_deferred(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        for name in self.deferred_grants.take().unwrap_or_default() {
            self.grant(ctx, &name, out);
        }
    }
}
