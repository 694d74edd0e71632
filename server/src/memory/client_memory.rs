//! Limits the memory that all client connections of a node use together.
//!
//! Each connection adds up the memory that it uses (`client/memory.rs`). It may always
//! use `limits::CLIENT_ALLOWANCE` bytes. For more memory, it needs a charge: a part of the common
//! limit that is reserved for this connection. Charges change in large units, so that few requests
//! touch the shared table.
//!
//! If a charge would exceed the limit, the connections that hold memory without need are evicted:
//! they lose their charges and close. `Holder::fault` says which these are. If that would not make
//! enough room, the charge is refused, and the connection reports this to its client.
//!
//! Invariant: the sum of all charges never exceeds the limit. The memory in use can be higher for a
//! moment. A connection first stores the bytes of a read or the replies of an engine turn, and then
//! charges them. An evicted connection frees its memory when its task runs next.
//!
//! Subtlety: a connection that makes progress is not evicted for one that needs as much. Otherwise
//! many large requests would evict each other, and none would be completed.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_protocol::limits::{CLIENT_ALLOWANCE, CLIENT_PATIENCE, CLIENT_STALL};

use super::paused_readers::PausedReaders;
use super::reply_windows::reduce_reply_windows;
pub use super::slow_clients::WaitsFor;
use super::slow_clients::{Backlog, ClientRoom, Dismissal, SlowClients};
use crate::handoff::output_queue::{Output, OutputQueue};
use crate::os::clock;

/// A charge is a multiple of this number of bytes.
const CHARGE_UNIT_BYTES: usize = CLIENT_ALLOWANCE;

/// Why a connection may be evicted. The lowest value is evicted first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// Its client has made no progress for `CLIENT_STALL`.
    Stalled(Reverse<usize>),
    /// Its subscriber is behind with reading, and such subscribers together hold more than the
    /// requester needs. Messages can fill the memory in less time than `CLIENT_STALL`.
    UnreadOutput { progress_us: u64 },
    /// It has had a charge for `CLIENT_PATIENCE` without a break.
    Overdue(Reverse<usize>),
}

/// A connection that has a charge.
#[derive(Debug)]
struct Holder {
    output_queue: Arc<OutputQueue>,
    charged: usize,
    charged_since_us: u64,
    waits_for: WaitsFor,
    /// When the client last made progress, or the connection began to wait for it.
    progress_us: u64,
}

impl Holder {
    fn is_stalled(&self, now: u64) -> bool {
        self.waits_for != WaitsFor::Node && now >= self.progress_us + 1000 * CLIENT_STALL
    }

    /// Returns why this connection may be evicted.
    fn fault(&self, evicts_subscribers: bool, now: u64) -> Option<Fault> {
        if self.is_stalled(now) {
            Some(Fault::Stalled(Reverse(self.charged)))
        } else if self.waits_for == WaitsFor::SubscriberRead && evicts_subscribers {
            Some(Fault::UnreadOutput { progress_us: self.progress_us })
        } else if now >= self.charged_since_us + 1000 * CLIENT_PATIENCE {
            Some(Fault::Overdue(Reverse(self.charged)))
        } else {
            None
        }
    }
}

/// The memory use of all client connections, for metrics and INFO.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryUsage {
    /// The memory that connections have reserved, in bytes. Each connection may use another
    /// `CLIENT_ALLOWANCE` bytes, which are not counted here.
    pub bytes: usize,
    /// The limit of `bytes`.
    pub max: usize,
    /// The number of requests and replies that were refused because the limit was reached.
    pub refused: u64,
    /// The number of connections that were closed because clients or data needed their memory.
    pub disconnected: u64,
}

/// The charges of all connections, by the numbers of the connections.
#[derive(Debug, Default)]
struct Charges {
    usage: MemoryUsage,
    holders: HashMap<u64, Holder>,
    paused: PausedReaders,
    slow: SlowClients,
}

