//! Releases the locks of closed connections and ended sessions, and grants released locks to
//! waiting requests.
//!
//! Invariants:
//! - One log entry releases and grants only a limited number of locks. The rest is recorded in
//!   `disconnecting` and `granting`, and later entries continue with it. The connections in
//!   `disconnecting` are closed, so they cannot send new requests meanwhile.
//! - The locks of a connection are released before its waiting requests are withdrawn. If one of
//!   these requests gets a lock for the connection meanwhile, then this lock is released too.
//! - No LOCK is refused because of a release or grant that waits for a later entry (`catch_up`).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{ClientId, ConnId, NodeId, SessionId};
use quorate_protocol::limits::LOCK_HOLDERS_MAX;
use quorate_protocol::op::Op;
use quorate_protocol::peer::CancelledRequest;
use quorate_protocol::reply::Reply;

use super::Locks;
use super::name::Name;
use super::rows::{Hold, Key, LockWait, Owner, owner_of};
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::work_budget::WorkBudget;

/// The cost of releasing a lock or withdrawing a waiting request, in units of `WorkBudget`.
const RELEASE_COST: usize = 2;
/// One call of `grant` gives a lock to at most this many waiting requests, and one call of
/// `close_conn` withdraws at most this many requests. Later log entries continue with the others.
const GRANTS_AT_ONCE: usize = 32;

impl Locks {
    /// Releases the locks of a closed connection and withdraws its waiting requests. One command
    /// does only a limited part of this work; later log entries do the rest.
    pub fn close(&mut self, ctx: &Ctx, conn: ConnId, out: &mut Outcomes) {
        self.close_range(ctx, conn, conn.conn_number, out);
    }

    /// Returns true if later log entries must still release locks of this closed connection.
    #[must_use]
    pub fn is_disconnecting(&self, conn: ConnId) -> bool {
        self.disconnecting.contains(&conn)
    }

    /// Releases the locks of all connections of a node session that has ended, and withdraws their
    /// waiting requests.
    pub fn end_session(&mut self, ctx: &Ctx, node: NodeId, session: SessionId, out: &mut Outcomes) {
        self.close_range(ctx, ConnId { node, session, conn_number: u64::MAX }, 0, out);
    }

    fn close_range(&mut self, ctx: &Ctx, last: ConnId, from: u64, out: &mut Outcomes) {
        if let Some(rest) = self.close_within_budget(ctx, last, from, &mut WorkBudget::of_command(), out) {
            self.disconnecting.insert(last, rest);
        }
    }

    /// Withdraws the waiting requests of a client session that has ended. If such a request got the
    /// lock later, then no client would receive the reply, and the lock would stay held although no
    /// client uses it.
    pub fn end_client(&mut self, ctx: &Ctx, client: ClientId, out: &mut Outcomes) {
        let mut names = BTreeSet::new();
        let requests: Vec<Key> = self.index.waits_by_client.of(&client).cloned().collect();
        for key in requests {
            let wait = self.remove_wait(&key);
            push_reply(out, wait.requester, Reply::Nil);
            names.insert(key.0);
        }
        for name in names {
            self.grant(ctx, &name, out);
        }
    }

    pub(crate) fn is_waiting(&self, requester: &Requester) -> bool {
        self.index.waits_by_request.of(&(requester.conn, requester.request)).next().is_some()
    }

    /// Releases a lock if only the reply to this request says that the owner has it. Returns true
    /// if it has.
    pub(crate) fn take_back(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        name: &Bytes,
        owner: Option<&Bytes>,
        out: &mut Outcomes,
    ) -> bool {
        let Some((key, hold)) = self.find_hold(&owner_of(owner, requester), &Name::from(name)) else {
            return false;
        };
        let is_of_request = hold.requester() == Some(requester.conn)
            && hold.terms.request.is_some_and(|request| request.get() == requester.request);
        if is_of_request {
            self.lose_hold(&key, out);
            self.grant(ctx, &key.0, out);
        }
        is_of_request
    }

