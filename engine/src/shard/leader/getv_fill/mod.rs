//! GETV FILL: one client computes a missing key, and the others wait.
//!
//! The first client that asks for a missing key becomes its *filler*: it must compute the value and
//! write it. The leader of the shard keeps the filler of each key, its deadline, and the waiting
//! clients. If another node becomes leader, this state is lost, and the waiting requests are sent
//! to the new leader.
//!
//! ```text
//!            miss                   key written
//!   no entry ────▶ client 1 fills ─────────────▶ no entry; all waiters get the value
//!                    │        ▲
//!                    └────────┘ deadline, closed connection or failed link:
//!                               the first waiter becomes the filler
//! ```
//!
//! Invariants:
//! - A key has one filler at a time. The next client becomes the filler only when the present
//!   filler has used up the time that it requested or has sent CANCEL FILL, when the SET with its
//!   ticket (`tickets.rs`) has stored nothing, when its connection has closed, or when the link to
//!   its node is down.
//! - After two failures in a row (CANCEL FILL FAILED), all requests that wait with TICKET get an
//!   error. Otherwise the last of n clients would learn of the fault only after n computations.
//! - If a node sends a request again, the request keeps its role (filler or waiter), unless the
//!   link to the node was down in between.
//! - Before a leader makes a client the filler, it makes sure that it still leads: by its lease, or
//!   by asking the other replicas. So a former leader cannot create a second filler.
//! - If too many requests wait, further ones are rejected with -BUSY. They do not become fillers,
//!   because then several clients would compute the same value, which GETV FILL must prevent.
//!
//! If a link fails only for a moment, the old filler may still compute the value while the leader
//! makes another client the filler. The leader accepts this, because it cannot see whether the node
//! of the old filler has failed. If it has, the waiting clients should not have to wait until the
//! deadline.
//!
//! The waiting clients get a value that was written while they waited. So their reads are
//! linearizable even if this node has lost leadership since.

mod tickets;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{FILL_WAITERS_MAX, FILLS_MAX};
use quorate_protocol::long_keys;
use quorate_protocol::op::{FillV, Op, Set, When};
use quorate_protocol::peer::{Response, SharedWork, Work};
use quorate_protocol::reply::{Code, Reply};

use super::invalidation::Invalidations;
use super::reads::Reads;
use super::request::{ConnKey, Read, RequestKey};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard::applied_state::AppliedState;
use crate::shard::output::PendingOutput;
use crate::state::command_batch::Logged;
use crate::state::outcome::Requester;
use tickets::Tickets;

/// One tick replaces at most this many fillers that have missed their deadline, to stay short.
const NEW_FILLERS_PER_TICK: usize = 1024;
/// The limit for `EarlierFillers::late`.
const LATE_FILLERS_MAX: usize = 16;

/// What the leader lends to `Fills`, so that it can give a client its turn.
pub(super) struct Turn<'a> {
    pub now: u64,
    pub leader_lease_until: u64,
    pub applied: &'a AppliedState,
    pub invalidations: &'a Invalidations,
    pub reads: &'a mut Reads,
    pub output: &'a mut PendingOutput,
}

/// The sender of a GETV FILL request for a missing key.
#[derive(Debug, Clone, Copy)]
struct Caller {
    requester: Requester,
    attempt: u32,
    /// The time that the client requests to compute and write the value.
    time_us: u64,
    wants_ticket: bool,
}

impl Caller {
    fn conn(&self) -> ConnKey {
        self.requester.conn.into()
    }

    fn is_same_request(&self, other: &Self) -> bool {
        RequestKey::from(&self.requester) == RequestKey::from(&other.requester)
    }
}

/// A missing key whose value a client is computing.
#[derive(Debug)]
struct Fill {
    filler: Caller,
    /// After this time, the first waiting client must compute the value instead.
    deadline: u64,
    waiters: VecDeque<Caller>,
    /// The ticket that the filler has got.
    ticket: Option<u64>,
    /// The SET with this ticket, which ends the filler's turn when it is applied.
    last_set: Option<RequestKey>,
    earlier: EarlierFillers,
}

/// What has become of the earlier fillers of a key.
#[derive(Debug, Default)]
struct EarlierFillers {
    /// True if the last computation that has ended was a failure, of which no waiter has learned.
    has_failed: bool,
    /// The fillers that have missed their deadline. Their failures still count.
    late: Vec<ConnKey>,
}

#[derive(Debug, PartialEq, Eq)]
enum FillRole {
    Filler,
    FillWaiter,
    Busy,
}

