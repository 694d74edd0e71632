//! The keys that clients of this node cache themselves (CLIENT TRACKING), and the invalidations for
//! these clients.
//!
//! A table maps each key to its readers: the connections whose clients have read the key.
//! Connections add keys, each in its own task. The engine removes keys through its effects,
//! on its own thread. Connections that track by prefix (BCAST) are stored separately: they get an
//! invalidation for each write of a key with one of their prefixes.
//! The functions only return the invalidations for clients, and the callers send them. So the
//! simulator (`tests/simulated/simulator`) can run the same code.
//!
//! Invariants:
//! - The table has a key only while the read cache of the node has the key. When the
//!   key leaves the read cache, the readers get an invalidation. This is sufficient, because it
//!   leaves before any node proposes a write of the key. It also leaves when it is evicted, and
//!   when the cache lease or the key expires.
//! - A connection first writes the reply with a value to its output. Then it calls `keep`, which
//!   adds the connection to the readers of the key, but only if the read cache still has the same
//!   value. `keep` holds one mutex while it compares the values and adds the connection. So if the
//!   key leaves in between, the connection still gets an invalidation.
//! - So an invalidation never overtakes the reply with the old value. If the key has left before
//!   `keep`, then `keep` fails, and the connection sends an invalidation directly after the reply.
//!   If it leaves later, the invalidation comes through the output queue, which is also after the
//!   reply. This holds for replies from the read cache, from this node and from other nodes.
//! - `apply` changes the read cache first and the table second. So a call of `keep` between these
//!   two steps finds no value and fails.
//! - The number of pairs of a key and a reader is limited by `TRACKED_MAX`. Above the limit, the
//!   least recently read key of the shard is removed, and its readers get an invalidation.
//! - An invalidation must not wait for a later turn, because replies would overtake it. So when the
//!   `TurnBudget` is spent, clients are told to drop all keys, which is one message for each.
//!
//! Subtleties:
//! - A reply may arrive so late that the read cache already has the value of a later write. So
//!   `keep` compares the values; it is not enough that the key is cached.
//! - A key leaves the read cache shortly before it is written. Between these two events, a client
//!   may receive the invalidation and read the old value again. Then the client gets another
//!   invalidation directly after the reply, because the key is not cached.
//! - When a connection closes, it stays a reader of its keys until they are written or evicted.
//!   Invalidations for a closed connection are dropped.

// The path is explicit, because the tests compile this file a second time from another directory.
#[path = "client_tracking/tracked_reply.rs"]
mod tracked_reply;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasherDefault;

use bytes::Bytes;
use lru::LruCache;
use quorate_engine::effect::{CacheEffect, TrackEffect, Tracked};
use quorate_engine::turn_budget::{TurnBudget, delivery_work};
use quorate_protocol::command::Tracks;
use quorate_protocol::database::split;
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::{SHARDS, TRACKED_MAX};
use quorate_protocol::op::shard_of_key;
use quorate_protocol::reply::Reply;

pub use tracked_reply::TrackedReply;

// These imports begin with `super::` instead of `crate::`, because the tests compile this file a
// second time, with another `sync_primitives` module.
use super::read_cache::{KeyHasher, ReadCache, Seen};
use super::sync_primitives::{AtomicBool, Mutex, Ordering};

/// When a cache lease ends, clients must drop all keys of its shard. Up to this number of keys, the
/// invalidations name each key. Above it, they tell the clients to drop everything.
const NAMED_KEYS_MAX: usize = 128;
/// If many tracked keys are removed together, their memory is not freed at once, because this would
/// delay the engine. Instead, each call of `tick` frees the memory of at most this number of keys.
const FREED_PER_TICK: usize = 4096;

/// The work of removing one reader of a key from the table.
const READER_WORK: usize = 1;
/// This many comparisons of a key with a prefix are one unit of work.
const COMPARISONS_PER_UNIT: usize = 32;
/// Finding the prefixes of a connection takes as long as this many comparisons.
const LOOKUP_COMPARISONS: usize = 4;

/// The keys that a client must remove from its cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invalidation {
    /// Only these keys.
    Keys(Vec<Bytes>),
    /// All keys that the client has cached.
    All,
}

impl Invalidation {
    /// The approximate memory that the invalidation holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Keys(keys) => 64 + keys.iter().map(|key| 32 + key.len()).sum::<usize>(),
            Self::All => 64,
        }
    }
}

/// Invalidations, each with the number of the connection that must send it.
pub type Invalidations = Vec<(u64, Invalidation)>;

