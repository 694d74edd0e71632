//! The cached keys of a node. Client connections read them without the engine.
//!
//! The engine decides which keys are cached. Its decisions are effects, which `apply` performs on
//! the engine's thread. Connections look up keys, each in its own task. The simulator
//! (`tests/simulated/simulator`) runs the same code.
//!
//! A node needs a cache lease from a shard to read the cached keys of that shard. Each new lease
//! has a new number, the generation. Each cached key stores the generation of its lease.
//!
//! Invariants:
//! - A cached key is readable only if its generation is that of the current lease, and neither the
//!   lease nor the key has expired. The reader must read the clock after it has received the
//!   request. Otherwise it could use a lease that ended before the request was sent.
//! - After `apply` has removed a key (`Purge`), no lookup finds it.
//! - A readable key has its current value. So keys that are readable at one moment are an atomic
//!   read (`read_together`). Only that function locks several stripes, in ascending order.
//! - The memory of all keys stays below the limit, because the least recently used ones are
//!   evicted. A key that is too large for its stripe is not stored and evicts no others. `apply`
//!   adds evicted and too large keys to a list for the engine.
//!
//! To cache a key costs several times as much as to read it from the leader. So a full cache asks
//! mainly for keys that miss twice within a short time (`note_miss`). A leader does so as soon as
//! it has many misses, because they are cheap. Its GETs usually need no request (`with_value`), so
//! it asks only for those strings that miss twice within a very short time.
//!
//! Subtlety: a lookup reads the end of the lease before the generation. A new lease is written in
//! the opposite order: first an end of 0, then the new generation, then the new end. So a lookup
//! that reads the new end also reads the new generation, and rejects keys of the old one.

use std::borrow::Borrow;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use lru::LruCache;
use quorate_engine::effect::CacheEffect;
use quorate_engine::hash::FieldIndex;
use quorate_engine::{INLINE_VALUE_MAX, hash};
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::{CACHE_MEMORY, MANY_MAX, SHARDS, VALUES_MAX};
use quorate_protocol::op::{HashQuery, Op, shard_of_key};
use quorate_protocol::reply::Reply;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

// This import begins with `super::` instead of `crate::`, because the tests compile this file a
// second time, with another `sync_primitives` module.
use super::sync_primitives::{AtomicBool, AtomicU64, Mutex, Ordering};

/// The cache is divided into this number of stripes. Each has its own mutex, so that connections on
/// different threads rarely wait for each other.
const STRIPES: usize = 64;
/// The memory that a cached key needs in addition to the key and its value: its entries in the hash
/// table and the LRU list, and its state in the engine.
const KEY_OVERHEAD_BYTES: usize = 160;
/// One call of `drop_old_generations` frees at most this many keys of each stripe.
const DROPPED_PER_STRIPE: usize = 32;
/// A stripe remembers one miss for this many bytes of its limit, which hold about 20 small keys.
const BYTES_PER_RECENT_MISS: usize = 4 << 10;
const RECENT_MISSES: (usize, usize) = (16, 1 << 14);
/// A full cache also takes one of this many other keys. So it adopts even keys whose misses are far
/// apart, if its present keys are not read any more.
const MISSES_PER_SAMPLE: u64 = 64;
/// A stripe remembers this many misses of GETs in the node's own shards. Among a million keys that
/// are equally popular, one miss in 500 then asks for a copy.
const RECENT_LEADER_MISSES: usize = 32;
/// A stripe takes keys of the node's own shards at their first miss: this many at once, and then
/// one in each `LEADER_FILL_US`. For other misses, it behaves as if it were full.
const LEADER_FILLS_AT_ONCE: u64 = 256;
const LEADER_FILL_US: u64 = 16_000_000;
/// A hash with more fields gets an index.
const UNINDEXED_FIELDS_MAX: usize = 128;

/// What a client has got of a key.
#[derive(Debug, Clone, Copy)]
pub enum Seen<'a> {
    /// This string, or that the key is missing.
    Value(Option<&'a Bytes>),
    /// This reply to a read of a hash.
    Hash(&'a HashQuery, &'a Reply),
}

#[derive(Debug, Default)]
struct CacheLease {
    generation: AtomicU64,
    until: AtomicU64,
    /// True if this node leads the shard. It only steers which keys are cached, so it may be old.
    is_leader: AtomicBool,
}

/// A hash with many fields. Its first reader builds the index, and not the engine.
#[derive(Debug)]
struct IndexedHash {
    bytes: Bytes,
    index: OnceLock<FieldIndex>,
}

/// A value that a reader can use after it has unlocked the stripe.
#[derive(Debug, Clone)]
enum SharedValue {
    Plain(Bytes),
    Indexed(Arc<IndexedHash>),
}

