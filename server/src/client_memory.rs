//! Limits the memory that all client connections of a node use together.
//!
//! Each connection adds up the memory that it uses (`client/connection/memory.rs`). It may always
//! use `limits::CLIENT_ALLOWANCE` bytes. For more memory, it needs a charge: a part of the common
//! limit that is reserved for this connection. Charges change in large steps, so that few requests
//! touch the shared counter. If a charge would exceed the limit, it is refused, and the connection
//! reports this to its client.
//!
//! Invariant: the sum of all charges never exceeds the limit. The memory in use can be slightly
//! higher, because a connection first stores the bytes of a read or the replies of an engine turn,
//! and then charges them. If the charge is refused, the connection frees the bytes at once. Each
//! I/O thread has at most one connection with uncharged bytes at a time.
//!
//! Subtlety: a few clients that use much memory for a long time must not block all other clients.
//! So after a refused charge, the node looks for connections that have used more than
//! `limits::CLIENT_ALLOWANCE` without a break for `limits::CLIENT_PATIENCE`. It asks them to
//! release their memory or close, the largest first, until enough memory will be free.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_protocol::limits::{CLIENT_ALLOWANCE, CLIENT_PATIENCE};

use crate::clock;
use crate::output_queue::{Out, OutputQueue};

/// The memory that is reserved for a connection is a multiple of this number of bytes. So the
/// shared counter of all connections changes rarely.
const CHARGE_STEP_BYTES: usize = CLIENT_ALLOWANCE;
/// The shortest time between two searches for connections that must release memory.
const SEARCH_INTERVAL_US: u64 = 100_000;
/// The value of `LargeConnection::since_us` for a connection that must not be asked to release
/// memory.
const NEVER: u64 = u64::MAX;

/// A connection that has used more than `CLIENT_ALLOWANCE` bytes at least once.
#[derive(Debug)]
struct LargeConnection {
    output_queue: Arc<OutputQueue>,
    /// The number of bytes that are reserved for the connection. Only the task of this connection
    /// changes it. `reclaim` reads it to find the largest connections.
    charged: AtomicUsize,
    /// The time at which the connection last began to use more than `CLIENT_ALLOWANCE` bytes. It is
    /// `NEVER` after `reclaim` has asked the connection to release memory, so that the connection
    /// is asked only once.
    since_us: AtomicU64,
}

#[derive(Debug, Default)]
struct LargeConnections {
    by_number: HashMap<u64, Arc<LargeConnection>>,
    /// Before this time, `reclaim` does not search for connections that must release memory.
    next_search_us: u64,
}

/// Counts and limits the memory that all client connections of the node use together. The first
/// `CLIENT_ALLOWANCE` bytes of each connection are not counted.
#[derive(Debug, Default)]
pub struct ClientMemory {
    max: usize,
    charged: AtomicUsize,
    refused: AtomicU64,
    disconnected: AtomicU64,
    large: Mutex<LargeConnections>,
}

/// The memory use of all client connections, for metrics and INFO.
#[derive(Debug, Clone, Copy)]
pub struct MemoryUsage {
    /// The memory that connections have reserved, in bytes. Each connection may use another
    /// `CLIENT_ALLOWANCE` bytes, which are not counted here.
    pub bytes: usize,
    /// The limit of `bytes`.
    pub max: usize,
    /// The number of requests and replies that were refused because the limit was reached.
    pub refused: u64,
    /// The number of connections that were closed because other clients needed their memory.
    pub disconnected: u64,
}