impl Charges {
    /// Changes the charge of a connection to `wanted`. Returns false if there is no room.
    fn set(&mut self, conn: u64, wanted: usize, output_queue: &Arc<OutputQueue>, now: u64) -> bool {
        if wanted == 0 {
            self.remove(conn);
            return true;
        }
        let before = self.holders.get(&conn).map_or(0, |holder| holder.charged);
        let missing = (self.usage.bytes - before + wanted).saturating_sub(self.usage.max);
        if missing > 0 && !self.evict(missing, conn, wanted, now) {
            return false;
        }
        let holder = self.holders.entry(conn).or_insert_with(|| Holder {
            output_queue: Arc::clone(output_queue),
            charged: 0,
            charged_since_us: now,
            waits_for: WaitsFor::Node,
            progress_us: now,
        });
        holder.charged = wanted;
        self.usage.bytes = self.usage.bytes - before + wanted;
        true
    }

    fn remove(&mut self, conn: u64) -> Option<Holder> {
        self.holders.remove(&conn).inspect(|holder| self.usage.bytes -= holder.charged)
    }

    /// Evicts connections that hold `missing` bytes together, for a requester that needs `wanted`
    /// bytes in all. Returns false and evicts none if too few are at fault. A requester that is at
    /// fault itself evicts only those whose turn would come before its own.
    fn evict(&mut self, missing: usize, requester: u64, wanted: usize, now: u64) -> bool {
        let subscribers = self.holders.values().filter(|holder| holder.waits_for == WaitsFor::SubscriberRead);
        let evicts_subscribers = subscribers.map(|holder| holder.charged).sum::<usize>() > wanted;
        let faults = self.holders.iter().filter_map(|(&conn, holder)| {
            let fault = holder.fault(evicts_subscribers, now)?;
            Some((fault, conn, holder.charged))
        });
        let mut faults: Vec<_> = faults.collect();
        faults.sort_unstable();
        let mut freed = 0;
        let last = faults.iter().take_while(|(_, conn, _)| *conn != requester).position(|(.., charged)| {
            freed += charged;
            freed >= missing
        });
        let Some(last) = last else { return false };
        for holder in faults[..=last].iter().filter_map(|(_, conn, _)| self.remove(*conn)) {
            holder.output_queue.add(Output::ReleaseMemory);
            holder.output_queue.wake();
        }
        true
    }
}

/// Counts and limits the memory that all client connections of the node use together. The first
/// `CLIENT_ALLOWANCE` bytes of each connection are not counted.
#[derive(Debug, Default)]
pub struct ClientMemory(Mutex<Charges>);

impl ClientMemory {
    /// Creates the account of a node whose client connections may use `max` bytes together.
    #[must_use]
    pub fn new(max: usize) -> Self {
        let usage = MemoryUsage { max, ..MemoryUsage::default() };
        Self(Mutex::new(Charges { usage, ..Charges::default() }))
    }

    /// The memory of the buffers that wait for clients.
    pub(super) fn slow_bytes(&self) -> usize {
        self.0.lock().slow.bytes()
    }

    /// See `SlowClients::set_room`.
    pub(super) fn set_room(&self, room: ClientRoom, queued_bytes: usize, now_us: u64) -> usize {
        self.0.lock().slow.set_room(room, queued_bytes, now_us)
    }

    /// Returns the present memory use.
    #[must_use]
    pub fn usage(&self) -> MemoryUsage {
        self.0.lock().usage
    }
}

/// Reserves memory for one connection within the limit of all connections (`ClientMemory`).
#[derive(Debug)]
pub struct Account {
    memory: Arc<ClientMemory>,
    conn: u64,
    output_queue: Arc<OutputQueue>,
    /// The last charge. If `ClientMemory` no longer has it, the connection was evicted.
    charged: usize,
    /// True if the client has made progress since the last call of `note_wait`.
    has_progress: bool,
    /// True if `SlowClients` has a backlog of the connection.
    has_backlog: bool,
}

impl Account {
    /// Creates the account of a new connection.
    #[must_use]
    pub fn new(conn: u64, memory: Arc<ClientMemory>, output_queue: Arc<OutputQueue>) -> Self {
        Self { memory, conn, output_queue, charged: 0, has_progress: false, has_backlog: false }
    }