impl SharedValue {
    fn new(bytes: Bytes, is_hash: bool) -> Self {
        if is_hash && hash::count(&bytes) > UNINDEXED_FIELDS_MAX {
            Self::Indexed(Arc::new(IndexedHash { bytes, index: OnceLock::new() }))
        } else {
            Self::Plain(bytes)
        }
    }

    fn bytes(&self) -> &Bytes {
        match self {
            Self::Plain(bytes) => bytes,
            Self::Indexed(hash) => &hash.bytes,
        }
    }

    fn answer(&self, query: &HashQuery) -> Reply {
        match self {
            Self::Indexed(hash) if !query.fields().is_empty() || query.page().is_some() => {
                hash.index.get_or_init(|| FieldIndex::of(&hash.bytes)).answer(&hash.bytes, query)
            }
            _ => hash::answer(self.bytes(), query),
        }
    }
}

/// A key and its value. Two of them are equal if their keys are.
#[derive(Debug)]
struct KeyValue {
    /// The key, followed by the value unless that is large.
    bytes: Box<[u8]>,
    large_value: Option<Box<SharedValue>>,
    key_len: u32,
    exists: bool,
    is_hash: bool,
    shard: ShardId,
}

impl KeyValue {
    fn new(shard: ShardId, key: &[u8], value: Option<Bytes>, is_hash: bool) -> Self {
        let key_len = u32::try_from(key.len()).expect("names are short");
        let exists = value.is_some();
        let (bytes, large_value) = match value {
            Some(value) if value.len() > INLINE_VALUE_MAX => {
                (key.into(), Some(Box::new(SharedValue::new(value, is_hash))))
            }
            value => ([key, &value.unwrap_or_default()].concat().into(), None),
        };
        Self { bytes, large_value, key_len, exists, is_hash, shard }
    }

    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len as usize]
    }

    fn value(&self) -> Option<&[u8]> {
        let inline = &self.bytes[self.key_len as usize..];
        self.exists.then(|| self.large_value.as_deref().map_or(inline, |value| value.bytes()))
    }

    /// Copies a short value, and shares a large one.
    fn to_value(&self) -> Option<Bytes> {
        self.large_value
            .as_deref()
            .map(|value| value.bytes().clone())
            .or_else(|| self.value().map(Bytes::copy_from_slice))
    }

    /// Like `to_value`, for the commands on hashes. `None` for a string.
    fn to_hash(&self) -> Option<SharedValue> {
        let short = || SharedValue::Plain(self.to_value().unwrap_or_default());
        self.is_hash_or_missing().then(|| self.large_value.as_deref().cloned().unwrap_or_else(short))
    }

    fn indexed(&self) -> Option<&IndexedHash> {
        if let SharedValue::Indexed(hash) = self.large_value.as_deref()? { Some(hash) } else { None }
    }

    /// Returns true if the commands on hashes can read the key.
    fn is_hash_or_missing(&self) -> bool {
        self.is_hash || !self.exists
    }

    fn cost(&self) -> usize {
        let index_bytes = self.indexed().map_or(0, |hash| FieldIndex::bytes_for(&hash.bytes));
        KEY_OVERHEAD_BYTES + index_bytes + self.key().len() + self.value().map_or(0, <[u8]>::len)
    }
}

impl Borrow<[u8]> for KeyValue {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Hash for KeyValue {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl PartialEq for KeyValue {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for KeyValue {}

/// Under which lease and until when a key may be read.
#[derive(Debug)]
struct Validity {
    generation: u64,
    until: u64,
}

/// The hash function of the cache: hashes a key with a single call of XXH3.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// The standard library hashes a slice with two calls: first `write_usize` with its length,
    /// then `write` with its bytes. Here the length only changes the seed for `write`. So XXH3 is
    /// called only once for each key.
    fn write_usize(&mut self, length: usize) {
        self.0 ^= length as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Debug)]
struct Stripe {
    keys: LruCache<KeyValue, Validity, BuildHasherDefault<KeyHasher>>,
    bytes: usize,
    hits: u64,
    misses: u64,
    evictions: u64,
    /// For each shard: true if a connection has read one of its cached keys since the last call of
    /// `take_read_shards`. Then the engine renews the cache lease of the shard.
    was_read: Vec<bool>,
    /// The cost of the key that was stored last. The stripe is full if it has no room for another.
    last_cost: usize,
    /// Parts of the hashes of keys that have missed while the stripe was selective.
    recent_misses: Vec<u16>,
    /// The same for GETs in the node's own shards.
    recent_leader_misses: [u16; RECENT_LEADER_MISSES],
    /// Each key that a leader takes at its first miss adds `LEADER_FILL_US` to this time.
    fills_paid_until_us: u64,
}

impl Stripe {
    fn new(shards: usize, max: usize) -> Self {
        Self {
            keys: LruCache::unbounded_with_hasher(BuildHasherDefault::default()),
            bytes: 0,
            hits: 0,
            misses: 0,
            evictions: 0,
            was_read: vec![false; shards],
            last_cost: 0,
            recent_misses: vec![0; (max / BYTES_PER_RECENT_MISS).clamp(RECENT_MISSES.0, RECENT_MISSES.1)],
            recent_leader_misses: [0; RECENT_LEADER_MISSES],
            fills_paid_until_us: 0,
        }
    }

