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
//!   filler has used up the time that it requested or has sent CANCEL FILL, when its connection has
//!   closed, or when the link to its node is down.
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

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{FILL_WAITERS_MAX, FILLS_MAX};
use quorate_protocol::long_keys;
use quorate_protocol::op::{FillV, Op};
use quorate_protocol::peer::{Response, Work};
use quorate_protocol::reply::{Code, Reply};

use super::context::Context;
use super::reads::Reads;
use super::request::{ConnKey, Read, RequestKey};
use crate::deliberate_bugs::Bug;
use crate::shard::applied_state::AppliedState;
use crate::shard::output::PendingOutput;
use crate::state::outcome::Requester;

/// The sender of a GETV FILL request for a missing key.
#[derive(Debug, Clone, Copy)]
struct Caller {
    requester: Requester,
    attempt: u32,
    /// The time that the client requests to compute and write the value.
    time_us: u64,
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
    /// The number of waiting requests that were examined to remove closed connections. A test
    /// checks that each one is examined only once.
    #[cfg(test)]
    examined: usize,
}

impl Fills {
    /// Returns the number of keys that are being filled, and the number of their waiters.
    pub(in crate::shard) fn counts(&self) -> [usize; 2] {
        [self.keys.len(), self.waiting]
    }

    /// If the read is a GETV FILL for a missing key, responds to it and returns true.
    pub(super) fn take_if_missing(&mut self, cx: &mut Context<'_>, read: &Read) -> bool {
        let Work::Op(Op::FillV(FillV { key, ms })) = &*read.work else { return false };
        if exists(key, cx.applied) {
            return false;
        }
        let caller =
            Caller { requester: read.requester, attempt: read.attempt, time_us: ms.saturating_mul(1000) };
        match self.assign_role(cx.now, key, caller) {
            _ if cx.config.bug.is(Bug::AllClientsFill) => send_filler_role(&caller, cx.output),
            FillRole::Filler => send_filler_role(&caller, cx.output),
            FillRole::FillWaiter => cx.output.answer(&read.requester, Response::Waits, None),
            FillRole::Busy => {
                let busy = Reply::error(Code::Busy, "too many GETV FILL requests are waiting; retry later");
                cx.output.reject(&read.requester, read.attempt, Response::Reply(busy));
            }
        }
        true
    }

    /// Called when a write of these keys is applied.
    pub(super) fn answer_waiters(
        &mut self,
        keys: &[Bytes],
        applied: &AppliedState,
        output: &mut PendingOutput,
    ) {
        for key in keys {
            if !self.keys.contains_key(key) || !exists(key, applied) {
                continue;
            }
            let reply = applied.state.read(applied.time_ms, &Work::Op(Op::GetV(key.clone())));
            for waiter in self.end(key) {
                output.answer(&waiter.requester, Response::Reply(reply.clone()), None);
            }
        }
    }

    /// Replaces the filler of a key by the first waiter. Without a leader lease, another node may
    /// be leader now, and the key may have a value there. So all waiters then become new reads,
    /// which are answered only after other replicas have confirmed that this node still leads.
    pub(super) fn hand_over(
        &mut self,
        now: u64,
        leader_lease_until: u64,
        key: &Bytes,
        reads: &mut Reads,
        output: &mut PendingOutput,
    ) {
        if now >= leader_lease_until {
            for Caller { requester, attempt, time_us } in self.end(key) {
                let work = Work::Op(Op::FillV(FillV { key: key.clone(), ms: time_us / 1000 }));
                reads.push(Read { requester, attempt, lease_claim: None, work: work.into(), loads: 0 });
            }
        } else if let Some(next) = self.replace_filler(now, key) {
            send_filler_role(&next, output);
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
            self.set_filler(now, key.clone(), caller, VecDeque::new());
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

    fn set_filler(&mut self, now: u64, key: Bytes, filler: Caller, waiters: VecDeque<Caller>) {
        let deadline = now.saturating_add(filler.time_us);
        self.deadlines.insert((deadline, key.clone()));
        self.conns.entry(filler.conn()).or_default().insert(key.clone());
        self.key_units += long_keys::units(&key);
        self.keys.insert(key, Fill { filler, deadline, waiters });
    }

    /// Removes a key, because it has a value now, or because another client must compute it.
    /// Returns the clients that wait for its value.
    fn end(&mut self, key: &Bytes) -> VecDeque<Caller> {
        let Some(fill) = self.keys.remove(key) else { return VecDeque::new() };
        self.deadlines.remove(&(fill.deadline, key.clone()));
        self.key_units -= long_keys::units(key);
        self.waiting -= fill.waiters.len();
        for caller in fill.waiters.iter().chain([&fill.filler]) {
            if let Some(keys) = self.conns.get_mut(&caller.conn()) {
                keys.remove(key);
                if keys.is_empty() {
                    self.conns.remove(&caller.conn());
                }
            }
        }
        fill.waiters
    }

    /// Makes the first waiter the filler, and returns it. Without a waiter, removes the key.
    fn replace_filler(&mut self, now: u64, key: &Bytes) -> Option<Caller> {
        let mut waiters = self.end(key);
        let next = waiters.pop_front()?;
        self.waiting += waiters.len();
        for waiter in &waiters {
            self.conns.entry(waiter.conn()).or_default().insert(key.clone());
        }
        self.set_filler(now, key.clone(), next, waiters);
        Some(next)
    }

    /// Returns a missing key whose value was not written before the deadline, if there is one.
    pub(super) fn overdue(&self, now: u64) -> Option<Bytes> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= now).map(|(_, key)| key.clone())
    }

