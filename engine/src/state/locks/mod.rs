//! Exclusive and shared locks and semaphores, with leases, fencing tokens and a fair queue.
//!
//! `Locks` applies the lock commands, ends leases and waits whose deadline has passed, and releases
//! the locks of closed connections. It stores holders in `holds` and waiting requests in `waits`.
//! `deadlock.rs` refuses a request that would wait forever.
//!
//! Invariants:
//! - All holders of a lock have the same mode: exclusive, shared, or semaphore. There is at most
//!   one exclusive holder, and a request for one of n slots is granted only beside fewer than n
//!   holders. Every grant asserts this, in release builds too.
//! - Every grant gets a higher fencing token than all earlier grants of any lock in the shard. All
//!   locks share one counter for tokens, so nothing is stored for free locks.
//! - A request waits only while it cannot get the lock. Therefore every removal of a holder or a
//!   waiting request calls `grant`. One call grants a limited number of requests; later log entries
//!   grant the rest (`disconnect.rs`).
//! - An owner whose lease has expired cannot renew the lock or use its token, even before the shard
//!   has removed the expired row.
//! - Owners never wait for each other in a cycle. This is checked only when a request begins to
//!   wait, because no other operation makes an owner wait for another owner.
//!
//! Subtlety: requests wait in the order of their log positions, but an upgrade (a shared holder
//! requests the lock exclusively) precedes all other requests. An exclusive request is granted when
//! no other owner holds the lock; this rule covers upgrades too.
//!
//! If a LOCK has the option NOTIFY, then the holder gets a message when it loses the lock: when its
//! lease expires, or when LOCKFORCE removes the holder. The message goes to the connection on which
//! the holder has last sent LOCK or RENEW for this lock.

mod deadlock;
mod disconnect;
mod list;
mod name;
mod plan;
mod revision;
mod rows;
mod secondary_indexes;
mod standing;
mod transaction;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::{Cell, RefCell};
use core::num::NonZeroU64;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::{DURATION_MAX, KEEPALIVE_LOCKS_MAX, LOCK_WAITERS_MAX, LOCKS_MAX};
use quorate_protocol::op::{Downgrade, Fence, KeepAlive, Lock, LockMode, Op, Renew, Unlock};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Malformed;

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard_time::{is_over, over_at};
use crate::state::activity::ActivityCounter;
use crate::state::inventory::{Item, Lifetime, Listed};
use crate::state::ordered_table::{ROW_MEMORY_BYTES, Rows, Table, take_row};
use crate::state::outcome::{Ctx, LostLock, Outcome, Outcomes, Push, Requester, push_reply};
use crate::state::restore_skip::{Counter, Skip};
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};
use crate::state::timeline::Timeline;
use crate::state::work_budget::{NEWEST_DEADLINES, WorkBudget};
use name::Name;
pub(crate) use plan::LockPlan;
use rows::{Hold, Key, LockWait, NO_DEADLINE, Owner, Terms, owner_of};
use secondary_indexes::{Due, Index, LockCounts};
use standing::{Standing, refusal_of_repeat, satisfies};

/// The maximum number of entries in `Locks::refused`, which contains owners whose LOCK was refused.
/// At this limit the map is cleared. Then only some warnings in the log file are missing.
const REFUSAL_HINTS_MAX: usize = 4096;
/// The warning about an expired lease looks at this many requests for one without STANDBY.
const EXAMINED_WAITS_MAX: usize = 16;
/// The lowest queue position of an ordinary LOCK request. A request to upgrade a shared lock to an
/// exclusive one gets a lower position, so it precedes all ordinary requests.
const FIRST_ORDINARY_POSITION: u64 = 1 << 63;

tables! {
    /// All locks of a shard.
    pub struct Locks {
        replicated {
            token: Table<u8, u64> = Table::with_rows(TableId::LastToken, [(0, 0)]),
            holds: Table<Key, Hold> = Table::new(TableId::LockHolds),
            waits: Table<Key, LockWait> = Table::new(TableId::LockWaits),
            /// Closed connections whose locks are not all released yet. A row stands for one
            /// connection, or for all connections of a node whose session has ended. The key is the
            /// last of them; the value is the `counter` of the one with which the release
            /// continues.
            disconnecting: Table<ConnId, u64> = Table::new(TableId::LockDisconnects),
            /// The set of locks that may still be granted to more waiting requests, because one
            /// call of `grant` serves only `GRANTS_AT_ONCE` of them. The values are 0.
            granting: Table<Name, u8> = Table::new(TableId::UnfinishedGrants),
            token_times: Timeline = Timeline::new(TableId::TokenTimes),
        }
        local {
            index: Index,
            /// The locks that the current transaction has released. Waiting requests get them when
            /// the transaction ends. `None` outside a transaction.
            deferred_grants: Option<BTreeSet<Name>>,
            /// For held locks: an owner whose LOCK was refused since the lock was last granted. If
            /// the lease of the holder expires, then a warning in the log file names this owner.
            /// A leader also notes the refusals that it does not log.
            refused: RefCell<BTreeMap<Name, Owner>>,
            /// The locks whose holders the present entry has changed, if the leader needs them.
            changed: Option<BTreeSet<Name>>,
            /// The rows that all searches for deadlocks have read. Tests count work with it.
            searched_rows: Cell<u64>,
            pub(crate) activity: ActivityCounter,
            bug: ActiveBug,
        }
    }
}