    fn remove(&mut self, key: &[u8]) {
        self.bytes -= self.keys.pop_entry(key).map_or(0, |(old, _)| old.cost());
    }

    fn has_room(&self, max: usize) -> bool {
        self.bytes + self.last_cost <= max
    }
}

/// Returns the place of a key in a list of recent misses, and what the place holds after its miss.
fn recent_miss(misses: &mut [u16], hash: u64) -> (&mut u16, u16) {
    let [a, b, c, d, ..] = hash.to_le_bytes();
    let at = usize::from(u16::from_le_bytes([c, d])) % misses.len();
    (&mut misses[at], u16::from_le_bytes([a, b]))
}

/// Notes a miss. Returns true if the list still had the last miss of the same key.
fn is_repeated_miss(misses: &mut [u16], hash: u64) -> bool {
    let (last, tag) = recent_miss(misses, hash);
    std::mem::replace(last, tag) == tag
}

fn stripe_of(key: &[u8]) -> usize {
    stripe_of_hash(xxh3_64(key))
}

/// The highest bits of the hash select the stripe, because `recent_miss` uses the lower bits.
fn stripe_of_hash(hash: u64) -> usize {
    usize::try_from(hash >> 58).expect("the number has six bits")
}

/// Where `with_value` has found a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    InCache,
    /// If the key `is_wanted`, the caller must request it, so that the cache gets it.
    InState {
        is_wanted: bool,
    },
}

/// The counters of the read cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// GETs that found a valid value.
    pub hits: u64,
    /// GETs that went to the leader.
    pub misses: u64,
    /// Keys that were removed from the cache because it was full.
    pub evictions: u64,
    /// Keys in the cache, including those whose values are no longer valid.
    pub keys: usize,
    /// The memory of all keys in the cache and their values, in bytes.
    pub bytes: usize,
}

/// The cached keys of a node.
#[derive(Debug)]
pub struct ReadCache {
    leases: Vec<CacheLease>,
    stripes: Vec<Mutex<Stripe>>,
    stripe_max: usize,
}

impl Default for ReadCache {
    fn default() -> Self {
        Self::new(SHARDS, CACHE_MEMORY)
    }
}

impl ReadCache {
    /// Creates an empty cache for a cluster with `shards` shards. `max` limits the memory in bytes.
    #[must_use]
    pub fn new(shards: u16, max: usize) -> Self {
        let (shards, stripe_max) = (usize::from(shards), max / STRIPES);
        Self {
            leases: (0..shards).map(|_| CacheLease::default()).collect(),
            stripes: (0..STRIPES).map(|_| Mutex::new(Stripe::new(shards, stripe_max))).collect(),
            stripe_max,
        }
    }

    fn stripe(&self, key: &[u8]) -> &Mutex<Stripe> {
        &self.stripes[stripe_of(key)]
    }

    /// Returns the reply to a read if the cache has all its keys, and `may_read` allows each of
    /// them. `clock` returns the time of this node. Only the leader replies WRONGTYPE.
    pub fn reply(&self, op: &Op, may_read: impl Fn(&[u8]) -> bool, clock: impl Fn() -> u64) -> Option<Reply> {
        // The engine may wait for a stripe meanwhile, so the number of keys is limited.
        let may_read_all = |keys: &[Bytes]| keys.len() <= MANY_MAX && keys.iter().all(|key| may_read(key));
        match op {
            Op::Get(key) if may_read(key) => Some(self.get(key, clock())?.map_or(Reply::Nil, Reply::Bulk)),
            Op::HashRead(read) if may_read(&read.key) => {
                Some(self.read(&read.key, clock(), KeyValue::to_hash)?.answer(&read.query))
            }
            Op::MGet(keys) if may_read_all(keys) => {
                let (mut values, mut bytes) = (Vec::new(), 0);
                self.read_together(keys, clock, |cached| {
                    let value = cached.to_value().filter(|_| !cached.is_hash);
                    bytes += value.as_ref().map_or(0, Bytes::len);
                    values.push(value.map_or(Reply::Nil, Reply::Bulk));
                })?;
                (bytes <= VALUES_MAX).then_some(Reply::Array(values))
            }
            Op::Exists(keys) if may_read_all(keys) => {
                let mut count = 0;
                self.read_together(keys, clock, |cached| count += i64::from(cached.exists))?;
                Some(Reply::Int(count))
            }
            _ => None,
        }
    }