    /// Withdraws a cancelled request and returns true, if it waits for a lock.
    pub(crate) fn cancel(&mut self, ctx: &Ctx, cancelled: &CancelledRequest, out: &mut Outcomes) -> bool {
        let requester = |key: &Key| self.waits.get(key).expect("every index entry has a row").requester;
        let key = match &cancelled.client {
            Some(client) => {
                let is_same = |key: &&Key| requester(key).client.is_some_and(|other| other.seq == client.seq);
                self.index.waits_by_client.of(&client.client).find(is_same).cloned()
            }
            None => self.index.waits_by_request.of(&(cancelled.conn, cancelled.request)).next().cloned(),
        };
        let Some(key) = key else { return false };
        push_reply(out, self.remove_wait(&key).requester, Reply::Nil);
        self.grant(ctx, &key.0, out);
        true
    }

    /// Continues to release and grant the locks that earlier log entries have left, because one
    /// entry releases and grants only a limited number.
    pub(super) fn continue_deferred(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        while budget.has_units()
            && let Some((&last, &from)) = self.disconnecting.first()
        {
            match self.close_within_budget(ctx, last, from, budget, out) {
                Some(rest) => _ = self.disconnecting.insert(last, rest),
                None => _ = self.disconnecting.remove(&last),
            }
        }
        while budget.has_units()
            && let Some((name, _)) = self.granting.first()
        {
            let name = name.clone();
            self.granting.remove(&name);
            budget.take(GRANTS_AT_ONCE * RELEASE_COST);
            self.grant(ctx, &name, out);
        }
    }

    /// Called before a command. If it is a LOCK that does not wait, then the releases and grants of
    /// this lock that earlier log entries have left are done first.
    pub fn catch_up(&mut self, ctx: &Ctx, op: &Op, out: &mut Outcomes) {
        match op {
            Op::Lock(op) if op.wait == 0 && self.is_behind(ctx) => {
                self.catch_up_on(ctx, &Name::from(&op.name), out)
            }
            Op::Multi(multi) => {
                for op in &multi.commands.0 {
                    self.catch_up(ctx, op, out);
                }
            }
            _ => {}
        }
    }

    fn is_behind(&self, ctx: &Ctx) -> bool {
        let is_overdue =
            self.index.first_deadline().is_some_and(|(deadline, ..)| is_over(deadline, ctx.time));
        (is_overdue || self.has_deferred_work()) && ctx.level.has(LevelChange::LeftoversIgnored)
    }

    pub(super) fn catch_up_on(&mut self, ctx: &Ctx, name: &Name, out: &mut Outcomes) {
        // A grant may go to another closed connection. The limit suffices to fill any lock.
        for _ in 0..=LOCK_HOLDERS_MAX / GRANTS_AT_ONCE {
            let has_ended = |hold: &Hold| is_over(hold.deadline, ctx.time) || self.is_closed(&hold.owner);
            let ended = self.holds_of(name).filter(|(_, hold)| has_ended(hold));
            let ended: Vec<Key> = ended.map(|(key, _)| key.clone()).collect();
            if self.granting.remove(name).is_none() && ended.is_empty() {
                return;
            }
            for key in &ended {
                let hold = self.lose_hold(key, out);
                if is_over(hold.deadline, ctx.time) {
                    self.report_expiry(name, &hold.owner, out);
                } else {
                    self.activity.count_drop(DropCause::LockDisconnect);
                }
            }
            self.grant(ctx, name, out);
        }
    }

    /// Returns true if the owner is a closed connection whose locks are being released.
    fn is_closed(&self, owner: &Owner) -> bool {
        let Owner::Conn(conn) = owner else { return false };
        self.disconnecting.contains(conn)
            || self.disconnecting.contains(&ConnId { conn_number: u64::MAX, ..**conn })
    }

    /// Returns true if earlier log entries have left locks that later entries must release or
    /// grant.
    pub(super) fn has_deferred_work(&self) -> bool {
        !self.disconnecting.is_empty() || !self.granting.is_empty()
    }

