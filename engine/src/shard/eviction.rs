//! Memory limit and eviction of keys.
//!
//! All shards have equal shares of `store.max-memory`. For each write, the leader of the shard
//! computes how much memory its keys will use when all accepted commands are applied. If this
//! exceeds the limit, the write is rejected with -OOM, or it waits until the least recently used
//! keys have been evicted. An eviction is a command in the log, so all replicas evict the same
//! keys. The same happens when a node with a replica has no memory left (`shortage.rs`).
//!
//! Invariants:
//! - A write that is rejected with -OOM was never proposed.
//! - An eviction waits until no node caches the key, as DEL does. The eviction removes the key only
//!   if the value has not changed since the key was chosen. Keys with a write in progress are never
//!   chosen, nor keys of the write that waits for memory.
//! - A turn of the engine evicts at most `EVICTED_AT_ONCE` keys and examines at most about
//!   `EXAMINED_PER_TURN_MAX`. If this does not release enough memory for a write, the write waits
//!   for the next turn.
//!
//! The leader does not see reads that nodes answer from their caches, so it cannot know when a
//! cached key was last used. So while eviction is enabled, a node may cache a key for
//! `LINE_LIFE_US` only and must then read it from the leader again. Until then, the leader assumes
//! that the key is in use.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{ConnId, SessionId};
use quorate_protocol::limits::{EVICTED_AT_ONCE, EXAMINED_PER_TURN_MAX, STORE_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Principal, Response, Work};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::Demand;

use super::invalidation::{Conn, ContinueReason, Job};
use super::{Shard, Shortage};
use crate::cache::directory::Directory;
use crate::state::command_batch::Logged;
use crate::state::keys::Keys;
use crate::state::keys::memory::{Sample, most};
use crate::state::outcome::Requester;

/// Bytes by which commands increase the memory of the keys. Negative if they release memory.
pub(super) type Growth = i64;

/// While eviction is enabled, a node may cache a key for this time, in microseconds. After that, it
/// must read the key from the leader again, so that the leader learns that the key is in use.
const LINE_LIFE_US: u64 = 5_000_000;
/// To find a key to evict, the leader takes this many random keys and chooses the least recently
/// used one.
const SAMPLES: usize = 16;
/// The search for `SAMPLES` keys that can be evicted examines at most this many random keys.
const EXAMINED_MAX: usize = 256;
/// Eviction keeps one part in this many of each node's memory free.
const MARGIN_PARTS: u64 = 16;
/// The largest number of keys that one eviction command removes.
const KEYS_PER_COMMAND: usize = 16;
/// Every logged command names a connection. To evict keys, a leader uses these two connection
/// numbers, which no client has. The first is for keys that no node caches. The second is for
/// cached keys: their eviction waits until the nodes have dropped them, and this must not delay the
/// evictions under the first number.
const EVICTION_CONNECTIONS: [u64; 2] = [u64::MAX, u64::MAX - 1];

/// The memory limit of the keys of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    /// The limit in bytes.
    pub max: u64,
    /// True if the least recently used keys are evicted when the limit is reached.
    pub evicts: bool,
}

impl Default for MemoryLimit {
    fn default() -> Self {
        Self { max: STORE_MAX, evicts: false }
    }
}

/// Determines if there is enough memory for a write.
pub(super) enum Fits {
    Yes,
    /// There will be enough memory when other keys have been evicted.
    Later,
    /// The keys have reached their limit.
    No,
    /// A node with a replica has too little memory.
    NodeIsFull,
}