    /// Visits the keys as they are at one moment. Stops with `None` at a key that is not readable.
    fn read_together(
        &self,
        keys: &[Bytes],
        clock: impl Fn() -> u64,
        mut visit: impl FnMut(&KeyValue),
    ) -> Option<()> {
        // Most reads that fail end here, and lock only one stripe.
        let first = keys.first()?;
        self.stripe(first).lock().keys.peek(&first[..])?;
        let mut is_needed = [false; STRIPES];
        for key in keys {
            is_needed[stripe_of(key)] = true;
        }
        let mut locked: [_; STRIPES] =
            std::array::from_fn(|at| is_needed[at].then(|| self.stripes[at].lock()));
        // With an earlier time, an expired key could appear beside a value that was written later.
        let now = clock();
        for key in keys {
            visit(self.lookup(locked[stripe_of(key)].as_mut()?, key, now)?);
        }
        Some(())
    }

    /// Returns the value of a key if the cache has a valid one. `now` is the time by the clock of
    /// this node. The inner `None` means that the cache knows that the key does not exist.
    #[must_use]
    pub fn get(&self, key: &[u8], now: u64) -> Option<Option<Bytes>> {
        self.read(key, now, |cached| (!cached.is_hash).then(|| cached.to_value()))
    }

    /// Lends the value of a key to `visit`. If the cache lacks the key, and would not take it at
    /// its first miss, the value comes from `read_state`. That function runs while the stripe is
    /// locked, so it must not wait for the engine.
    ///
    /// Returns `None` and counts nothing if there is no value, or if `visit` returns false. The GET
    /// then takes the usual way, on which its reply may fill the cache.
    pub fn with_value(
        &self,
        key: &[u8],
        now: u64,
        read_state: impl FnOnce() -> Option<Option<Bytes>>,
        visit: impl FnOnce(Option<&[u8]>) -> bool,
    ) -> Option<Found> {
        let hash = xxh3_64(key);
        let mut stripe = self.stripes[stripe_of_hash(hash)].lock();
        if let Some(cached) = self.lookup(&mut stripe, key, now) {
            (!cached.is_hash && visit(cached.value())).then_some(())?;
            stripe.hits += 1;
            return Some(Found::InCache);
        }
        if self.takes_at_first_miss(&stripe, key, now) || !visit(read_state()?.as_deref()) {
            return None;
        }
        stripe.misses += 1;
        let is_wanted = self.stripe_max > 0 && is_repeated_miss(&mut stripe.recent_leader_misses, hash);
        Some(Found::InState { is_wanted })
    }

    /// Lends a field of a small or indexed hash in the cache to `visit`, and returns its result.
    pub fn with_field<R>(
        &self,
        key: &[u8],
        field: &[u8],
        now: u64,
        visit: impl FnOnce(Option<&[u8]>) -> Option<R>,
    ) -> Option<R> {
        self.read(key, now, |cached| {
            let stored = cached.value().unwrap_or_default();
            match cached.indexed() {
                Some(hash) => visit(hash.index.get()?.get(stored, field)),
                None => cached.is_hash_or_missing().then(|| visit(hash::get(stored, field)))?,
            }
        })
    }

    fn read<R>(&self, key: &[u8], now: u64, visit: impl FnOnce(&KeyValue) -> Option<R>) -> Option<R> {
        let mut stripe = self.stripe(key).lock();
        let result = visit(self.lookup(&mut stripe, key, now)?)?;
        stripe.hits += 1;
        Some(result)
    }

    /// Counts a GET that goes to the leader, and returns true if its value should be cached. The
    /// cache may have the key already, if the read must wait for earlier requests.
    #[must_use]
    pub fn note_miss(&self, key: &[u8], now: u64) -> bool {
        self.note_any_miss(key, false, now)
    }

    /// Like `note_miss`, for a read of a hash. That needs a request even on a leader.
    #[must_use]
    pub fn note_hash_miss(&self, key: &[u8], now: u64) -> bool {
        self.note_any_miss(key, true, now)
    }

    fn note_any_miss(&self, key: &[u8], is_hash: bool, now: u64) -> bool {
        let hash = xxh3_64(key);
        let mut stripe = self.stripes[stripe_of_hash(hash)].lock();
        stripe.misses += 1;
        if self.needs_no_copy(&mut stripe, key, now) {
            return false;
        }
        if self.takes_at_first_miss(&stripe, key, now) {
            if self.leads_shard_of(key) {
                stripe.fills_paid_until_us = stripe.fills_paid_until_us.max(now) + LEADER_FILL_US;
            }
            return true;
        }
        if !is_hash && self.leads_shard_of(key) {
            return is_repeated_miss(&mut stripe.recent_leader_misses, hash);
        }
        is_repeated_miss(&mut stripe.recent_misses, hash) || stripe.misses.is_multiple_of(MISSES_PER_SAMPLE)
    }