/// The readers of a key: the connections that get an invalidation when the key changes.
#[derive(Debug)]
struct TrackedKey {
    /// The numbers of the connections whose clients have read the key, in ascending order.
    readers: Vec<u64>,
    /// The time at which the key expires; `u64::MAX` if it never expires.
    until: u64,
}

type Keys = LruCache<Bytes, TrackedKey, BuildHasherDefault<KeyHasher>>;

/// The keys of one shard that clients cache themselves.
#[derive(Debug)]
struct Stripe {
    keys: Keys,
    /// The keys that have an expiry time, ordered by this time.
    deadlines: BTreeSet<(u64, Bytes)>,
    /// For each connection, the number of keys of this shard that its client caches.
    readers: BTreeMap<u64, usize>,
    /// The number of pairs of a key and a connection that has read it: the sum of `readers`. It is
    /// limited by `Tracking::stripe_max`.
    pairs: usize,
}

impl Default for Stripe {
    fn default() -> Self {
        let keys = LruCache::unbounded_with_hasher(BuildHasherDefault::default());
        Self { keys, deadlines: BTreeSet::new(), readers: BTreeMap::new(), pairs: 0 }
    }
}

impl Stripe {
    fn add(&mut self, key: &Bytes, conn: u64, until: u64) {
        if self.keys.get(key).is_none() {
            // The key is copied. Without a copy, it would keep the whole read buffer of a
            // connection in memory.
            let tracked = TrackedKey { readers: Vec::new(), until: u64::MAX };
            self.keys.push(Bytes::copy_from_slice(key), tracked);
        }
        let tracked = self.keys.get_mut(key).expect("the key was just added");
        if tracked.until != until {
            self.deadlines.remove(&(tracked.until, key.clone()));
            if until < u64::MAX {
                self.deadlines.insert((until, Bytes::copy_from_slice(key)));
            }
            tracked.until = until;
        }
        if let Err(at) = tracked.readers.binary_search(&conn) {
            tracked.readers.insert(at, conn);
            self.pairs += 1;
            *self.readers.entry(conn).or_default() += 1;
        }
    }

    /// Removes a key. Returns its readers: the connections that must send their clients an
    /// invalidation.
    fn remove(&mut self, key: &Bytes) -> Vec<u64> {
        let Some(tracked) = self.keys.pop(key) else { return Vec::new() };
        self.remove_references(key, &tracked);
        tracked.readers
    }

    /// Called after a key was removed from `keys`. Removes its expiry time from `deadlines`, and
    /// subtracts 1 from the number of cached keys of each of its readers.
    fn remove_references(&mut self, key: &Bytes, tracked: &TrackedKey) {
        if tracked.until < u64::MAX {
            self.deadlines.remove(&(tracked.until, key.clone()));
        }
        for conn in &tracked.readers {
            self.decrement(*conn);
        }
    }

    /// Subtracts 1 from the number of keys that the client of a connection has cached.
    fn decrement(&mut self, conn: u64) {
        self.pairs -= 1;
        let left = self.readers.get_mut(&conn).expect("each reader has a count");
        *left -= 1;
        if *left == 0 {
            self.readers.remove(&conn);
        }
    }
}

/// The connections that have turned on CLIENT TRACKING.
#[derive(Debug, Default)]
struct Clients {
    by_conn: BTreeMap<u64, Tracks>,
    /// The connections with BCAST.
    broadcast: BTreeSet<u64>,
    /// True if these connections have missed writes in this turn, because the budget was spent.
    have_missed_writes: bool,
    tracked: Tracked,
}

/// The table of the keys that clients cache themselves, and the connections with CLIENT TRACKING.
#[derive(Debug)]
pub struct Tracking {
    shards: u16,
    clients: Mutex<Clients>,
    /// True if a connection of this node has ever used CLIENT TRACKING. As long as it is false,
    /// most functions have nothing to do.
    used: AtomicBool,
    stripes: Vec<Mutex<Stripe>>,
    stripe_max: usize,
    /// Old tables of shards. When all keys of a shard are removed at once, the shard gets a new
    /// table, and `tick` frees the memory of the old one in small parts. So the engine is not
    /// delayed.
    discarded: Mutex<Vec<Stripe>>,
    /// Only the thread of the engine uses it.
    budget: Mutex<TurnBudget>,
}

impl Default for Tracking {
    fn default() -> Self {
        Self::new(SHARDS, TRACKED_MAX)
    }
}