    pub(super) fn is_filler(&self, key: &Bytes, conn: ConnKey) -> bool {
        self.keys.get(key).is_some_and(|fill| fill.filler.conn() == conn)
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

fn send_filler_role(caller: &Caller, output: &mut PendingOutput) {
    let reply = Reply::Array([Reply::Nil, Reply::Int(0), Reply::Int(1)].into());
    output.answer(&caller.requester, Response::Reply(reply), None);
}

#[cfg(test)]
mod tests {
    use quorate_protocol::id::ConnId;

    use super::*;

    fn caller(conn: u64, request: u64) -> Caller {
        let conn = ConnId { node: NodeId(1 + conn % 2), conn_number: conn, ..ConnId::default() };
        Caller { requester: Requester { conn, request, client: None }, attempt: 1, time_us: 100 }
    }

    #[test]
    fn a_key_has_one_filler_at_a_time() {
        let (mut fills, key) = (Fills::default(), Bytes::from_static(b"k"));
        assert_eq!(fills.assign_role(10, &key, caller(1, 1)), FillRole::Filler);
        assert_eq!(fills.assign_role(11, &key, caller(2, 1)), FillRole::FillWaiter);
        assert_eq!(
            fills.assign_role(11, &key, caller(1, 1)),
            FillRole::Filler,
            "a retried request stays the filler"
        );
        assert_eq!(
            fills.assign_role(12, &key, caller(2, 1)),
            FillRole::FillWaiter,
            "a retried request waits once"
        );
        assert_eq!(
            fills.assign_role(12, &key, caller(1, 2)),
            FillRole::FillWaiter,
            "another request of the same connection"
        );
        assert_eq!(fills.assign_role(13, &key, caller(3, 1)), FillRole::FillWaiter);
        assert_eq!((fills.waiting, fills.overdue(109)), (3, None));
        assert_eq!(fills.overdue(110), Some(key.clone()));
        assert!(fills.replace_filler(110, &key).is_some_and(|next| next.is_same_request(&caller(2, 1))));
        assert_eq!(fills.overdue(209), None);
        assert_eq!(fills.close(caller(2, 1).conn()), core::slice::from_ref(&key), "the filler has gone");
        assert!(fills.replace_filler(120, &key).is_some_and(|next| next.is_same_request(&caller(1, 2))));
        assert!(fills.close(caller(3, 1).conn()).is_empty(), "this connection was only a waiter");
        assert!(fills.replace_filler(300, &key).is_none());
        assert_eq!((fills.waiting, fills.keys.len(), fills.deadlines.len()), (0, 0, 0));
        assert!(fills.conns.is_empty(), "{fills:?}");
    }

    #[test]
    fn a_failed_link_removes_fillers_and_waiters_of_the_node() {
        let (mut fills, key, other) = (Fills::default(), Bytes::from_static(b"k"), Bytes::from_static(b"l"));
        fills.assign_role(10, &key, caller(1, 1));
        fills.assign_role(10, &key, caller(3, 1));
        fills.assign_role(10, &key, caller(2, 1));
        fills.assign_role(10, &other, caller(2, 2));
        fills.assign_role(10, &other, caller(1, 2));
        assert_eq!(fills.close_node(NodeId(2)), core::slice::from_ref(&key));
        assert_eq!(fills.waiting, 1, "the waiter of node 1 remains");
        assert!(
            fills.replace_filler(20, &key).is_some_and(|next| next.is_same_request(&caller(2, 1))),
            "the waiter becomes the filler"
        );
        assert_eq!(
            fills.assign_role(21, &key, caller(1, 1)),
            FillRole::FillWaiter,
            "another client became the filler"
        );
        assert_eq!(fills.end(&key).len(), 1);
        assert!(fills.end(&other).is_empty());
        assert!(fills.conns.is_empty() && fills.deadlines.is_empty() && fills.waiting == 0, "{fills:?}");
    }

    #[test]
    fn a_failed_link_examines_each_waiter_once() {
        let (mut fills, key) = (Fills::default(), Bytes::from_static(b"k"));
        assert_eq!(fills.assign_role(10, &key, caller(0, 1)), FillRole::Filler);
        for n in 1..=FILL_WAITERS_MAX as u64 {
            fills.assign_role(10, &key, caller(2 * n + 1, 1));
        }
        assert!(fills.close_node(NodeId(2)).is_empty());
        assert_eq!((fills.waiting, fills.examined), (0, FILL_WAITERS_MAX), "each waiter is examined once");
    }

    #[test]
    fn requests_above_the_limits_are_rejected() {
        let (mut fills, key) = (Fills::default(), Bytes::from_static(b"k"));
        let assign_role = |fills: &mut Fills, n: usize| fills.assign_role(10, &key, caller(n as u64, 1));
        assert_eq!(assign_role(&mut fills, 0), FillRole::Filler);
        for n in 1..=FILL_WAITERS_MAX {
            assert_eq!(assign_role(&mut fills, n), FillRole::FillWaiter);
        }
        assert_eq!(assign_role(&mut fills, FILL_WAITERS_MAX + 1), FillRole::Busy);
        for n in 1..FILLS_MAX as u64 {
            assert_eq!(
                fills.assign_role(10, &Bytes::from(n.to_le_bytes().to_vec()), caller(9, n)),
                FillRole::Filler
            );
        }
        assert_eq!(fills.assign_role(10, &Bytes::from_static(b"more"), caller(9, 0)), FillRole::Busy);
        assert_eq!(fills.end(&key).len(), FILL_WAITERS_MAX);
        assert_eq!(fills.assign_role(10, &Bytes::from_static(b"more"), caller(9, 0)), FillRole::Filler);
    }
}