    fn takes_at_first_miss(&self, stripe: &Stripe, key: &[u8], now: u64) -> bool {
        let unpaid_us = stripe.fills_paid_until_us.saturating_sub(now);
        let has_leader_fills = unpaid_us + LEADER_FILL_US <= LEADER_FILLS_AT_ONCE * LEADER_FILL_US;
        self.stripe_max > 0
            && stripe.has_room(self.stripe_max)
            && (has_leader_fills || !self.leads_shard_of(key))
    }

    fn leads_shard_of(&self, key: &[u8]) -> bool {
        self.leases[shard_of_key(key, self.shards()).slot()].is_leader.load(Ordering::Relaxed)
    }

    /// Notes which shards this node leads.
    pub fn set_led_shards(&self, led: &[ShardId]) {
        for (shard, lease) in (0..).zip(&self.leases) {
            lease.is_leader.store(led.contains(&ShardId(shard)), Ordering::Relaxed);
        }
    }

    /// Returns true if the cache is on, and has no valid copy of the key. Notes no miss.
    #[must_use]
    pub fn lacks(&self, key: &[u8], now: u64) -> bool {
        !self.needs_no_copy(&mut self.stripe(key).lock(), key, now)
    }

    /// Predicts the result of `note_miss`, except for its samples. Notes no miss.
    #[must_use]
    pub fn wants(&self, key: &[u8], now: u64) -> bool {
        let mut stripe = self.stripe(key).lock();
        let misses: &mut [u16] = if self.leads_shard_of(key) {
            &mut stripe.recent_leader_misses
        } else {
            &mut stripe.recent_misses
        };
        let (last, tag) = recent_miss(misses, xxh3_64(key));
        (*last == tag || self.takes_at_first_miss(&stripe, key, now))
            && !self.needs_no_copy(&mut stripe, key, now)
    }

    /// Returns true if the cache is off, or has a valid copy. That copy then counts as used.
    fn needs_no_copy(&self, stripe: &mut Stripe, key: &[u8], now: u64) -> bool {
        self.stripe_max == 0 || self.lookup(stripe, key, now).is_some()
    }

    /// If the cache agrees with what a client has seen, and may still use the key at `now`, returns
    /// the time at which the key expires. This check counts as no hit.
    #[must_use]
    pub fn valid_until(&self, key: &[u8], seen: Seen<'_>, now: u64) -> Option<u64> {
        let mut stripe = self.stripe(key).lock();
        let (cached, validity) = stripe.keys.get_key_value(key)?;
        let agrees = match seen {
            Seen::Value(value) => !cached.is_hash && cached.value() == value.map(|value| &value[..]),
            Seen::Hash(query, reply) => cached.to_hash().is_some_and(|hash| hash.answer(query) == *reply),
        };
        (agrees && self.is_valid(cached.shard, validity, now)).then_some(validity.until)
    }

    /// Returns true if the cache contains the key with another value than `value`, even if that
    /// other value has expired.
    #[must_use]
    pub fn holds_other(&self, key: &[u8], value: Option<&Bytes>) -> bool {
        let value = value.map(|value| &value[..]);
        self.stripe(key).lock().keys.get_key_value(key).is_some_and(|(cached, _)| cached.value() != value)
    }