impl Locks {
    /// The newest fencing token. The next grant gets a higher one.
    #[must_use]
    pub fn last_token(&self) -> u64 {
        *self.token.get(&0).expect("the row always exists")
    }

    /// The lock data of a restored cluster. It contains no locks, and its next token is higher than
    /// all tokens that the old cluster may still grant (`backup_restore.rs`). It skips `generation`
    /// times the usual gap.
    ///
    /// # Errors
    /// If the cluster was restored so often that no fencing tokens are left.
    pub fn restored(self, generation: u16) -> Result<Self, &'static str> {
        let gap = u64::from(generation) * Counter::TOKENS.gap;
        let skipped = self.last_token().checked_add(gap).filter(|&token| i64::try_from(token).is_ok());
        let mut fresh = Self::default();
        fresh
            .token
            .insert(0, skipped.ok_or("no fencing tokens are left: the cluster was restored too often")?);
        Ok(fresh)
    }

    pub(crate) fn skip_tokens(&mut self, skip: Skip) {
        self.token.insert(0, skip.after(Counter::TOKENS, self.last_token()).min(i64::MAX.unsigned_abs()));
    }

    pub fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    /// The number of holders and waiting requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.holds.len() + self.waits.len()
    }

    /// The estimated memory of the holders and waiting requests.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.len() as u64 * ROW_MEMORY_BYTES + self.holds.excess_bytes() + self.waits.excess_bytes()
    }

    /// Returns true if no lock is held and no request waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.holds.is_empty() && self.waits.is_empty()
    }

    /// The earliest shard time at which a lease or a wait ends. It is 0 if earlier log entries
    /// could not release or grant all locks that they should, so that the leader proposes the next
    /// entry at once.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        if self.has_deferred_work() {
            return Some(0);
        }
        self.index.first_deadline().map(|(deadline, ..)| over_at(deadline))
    }

    /// Applies LOCK: grants the lock, queues the request, or refuses it.
    pub fn lock(&mut self, ctx: &Ctx, requester: &Requester, mut op: Lock, out: &mut Outcomes) {
        let (owner, name) = (owner_of(op.owner.as_ref(), requester), Name::from(&op.name));
        let mut standing = self.standing(&owner, &name);
        let has_expired =
            standing.own.as_ref().is_some_and(|(key, hold)| self.remove_if_expired(ctx, key, hold, out));
        if has_expired {
            standing = self.standing(&owner, &name);
        }
        let held = standing.own.as_ref().filter(|_| !has_expired);
        let upgrades = held.is_some();
        if let Some(held @ (key, hold)) = held
            && let Some(text) = refusal_of_repeat(held, op.mode, ctx.level, self.bug)
        {
            // The error names the token, so a late withdrawal must not take the lock back.
            self.extend(key, hold.deadline, |terms| Terms { request: None, ..terms });
            return push_reply(out, *requester, Reply::error(Code::Err, text));
        }
        // If the owner used NOTIFY before, it stays in force. A message about the loss of the lock
        // now goes to this connection.
        op.notify |= held.is_some_and(|(_, hold)| hold.terms.notify.is_some());
        if let Some((key, hold)) = held
            && satisfies(hold.terms.mode, op.mode)
        {
            // The owner holds the lock already, and keeps its fencing token. The lease may become
            // longer, but not shorter.
            let deadline = hold.deadline.max(owner.lease_end(ctx.time, op.ttl));
            let ttl = owner.stored_ttl(ctx, hold.ttl().max(op.ttl));
            self.renew_hold(key, deadline, ttl, op.notify.then_some(requester.conn));
            return push_reply(out, *requester, Reply::int(key.1));
        }
        if standing.counts.waits > 0
            && let Some(key) = self.find_wait(&owner, &name)
        {
            return self.replace_wait(ctx, requester, &op, &key, out);
        }
        if standing.is_free(upgrades, op.mode, ctx.level, self.bug) {
            if !upgrades && self.index.locks >= LOCKS_MAX {
                return push_reply(out, *requester, too_many_locks());
            }
            let request = (op.wait > 0 && !upgrades).then_some(requester.request);
            let hold = Hold::new(ctx, owner, requester.conn, op.ttl, op.mode, op.notify, request);
            let token = self.hold(ctx, &name, hold, standing);
            self.activity.count(|counters| counters.count_grant(0));
            push_reply(out, *requester, Reply::int(token));
            if upgrades {
                // The owner now holds the lock in another mode. Waiting requests that are
                // compatible with this mode can get the lock.
                self.grant(ctx, &name, out);
            }
            return;
        }
        if op.wait == 0 {
            if !op.standby {
                self.note_refusal(&name, owner);
            }
            return push_reply(out, *requester, Reply::Nil);
        }
        let position = if upgrades { ctx.at.serial() } else { FIRST_ORDINARY_POSITION | ctx.at.serial() };
        self.wait(ctx, self.new_wait(ctx, requester, owner, &op), (name, position), out);
    }

    /// Returns true if this LOCK would now have to wait for another owner. If the lock
    /// `may_change`, because commands are not applied yet, then only a LOCK behind other waiting
    /// ones does.
    #[must_use]
    pub fn must_wait(&self, requester: &Requester, op: &Lock, may_change: bool) -> bool {
        let (owner, name) = (owner_of(op.owner.as_ref(), requester), Name::from(&op.name));
        let standing = self.standing(&owner, &name);
        !standing.is_free(false, op.mode, FeatureLevel::NEWEST, self.bug)
            && (!may_change || standing.counts.waits > 0)
            && standing.own.is_none()
            && self.find_wait(&owner, &name).is_none()
    }

    /// Returns true if a LOCK without WAIT gets nil because of other owners, and notes the refusal.
    pub(crate) fn refuse(&self, requester: &Requester, op: &Lock) -> bool {
        let is_refused = self.must_wait(requester, op, false);
        if is_refused && !op.standby {
            self.note_refusal(&Name::from(&op.name), owner_of(op.owner.as_ref(), requester));
        }
        is_refused
    }

    /// Removes a holder if its lease has expired. Returns true if it has.
    fn remove_if_expired(&mut self, ctx: &Ctx, key: &Key, hold: &Hold, out: &mut Outcomes) -> bool {
        let is_expired = is_over(hold.deadline, ctx.time);
        if is_expired {
            self.lose_hold(key, out);
            self.report_expiry(&key.0, &hold.owner, out);
            self.grant(ctx, &key.0, out);
        }
        is_expired
    }

    fn new_wait(&self, ctx: &Ctx, requester: &Requester, owner: Owner, op: &Lock) -> LockWait {
        let Lock { mode, ttl, notify, standby, .. } = *op;
        let (deadline, since) =
            (ctx.time.saturating_add(op.wait), ctx.level.has(LevelChange::Ages).then_some(ctx.time));
        // A token that is granted later could close a cycle for which no search has run.
        let held = op.within.iter().filter(|outer| self.is_held(ctx.time, outer));
        let mut within: Vec<Key> = held.map(|outer| (Name::from(&outer.lock), outer.token)).collect();
        if self.bug.is(Bug::OuterTokensIgnored) {
            let first_holder =
                |outer: &Fence| Some(self.holds_of(&Name::from(&outer.lock)).next()?.0.clone());
            within = op.within.iter().filter_map(first_holder).collect();
        }
        within.retain(|_| !self.bug.is(Bug::OuterLocksIgnored));
        within.sort_unstable();
        within.dedup();
        LockWait { owner, requester: *requester, mode, ttl, deadline, notify, standby, since, within }
    }

    /// Queues a request, unless this would cause a deadlock. `key` contains the name of the lock
    /// and the queue position.
    fn wait(&mut self, ctx: &Ctx, wait: LockWait, key: Key, out: &mut Outcomes) {
        let (owner, requester) = (wait.owner.clone(), wait.requester);
        if self.counts(&key.0).waits >= LOCK_WAITERS_MAX {
            // The error code is not BUSY, because BUSY tells the client that its command was not
            // written to the log. This command was.
            let text = format!("{LOCK_WAITERS_MAX} requests wait for this lock already; retry later");
            return push_reply(out, requester, Reply::error(Code::Err, text));
        }
        self.insert_wait(key.clone(), wait);
        if let Some(cycle) = self.find_cycle(&owner, ctx.level) {
            self.remove_wait(&key);
            self.activity.count(|counters| counters.deadlocks += 1);
            out.push(Outcome::Notice(format!("DEADLOCK DETECTED: {cycle}")));
            return push_reply(out, requester, Reply::error(Code::Deadlock, cycle));
        }
        out.push(Outcome::Waits { to: requester });
    }

    /// Handles a LOCK of an owner whose earlier LOCK still waits. With the option WAIT, the new
    /// request replaces the earlier one and gets its queue position. Without it, the reply is nil,
    /// and the earlier request continues to wait.
    fn replace_wait(&mut self, ctx: &Ctx, requester: &Requester, op: &Lock, key: &Key, out: &mut Outcomes) {
        if op.wait == 0 {
            return push_reply(out, *requester, Reply::Nil);
        }
        let old = self.remove_wait(key);
        let text = "a newer LOCK of the same owner has replaced this one; use the reply to the newer one";
        push_reply(out, old.requester, Reply::error(Code::InDoubt, text));
        let wait = self.new_wait(ctx, requester, old.owner, op);
        let wait = LockWait { since: old.since.or(wait.since), ..wait };
        // With the same mode and outer locks as before, the request cannot cause a new deadlock,
        // and no search runs. After a node has failed, thousands of clients resend their requests,
        // and each search would follow the whole queue.
        if wait.mode == old.mode
            && wait.within.iter().all(|outer| old.within.contains(outer))
            && ctx.level.has(LevelChange::RepeatedWaitsNotSearched)
            && !self.bug.is(Bug::RepeatedWaitSearchesQueue)
        {
            self.insert_wait(key.clone(), wait);
            out.push(Outcome::Waits { to: *requester });
        } else {
            self.wait(ctx, wait, key.clone(), out);
        }
        self.grant(ctx, &key.0, out);
    }

    /// With this deliberate bug, removes the holder that follows `key` in the table.
    fn take_next_hold(&mut self, bug: Bug, key: &Key) {
        if self.bug.is(bug) {
            let next = self.holds.range(key.clone()..).next().map(|(next, _)| next.clone());
            if let Some(next) = &next {
                self.remove_hold(next);
            }
        }
    }

    /// Applies UNLOCK: releases a lock, and grants it to waiting requests.
    pub fn unlock(&mut self, ctx: &Ctx, requester: &Requester, op: Unlock, out: &mut Outcomes) {
        let name = Name::from(&op.name);
        match self.requested_hold(requester, op.owner.as_ref(), &name, op.token) {
            Some((key, hold)) if !is_over(hold.deadline, ctx.time) => {
                self.remove_hold(&key);
                self.take_next_hold(Bug::UnlockTakesNextHolder, &key);
                push_reply(out, *requester, Reply::Int(1));
                self.grant(ctx, &name, out);
            }
            None if self.has_holder(&name, op.token) => {
                let text = "another owner holds this lock; LOCKINFO shows the holders";
                push_reply(out, *requester, Reply::error(Code::NotOwner, text));
            }
            _ => push_reply(out, *requester, Reply::Int(0)),
        }
    }

    /// Applies RENEW: gives a held lock a new lease.
    pub fn renew(&mut self, ctx: &Ctx, requester: &Requester, op: Renew, out: &mut Outcomes) {
        match self.requested_hold(requester, op.owner.as_ref(), &Name::from(&op.name), op.token) {
            Some((key, hold)) if !is_over(hold.deadline, ctx.time) => {
                let ttl = if op.ttl == 0 { hold.ttl() } else { op.ttl };
                let mut deadline = hold.owner.lease_end(ctx.time, ttl);
                // KEEPALIVE may have given the lock more time than its own lease.
                if op.ttl == 0 && ctx.level.has(LevelChange::OwnLeasesRenewed) {
                    deadline = deadline.max(hold.deadline);
                }
                let notify = hold.terms.notify.map(|_| requester.conn);
                self.renew_hold(&key, deadline, hold.owner.stored_ttl(ctx, ttl), notify);
                let left_ms = if deadline == NO_DEADLINE { DURATION_MAX } else { deadline - ctx.time };
                push_reply(out, *requester, Reply::int(left_ms));
            }
            _ => push_reply(out, *requester, Reply::Nil),
        }
    }

    /// Handles a LOCK or RENEW that the client has sent again on another connection. The first one
    /// took effect or still waits. From now on, the new connection gets the message if the lock is
    /// lost, and also the reply if the request still waits.
    pub fn move_notification(&mut self, requester: &Requester, op: &Op) {
        let (name, owner, token) = match op {
            Op::Lock(Lock { name, owner, .. }) => (name, owner.as_ref(), None),
            Op::Renew(Renew { name, owner, token, .. }) => (name, owner.as_ref(), *token),
            _ => return,
        };
        let name = &Name::from(name);
        if let Some((key, hold)) = self.requested_hold(requester, owner, name, token)
            && hold.terms.notify.is_some()
        {
            self.extend(&key, hold.deadline, |terms| Terms { notify: Some(requester.conn), ..terms });
        }
        let request = |requester: &Requester| requester.client.map(|client| (client.client, client.seq));
        if let Some(key) = self.find_wait(&owner_of(owner, requester), name) {
            let mut wait = self.remove_wait(&key);
            // The owner may have sent a newer LOCK, which has replaced the retried one and waits in
            // its place. Then the reply must still go to the sender of the newer one.
            if request(&wait.requester) == request(requester) {
                wait.requester = *requester;
            }
            self.insert_wait(key, wait);
        }
    }

    /// Applies LOCK DOWNGRADE: an exclusive holder becomes a shared one, with a new token.
    pub fn downgrade(&mut self, ctx: &Ctx, requester: &Requester, op: Downgrade, out: &mut Outcomes) {
        let key = (Name::from(&op.name), op.token);
        let hold = self.holds.get(&key).filter(|hold| !is_over(hold.deadline, ctx.time)).cloned();
        let reply = match hold.as_ref().map(|hold| hold.terms.mode) {
            None => Reply::Nil,
            Some(LockMode::Shared) => Reply::int(key.1),
            Some(LockMode::Slots(_)) => {
                Reply::error(Code::Err, "the lock is held as a slot; DOWNGRADE is for exclusive holders")
            }
            Some(LockMode::Exclusive) => {
                let before = hold.expect("it has a mode");
                let (ttl, notify) = (before.ttl(), before.terms.notify.is_some());
                let shared =
                    Hold::new(ctx, before.owner, requester.conn, ttl, LockMode::Shared, notify, None);
                let hold = Hold { deadline: before.deadline, ..shared };
                let standing = self.standing(&hold.owner, &key.0);
                Reply::int(self.hold(ctx, &key.0, hold, standing))
            }
        };
        push_reply(out, *requester, reply);
        self.grant(ctx, &key.0, out);
    }

    /// Applies KEEPALIVE: extends the leases of all locks that the named owners hold.
    pub fn keep_alive(&mut self, ctx: &Ctx, op: &KeepAlive) -> Reply {
        let owners: BTreeSet<Owner> = op.owners.iter().map(|name| Owner::Named(name.into())).collect();
        let held = owners.iter().flat_map(|owner| self.index.holds_by_owner.of(owner));
        let held: Vec<Key> = held.take(KEEPALIVE_LOCKS_MAX + 1).cloned().collect();
        if held.len() > KEEPALIVE_LOCKS_MAX {
            let text = format!(
                "these owners hold more than {KEEPALIVE_LOCKS_MAX} locks in a shard; name fewer owners in one command"
            );
            return Reply::error(Code::Err, text);
        }
        let deadline = ctx.time.saturating_add(op.ttl);
        let mut extended = 0;
        for key in &held {
            let hold = self.holds.get(key).expect("every index entry has a row");
            if is_over(hold.deadline, ctx.time) {
                continue;
            }
            extended += 1;
            if hold.deadline < deadline {
                self.extend(key, deadline, |terms| terms);
            }
        }
        Reply::int(extended)
    }

    /// The number of locks that a KEEPALIVE would extend now. With it, the leader limits the total
    /// work of the commands in flight.
    #[must_use]
    pub fn kept_alive_by(&self, op: &KeepAlive) -> usize {
        let owners: Vec<Owner> = op.owners.iter().map(|name| Owner::Named(name.into())).collect();
        let held = owners.iter().flat_map(|owner| self.index.holds_by_owner.of(owner));
        held.take(KEEPALIVE_LOCKS_MAX).count()
    }

    /// Applies LOCKFORCE: takes the lock away from all its holders.
    pub fn force_unlock(&mut self, ctx: &Ctx, requester: &Requester, name: &Bytes, out: &mut Outcomes) {
        let name = &Name::from(name);
        let held: Vec<Key> = self.holds_of(name).map(|(key, _)| key.clone()).collect();
        for key in &held {
            self.lose_hold(key, out);
        }
        self.take_next_hold(Bug::ForceTakesNextLock, &(name.clone(), 0));
        if !held.is_empty() {
            let (name, count) = (name.escape_ascii(), held.len());
            out.push(Outcome::Notice(format!("LOCKFORCE took lock {name} away from its holders ({count})")));
        }
        push_reply(out, *requester, Reply::int(held.len() as u64));
        self.grant(ctx, name, out);
    }

    /// Returns true if any owner holds the lock. If a token is given, the lock must be held with
    /// this token.
    fn has_holder(&self, name: &Name, token: Option<u64>) -> bool {
        match token {
            Some(token) => self.holds.contains(&(name.clone(), token)),
            None => self.counts(name).holds > 0,
        }
    }

    /// Finds the held lock to which UNLOCK or RENEW refers. If the request contains the fencing
    /// token, then any connection may send it, because a client with a connection pool may send
    /// LOCK and UNLOCK on different connections. If it also names an owner, then this owner must
    /// hold the lock.
    fn requested_hold(
        &self,
        requester: &Requester,
        owner: Option<&Bytes>,
        name: &Name,
        token: Option<u64>,
    ) -> Option<(Key, Hold)> {
        let Some(token) = token else { return self.find_hold(&owner_of(owner, requester), name) };
        let key = (name.clone(), token);
        let hold = self.holds.get(&key)?;
        let is_holder = owner.is_none_or(|owner| hold.owner == Owner::Named(owner.into()));
        is_holder.then(|| (key, hold.clone()))
    }

    /// Returns true if a lock is held with this token, and the lease has not expired at `time`.
    #[must_use]
    pub fn is_held(&self, time: u64, fence: &Fence) -> bool {
        let hold = self.holds.get(&(Name::from(&fence.lock), fence.token));
        hold.is_some_and(|hold| !is_over(hold.deadline, time))
    }

    /// Returns true if a token is stale, and no waiting request can get it. `may_lock` says that a
    /// further request may come first.
    pub(crate) fn stays_stale(&self, time: u64, fence: &Fence, may_lock: bool) -> bool {
        let may_be_granted = || may_lock || self.counts(&Name::from(&fence.lock)).waits > 0;
        !self.is_held(time, fence) && (fence.token <= self.last_token() || !may_be_granted())
    }

    /// Checks that a lock is still held with the token that a write names in its option FENCE.
    ///
    /// # Errors
    /// If the lock is not held with this token. The error is the reply to the write, which must not
    /// be executed.
    pub fn check_fence(&self, time: u64, fence: &Fence) -> Result<(), Reply> {
        if self.bug.is(Bug::FenceIgnored) {
            return Ok(());
        }
        if self.is_held(time, fence) {
            return Ok(());
        }
        let held = |(_, hold): &(&Key, &Hold)| !is_over(hold.deadline, time);
        let lock_name = Name::from(&fence.lock);
        let (lock, token) = (fence.lock.escape_ascii(), fence.token);
        let present = self.holds_of(&lock_name).filter(held).last();
        let text = match present {
            Some(((_, newest), _)) => {
                format!(
                    "stale token {token} for lock {lock}, which is held with token {newest}; acquire the lock again"
                )
            }
            None => {
                format!("stale token {token} for lock {lock}, which nobody holds; acquire the lock again")
            }
        };
        Err(Reply::error(Code::Fenced, text))
    }

    /// Ends leases and waits whose deadline has passed, but only as many as `budget` permits for
    /// one log entry. Later entries end the rest.
    pub fn expire(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        self.continue_deferred(ctx, budget, out);
        while let Some((deadline, due, key)) = self.index.first_deadline() {
            if !is_over(deadline, ctx.time) || !budget.take(2) {
                break;
            }
            self.end_due(ctx, due, &key.clone(), out);
        }
    }

    /// Ends the leases and waits whose deadlines have passed last.
    pub(crate) fn expire_newest(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        for due in [Due::Lease, Due::Wait] {
            for _ in 0..NEWEST_DEADLINES {
                let Some(key) = self.index.newest_due(due, ctx.time).cloned() else { break };
                // The lease of the holder may have ended before the wait.
                if due == Due::Wait {
                    self.catch_up_on(ctx, &key.0, out);
                }
                if due == Due::Lease || self.waits.contains(&key) {
                    self.end_due(ctx, due, &key, out);
                }
            }
        }
    }

    fn end_due(&mut self, ctx: &Ctx, due: Due, key: &Key, out: &mut Outcomes) {
        match due {
            Due::Lease => {
                let hold = self.lose_hold(key, out);
                self.take_next_hold(Bug::LeaseEndTakesNextHolder, key);
                self.report_expiry(&key.0, &hold.owner, out);
            }
            Due::Wait => {
                let wait = self.remove_wait(key);
                if !wait.standby {
                    self.note_refusal(&key.0, wait.owner);
                }
                push_reply(out, wait.requester, Reply::Nil);
                if self.bug.is(Bug::EndedWaitBlocksLock) {
                    return;
                }
            }
        }
        self.grant(ctx, &key.0, out);
    }

    /// Counts an expired lease. Writes a warning to the log file if another owner waited for the
    /// lock or was refused it. To the other owner, such a long wait looks like a deadlock.
    fn report_expiry(&mut self, name: &Name, owner: &Owner, out: &mut Outcomes) {
        self.activity.count(|counters| counters.lock_expirations += 1);
        let waiting = self
            .queue_of(name)
            .take(EXAMINED_WAITS_MAX)
            .find(|(_, wait)| !wait.standby && wait.owner != *owner);
        let waiting = waiting.map(|(_, wait)| &wait.owner);
        let refused = self.refused.borrow_mut().remove(name).filter(|other| other != owner);
        if let Some(other) = waiting.or(refused.as_ref()) {
            let name = name.escape_ascii();
            out.push(Outcome::Notice(format!(
                "DEADLOCK DETECTED: lease of {owner} on {name} expired with {other} waiting or refused; released"
            )));
        }
    }

    fn next_token(&mut self) -> u64 {
        let increment = u64::from(!self.bug.is(Bug::TokenReused));
        let token = self.token.change(&0, |token| {
            *token += increment;
            (*token).max(1)
        });
        token.expect("the row always exists")
    }

    /// Adds a holder and returns its token. If the owner holds the lock already, then the new token
    /// and mode replace the old ones.
    fn hold(&mut self, ctx: &Ctx, name: &Name, mut hold: Hold, standing: Standing) -> u64 {
        let may_hold =
            standing.may_hold(hold.terms.mode, ctx.level, self.bug) || self.bug.is(Bug::TokenReused);
        assert!(may_hold, "the mode of a lock limits its holders");
        let Standing { mut counts, own, .. } = standing;
        if let Some((key, _)) = own {
            let before = self.remove_hold(&key);
            counts.holds -= 1;
            hold.deadline = hold.deadline.max(before.deadline);
            let notify = hold.terms.notify.or(before.terms.notify);
            let ttl = hold.owner.stored_ttl(ctx, hold.ttl().max(before.ttl()));
            hold.terms = Arc::new(Terms { notify, ttl, ..*hold.terms });
        }
        let token = self.next_token();
        let keeps_earlier = !self.holds.is_empty() && !self.bug.is(Bug::GrantTimesForgotten);
        self.token_times.note(ctx, token, keeps_earlier);
        self.refused.get_mut().remove(name);
        self.insert_hold((name.clone(), token), hold, counts);
        token
    }

    fn note_refusal(&self, name: &Name, owner: Owner) {
        let mut refused = self.refused.borrow_mut();
        if refused.len() >= REFUSAL_HINTS_MAX {
            refused.clear();
        }
        if self.counts(name).holds > 0 {
            refused.insert(name.clone(), owner);
        }
    }

    fn standing(&self, owner: &Owner, name: &Name) -> Standing {
        let first = self.holds_of(name).next();
        let counts = self.counts_with(name, || first.is_some());
        // Most locks have at most one holder. It is found without the index of owners.
        let own = match first {
            Some((_, hold)) if hold.owner == *owner => first,
            _ if counts.holds > 1 => {
                let key = self.index.holds_by_owner.find(owner, name);
                key.map(|key| (key, self.holds.get(key).expect("every index entry has a row")))
            }
            _ => None,
        };
        let own = own.map(|(key, hold)| (key.clone(), hold.clone()));
        Standing { counts, own, mode: first.map(|(_, hold)| hold.terms.mode) }
    }

    fn counts(&self, name: &Name) -> LockCounts {
        self.counts_with(name, || self.holds_of(name).next().is_some())
    }

    /// The index counts only the locks with several rows.
    fn counts_with(&self, name: &Name, is_held: impl FnOnce() -> bool) -> LockCounts {
        self.index.counts.get(name).copied().unwrap_or_else(|| match is_held() {
            true => LockCounts { holds: 1, waits: 0 },
            false => LockCounts { holds: 0, waits: self.queue_of(name).take(1).count() },
        })
    }

    fn holds_of(&self, name: &Name) -> impl Iterator<Item = (&Key, &Hold)> {
        self.holds.range((name.clone(), 0)..).take_while(move |(key, _)| key.0 == *name)
    }

    fn queue_of(&self, name: &Name) -> impl Iterator<Item = (&Key, &LockWait)> {
        self.waits.range((name.clone(), 0)..).take_while(move |(key, _)| key.0 == *name)
    }

    fn find_hold(&self, owner: &Owner, name: &Name) -> Option<(Key, Hold)> {
        self.standing(owner, name).own
    }

    fn find_wait(&self, owner: &Owner, name: &Name) -> Option<Key> {
        self.index.waits_by_owner.find(owner, name).cloned()
    }

    /// Applies a LOCK or RENEW of a holder, which then knows of its lock. `notify` gets a message
    /// if the lock is lost.
    fn renew_hold(&mut self, key: &Key, deadline: u64, ttl: Option<NonZeroU64>, notify: Option<ConnId>) {
        let keeps_request = self.bug.is(Bug::RepeatedWaitWithdrawn);
        self.extend(key, deadline, |terms| Terms {
            notify,
            ttl,
            request: terms.request.filter(|_| keeps_request),
            ..terms
        });
    }

    /// Changes the lease and the terms of a holder.
    fn extend(&mut self, key: &Key, deadline: u64, change: impl FnOnce(Terms) -> Terms) {
        let hold = self.holds.get(key).expect("the caller has seen the holder");
        let before = hold.deadline;
        let terms = self.index.replace_terms(&hold.terms, change(*hold.terms));
        self.holds.change(key, |hold| {
            hold.deadline = deadline;
            hold.terms = terms;
        });
        self.index.change_deadline(key, before, deadline);
    }

    /// Removes a holder that loses the lock, and sends the holder a message if it has requested
    /// this with NOTIFY.
    fn lose_hold(&mut self, key: &Key, out: &mut Outcomes) -> Hold {
        let hold = self.remove_hold(key);
        if let Some(to) = hold.terms.notify.filter(|_| !self.bug.is(Bug::LostLockUnreported)) {
            let lost = LostLock { name: key.0.to_bytes(), token: key.1 };
            out.push(Outcome::Push { to, push: Push::Lost(lost) });
        }
        hold
    }

    /// `before` has the present numbers of the lock.
    fn insert_hold(&mut self, key: Key, mut hold: Hold, before: LockCounts) {
        self.index.change_counts(&key.0, before, LockCounts { holds: before.holds + 1, ..before });
        self.note_change(&key.0);
        self.index.add_hold(&key, &mut hold);
        self.holds.insert(key, hold);
    }

    fn remove_hold(&mut self, key: &Key) -> Hold {
        let before = self.counts_with(&key.0, || true);
        self.index.change_counts(&key.0, before, LockCounts { holds: before.holds - 1, ..before });
        if !self.bug.is(Bug::ReleaseWakesNoReader) {
            self.note_change(&key.0);
        }
        let hold = self.holds.remove(key).expect("the caller has seen it");
        self.index.remove_hold(key, &hold);
        hold
    }

    fn insert_wait(&mut self, key: Key, wait: LockWait) {
        let before = self.counts(&key.0);
        self.index.change_counts(&key.0, before, LockCounts { waits: before.waits + 1, ..before });
        self.index.add_wait(&key, &wait);
        self.waits.insert(key, wait);
    }

    fn remove_wait(&mut self, key: &Key) -> LockWait {
        let before = self.counts_with(&key.0, || false);
        self.index.change_counts(&key.0, before, LockCounts { waits: before.waits - 1, ..before });
        let wait = self.waits.remove(key).expect("the caller has seen it");
        self.index.remove_wait(key, &wait);
        wait
    }

    /// Moves all data to `deferred`, which frees the memory in slices. Freeing it at once
    /// would block the engine.
    pub fn discard(mut self, deferred: &mut DeferredDrop) {
        self.discard_tables(deferred);
        self.index.discard(deferred);
    }

    /// Computes the index again from the tables. Tests compare the result with `self.index`.
    #[cfg(test)]
    fn rebuilt(&self) -> Index {
        let mut index = Index::default();
        for (key, hold) in self.holds.iter() {
            index.add_hold(key, &mut hold.clone());
            index.counts.entry(key.0.clone()).or_default().holds += 1;
        }
        for (key, wait) in self.waits.iter() {
            index.add_wait(key, wait);
            index.counts.entry(key.0.clone()).or_default().waits += 1;
        }
        index.locks = index.counts.len();
        index.counts.retain(|_, counts| counts.holds + counts.waits > 1);
        index
    }
}