/// The memory limit of a shard and the writes that wait for memory.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    limit: MemoryLimit,
    /// Connections whose first waiting write waits for memory, in the order of arrival.
    waiting: VecDeque<Conn>,
    /// The number of keys that were chosen for eviction in this turn.
    chosen: usize,
    /// How many keys the search for keys to evict has examined: in this turn, and since the node
    /// started.
    looked: (usize, u64),
    /// The state of the random number generator that chooses keys for eviction.
    place: u64,
    /// For evictions that wait until nodes have dropped the cached keys: the bytes that each will
    /// release, in order. `waiting_bytes` is their sum.
    waiting_eviction_bytes: VecDeque<u64>,
    waiting_bytes: u64,
    /// Keys whose memory an accepted transaction or RENAME frees and uses for other keys, each with
    /// this request. While it is in progress, no other write may count on the same memory.
    spent: BTreeMap<Bytes, (ConnId, u64)>,
    /// The number of writes that were rejected with -OOM since the node started.
    refused: u64,
}

impl Eviction {
    pub(super) fn new(limit: MemoryLimit) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Prepares the random choice of keys when this node becomes leader.
    pub(super) fn begin(&mut self, seed: u64) {
        self.place = seed;
    }

    /// Forgets all waiting writes and evictions when this node is no longer leader.
    pub(super) fn give_up(&mut self) {
        self.waiting.clear();
        self.spent.clear();
        self.waiting_eviction_bytes.clear();
        self.waiting_bytes = 0;
    }

    pub(super) fn end_turn(&mut self, directory: &Directory) {
        self.spent.retain(|key, _| !directory.is_open(key));
        (self.chosen, self.looked.0) = (0, 0);
    }

    /// Returns true if the search for keys to evict has examined as many keys as it may in one
    /// turn.
    pub(super) fn has_looked_enough(&self) -> bool {
        self.looked.0 >= EXAMINED_PER_TURN_MAX
    }

    /// Returns how many keys the search for keys to evict has examined since the node started.
    pub(super) fn examined(&self) -> u64 {
        self.looked.1
    }

    /// Records that a write of this connection waits for memory.
    pub(super) fn waits(&mut self, conn: Conn) {
        self.waiting.push_back(conn);
    }

    /// Returns the number of writes that were rejected with -OOM since the node started.
    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    /// Returns the longest time for which a node may cache a key, in microseconds. `None` if there
    /// is no limit.
    pub(super) fn line_life(&self) -> Option<u64> {
        self.limit.evicts.then_some(LINE_LIFE_US)
    }