    /// Returns the generation of the present cache lease for a shard.
    #[must_use]
    pub fn generation(&self, shard: ShardId) -> u64 {
        self.leases[shard.slot()].generation.load(Ordering::Acquire)
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn shards(&self) -> u16 {
        u16::try_from(self.leases.len()).expect("`SHARDS_MAX` fits into 16 bits")
    }

    fn is_valid(&self, shard: ShardId, cached: &Validity, now: u64) -> bool {
        let Some(lease) = self.leases.get(shard.slot()) else { return false };
        // The end of the lease must be read before its generation, because `set_lease` writes them
        // in the opposite order. So a lookup that sees the end of a new lease also sees its
        // generation, and rejects the keys of the old lease.
        let until = lease.until.load(Ordering::Acquire);
        let valid = lease.generation.load(Ordering::Acquire) == cached.generation;
        valid && now < until && now < cached.until
    }

    fn lookup<'a>(&self, stripe: &'a mut Stripe, key: &[u8], now: u64) -> Option<&'a KeyValue> {
        let (cached, validity) = stripe.keys.get_key_value(key)?;
        if !self.is_valid(cached.shard, validity, now) {
            return None;
        }
        stripe.was_read[cached.shard.slot()] = true;
        Some(cached)
    }

    /// Performs an effect of the engine. Adds the keys that it evicts to `evicted`.
    pub fn apply(&self, effect: CacheEffect, evicted: &mut Vec<(ShardId, Bytes)>) {
        match effect {
            CacheEffect::Lease { shard, generation, until } => self.set_lease(shard, generation, until),
            CacheEffect::Purge { keys, .. } => {
                for key in keys {
                    self.stripe(&key).lock().remove(&key);
                }
            }
            CacheEffect::Fill { shard, generation, key, value, is_hash, until } => {
                self.fill(
                    KeyValue::new(shard, &key, value, is_hash),
                    Validity { generation, until },
                    evicted,
                );
            }
        }
    }

    fn set_lease(&self, shard: ShardId, generation: u64, until: u64) {
        let lease = &self.leases[shard.slot()];
        if lease.generation.load(Ordering::Relaxed) != generation {
            lease.until.store(0, Ordering::Release);
            lease.generation.store(generation, Ordering::Release);
        }
        lease.until.store(until, Ordering::Release);
    }

    fn fill(&self, cached: KeyValue, validity: Validity, evicted: &mut Vec<(ShardId, Bytes)>) {
        let mut report =
            |cached: &KeyValue| evicted.push((cached.shard, Bytes::copy_from_slice(cached.key())));
        let mut stripe = self.stripe(cached.key()).lock();
        stripe.remove(cached.key());
        let cost = cached.cost();
        if cost > self.stripe_max {
            return report(&cached);
        }
        stripe.bytes += cost;
        stripe.last_cost = cost;
        stripe.keys.push(cached, validity);
        while stripe.bytes > self.stripe_max
            && let Some((old, _)) = stripe.keys.pop_lru()
        {
            stripe.bytes -= old.cost();
            stripe.evictions += 1;
            report(&old);
        }
    }

    /// Returns the shards whose cached keys were read since the last call. The engine renews the
    /// cache leases of these shards only.
    pub fn take_read_shards(&self) -> Vec<ShardId> {
        let mut all = vec![false; self.leases.len()];
        for stripe in &self.stripes {
            for (all, was_read) in all.iter_mut().zip(&mut stripe.lock().was_read) {
                *all |= std::mem::take(was_read);
            }
        }
        (0..).zip(all).filter_map(|(slot, was_read)| was_read.then_some(ShardId(slot))).collect()
    }

    /// Frees some of the least recently used keys if their lease has ended, for example because of
    /// FLUSHALL. No client can read them, and the engine has forgotten them.
    pub fn drop_old_generations(&self) {
        for stripe in &self.stripes {
            let mut stripe = stripe.lock();
            for _ in 0..DROPPED_PER_STRIPE {
                let is_old = |(cached, validity): (&KeyValue, &Validity)| {
                    validity.generation != self.generation(cached.shard)
                };
                if !stripe.keys.peek_lru().is_some_and(is_old) {
                    break;
                }
                let freed = stripe.keys.pop_lru().map_or(0, |(cached, _)| cached.cost());
                stripe.bytes -= freed;
            }
        }
    }

    /// Removes from `evicted` the keys that have been cached again since their eviction. So the
    /// engine learns only of keys that are no longer in the cache.
    pub fn retain_absent(&self, evicted: &mut Vec<(ShardId, Bytes)>) {
        evicted.retain(|(_, key)| !self.stripe(key).lock().keys.contains(&key[..]));
    }

    /// Returns the memory limit in bytes.
    #[must_use]
    pub fn max(&self) -> usize {
        self.stripe_max * STRIPES
    }

    /// Returns the counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for stripe in &self.stripes {
            let stripe = stripe.lock();
            counts.hits += stripe.hits;
            counts.misses += stripe.misses;
            counts.evictions += stripe.evictions;
            counts.keys += stripe.keys.len();
            counts.bytes += stripe.bytes;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(0);

    fn fill(read_cache: &ReadCache, key: &str, value: &str, generation: u64) -> Vec<(ShardId, Bytes)> {
        let mut evicted = Vec::new();
        let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
        let fill = CacheEffect::Fill {
            shard: SHARD,
            generation,
            key,
            value: Some(value),
            is_hash: false,
            until: u64::MAX,
        };
        read_cache.apply(fill, &mut evicted);
        evicted
    }

    fn lease(read_cache: &ReadCache, generation: u64, until: u64) {
        read_cache.apply(CacheEffect::Lease { shard: SHARD, generation, until }, &mut Vec::new());
    }

    #[test]
    fn a_key_is_valid_only_under_its_own_lease() {
        let read_cache = ReadCache::new(1, 1 << 20);
        fill(&read_cache, "k", "v", 1);
        assert_eq!(read_cache.get(b"k", 5), None, "there is no lease");
        lease(&read_cache, 1, 10);
        assert_eq!(read_cache.get(b"k", 9), Some(Some("v".into())));
        assert_eq!(read_cache.get(b"k", 10), None, "the lease has ended");
        lease(&read_cache, 1, 20);
        assert_eq!(read_cache.get(b"k", 10), Some(Some("v".into())), "the lease was renewed");
        lease(&read_cache, 2, 30);
        assert_eq!(read_cache.get(b"k", 10), None, "the key belongs to the former lease");
        fill(&read_cache, "k", "w", 2);
        assert_eq!(read_cache.get(b"k", 10), Some(Some("w".into())));
        read_cache.apply(CacheEffect::Purge { shard: SHARD, keys: vec!["k".into()] }, &mut Vec::new());
        assert_eq!(read_cache.get(b"k", 10), None);
        assert_eq!((read_cache.counts().hits, read_cache.counts().bytes), (3, 0));
    }

    #[test]
    fn values_of_any_length_come_back() {
        let read_cache = ReadCache::new(1, 1 << 20);
        lease(&read_cache, 1, 10);
        for len in [0, 1, INLINE_VALUE_MAX, INLINE_VALUE_MAX + 1] {
            let value = Bytes::from("v".repeat(len));
            fill(&read_cache, "k", &"v".repeat(len), 1);
            assert_eq!(read_cache.valid_until(b"k", Seen::Value(Some(&value)), 1), Some(u64::MAX));
            assert_eq!(read_cache.valid_until(b"k", Seen::Value(None), 1), None);
            assert_eq!(read_cache.get(b"k", 1), Some(Some(value)));
            assert_eq!(read_cache.counts().bytes, KEY_OVERHEAD_BYTES + 1 + len);
        }
    }

    #[test]
    fn several_keys_are_read_only_if_all_are_readable_and_within_the_limits() {
        let read_cache = ReadCache::new(1, 1 << 30);
        lease(&read_cache, 1, 10);
        fill(&read_cache, "a", "1", 1);
        fill(&read_cache, "barred", "2", 1);
        fill(&read_cache, "large", &"v".repeat(VALUES_MAX / 16), 1);
        let absent = CacheEffect::Fill {
            shard: SHARD,
            generation: 1,
            key: "b".into(),
            value: None,
            is_hash: false,
            until: 5,
        };
        read_cache.apply(absent, &mut Vec::new());
        let ask = |op: fn(Vec<Bytes>) -> Op, keys: &[&'static str], now| {
            read_cache.reply(
                &op(keys.iter().copied().map(Bytes::from).collect()),
                |key| key != b"barred",
                || now,
            )
        };
        let values = vec![Reply::text("1"), Reply::Nil, Reply::text("1")];
        assert_eq!(ask(Op::MGet, &["a", "b", "a"], 4), Some(Reply::Array(values)));
        assert_eq!(ask(Op::Exists, &["a", "b", "a"], 4), Some(Reply::Int(2)));
        for op in [Op::MGet, Op::Exists] {
            for (other, now) in [("b", 5), ("a", 10), ("unknown", 4), ("barred", 4)] {
                assert_eq!(ask(op, &["a", other], now), None, "{other} at {now}");
            }
            let many = vec!["a"; MANY_MAX + 1];
            assert!(ask(op, &many[1..], 4).is_some() && ask(op, &many, 4).is_none());
        }
        assert!(ask(Op::MGet, &["large"; 16], 4).is_some() && ask(Op::MGet, &["large"; 17], 4).is_none());
    }

    #[test]
    fn a_key_is_requested_unless_it_is_valid() {
        let read_cache = ReadCache::new(1, 1 << 20);
        lease(&read_cache, 1, 10);
        assert!(read_cache.note_miss(b"k", 1));
        let fill = CacheEffect::Fill {
            shard: SHARD,
            generation: 1,
            key: "k".into(),
            value: None,
            is_hash: false,
            until: 5,
        };
        read_cache.apply(fill, &mut Vec::new());
        assert!(!read_cache.note_miss(b"k", 4));
        assert!(read_cache.note_miss(b"k", 5), "the key has expired");
        assert_eq!(read_cache.counts().misses, 3);
    }

    #[test]
    fn a_full_cache_requests_keys_that_miss_twice_and_few_others() {
        let read_cache = ReadCache::new(1, STRIPES * 1000);
        lease(&read_cache, 1, 10);
        for n in 0..5000 {
            fill(&read_cache, &format!("old:{n:04}"), "", 1);
        }
        let miss = |name: &str, n: usize| read_cache.note_miss(format!("{name}:{n}").as_bytes(), 1);
        let sampled = (0..64_000).filter(|n| miss("once", *n)).count();
        assert!((900..1100).contains(&sampled), "{sampled} keys were requested");
        assert!((0..1000).all(|n| miss("twice", n) || miss("twice", n)));
        assert!(!read_cache.wants(b"k:0", 1) && !read_cache.wants(b"k:0", 1), "to ask is no miss");
        miss("k", 0);
        assert!(read_cache.wants(b"k:0", 1));
    }

    #[test]
    fn a_leader_with_many_misses_reads_its_state_and_requests_only_hot_keys() {
        let read_cache = ReadCache::new(1, 1 << 30);
        read_cache.set_led_shards(&[SHARD]);
        let get = |key: &str, now| read_cache.with_value(key.as_bytes(), now, || Some(None), |_| true);
        assert_eq!(get("first", 1), None, "an idle leader takes each key");
        // The keys do not stay in the cache, as if each of them were written after its read.
        for n in 0..30_000 {
            _ = read_cache.note_miss(format!("session:{n}").as_bytes(), 1);
        }
        let is_wanted = |key: &str| get(key, 1).unwrap() == Found::InState { is_wanted: true };
        let key = |n: u32| (xxh3_64(&n.to_le_bytes()) % 1_000_000).to_string();
        let wanted = (0..50_000).filter(|n| is_wanted(&key(*n))).count();
        assert!(wanted < 200, "{wanted} keys were requested");
        let wanted = (50_000..100_000).filter(|n| read_cache.note_miss(key(*n).as_bytes(), 1)).count();
        assert!(wanted < 200, "{wanted} keys were requested while the engine was busy");
        assert!(!is_wanted("hot") && is_wanted("hot"));
        assert_eq!(read_cache.with_value(b"busy", 1, || None, |_| true), None);
        assert_eq!(read_cache.counts().misses, 130_002, "only answered reads count");
        assert_eq!(get("later", 1 + LEADER_FILL_US), None, "the leader takes new keys again");
        let hashes = |_| (0..5000).filter(|n| read_cache.note_hash_miss(key(*n).as_bytes(), 1)).count();
        let [_, second_pass] = [(); 2].map(hashes);
        assert!(second_pass > 4500, "only {second_pass} hashes were requested");
    }

    #[test]
    fn a_key_that_is_too_large_evicts_no_others_and_is_reported() {
        let read_cache = ReadCache::new(1, STRIPES * 1000);
        lease(&read_cache, 1, 10);
        let keys: Vec<String> = (0..STRIPES * 2).map(|n| n.to_string()).collect();
        for key in &keys {
            fill(&read_cache, key, "", 1);
        }
        let before = read_cache.counts();
        let large = "v".repeat(1000);
        for key in &keys {
            let text = Bytes::copy_from_slice(key.as_bytes());
            assert_eq!(fill(&read_cache, key, &large, 1), [(SHARD, text)]);
            assert_eq!(read_cache.get(key.as_bytes(), 1), None, "the older value was removed");
        }
        assert_eq!((before.evictions, read_cache.counts().evictions), (0, 0));
        assert_eq!((read_cache.counts().keys, read_cache.counts().bytes), (0, 0));
    }

    #[test]
    fn the_least_recently_used_key_is_evicted_and_reported() {
        let read_cache = ReadCache::new(1, STRIPES * 3 * (KEY_OVERHEAD_BYTES + 2));
        lease(&read_cache, 1, 10);
        let same_stripe: Vec<String> = (0..)
            .map(|n| char::from_u32(0x100 + n).expect("the code point is valid").to_string())
            .filter(|key| xxh3_64(key.as_bytes()) >> 58 == 7)
            .take(4)
            .collect();
        for key in &same_stripe[..3] {
            assert_eq!(fill(&read_cache, key, "", 1), []);
        }
        assert!(read_cache.get(same_stripe[0].as_bytes(), 1).is_some());
        let evicted = fill(&read_cache, &same_stripe[3], "", 1);
        let second = Bytes::copy_from_slice(same_stripe[1].as_bytes());
        assert_eq!(evicted, [(SHARD, second.clone())]);
        let mut absent = vec![(SHARD, second), (SHARD, Bytes::copy_from_slice(same_stripe[0].as_bytes()))];
        read_cache.retain_absent(&mut absent);
        assert_eq!(absent, evicted, "the first key is cached");
        assert_eq!(read_cache.counts().evictions, 1);
        assert!(!read_cache.note_miss(same_stripe[2].as_bytes(), 1));
        let first = Bytes::copy_from_slice(same_stripe[0].as_bytes());
        assert_eq!(
            fill(&read_cache, &same_stripe[1], "", 1),
            [(SHARD, first)],
            "a read in a pipeline is a use"
        );
    }
}