impl Part for Locks {
    fn list_items(&self, items: &mut Vec<Listed>) {
        for ((name, token), hold) in self.holds.iter() {
            let (owner, holder) = match &hold.owner {
                Owner::Named(owner) => (Some(owner.to_bytes()), None),
                Owner::Conn(conn) => (None, Some(**conn)),
            };
            let lifetime = Lifetime { deadline: Some(hold.deadline), holder, leased_until: None };
            items.push((Item::Lock { name: name.to_bytes(), token: *token, owner }, lifetime));
        }
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            TableId::LockHolds => take_row(input).map(|(key, hold): (Key, _)| {
                // Rows come in order, so most names need no search.
                let is_new = self.holds.range(..).next_back().is_none_or(|(last, _)| last.0 < key.0);
                let before = if is_new { self.counts_with(&key.0, || false) } else { self.counts(&key.0) };
                self.insert_hold(key, hold, before);
            }),
            TableId::LockWaits => take_row(input).map(|(key, wait)| self.insert_wait(key, wait)),
            _ => self.load_unindexed(table, input),
        }
    }

    fn has_counters(&self) -> bool {
        self.token.contains(&0)
    }
}

fn too_many_locks() -> Reply {
    // The error code is not BUSY, because BUSY tells the client that its command was not written to
    // the log. This command was.
    Reply::error(Code::Err, format!("{LOCKS_MAX} locks are held or awaited; release some"))
}

#[cfg(test)]
mod tests;