impl Tracking {
    /// Creates an empty table for a cluster with `shards` shards. `max` limits the number of pairs
    /// of a key and a connection that has read the key.
    #[must_use]
    pub fn new(shards: u16, max: usize) -> Self {
        Self {
            shards,
            clients: Mutex::new(Clients::default()),
            used: AtomicBool::new(false),
            stripes: (0..shards).map(|_| Mutex::new(Stripe::default())).collect(),
            stripe_max: max / usize::from(shards.max(1)),
            discarded: Mutex::new(Vec::new()),
            budget: Mutex::new(TurnBudget::default()),
        }
    }

    /// Sets another budget for each turn than `TURN_WORK`.
    #[must_use]
    pub fn with_turn_work(self, turn_work: usize) -> Self {
        Self { budget: Mutex::new(TurnBudget::new(turn_work)), ..self }
    }

    /// Called after the last effect of each turn. If connections with BCAST have missed writes,
    /// adds one invalidation for each to `pushes`.
    pub fn end_turn(&self, pushes: &mut Invalidations) {
        if !self.used.load(Ordering::Acquire) {
            return;
        }
        self.budget.lock().begin_turn();
        let mut clients = self.clients.lock();
        if std::mem::take(&mut clients.have_missed_writes) {
            clients.invalidate_broadcast(pushes);
        }
    }

    /// Starts CLIENT TRACKING for a connection or changes its mode.
    ///
    /// For clients with CLIENT TRACKING, the node needs a cache lease of every shard at all times.
    /// With BCAST, it also needs notifications of all writes. If this connection changes these
    /// needs, `post` reports them to the engine. `clients` stays locked while `post` runs, so the
    /// engine gets the reports of several connections in the order of the changes.
    pub fn begin(&self, conn: u64, tracks: Tracks, post: impl FnOnce(Tracked)) {
        self.used.store(true, Ordering::Release);
        let mut clients = self.clients.lock();
        _ = if tracks.broadcast { clients.broadcast.insert(conn) } else { clients.broadcast.remove(&conn) };
        clients.by_conn.insert(conn, tracks);
        clients.update_tracked(post);
    }

    /// Ends CLIENT TRACKING for a connection. If the clients of the node now need less (no cache
    /// leases, or no notifications of writes), `post` reports this to the engine.
    pub fn end(&self, conn: u64, post: impl FnOnce(Tracked)) {
        let mut clients = self.clients.lock();
        if clients.by_conn.remove(&conn).is_some() {
            clients.broadcast.remove(&conn);
            clients.update_tracked(post);
        }
    }

    fn stripe(&self, key: &[u8]) -> &Mutex<Stripe> {
        self.stripe_of(shard_of_key(key, self.shards)).expect("each key belongs to a shard of the cluster")
    }

    fn stripe_of(&self, shard: ShardId) -> Option<&Mutex<Stripe>> {
        self.stripes.get(shard.slot())
    }

    /// Notes which keys of a reply the client now caches. The connection must have written the
    /// reply to its output before.
    ///
    /// Returns the keys that the client must not cache. The connection must send an invalidation
    /// for them directly after the reply. Invalidations for other connections are added to
    /// `pushes`.
    #[must_use]
    pub fn track_reply(
        &self,
        read_cache: &ReadCache,
        (conn, tracks): (u64, &Tracks),
        tracked: TrackedReply,
        reply: &Reply,
        now: u64,
        pushes: &mut Invalidations,
    ) -> Vec<Bytes> {
        if tracks.broadcast {
            let mut stale =
                tracked.stale_keys(reply, |key, seen| read_cache.valid_until(key, seen, now).is_some());
            stale.retain(|key| tracks.covers(split(key).1));
            return stale;
        }
        tracked.stale_keys(reply, |key, seen| self.add_reader(read_cache, conn, key, seen, now, pushes))
    }

    /// Adds a connection to the readers of a key, if the key still has the value that the client
    /// got. The connection must have written the reply with this value to its output before.
    ///
    /// Returns true if the client may cache the value. Otherwise the connection must send its
    /// client an invalidation. If the table has too many readers, this function removes other keys,
    /// and adds the invalidations for their readers to `pushes`.
    #[must_use]
    pub fn add_reader(
        &self,
        read_cache: &ReadCache,
        conn: u64,
        key: &Bytes,
        seen: Seen<'_>,
        now: u64,
        pushes: &mut Invalidations,
    ) -> bool {
        let mut stripe = self.stripe(key).lock();
        let Some(until) = read_cache.valid_until(key, seen, now) else { return false };
        stripe.add(key, conn, until);
        while stripe.pairs > self.stripe_max
            && let Some((key, tracked)) = stripe.keys.pop_lru()
        {
            stripe.remove_references(&key, &tracked);
            pushes.extend(
                tracked.readers.into_iter().map(|conn| (conn, Invalidation::Keys(vec![key.clone()]))),
            );
        }
        true
    }