    /// Releases the locks of a range of closed connections, and withdraws their waiting requests.
    /// The range begins with the connection whose `counter` is `from`, and ends with `last`. If
    /// `budget` does not suffice for all of them, returns the `counter` of the connection with
    /// which a later log entry must continue.
    fn close_within_budget(
        &mut self,
        ctx: &Ctx,
        last: ConnId,
        mut from: u64,
        budget: &mut WorkBudget,
        out: &mut Outcomes,
    ) -> Option<u64> {
        loop {
            let first = ConnId { conn_number: from, ..last };
            let owner = self.index.holds_by_owner.first_owner(Owner::of_conn(first)..=Owner::of_conn(last));
            let owner =
                owner.and_then(|owner| if let Owner::Conn(conn) = owner { Some(**conn) } else { None });
            let waiter = self.index.waits_by_conn.first_owner(first..=last).copied();
            let conn = owner.into_iter().chain(waiter).min()?;
            if !self.close_conn(ctx, conn, budget, out) {
                return Some(conn.conn_number);
            }
            from = conn.conn_number.checked_add(1).filter(|next| *next <= last.conn_number)?;
        }
    }

    /// Releases the locks of one closed connection and withdraws its waiting requests. Returns
    /// false if a later log entry must do the rest.
    fn close_conn(&mut self, ctx: &Ctx, conn: ConnId, budget: &mut WorkBudget, out: &mut Outcomes) -> bool {
        let owner = Owner::of_conn(conn);
        let mut names = BTreeSet::new();
        let mut done = true;
        loop {
            let Some(key) = self.index.holds_by_owner.of(&owner).next().cloned() else { break };
            done = budget.take(RELEASE_COST);
            if !done {
                break;
            }
            // `lose_hold` also sends a message that the lock is lost, if the client has requested
            // this (NOTIFY). The client receives it if it has renewed the lock on another
            // connection, which is still open.
            self.lose_hold(&key, out);
            self.take_next_hold(Bug::DisconnectTakesNextHolder, &key);
            self.activity.count_drop(DropCause::LockDisconnect);
            names.insert(key.0);
        }
        // A request is not withdrawn if it has a named owner and belongs to a client session,
        // because the client may retry it on another connection.
        let is_withdrawn = |key: &&Key| {
            let wait = self.waits.get(key).expect("every index entry has a row");
            wait.owner == owner || wait.requester.client.is_none()
        };
        let count = if done { GRANTS_AT_ONCE } else { 0 };
        let requests = self.index.waits_by_conn.of(&conn).filter(is_withdrawn).take(count);
        let requests: Vec<Key> = requests.cloned().collect();
        done &= requests.len() < GRANTS_AT_ONCE;
        for key in requests {
            if !budget.take(RELEASE_COST) {
                done = false;
                break;
            }
            let wait = self.remove_wait(&key);
            push_reply(out, wait.requester, Reply::Nil);
            names.insert(key.0);
        }
        for name in names {
            self.grant(ctx, &name, out);
        }
        done
    }

    /// Grants a lock to the first requests in its queue, until one of them cannot hold it together
    /// with the present holders.
    pub(super) fn grant(&mut self, ctx: &Ctx, name: &Name, out: &mut Outcomes) {
        if let Some(released) = &mut self.deferred_grants {
            released.insert(name.clone());
            return;
        }
        // Otherwise an entry full of UNLOCKs could wake thousands of shared requests.
        let is_paced = self.granting.contains(name) && ctx.level.has(LevelChange::GrantsPaced);
        for _ in 0..if is_paced { 1 } else { GRANTS_AT_ONCE } {
            let Some((key, wait)) = self.queue_of(name).next() else { return };
            let mut standing = self.standing(&wait.owner, name);
            if !standing.may_hold(wait.mode, ctx.level, self.bug) {
                return;
            }
            let key = key.clone();
            let LockWait { owner, requester, mode, ttl, notify, standby, since, .. } = self.remove_wait(&key);
            standing.counts.waits -= 1;
            let request = standing.own.is_none().then_some(requester.request);
            let hold = Hold::new(ctx, owner, requester.conn, ttl, mode, notify, request);
            let token = self.hold(ctx, name, hold, standing);
            let waited_ms = since.filter(|_| !standby).map_or(0, |since| ctx.time.saturating_sub(since));
            self.activity.count(|counters| counters.count_grant(waited_ms));
            push_reply(out, requester, Reply::int(token));
        }
        self.granting.insert(name.clone(), 0);
    }
}