    /// Reserves memory for the connection, which now uses `held` bytes, or releases what it no
    /// longer needs. Returns false and changes nothing if the limit of all connections does not
    /// allow this, or if the connection was evicted and still needs a charge.
    pub fn charge(&mut self, held: usize) -> bool {
        if held <= CLIENT_ALLOWANCE && self.charged == 0 {
            return true;
        }
        let wanted = held.saturating_sub(CLIENT_ALLOWANCE).next_multiple_of(CHARGE_UNIT_BYTES);
        let mut charges = self.memory.0.lock();
        if wanted > 0 && self.is_evicted_from(&charges) {
            return false;
        }
        let is_charged =
            wanted == self.charged || charges.set(self.conn, wanted, &self.output_queue, clock::mono());
        if is_charged {
            self.charged = wanted;
        }
        is_charged
    }

    /// Returns true if the connection may keep its input for a moment, although the node's memory
    /// is critical.
    #[must_use]
    pub fn may_wait_for_memory(&self) -> bool {
        self.memory.0.lock().paused.may_wait(self.conn, clock::mono())
    }

    /// Returns true if the connection uses more than `CLIENT_ALLOWANCE`.
    #[must_use]
    pub fn has_charge(&self) -> bool {
        self.charged > 0
    }

    /// Notes that the client has read output, or has sent input while it had none to read.
    pub fn note_progress(&mut self) {
        self.has_progress = true;
    }

    /// Records the buffers that wait for the client, and what the connection waits for from now on.
    /// Returns a dismissal if the node needs their memory.
    pub fn note_backlog(&mut self, backlog: Backlog) -> Option<Dismissal> {
        let has_progress = self.has_progress;
        self.note_wait(backlog.waits_for);
        self.has_backlog = true;
        let slow = &mut self.memory.0.lock().slow;
        let earlier_bytes = slow.bytes();
        let dismissal = slow.update(self.conn, &self.output_queue, backlog, has_progress, clock::mono());
        reduce_reply_windows(slow.bytes().saturating_sub(earlier_bytes));
        dismissal
    }

    /// Notes that no buffer waits for the client.
    pub fn end_backlog(&mut self) {
        if std::mem::take(&mut self.has_backlog) {
            self.memory.0.lock().slow.remove(self.conn);
        }
    }

    /// Returns true if the connection may add input to its backlog.
    #[must_use]
    pub fn may_read(&self) -> bool {
        !self.has_backlog || self.memory.0.lock().slow.may_read(self.conn, clock::mono())
    }

    /// Notes what the connection waits for from now on.
    fn note_wait(&mut self, waits_for: WaitsFor) {
        let has_progress = std::mem::take(&mut self.has_progress);
        if let Some(holder) = self.memory.0.lock().holders.get_mut(&self.conn)
            && (has_progress || holder.waits_for != waits_for)
        {
            holder.waits_for = waits_for;
            holder.progress_us = clock::mono();
        }
    }

    /// Returns true if another connection has taken the charge of this one.
    #[must_use]
    pub fn is_evicted(&self) -> bool {
        self.is_evicted_from(&self.memory.0.lock())
    }

    fn is_evicted_from(&self, charges: &Charges) -> bool {
        self.charged > 0 && !charges.holders.contains_key(&self.conn)
    }

    /// Returns true, once, if the connection must close because it was evicted. It may stay open if
    /// it needs no charge for the `held` bytes that it uses by now.
    pub fn end_eviction(&mut self, held: usize) -> bool {
        let mut charges = self.memory.0.lock();
        if !self.is_evicted_from(&charges) {
            return false;
        }
        self.charged = 0;
        let must_close = held > CLIENT_ALLOWANCE;
        charges.usage.disconnected += u64::from(must_close);
        must_close
    }

    /// Returns the number of bytes that the connection may use without reserving more.
    #[must_use]
    pub fn covered_bytes(&self) -> usize {
        CLIENT_ALLOWANCE + self.charged
    }

    /// Counts a connection that closes without an eviction, because its memory is needed.
    pub fn note_disconnection(&self) {
        self.memory.0.lock().usage.disconnected += 1;
    }