    /// Applies an effect of the engine to the read cache of the node. If clients have
    /// cached the affected keys themselves, adds invalidations for these clients to `pushes`.
    pub fn apply(
        &self,
        read_cache: &ReadCache,
        effect: CacheEffect,
        evicted: &mut Vec<(ShardId, Bytes)>,
        pushes: &mut Invalidations,
    ) {
        // `used` is true if a connection of this node has ever turned on CLIENT TRACKING. It must
        // be read after the read cache was changed. Otherwise a client that turns on tracking at
        // the same moment could read the old value and get no invalidation.
        let used = || self.used.load(Ordering::Acquire);
        match effect {
            CacheEffect::Lease { shard, generation, .. } => {
                let is_new = read_cache.generation(shard) != generation;
                read_cache.apply(effect, evicted);
                // The shard's keys are removed from the table even if `used` is false. The change
                // of a lease locks no mutex. So another thread may just have set `used`, and this
                // thread may not see it yet.
                if is_new {
                    self.remove_shard(shard, pushes);
                }
            }
            CacheEffect::Purge { ref keys, .. } => {
                let keys = keys.clone();
                read_cache.apply(effect, evicted);
                if used() {
                    self.remove_keys(keys, pushes);
                }
            }
            CacheEffect::Fill { ref key, ref value, .. } => {
                // If the new value of a key differs from the old one, the readers of the old value
                // need an invalidation. Usually they got it when the old value was removed. But an
                // expired value leaves the table only at the next `tick`. While `used` is false,
                // the values are not compared and count as different, because a connection may turn
                // on tracking at this moment.
                let replaced = (!used() || read_cache.holds_other(key, value.as_ref())).then(|| key.clone());
                let before = evicted.len();
                read_cache.apply(effect, evicted);
                if used() {
                    let newly_evicted = evicted[before..].iter().map(|(_, key)| key.clone());
                    self.remove_keys(newly_evicted.chain(replaced), pushes);
                }
            }
        }
    }

    /// Applies an effect of the engine that concerns only CLIENT TRACKING, and adds
    /// the resulting invalidations to `pushes`.
    pub fn apply_track_effect(&self, effect: TrackEffect, pushes: &mut Invalidations) {
        match effect {
            TrackEffect::Writes { conn, keys } => self.own_write(conn, &keys),
            TrackEffect::Flushed { shard } => {
                if let Some(stripe) = self.stripe_of(shard) {
                    self.invalidate_all(&mut stripe.lock(), pushes);
                }
            }
            TrackEffect::Changed { keys } => self.broadcast(&keys, pushes),
            TrackEffect::Gap => self.clients.lock().invalidate_broadcast(pushes),
        }
    }

    /// Removes expired keys from the table, and adds the invalidations for their readers to
    /// `pushes`. Also frees a part of the memory of old tables (`discarded`).
    pub fn tick(&self, now: u64, pushes: &mut Invalidations) {
        if !self.used.load(Ordering::Acquire) {
            return;
        }
        for stripe in &self.stripes {
            let mut stripe = stripe.lock();
            while let Some((until, _)) = stripe.deadlines.first()
                && *until <= now
                && let Some((_, key)) = stripe.deadlines.pop_first()
            {
                let readers = self.remove_key(&mut stripe, &key, pushes);
                pushes.extend(readers.into_iter().map(|conn| (conn, Invalidation::Keys(vec![key.clone()]))));
            }
        }
        let mut discarded = self.discarded.lock();
        for _ in 0..FREED_PER_TICK {
            let Some(stripe) = discarded.last_mut() else { return };
            let _ = stripe.deadlines.pop_first();
            if stripe.keys.pop_lru().is_none() {
                discarded.pop();
            }
        }
    }

    fn remove_keys(&self, keys: impl IntoIterator<Item = Bytes>, pushes: &mut Invalidations) {
        let mut stale: BTreeMap<u64, Vec<Bytes>> = BTreeMap::new();
        for key in keys {
            for conn in self.remove_key(&mut self.stripe(&key).lock(), &key, pushes) {
                stale.entry(conn).or_default().push(key.clone());
            }
        }
        pushes.extend(stale.into_iter().map(|(conn, keys)| (conn, Invalidation::Keys(keys))));
    }