    /// To find a key to evict, the leader examines a random sample: the keys whose hashes follow a
    /// random number. Returns the next such number (splitmix64). The sequence depends only on the
    /// seed, so a run of the simulator can be repeated exactly.
    fn next_place(&mut self) -> u64 {
        self.place = self.place.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.place ^ (self.place >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

fn signed(bytes: u64) -> Growth {
    Growth::try_from(bytes).unwrap_or(Growth::MAX)
}

impl Shard {
    /// Returns the approximate memory that the keys will use when all accepted commands are
    /// applied.
    fn claimed(&self, store: &Keys) -> u64 {
        let claimed = signed(store.bytes()) + self.proposals.growth();
        u64::try_from(claimed).unwrap_or(0)
    }

    /// Decides whether a write can continue, must wait until keys have been evicted, or must be
    /// rejected. First compares an upper bound of the needed memory, because the exact value takes
    /// longer to compute.
    pub(super) fn fits(&mut self, logged: &Logged) -> Fits {
        let most = most(&logged.work);
        let is_tight = self.free_memory_bytes() <= most + self.eviction_margin_bytes();
        if (most == 0 && !is_tight) || self.has_stored_reply(&logged.asker) {
            return Fits::Yes;
        }
        if is_tight && !self.fits_nodes(logged) {
            return Fits::NodeIsFull;
        }
        if most == 0 {
            return Fits::Yes;
        }
        let store = &self.state.keys;
        let (claimed, max) = (self.claimed(store), self.eviction.limit.max);
        if self.eviction.waiting.is_empty() && claimed + most <= max {
            return Fits::Yes;
        }
        let growth = self.growth(store, logged);
        if growth == 0 || (self.eviction.waiting.is_empty() && claimed + growth <= max) {
            self.record_spent_memory(logged, growth);
            return Fits::Yes;
        }
        if self.eviction.limit.evicts && growth <= max { Fits::Later } else { Fits::No }
    }

    /// With eviction, keys leave this much memory of the nodes to locks and messages.
    fn eviction_margin_bytes(&self) -> u64 {
        if self.eviction.limit.evicts { self.resources.tightest.1.capacity_bytes / MARGIN_PARTS } else { 0 }
    }

    /// Returns true if all replicas have memory for a write, or can get it by eviction. In the
    /// second case, lowers the limit for keys. The write then evicts twice as much as it adds, so
    /// the shortage ends.
    fn fits_nodes(&mut self, logged: &Logged) -> bool {
        let (demand, free) = (logged.work.demand(), self.free_memory_bytes());
        if demand == Demand::Frees {
            return true;
        }
        if self.resources.tightest.1.is_exhausted || (demand == Demand::Adds && free == 0) {
            return false;
        }
        let growth = self.growth(&self.state.keys, logged);
        let kept = self.claimed(&self.state.keys).min(self.eviction.limit.max).saturating_sub(growth);
        let must_evict =
            self.eviction.limit.evicts && growth > 0 && growth + self.eviction_margin_bytes() > free;
        if must_evict && kept >= growth {
            self.eviction.limit.max = kept;
            return true;
        }
        // A snapshot in progress keeps the old values.
        (if self.is_writing() { most(&logged.work) } else { growth }) <= free
    }

    /// Gives the keys their configured limit again, if the nodes have enough memory.
    pub(super) fn restore_key_limit(&mut self) {
        if self.free_memory_bytes() > self.eviction_margin_bytes() || self.eviction.waiting.is_empty() {
            self.eviction.limit = self.config.memory_limit;
        }
    }

    /// Returns true if this request took effect earlier and was sent again. It then only gets its
    /// stored reply, so it needs no memory.
    fn has_stored_reply(&mut self, asker: &Requester) -> bool {
        asker.client.as_ref().is_some_and(|seq| self.state.dedup.is_retry(seq))
    }

    fn growth(&self, store: &Keys, logged: &Logged) -> u64 {
        let Work::Op(op) = &logged.work else { return 0 };
        let directory = &self.invalidations.directory;
        let request = (logged.asker.conn, logged.asker.request);
        let spender = |key: &Bytes| self.eviction.spent.get(key);
        // If an eviction of a key is in progress, or another request has spent its memory, the old
        // value will be gone before the new one is stored. So its size must not be subtracted.
        let may_be_gone = |key: &Bytes| {
            !directory.is_open(key)
                && (self.eviction.limit.evicts || spender(key).is_some_and(|spender| *spender != request))
        };
        if op.writes().iter().any(may_be_gone) {
            return most(&logged.work);
        }
        let Op::Multi(multi) = op else { return store.growth_by(op, self.time) };
        let may_count = |key: &Bytes| directory.is_open(key) || spender(key) == Some(&request);
        let changes = store.memory_changes(&multi.commands.0, self.time, may_count);
        u64::try_from(changes.iter().sum::<Growth>()).unwrap_or(0)
    }

    /// Called when a write is accepted near the limit, with the result of `growth`. If the write
    /// uses memory that it frees, records its keys.
    fn record_spent_memory(&mut self, logged: &Logged, growth: u64) {
        let Work::Op(op) = &logged.work else { return };
        let request = (logged.asker.conn, logged.asker.request);
        let commands = if let Op::Multi(multi) = op { &multi.commands.0 } else { core::slice::from_ref(op) };
        for op in commands {
            if let Op::Rename(rename) = op {
                self.eviction.spent.insert(rename.from.clone(), request);
            }
        }
        if matches!(op, Op::Multi(_)) && growth < self.state.keys.growth_by(op, self.time) {
            let keys = op.writes();
            let open = keys.iter().filter(|key| self.invalidations.directory.is_open(key));
            self.eviction.spent.extend(open.map(|key| (key.clone(), request)));
        }
    }

    /// Returns by how many bytes an accepted command will increase the memory of the keys. The
    /// exact number is computed only near the memory limit. Otherwise an upper bound is returned,
    /// which is faster to compute.
    pub(super) fn growth_of(&mut self, logged: &Logged) -> Growth {
        let (store, work) = (&self.state.keys, &logged.work);
        if let Work::Evict(lines) = work {
            let frees = lines.iter().map(|(key, version)| store.cost_of(key, *version)).sum();
            return -signed(frees);
        }
        let most = most(work);
        let is_tight =
            || self.free_memory_bytes().saturating_sub(most) < self.resources.tightest.1.free_bytes / 8 * 7;
        let near = most > 0 && (self.claimed(store) + most > self.eviction.limit.max || is_tight());
        signed(if near { self.growth(store, logged) } else { most })
    }

    pub(super) fn reject_for_memory(&mut self, asker: &Requester, sending: u32) {
        if self.eviction.limit != self.config.memory_limit {
            return self.reject_for_node_memory(asker, sending);
        }
        self.eviction.refused += 1;
        let text = format!(
            "command not allowed when used memory > 'maxmemory'. The keys of shard {} use all {} bytes: delete \
             keys, or raise store-max-memory",
            self.id.0, self.eviction.limit.max
        );
        self.reject(asker.conn, asker.request, sending, Response::Reply(Reply::error(Code::Oom, text)));
    }

    pub(super) fn reject_for_node_memory(&mut self, asker: &Requester, sending: u32) {
        self.eviction.refused += 1;
        let text = format!(
            "command not allowed when used memory > 'maxmemory'. Shard {} takes no more data, because {}: delete \
             data, or give the node more memory",
            self.id.0,
            Shortage::Memory(self.resources.tightest.0)
        );
        self.reject(asker.conn, asker.request, sending, Response::Reply(Reply::error(Code::Oom, text)));
    }

    /// Continues writes for which there is memory now, and evicts keys for the others.
    pub(super) fn evict_for_waiting(&mut self, now: u64) {
        // A new leader knows how much memory the keys use only after it has applied all entries of
        // former leaders. Until then, it evicts nothing.
        if !self.eviction.limit.evicts || self.applied_term != self.term {
            return;
        }
        while !self.invalidations.has_reached_limit() {
            let store = &self.state.keys;
            let claimed = self.claimed(store);
            let first = self.eviction.waiting.front().copied();
            let needs = first.and_then(|conn| self.first_waiting(conn));
            let needs = needs.map_or(0, |logged| self.growth(store, logged));
            let fits = claimed + needs <= self.eviction.limit.max;
            match first {
                // There is memory now, or the write needs none any more because another write has
                // changed the key.
                Some(conn) if fits || needs == 0 => {
                    self.eviction.waiting.pop_front();
                    self.continue_requests(now, conn, ContinueReason::HasMemory);
                    continue;
                }
                None if fits => return,
                _ => {}
            }
            let wanted =
                (claimed + needs).saturating_sub(self.eviction.waiting_bytes + self.eviction.limit.max);
            let left = EVICTED_AT_ONCE.saturating_sub(self.eviction.chosen);
            if wanted == 0 || left == 0 || self.eviction.has_looked_enough() {
                return;
            }
            let gone = self.evict_some(now, wanted, left);
            self.eviction.chosen += gone;
            let hopeless = gone == 0 && self.eviction.waiting_bytes == 0 && self.is_quiet();
            match first {
                Some(conn) if hopeless => {
                    self.eviction.waiting.pop_front();
                    self.continue_requests(now, conn, ContinueReason::NoMemory);
                }
                _ if gone == 0 => return,
                _ => {}
            }
        }
    }

    /// Returns true if no other command is in progress. A write that cannot get memory is rejected
    /// only in this case, because a command in progress could still release memory or create keys
    /// that can be evicted.
    fn is_quiet(&self) -> bool {
        self.proposals.len() == 0 && self.invalidations.has_no_waiting_writes()
    }

    /// Starts the eviction of keys with a total size of at least `wanted` bytes, but of at most
    /// `count` keys. Returns the number of these keys.
    fn evict_some(&mut self, now: u64, wanted: u64, count: usize) -> usize {
        let mut chosen: Vec<(Sample, bool)> = Vec::new();
        let mut bytes = 0;
        let first = self.eviction.waiting.front().and_then(|conn| self.first_waiting(*conn));
        let mut spared = first.map_or(Vec::new(), |logged| logged.work.writes().into_owned());
        spared.sort_unstable();
        while chosen.len() < count && bytes < wanted && !self.eviction.has_looked_enough() {
            let place = self.eviction.next_place();
            let (one, looked) = self.oldest(now, place, &chosen, &spared);
            self.eviction.looked = (self.eviction.looked.0 + looked, self.eviction.looked.1 + looked as u64);
            let Some(one) = one else { break };
            bytes += one.0.cost;
            chosen.push(one);
        }
        let gone = chosen.len();
        let (held, free): (Vec<_>, Vec<_>) = chosen.into_iter().partition(|(_, held)| *held);
        for (kind, chosen) in [free, held].iter().enumerate() {
            chosen.chunks(KEYS_PER_COMMAND).for_each(|keys| self.evict(now, kind, keys));
        }
        gone
    }

    /// Starts the eviction of some keys. `kind` is 0 for keys that no node caches and 1 for cached
    /// keys.
    fn evict(&mut self, now: u64, kind: usize, keys: &[(Sample, bool)]) {
        if kind == 1 {
            let bytes = keys.iter().map(|(sample, _)| sample.cost).sum();
            self.eviction.waiting_eviction_bytes.push_back(bytes);
            self.eviction.waiting_bytes += bytes;
        }
        let lines = keys.iter().map(|(sample, _)| (sample.key.clone(), sample.version)).collect();
        let conn = ConnId { node: self.me, session: SessionId(0), counter: EVICTION_CONNECTIONS[kind] };
        let asker = Requester { conn, request: 0, client: None };
        let logged = Logged { asker, principal: Principal::Node(self.me), work: Work::Evict(lines) };
        self.enqueue(
            now,
            (self.me, EVICTION_CONNECTIONS[kind]),
            Job::Write { sending: 0, logged, gave_up: 0 },
        );
    }

    /// Takes a random sample of keys and returns the least recently used one, with `true` if a node
    /// caches it. Also returns the number of examined keys. Keys in `chosen` and `spared` are
    /// skipped.
    fn oldest(
        &self,
        now: u64,
        place: u64,
        chosen: &[(Sample, bool)],
        spared: &[Bytes],
    ) -> (Option<(Sample, bool)>, usize) {
        let directory = &self.invalidations.directory;
        let is_chosen = |sample: &Sample| chosen.iter().any(|(other, _)| other.key == sample.key);
        let free = |sample: &Sample| {
            directory.is_open(&sample.key) && !is_chosen(sample) && spared.binary_search(&sample.key).is_err()
        };
        let store = &self.state.keys;
        let mut looked = 0;
        let samples = store.sample(place, EXAMINED_MAX).inspect(|_| looked += 1).filter(free).take(SAMPLES);
        let seen = |sample: Sample| {
            let held = directory.is_held(now, &sample.key);
            let grace = if held { LINE_LIFE_US / 1000 } else { 0 };
            ((sample.touched + grace).min(self.time), sample, held)
        };
        let oldest = samples.map(seen).min_by_key(|(seen, ..)| *seen);
        (oldest.map(|(_, sample, held)| (sample, held)), looked)
    }

    /// Called when a command is queued to be proposed. If it is an eviction that waited until nodes
    /// had dropped its keys, removes its bytes from `waiting_bytes`: from now on, `proposals`
    /// counts them.
    pub(super) fn note_admitted(&mut self, asker: &Requester) {
        if (asker.conn.node, asker.conn.counter) == (self.me, EVICTION_CONNECTIONS[1]) {
            self.eviction.waiting_bytes -= self.eviction.waiting_eviction_bytes.pop_front().unwrap_or(0);
        }
    }
}