#[derive(Debug, Default)]
pub(in crate::shard) struct Fills {
    keys: BTreeMap<Bytes, Fill>,
    /// The missing keys, sorted by the time at which the filler must have written the value.
    deadlines: BTreeSet<(u64, Bytes)>,
    /// For each connection, the missing keys that its client is computing or waits for.
    conns: BTreeMap<ConnKey, BTreeSet<Bytes>>,
    waiting: usize,
    /// What `keys` count toward `FILLS_MAX`.
    key_units: usize,
    tickets: Tickets,
    bug: ActiveBug,
    /// The number of waiting requests that were examined to remove closed connections. A test
    /// checks that each one is examined only once.
    #[cfg(test)]
    examined: usize,
}

impl Fills {
    pub(super) fn new(bug: ActiveBug) -> Self {
        Self { bug, ..Self::default() }
    }

    /// Returns the number of keys that are being filled, and the number of their waiters.
    pub(in crate::shard) fn counts(&self) -> [usize; 2] {
        [self.keys.len(), self.waiting]
    }

    /// Returns true if a write of the key would end a fill or revoke a ticket.
    pub(super) fn knows(&self, key: &Bytes) -> bool {
        self.keys.contains_key(key) || self.tickets.has(key)
    }

    /// If the read is a GETV FILL for a missing key, responds to it and returns true.
    pub(super) fn take_if_missing(&mut self, read: &Read, turn: &mut Turn<'_>) -> bool {
        let Work::Op(op @ (Op::FillV(FillV { key, ms }) | Op::FillWithTicket(FillV { key, ms }))) =
            &*read.work
        else {
            return false;
        };
        if exists(key, turn.applied) {
            return false;
        }
        let (time_us, wants_ticket) = (ms.saturating_mul(1000), matches!(op, Op::FillWithTicket(_)));
        let caller = Caller { requester: read.requester, attempt: read.attempt, time_us, wants_ticket };
        match self.assign_role(turn.now, key, caller) {
            _ if self.bug.is(Bug::AllClientsFill) => self.send_filler_role(key, &caller, turn),
            FillRole::Filler => self.send_filler_role(key, &caller, turn),
            FillRole::FillWaiter => turn.output.answer(&read.requester, Response::Waits, None),
            FillRole::Busy => {
                let busy = Reply::error(Code::Busy, "too many GETV FILL requests are waiting; retry later");
                turn.output.reject(&read.requester, read.attempt, Response::Reply(busy));
            }
        }
        true
    }

    fn send_filler_role(&mut self, key: &Bytes, caller: &Caller, turn: &mut Turn<'_>) {
        let mut lead = 1;
        if caller.wants_ticket {
            let is_open = turn.invalidations.is_open(key) || self.bug.is(Bug::TicketOvertakesWrite);
            lead = self.tickets.issue(key, turn.applied, !is_open);
            if let Some(fill) = self.keys.get_mut(key) {
                fill.ticket = Some(lead);
            }
        }
        let reply = Reply::Array([Reply::Nil, Reply::Int(0), Reply::int(lead)].into());
        turn.output.answer(&caller.requester, Response::Reply(reply), None);
    }

    /// Called when a write gets its place in the order of the log. Checks its ticket, if it has
    /// one, and revokes the tickets of the keys that it may change.
    pub(super) fn check_write(&mut self, write: &mut Logged<SharedWork>) {
        if let Some(Op::Set(Set { key, when: When::Ticket(ticket), .. })) = write.work.op() {
            if let Some(fill) = self.keys.get_mut(key).filter(|fill| fill.ticket == Some(*ticket)) {
                fill.last_set = Some(RequestKey::from(&write.requester));
            }
            // A refused SET revokes nothing. Late fillers could refuse each other forever.
            let is_valid = self.tickets.is_valid(key, *ticket);
            if is_valid {
                self.tickets.revoke(key);
            }
            write.work.change(|work| match work {
                Work::Op(Op::Set(set)) if is_valid => set.when = When::Absent,
                Work::Op(Op::Set(set)) => set.value = Bytes::new(),
                _ => {}
            });
        } else if !self.tickets.is_empty() && !self.bug.is(Bug::TicketSurvivesDelete) {
            if write.work.summary().writes_all {
                self.tickets.revoke_all();
            }
            for key in write.work.writes().iter() {
                self.tickets.revoke(key);
            }
        }
    }

    /// Called when a write of these keys is applied.
    pub(super) fn keys_written(&mut self, writer: &Requester, keys: &[Bytes], turn: &mut Turn<'_>) {
        for key in keys {
            let Some(fill) = self.keys.get_mut(key) else { continue };
            if exists(key, turn.applied) {
                let reply = turn.applied.state.read(turn.applied.time_ms, &Work::Op(Op::GetV(key.clone())));
                for waiter in self.end(key) {
                    turn.output.answer(&waiter.requester, Response::Reply(reply.clone()), None);
                }
            } else if fill.last_set == Some(RequestKey::from(writer)) {
                fill.earlier.has_failed = false;
                self.hand_over(key, turn);
            }
        }
    }