    /// Removes a key and returns its readers. If the budget is spent, invalidates all keys of the
    /// shard instead.
    fn remove_key(&self, stripe: &mut Stripe, key: &Bytes, pushes: &mut Invalidations) -> Vec<u64> {
        let Some(tracked) = stripe.keys.peek(key) else { return Vec::new() };
        let mut budget = self.budget.lock();
        if !budget.has_room_for_burst() {
            self.invalidate_all(stripe, pushes);
            return Vec::new();
        }
        budget.spend(tracked.readers.len() * (READER_WORK + delivery_work(key.len())));
        stripe.remove(key)
    }

    fn invalidate_all(&self, stripe: &mut Stripe, pushes: &mut Invalidations) {
        let old = std::mem::take(stripe);
        pushes.extend(old.readers.keys().map(|conn| (*conn, Invalidation::All)));
        self.discarded.lock().push(old);
    }

    fn remove_shard(&self, shard: ShardId, pushes: &mut Invalidations) {
        let Some(stripe) = self.stripe_of(shard) else { return };
        let mut stripe = stripe.lock();
        if stripe.keys.len() > NAMED_KEYS_MAX {
            return self.invalidate_all(&mut stripe, pushes);
        }
        let keys: Vec<Bytes> = stripe.keys.iter().map(|(key, _)| key.clone()).collect();
        drop(stripe);
        self.remove_keys(keys, pushes);
    }

    /// Called before a connection writes keys. A connection with NOLOOP gets no invalidations for
    /// its own writes. So this function removes such a connection from the readers of these keys.
    fn own_write(&self, conn: u64, keys: &[Bytes]) {
        let has_no_loop = |tracks: &Tracks| tracks.no_loop && !tracks.broadcast;
        if !self.clients.lock().by_conn.get(&conn).is_some_and(has_no_loop) {
            return;
        }
        for key in keys {
            let mut stripe = self.stripe(key).lock();
            let Some(tracked) = stripe.keys.peek_mut(key) else { continue };
            let Ok(at) = tracked.readers.binary_search(&conn) else { continue };
            tracked.readers.remove(at);
            let is_unread = tracked.readers.is_empty();
            stripe.decrement(conn);
            if is_unread {
                stripe.remove(key);
            }
        }
    }

    /// Adds invalidations for the connections with BCAST whose prefixes match the written keys.
    fn broadcast(&self, keys: &[(Bytes, u64)], pushes: &mut Invalidations) {
        let (mut clients, mut budget) = (self.clients.lock(), self.budget.lock());
        let Clients { by_conn, broadcast, have_missed_writes, .. } = &mut *clients;
        // One connection often needs less than a unit, so the rest counts for the next one.
        let mut comparisons = 0;
        for conn in &*broadcast {
            if !budget.has_room_for_burst() {
                *have_missed_writes = true;
                return;
            }
            let tracks = &by_conn[conn];
            comparisons += LOOKUP_COMPARISONS + keys.len() * tracks.prefixes.len();
            budget.spend(comparisons / COMPARISONS_PER_UNIT);
            comparisons %= COMPARISONS_PER_UNIT;
            let concerns =
                |key: &Bytes, by: u64| tracks.covers(split(key).1) && !(tracks.no_loop && by == *conn);
            let keys = keys.iter().filter(|(key, by)| concerns(key, *by)).map(|(key, _)| key.clone());
            let keys: Vec<Bytes> = keys.collect();
            if !keys.is_empty() {
                let stale = Invalidation::Keys(keys);
                budget.spend(delivery_work(stale.weight()));
                pushes.push((*conn, stale));
            }
        }
    }
}

impl Clients {
    fn invalidate_broadcast(&self, pushes: &mut Invalidations) {
        pushes.extend(self.broadcast.iter().map(|conn| (*conn, Invalidation::All)));
    }

    fn update_tracked(&mut self, post: impl FnOnce(Tracked)) {
        let tracked = match (self.broadcast.is_empty(), self.by_conn.is_empty()) {
            (false, _) => Tracked::Everything,
            (true, false) => Tracked::CachedKeys,
            (true, true) => Tracked::Nothing,
        };
        if self.tracked != tracked {
            self.tracked = tracked;
            post(tracked);
        }
    }
}

#[cfg(test)]
#[path = "client_tracking/tests.rs"]
mod tests;