impl ClientMemory {
    /// Creates the account of a node whose client connections may use `max` bytes together.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { max, ..Self::default() }
    }

    /// Returns the present memory use.
    #[must_use]
    pub fn usage(&self) -> MemoryUsage {
        MemoryUsage {
            bytes: self.charged.load(Ordering::Relaxed),
            max: self.max,
            refused: self.refused.load(Ordering::Relaxed),
            disconnected: self.disconnected.load(Ordering::Relaxed),
        }
    }

    fn reserve(&self, bytes: usize) -> bool {
        let fits = |charged: usize| charged.checked_add(bytes).filter(|sum| *sum <= self.max);
        self.charged.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits).is_ok()
    }

    /// Finds the connections that have used more than `CLIENT_ALLOWANCE` bytes for at least
    /// `CLIENT_PATIENCE`, and asks them to release their memory or close. The largest are asked
    /// first, until an eighth of the limit will be free.
    fn reclaim(&self, now: u64) {
        let mut large = self.large.lock();
        if now < large.next_search_us {
            return;
        }
        large.next_search_us = now + SEARCH_INTERVAL_US;
        let is_overdue = |connection: &&Arc<LargeConnection>| {
            let since = connection.since_us.load(Ordering::Relaxed);
            since.checked_add(1000 * CLIENT_PATIENCE).is_some_and(|due| due <= now)
        };
        let charge = |connection: &Arc<LargeConnection>| connection.charged.load(Ordering::Relaxed);
        let mut overdue: Vec<_> = large.by_number.values().filter(is_overdue).collect();
        overdue.sort_unstable_by_key(|connection| core::cmp::Reverse(charge(connection)));
        let mut remaining = self.charged.load(Ordering::Relaxed);
        for connection in overdue {
            let charged = charge(connection);
            if remaining <= self.max - self.max / 8 || charged == 0 {
                return;
            }
            remaining = remaining.saturating_sub(charged);
            connection.since_us.store(NEVER, Ordering::Relaxed);
            self.disconnected.fetch_add(1, Ordering::Relaxed);
            connection.output_queue.add(Out::ReleaseMemory);
            connection.output_queue.wake();
        }
    }
}

/// Reserves memory for one connection within the limit of all connections (`ClientMemory`).
#[derive(Debug)]
pub struct Account {
    memory: Arc<ClientMemory>,
    number: u64,
    charged: usize,
    /// `None` until the connection uses more than `CLIENT_ALLOWANCE` bytes for the first time.
    large: Option<Arc<LargeConnection>>,
}

impl Account {
    /// Creates the account of a new connection.
    #[must_use]
    pub fn new(number: u64, memory: Arc<ClientMemory>) -> Self {
        Self { memory, number, charged: 0, large: None }
    }

    /// Reserves memory for the connection, which now uses `held` bytes, or releases what it no
    /// longer needs. Returns false and changes nothing if the limit of all connections does not
    /// allow this.
    pub fn charge(&mut self, held: usize, output_queue: &Arc<OutputQueue>) -> bool {
        if held <= CLIENT_ALLOWANCE && self.charged == 0 {
            return true;
        }
        let wanted = held.saturating_sub(CLIENT_ALLOWANCE).next_multiple_of(CHARGE_STEP_BYTES);
        if wanted <= self.charged {
            self.release(self.charged - wanted);
            return true;
        }
        if !self.memory.reserve(wanted - self.charged) {
            return false;
        }
        let large = self.large.get_or_insert_with(|| {
            let output_queue = Arc::clone(output_queue);
            let large = LargeConnection {
                output_queue,
                charged: AtomicUsize::new(0),
                since_us: AtomicU64::new(NEVER),
            };
            let large = Arc::new(large);
            self.memory.large.lock().by_number.insert(self.number, Arc::clone(&large));
            large
        });
        if self.charged == 0 {
            large.since_us.store(clock::mono(), Ordering::Relaxed);
        }
        self.charged = wanted;
        large.charged.store(wanted, Ordering::Relaxed);
        true
    }