    /// Handles CANCEL FILL.
    pub(super) fn give_up(&mut self, key: &Bytes, conn: ConnKey, has_failed: bool, turn: &mut Turn<'_>) {
        let Some(fill) = self.keys.get_mut(key) else { return };
        let is_filler = fill.filler.conn() == conn;
        if !is_filler {
            let Some(at) = fill.earlier.late.iter().position(|late| *late == conn) else { return };
            fill.earlier.late.remove(at);
        }
        if has_failed {
            let is_second = fill.earlier.has_failed;
            fill.earlier.has_failed = !is_second;
            if is_second {
                self.fail_waiters(key, turn.output);
            }
        }
        if is_filler {
            self.hand_over(key, turn);
        }
    }

    /// Ends the waits with TICKET. The other clients do not know the error, and go on in turns.
    fn fail_waiters(&mut self, key: &Bytes, output: &mut PendingOutput) {
        let Some(fill) = self.keys.get_mut(key) else { return };
        let (failed, others): (VecDeque<_>, _) = fill.waiters.drain(..).partition(|it| it.wants_ticket);
        fill.waiters = others;
        let remaining: BTreeSet<ConnKey> =
            fill.waiters.iter().chain([&fill.filler]).map(Caller::conn).collect();
        self.waiting -= failed.len();
        let text =
            "the value could not be computed: two other clients have tried it and failed; see their errors";
        for waiter in failed {
            if !remaining.contains(&waiter.conn()) {
                self.unlist(waiter.conn(), key);
            }
            output.answer(&waiter.requester, Response::Reply(Reply::error(Code::Err, text)), None);
        }
    }