    /// Counts a refused request or reply. Returns the limit in bytes, for the error message.
    pub fn note_refusal(&self) -> usize {
        let usage = &mut self.memory.0.lock().usage;
        usage.refused += 1;
        usage.max
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.end_backlog();
        if self.has_charge() {
            self.memory.0.lock().remove(self.conn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALL_US: u64 = 1000 * CLIENT_STALL;
    const REQUESTER: u64 = 99;

    /// Returns the connections that are evicted at the time `now` when one wants a charge, or
    /// `None` if it is refused. `holders` fill the memory, and have waited since the time 0.
    fn evicted(holders: &[(usize, WaitsFor)], requester: u64, wanted: usize, now: u64) -> Option<Vec<u64>> {
        let max = holders.iter().map(|(charged, _)| charged).sum();
        let mut charges = ClientMemory::new(max).0.into_inner();
        for (conn, &(charged, waits_for)) in (0..).zip(holders) {
            assert!(charges.set(conn, charged, &Arc::default(), 0));
            charges.holders.get_mut(&conn).unwrap().waits_for = waits_for;
        }
        let is_charged = charges.set(requester, wanted, &Arc::default(), now);
        let conns = 0..holders.len() as u64;
        let evicted: Vec<u64> = conns.filter(|conn| !charges.holders.contains_key(conn)).collect();
        assert!(charges.usage.bytes <= max && (is_charged || evicted.is_empty()));
        is_charged.then_some(evicted)
    }

    #[test]
    fn the_largest_stalled_connections_make_room() {
        let holders = [(2, WaitsFor::ClientInput), (5, WaitsFor::ClientInput), (9, WaitsFor::Node)];
        assert_eq!(evicted(&holders, REQUESTER, 1, STALL_US - 1), None);
        assert_eq!(evicted(&holders, REQUESTER, 1, STALL_US), Some(vec![1]));
        assert_eq!(evicted(&holders, REQUESTER, 7, STALL_US), Some(vec![0, 1]));
        assert_eq!(evicted(&holders, REQUESTER, 8, STALL_US), None, "the node is slow, not the client");
        assert_eq!(evicted(&holders, REQUESTER, 8, 1000 * CLIENT_PATIENCE), Some(vec![0, 1, 2]));
    }

    #[test]
    fn unread_messages_make_room_at_once_for_a_smaller_requester() {
        let holders = [(4, WaitsFor::SubscriberRead), (9, WaitsFor::ClientInput), (9, WaitsFor::ClientRead)];
        assert_eq!(evicted(&holders, REQUESTER, 3, 0), Some(vec![0]));
        assert_eq!(evicted(&holders, REQUESTER, 4, 0), None);
    }

    #[test]
    fn many_small_subscribers_make_room_at_once_for_a_larger_requester() {
        let holders = [(2, WaitsFor::SubscriberRead); 3];
        assert_eq!(evicted(&holders, REQUESTER, 3, 0), Some(vec![0, 1]));
    }

    #[test]
    fn a_stalled_requester_evicts_only_larger_connections() {
        let holders = [(2, WaitsFor::ClientRead), (5, WaitsFor::ClientRead)];
        assert_eq!(evicted(&holders, 0, 3, STALL_US), Some(vec![1]));
        assert_eq!(evicted(&holders, 1, 6, STALL_US), None);
    }

    #[test]
    fn an_evicted_connection_gets_no_charge_and_closes_if_it_still_needs_one() {
        let memory = Arc::new(ClientMemory::new(4 * CHARGE_UNIT_BYTES));
        let holding = |units| CLIENT_ALLOWANCE + units * CHARGE_UNIT_BYTES;
        let [mut holder, mut requester] =
            [1, 2].map(|conn| Account::new(conn, Arc::clone(&memory), Arc::default()));
        for (held, must_close) in [(holding(0), false), (holding(4), true)] {
            assert!(requester.charge(0) && holder.charge(holding(4)));
            assert!(!requester.charge(holding(1)));
            holder.note_wait(WaitsFor::SubscriberRead);
            assert!(requester.charge(holding(1)) && !holder.charge(holding(1)));
            assert_eq!((holder.end_eviction(held), holder.end_eviction(held)), (must_close, false));
        }
        assert_eq!((memory.usage().bytes, memory.usage().disconnected), (CHARGE_UNIT_BYTES, 1));
        drop(requester);
        assert_eq!(memory.usage().bytes, 0);
    }
}