    fn release(&mut self, bytes: usize) {
        let Some(large) = self.large.as_ref().filter(|_| bytes > 0) else { return };
        self.charged -= bytes;
        large.charged.store(self.charged, Ordering::Relaxed);
        self.memory.charged.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns true if the connection was asked to release its memory for other clients.
    #[must_use]
    pub fn must_release(&self) -> bool {
        self.charged > 0
            && self.large.as_ref().is_some_and(|large| large.since_us.load(Ordering::Relaxed) == NEVER)
    }

    /// Returns the number of bytes that the connection may use without reserving more.
    #[must_use]
    pub fn covered_bytes(&self) -> usize {
        CLIENT_ALLOWANCE + self.charged
    }

    /// Called when `reclaim` has asked the connection to release memory, but the connection uses
    /// little memory by now. So the connection stays open. It will be asked again only if it uses
    /// more than `CLIENT_ALLOWANCE` for the whole time `CLIENT_PATIENCE` again.
    pub fn cancel_disconnect(&self) {
        if let Some(large) = &self.large {
            large.since_us.store(clock::mono(), Ordering::Relaxed);
            self.memory.disconnected.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Counts a refused request or reply, and asks connections that have used much memory for a
    /// long time to release it. Returns the limit in bytes, for the error message.
    pub fn record_refusal(&self) -> usize {
        self.memory.refused.fetch_add(1, Ordering::Relaxed);
        self.memory.reclaim(clock::mono());
        self.memory.max
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        if self.large.is_some() {
            self.release(self.charged);
            self.memory.large.lock().by_number.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Client {
        account: Account,
        output_queue: Arc<OutputQueue>,
    }

    impl Client {
        fn new(number: u64, memory: &Arc<ClientMemory>) -> Self {
            Self { account: Account::new(number, Arc::clone(memory)), output_queue: Arc::default() }
        }

        fn holds(&mut self, steps: usize) -> bool {
            self.account.charge((1 + steps) * CHARGE_STEP_BYTES, &self.output_queue)
        }

        fn must_release(&self) -> bool {
            self.output_queue.take().is_some_and(|outs| matches!(outs[..], [Out::ReleaseMemory]))
        }

        /// Changes the recorded time, as if the connection had used more than `CLIENT_ALLOWANCE`
        /// bytes for the whole time `CLIENT_PATIENCE`.
        fn age(&self) {
            let large = self.account.large.as_ref().expect("the connection exceeds its allowance");
            let long_ago = clock::mono().saturating_sub(1000 * CLIENT_PATIENCE);
            large.since_us.store(long_ago, Ordering::Relaxed);
        }
    }

    #[test]
    fn charges_stay_below_the_limit_and_are_released() {
        let memory = Arc::new(ClientMemory::new(10 * CHARGE_STEP_BYTES));
        let (mut a, mut b) = (Client::new(1, &memory), Client::new(2, &memory));
        assert!(a.account.charge(CLIENT_ALLOWANCE, &a.output_queue) && memory.usage().bytes == 0);
        assert!(
            a.account.charge(CLIENT_ALLOWANCE + 1, &a.output_queue)
                && memory.usage().bytes == CHARGE_STEP_BYTES
        );
        assert!(a.holds(6) && b.holds(4) && !b.holds(5));
        assert_eq!(memory.usage().bytes, 10 * CHARGE_STEP_BYTES, "a refused charge changes nothing");
        assert!(b.holds(0) && a.holds(10), "released memory is available to other connections");
        drop(a);
        assert_eq!(memory.usage().bytes, 0);
        assert_eq!(memory.large.lock().by_number.len(), 1);
        drop(b);
        assert!(memory.large.lock().by_number.is_empty());
    }

    #[test]
    fn the_largest_connections_that_hold_much_memory_for_long_must_release_it() {
        let memory = Arc::new(ClientMemory::new(16 * CHARGE_STEP_BYTES));
        let mut clients: Vec<Client> = (0..5).map(|number| Client::new(number, &memory)).collect();
        for (client, steps) in clients.iter_mut().zip([2, 5, 1, 6, 2]) {
            assert!(client.holds(steps));
        }
        let mut late = Client::new(9, &memory);
        assert!(!late.holds(1));
        late.account.record_refusal();
        assert!(!clients.iter().any(Client::must_release), "no connection has held its memory for long");
        clients[..3].iter().for_each(Client::age);
        memory.large.lock().next_search_us = 0;
        late.account.record_refusal();
        let released: Vec<usize> = (0..5).filter(|n| clients[*n].must_release()).collect();
        assert_eq!(released, [1], "the fourth is larger, but has not held its memory for long");
        memory.large.lock().next_search_us = 0;
        late.account.record_refusal();
        assert!(clients[0].must_release() && !clients[1].must_release(), "each connection is asked once");
        assert_eq!((memory.usage().refused, memory.usage().disconnected), (3, 2));
        // The first connection has released its memory, so it stays open. If it uses much memory
        // again, it must be asked again.
        clients[0].account.cancel_disconnect();
        assert_eq!(memory.usage().disconnected, 1);
        clients[0].age();
        memory.large.lock().next_search_us = 0;
        late.account.record_refusal();
        assert!(clients[0].must_release());
    }
}