    /// Replaces some of the fillers that have missed their deadline.
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..NEW_FILLERS_PER_TICK {
            let Some(key) = self.overdue(turn.now) else { return };
            if let Some(fill) = self.keys.get_mut(&key)
                && fill.earlier.late.len() < LATE_FILLERS_MAX
            {
                fill.earlier.late.push(fill.filler.conn());
            }
            self.hand_over(&key, turn);
        }
    }

    /// Replaces the filler of a key by the first waiter. Without a leader lease, another node may
    /// be leader now, and the key may have a value there. So all waiters then become new reads,
    /// which are answered only after other replicas have confirmed that this node still leads.
    pub(super) fn hand_over(&mut self, key: &Bytes, turn: &mut Turn<'_>) {
        if turn.now >= turn.leader_lease_until {
            for Caller { requester, attempt, time_us, wants_ticket } in self.end(key) {
                let fill = FillV { key: key.clone(), ms: time_us / 1000 };
                let work = Work::Op(if wants_ticket { Op::FillWithTicket(fill) } else { Op::FillV(fill) });
                turn.reads.push(Read { requester, attempt, lease_claim: None, work: work.into(), loads: 0 });
            }
        } else if let Some(next) = self.replace_filler(turn.now, key) {
            self.send_filler_role(key, &next, turn);
        }
    }

    pub(super) fn redirect_all(self, output: &mut PendingOutput) {
        for waiter in self.keys.into_values().flat_map(|fill| fill.waiters) {
            output.reject(&waiter.requester, waiter.attempt, Response::Moved);
        }
    }

    fn assign_role(&mut self, now: u64, key: &Bytes, caller: Caller) -> FillRole {
        let Some(fill) = self.keys.get_mut(key) else {
            if self.key_units >= FILLS_MAX {
                return FillRole::Busy;
            }
            self.set_filler(now, key.clone(), caller, VecDeque::new(), EarlierFillers::default());
            return FillRole::Filler;
        };
        if fill.filler.is_same_request(&caller) {
            return FillRole::Filler;
        }
        if let Some(waiter) = fill.waiters.iter_mut().find(|waiter| waiter.is_same_request(&caller)) {
            waiter.attempt = caller.attempt;
            return FillRole::FillWaiter;
        }
        if fill.waiters.len() >= FILL_WAITERS_MAX || self.waiting >= FILLS_MAX {
            return FillRole::Busy;
        }
        fill.waiters.push_back(caller);
        self.waiting += 1;
        self.conns.entry(caller.conn()).or_default().insert(key.clone());
        FillRole::FillWaiter
    }

    fn set_filler(
        &mut self,
        now: u64,
        key: Bytes,
        filler: Caller,
        waiters: VecDeque<Caller>,
        earlier: EarlierFillers,
    ) {
        let deadline = now.saturating_add(filler.time_us);
        self.deadlines.insert((deadline, key.clone()));
        self.conns.entry(filler.conn()).or_default().insert(key.clone());
        self.key_units += long_keys::units(&key);
        self.keys.insert(key, Fill { filler, deadline, waiters, ticket: None, last_set: None, earlier });
    }

    /// Removes a key, because it has a value now, or because another client must compute it.
    /// Returns the clients that wait for its value.
    fn end(&mut self, key: &Bytes) -> VecDeque<Caller> {
        let Some(fill) = self.keys.remove(key) else { return VecDeque::new() };
        self.deadlines.remove(&(fill.deadline, key.clone()));
        self.key_units -= long_keys::units(key);
        self.waiting -= fill.waiters.len();
        for caller in fill.waiters.iter().chain([&fill.filler]) {
            self.unlist(caller.conn(), key);
        }
        fill.waiters
    }

    /// Notes that a connection neither computes a key nor waits for it.
    fn unlist(&mut self, conn: ConnKey, key: &Bytes) {
        if let Some(keys) = self.conns.get_mut(&conn) {
            keys.remove(key);
            if keys.is_empty() {
                self.conns.remove(&conn);
            }
        }
    }

    /// Makes the first waiter the filler, and returns it. Without a waiter, removes the key.
    fn replace_filler(&mut self, now: u64, key: &Bytes) -> Option<Caller> {
        let earlier = core::mem::take(&mut self.keys.get_mut(key)?.earlier);
        let mut waiters = self.end(key);
        let next = waiters.pop_front()?;
        self.waiting += waiters.len();
        for waiter in &waiters {
            self.conns.entry(waiter.conn()).or_default().insert(key.clone());
        }
        self.set_filler(now, key.clone(), next, waiters, earlier);
        Some(next)
    }

    /// Returns a missing key whose value was not written before the deadline, if there is one.
    fn overdue(&self, now: u64) -> Option<Bytes> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= now).map(|(_, key)| key.clone())
    }

    /// Removes a request if it waits.
    pub(super) fn cancel(&mut self, request: RequestKey) -> Option<Requester> {
        let keys = self.conns.get_mut(&request.conn)?;
        let is_cancelled = |waiter: &Caller| RequestKey::from(&waiter.requester) == request;
        let find =
            |key: &Bytes| Some((self.keys.get(key)?.waiters.iter().position(is_cancelled)?, key.clone()));
        let (at, key) = keys.iter().find_map(find)?;
        let fill = self.keys.get_mut(&key)?;
        let waiter = fill.waiters.remove(at)?;
        self.waiting -= 1;
        if fill.waiters.iter().chain([&fill.filler]).all(|other| other.conn() != request.conn) {
            keys.remove(&key);
        }
        if keys.is_empty() {
            self.conns.remove(&request.conn);
        }
        Some(waiter.requester)
    }

    /// Removes a closed connection. Returns the keys that need a new filler.
    pub(super) fn close(&mut self, conn: ConnKey) -> Vec<Bytes> {
        let keys = self.conns.remove(&conn).unwrap_or_default();
        self.remove_closed(keys, |other| other == conn)
    }

    /// Removes all connections of a node whose link is down. If the node still runs, it sends the
    /// requests of its waiting clients again. Returns the keys that need a new filler.
    pub(super) fn close_node(&mut self, node: NodeId) -> Vec<Bytes> {
        let conns: Vec<ConnKey> = self.conns.range(ConnKey::all_of(node)).map(|(conn, _)| *conn).collect();
        // Several waiters on the node may wait for the same key. A set contains the key only once,
        // so its list of waiters is searched only once.
        let keys: BTreeSet<Bytes> =
            conns.iter().filter_map(|conn| self.conns.remove(conn)).flatten().collect();
        self.remove_closed(keys, |conn| conn.node == node)
    }

    /// Removes the clients with closed connections from those that wait for `keys`. Returns the
    /// keys whose value such a client was computing.
    fn remove_closed(&mut self, keys: BTreeSet<Bytes>, is_closed: impl Fn(ConnKey) -> bool) -> Vec<Bytes> {
        let mut filled_here = Vec::new();
        for key in keys {
            let Some(fill) = self.keys.get_mut(&key) else { continue };
            let before = fill.waiters.len();
            #[cfg(test)]
            {
                self.examined += before;
            }
            fill.waiters.retain(|waiter| !is_closed(waiter.conn()));
            self.waiting -= before - fill.waiters.len();
            if is_closed(fill.filler.conn()) {
                filled_here.push(key);
            }
        }
        filled_here
    }
}

fn exists(key: &Bytes, applied: &AppliedState) -> bool {
    applied.state.keys.version_and_deadline(key, applied.time_ms).0 > 0
}

#[cfg(test)]
mod tests;
