//! The cache client of a node: its cache leases, and the keys that it caches under them.
//!
//! The client requests leases, accepts grants, obeys invalidations, and instructs the read cache.
//! It knows the cached keys, but not their values.
//!
//! Invariants:
//! - The node measures a lease from the time at which it requested the lease, by its own clock. So
//!   the node stops using the lease before the lease ends at the leader.
//! - The client knows every key in the read cache. It answers an invalidation only after the effect
//!   that removes the key from the read cache.
//! - Before this node sends a write of a key, it drops its own copy. The key comes back with the
//!   reply at the earliest.
//! - The client rejects a grant that is older than the last invalidation of its key
//!   (`last_invalidations`).
//!
//! A lease is renewed while its keys are read (`IDLE_LEASE_US`). Hits in the read cache do not pass
//! through the engine, so the read cache reports for which shards it had hits.
//!
//! Subtlety: each lease has its own generation, and the read cache compares only this number. So
//! when a lease ends, the read cache stops using all cached keys of this lease at once. The client
//! frees its own state for them in slices.

mod early_fills;
mod fill;
mod last_invalidations;
mod model_fingerprint;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::num::NonZeroU64;
use quorate_protocol::cache::{
    CacheMessage, Changed, Evicted, Invalidation, LeaseGranted, LeaseName, LeaseRequest, Noted, Purged,
};
use quorate_protocol::id::{Boot, NodeId, ShardId, Term};

use super::cached_keys::{CachedKey, CachedKeys};
use super::mesi_states::{Event, State};
use super::{CacheEffect, TrackEffect, Tracked};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, Level, TICK};
use crate::log_event::LogEvent;
use crate::timing::Timing;
use early_fills::EarlyFills;
pub use fill::Fill;
use last_invalidations::LastInvalidations;
use quorate_protocol::cache::LeaseClaim;

/// The node requests the renewal of a cache lease when less than this time is left.
const RENEW_BELOW_US: u64 = 6 * TICK;
/// With this many of the longest keys, a report of evictions still fits a frame between nodes.
const EVICTED_PER_MESSAGE_MAX: usize = 512;
/// Without an answer, the node requests its cache lease again after this time. Each request asks
/// for a later end, so on a long link several are on their way.
const REPEAT_REQUEST_US: u64 = 2 * TICK;
/// A node that caches keys of a shard renews its lease until this long after the last read of the
/// shard. So a client that reads a key now and then, or a person who types, still finds the key in
/// the cache. Without reads, the renewals end.
const IDLE_LEASE_US: u64 = 120_000_000;
/// A node that caches no keys of a shard renews its lease only until this long after the last read
/// of the shard. The time is not 0, because the reply to a read in progress may still bring a key.
const IDLE_EMPTY_LEASE_US: u64 = 3 * TICK;
/// When a lease ends, the node frees its state for the keys that it cached under this lease. One
/// tick frees at most this many, so that each turn stays short.
const FREED_PER_TICK: usize = 4096;

#[derive(Debug, Clone, Copy)]
struct HeldLease {
    epoch: u64,
    generation: u64,
    until: u64,
}

/// What the node keeps for the cache about one shard: the leader, its lease, and the cached keys.
#[derive(Debug, Clone, Default)]
struct ShardCache {
    leader: Option<NodeId>,
    term: Term,
    lease: Option<HeldLease>,
    cached_keys: CachedKeys,
    /// When a client last read a key of the shard on this node, whether the key was cached or not.
    /// 0 if never.
    last_read_us: u64,
    /// When the node last requested the lease or its renewal. 0 if never.
    last_request_us: u64,
    /// When the node first requested the present lease, or the one that it waits for. The node
    /// ignores the answers to earlier requests. 0 if there is no such request.
    first_request_us: u64,
    /// True if the leader notifies this node of every write in the shard, under the present lease.
    is_watching: bool,
    last_invalidations: LastInvalidations,
}

#[derive(Debug, Clone)]
pub struct CacheClient {
    boot: Boot,
    caches: Vec<ShardCache>,
    generation: u64,
    /// For each leader and lease: the keys that the read cache has evicted, each with the number of
    /// the grant for it. The next tick reports them to the leader.
    evicted: BTreeMap<(NodeId, LeaseName), Vec<(Bytes, u64)>>,
    expired_keys: VecDeque<CachedKeys>,
    /// Cached keys that arrived before the lease under which they may be used.
    early_fills: EarlyFills,
    /// The number of invalidations received, for statistics.
    invalidations: u64,
    messages: Vec<(NodeId, CacheMessage)>,
    effects: Effects,
    /// Determines if clients with CLIENT TRACKING need cache leases and notifications of every
    /// write. `tracked_since` is the time since which they need the notifications.
    tracked: Tracked,
    tracked_since: u64,
    timing: Timing,
    bug: ActiveBug,
}

impl ShardCache {
    /// Returns true if clients have read keys of the shard recently. If not, the lease is not
    /// renewed.
    fn is_in_use(&self, now: u64) -> bool {
        now <= self.last_read_us
            + if self.cached_keys.is_empty() { IDLE_EMPTY_LEASE_US } else { IDLE_LEASE_US }
    }
}

fn shard_of(slot: usize) -> ShardId {
    ShardId(u16::try_from(slot).expect("the number of shards fits 16 bits"))
}

impl CacheClient {
    /// Creates the cache client of a node that has just started. `shards` is the number of shards
    /// in the cluster.
    #[must_use]
    pub fn new(boot: Boot, shards: u16) -> Self {
        Self {
            boot,
            caches: (0..shards).map(|_| ShardCache::default()).collect(),
            generation: 0,
            evicted: BTreeMap::new(),
            expired_keys: VecDeque::new(),
            early_fills: EarlyFills::default(),
            invalidations: 0,
            messages: Vec::new(),
            effects: Effects::new(),
            tracked: Tracked::Nothing,
            tracked_since: 0,
            timing: Timing::default(),
            bug: ActiveBug::default(),
        }
    }

    /// Sets the deliberate bug that a test has enabled.
    pub fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Returns the new messages for the leaders of the shards, and removes them from the client.
    pub fn take_messages(&mut self) -> Vec<(NodeId, CacheMessage)> {
        core::mem::take(&mut self.messages)
    }

    /// Moves the client's new effects to `fx`.
    pub fn take_effects(&mut self, fx: &mut Effects) {
        fx.append(&mut self.effects);
    }

    fn effect(&mut self, effect: CacheEffect) {
        self.effects.push(Effect::Cache(effect));
    }

    /// Sets the leader of a shard. If the term has changed, the node drops its lease and all cached
    /// keys of the shard, because the new leader does not know them.
    pub fn set_route(&mut self, shard: ShardId, leader: Option<NodeId>, term: Term) {
        let cache = &mut self.caches[shard.slot()];
        if (cache.leader, cache.term) == (leader, term) {
            return;
        }
        if cache.term != term {
            self.end_lease(shard);
            self.caches[shard.slot()].last_invalidations.begin_term(term);
        }
        let cache = &mut self.caches[shard.slot()];
        cache.leader = leader;
        cache.term = term;
        cache.last_request_us = 0;
    }

    /// Ends the node's cache lease for a shard. From then on, the node does not use the keys that
    /// it cached under this lease.
    fn end_lease(&mut self, shard: ShardId) {
        drop(self.early_fills.take(shard));
        let cache = &mut self.caches[shard.slot()];
        let cached_keys = core::mem::take(&mut cache.cached_keys);
        cache.last_request_us = 0;
        cache.first_request_us = 0;
        cache.is_watching = false;
        if cache.lease.take().is_some() {
            if self.tracked == Tracked::Everything {
                self.effects.push(Effect::Track(TrackEffect::Gap));
            }
            self.effects.push(Effect::Cache(CacheEffect::Lease { shard, generation: 0, until: 0 }));
        }
        if !cached_keys.is_empty() {
            let text =
                format!("the lease of shard {} ended with {} lines. State -> I", shard.0, cached_keys.len());
            self.effects.push(Effect::Log(Level::Debug, text));
            self.expired_keys.push_back(cached_keys);
        }
    }

    /// Returns the epoch of the lease of a shard. Without a lease, requests one and returns 0.
    #[cfg(test)]
    pub fn epoch(&mut self, now: u64, shard: ShardId) -> u64 {
        let cache = &mut self.caches[shard.slot()];
        cache.last_read_us = now;
        if let Some(lease) = cache.lease.filter(|lease| now < lease.until) {
            return lease.epoch;
        }
        self.request_lease(now, shard);
        0
    }

    /// Returns the claim for a read of one key that the node is about to send.
    pub fn lease_claim(&mut self, now: u64, shard: ShardId) -> LeaseClaim {
        let cache = &mut self.caches[shard.slot()];
        cache.last_read_us = now;
        if let Some(lease) = cache.lease.filter(|lease| now < lease.until) {
            return LeaseClaim::Held { epoch: lease.epoch };
        }
        // The read also requests the lease, so no separate message is necessary. If the leader
        // grants the lease, its time counts from now, and not from the arrival of the reply.
        if cache.first_request_us == 0 {
            cache.first_request_us = now;
        }
        LeaseClaim::Requested { sent_us: now }
    }

    /// Notes that clients have read keys of these shards from the read cache, so that the node
    /// continues to renew its leases for the shards.
    pub fn note_reads(&mut self, now: u64, shards: &[ShardId]) {
        for shard in shards {
            self.caches[shard.slot()].last_read_us = now;
        }
    }

    fn request_lease(&mut self, now: u64, shard: ShardId) {
        let cache = &mut self.caches[shard.slot()];
        let Some(leader) = cache.leader.filter(|_| now >= cache.last_request_us + REPEAT_REQUEST_US) else {
            return;
        };
        cache.last_request_us = now;
        if cache.first_request_us == 0 {
            cache.first_request_us = now;
        }
        let epoch = cache.lease.map_or(0, |lease| lease.epoch);
        let lease = LeaseName { shard, term: cache.term, epoch };
        let watch = self.tracked == Tracked::Everything;
        self.messages.push((
            leader,
            CacheMessage::LeaseRequest(LeaseRequest { lease, boot: self.boot, sent: now, watch }),
        ));
    }

    /// Handles a message from the leader of a shard.
    pub fn receive(&mut self, now: u64, from: NodeId, message: CacheMessage) {
        match message {
            CacheMessage::Lease(granted) => self.handle_lease(now, &granted),
            CacheMessage::Invalid(invalidation) => self.handle_invalidation(from, invalidation),
            CacheMessage::Recall(lease) => self.handle_recall(from, lease),
            CacheMessage::Flush(lease) => {
                if self.tracked > Tracked::Nothing {
                    self.effects.push(Effect::Track(TrackEffect::Flushed { shard: lease.shard }));
                }
                self.handle_recall(from, lease);
            }
            CacheMessage::Changed(changed) => self.handle_changed(from, changed),
            _ => {}
        }
    }

    fn handle_recall(&mut self, from: NodeId, lease: LeaseName) {
        if self.caches.get(lease.shard.slot()).is_some_and(|cache| cache.term == lease.term) {
            self.end_lease(lease.shard);
        }
        self.messages.push((from, CacheMessage::Returned(lease)));
    }

    /// Sets which leases and notifications clients with CLIENT TRACKING need.
    pub fn track(&mut self, now: u64, tracked: Tracked) {
        if tracked == Tracked::Everything && self.tracked != tracked {
            self.tracked_since = now;
            for cache in &mut self.caches {
                cache.is_watching = false;
            }
        }
        self.tracked = tracked;
        if tracked > Tracked::Nothing {
            for cache in &mut self.caches {
                cache.last_request_us = 0;
            }
            self.request_for_tracking(now);
        }
    }

    /// Requests the leases and notifications that clients with CLIENT TRACKING need and that are
    /// missing.
    fn request_for_tracking(&mut self, now: u64) {
        for slot in 0..self.caches.len() {
            let cache = &self.caches[slot];
            let lacks = match self.tracked {
                Tracked::Nothing => false,
                Tracked::CachedKeys => cache.lease.is_none(),
                Tracked::Everything => cache.lease.is_none() || !cache.is_watching,
            };
            if lacks {
                self.request_lease(now, shard_of(slot));
            }
        }
    }

    /// Informs the server that a connection of this node is about to write these keys. The node
    /// then drops them from its cache. With NOLOOP, the connection gets no invalidation for its own
    /// write.
    pub fn writing(&mut self, conn: u64, keys: &[Bytes]) {
        if self.tracked > Tracked::Nothing && !keys.is_empty() {
            let keys = keys.to_vec();
            self.effects.push(Effect::Track(TrackEffect::Writes { conn, keys }));
        }
    }

    /// Handles a notification that keys were written. Ignores notifications under an earlier lease,
    /// because the clients have dropped all values when that lease ended.
    fn handle_changed(&mut self, from: NodeId, changed: Changed) {
        let Changed { lease, number, keys } = changed;
        let Some(cache) = self.caches.get(lease.shard.slot()) else { return };
        if cache.term != lease.term || cache.lease.is_none_or(|own| own.epoch != lease.epoch) {
            return;
        }
        if !self.bug.is(Bug::WriteNoticeMissed) {
            let effect = if keys.is_empty() { TrackEffect::Gap } else { TrackEffect::Changed { keys } };
            self.effects.push(Effect::Track(effect));
        }
        self.messages.push((from, CacheMessage::Noted(Noted { lease, number })));
    }

    /// If the leader has agreed to notify this node of every write, notes this. Notifications of
    /// earlier writes may be missing, so the clients must drop all values.
    fn start_watching(&mut self, granted: &LeaseGranted) {
        let cache = &mut self.caches[granted.lease.shard.slot()];
        let begins = granted.watch && granted.sent >= self.tracked_since && !cache.is_watching;
        if begins && self.tracked == Tracked::Everything {
            cache.is_watching = true;
            self.effects.push(Effect::Track(TrackEffect::Gap));
        }
    }

    fn handle_lease(&mut self, now: u64, granted: &LeaseGranted) {
        let shard = granted.lease.shard;
        let Some(cache) = self.caches.get(shard.slot()) else { return };
        let is_for_this_boot = (granted.boot, granted.lease.term) == (self.boot, cache.term);
        // Ignores a lease that answers an old request, for example one from before a restart of
        // this node, or from before the end of its last lease.
        if !is_for_this_boot
            || cache.first_request_us == 0
            || granted.sent < cache.first_request_us
            || granted.sent > now
        {
            return;
        }
        let (epoch, until) = (granted.lease.epoch, granted.sent + granted.length);
        let is_valid = |lease: &HeldLease| now < lease.until || self.bug.is(Bug::ExpiredLeaseRenewed);
        let renewed = cache.lease.filter(|lease| lease.epoch == epoch && is_valid(lease));
        if renewed.is_some() {
            self.start_watching(granted);
        }
        if until <= now || renewed.is_some_and(|lease| until <= lease.until) {
            return;
        }
        let Some(cache) = self.caches.get(shard.slot()) else { return };
        let since = cache.first_request_us;
        let early_fills = self.early_fills.take(shard);
        if renewed.is_none() {
            self.end_lease(shard);
            self.generation += 1;
        }
        let generation = renewed.map_or(self.generation, |lease| lease.generation);
        let cache = &mut self.caches[shard.slot()];
        cache.last_request_us = 0;
        cache.first_request_us = since;
        cache.lease = Some(HeldLease { epoch, generation, until });
        self.effect(CacheEffect::Lease { shard, generation, until });
        self.start_watching(granted);
        for fill in early_fills {
            self.fill(now, fill);
        }
    }

    fn handle_invalidation(&mut self, from: NodeId, invalidation: Invalidation) {
        let Invalidation { lease, number, keys } = invalidation;
        let Some(cache) = self.caches.get_mut(lease.shard.slot()) else { return };
        self.invalidations += 1;
        let mut dropped = Vec::new();
        for key in &keys {
            cache.last_invalidations.raise(key, lease.term, number);
            // If the node got its grant for the key after this invalidation, the grant has a higher
            // number. Then the node keeps the key.
            let cached = cache
                .cached_keys
                .get(key)
                .filter(|cached| cache.term == lease.term && cached.number < number);
            if cached.is_some() {
                cache.cached_keys.remove(key);
                self.effects.push(Effect::LogEvent(Level::Info, LogEvent::Invalidated(key.clone())));
                dropped.push(key.clone());
            }
        }
        if self.bug.is(Bug::InvalidatedLineKept) {
            dropped.clear();
        }
        if !dropped.is_empty() {
            self.effect(CacheEffect::Purge { shard: lease.shard, keys: dropped });
        }
        self.messages.push((from, CacheMessage::Purged(Purged { lease, number })));
    }

    /// Drops these keys from the cache, because the node is about to send a write of them. For a
    /// single key, returns the number of the grant for it, which the node gives up. The leader then
    /// need not send an invalidation to this node.
    pub fn give_up(&mut self, shard: ShardId, keys: &[Bytes]) -> Option<NonZeroU64> {
        if self.bug.is(Bug::WriterLineKept) {
            let cached_keys = &self.caches[shard.slot()].cached_keys;
            return NonZeroU64::new(cached_keys.get(keys.first()?)?.number);
        }
        let cache = &mut self.caches[shard.slot()];
        let mut dropped = Vec::new();
        let mut number = 0;
        for key in keys {
            if let Some(cached) = cache.cached_keys.remove(key) {
                number = cached.number;
                dropped.push(key.clone());
            }
        }
        if dropped.is_empty() {
            return None;
        }
        self.effect(CacheEffect::Purge { shard, keys: dropped });
        NonZeroU64::new(number).filter(|_| keys.len() == 1)
    }

    /// Caches a key that came with a reply, if this is still allowed. Returns true if the key is
    /// cached.
    pub fn fill(&mut self, now: u64, fill: Fill) -> bool {
        if self.is_early(now, &fill) {
            self.early_fills.push(now, fill);
            return false;
        }
        let Fill { key, value, is_hash, grant, sent_us, written } = fill;
        let LeaseName { shard, term, epoch } = grant.lease;
        let Some(cache) = self.caches.get_mut(shard.slot()) else { return false };
        let lease =
            cache.lease.filter(|lease| lease.epoch == epoch && cache.term == term && now < lease.until);
        let is_overtaken = cache.last_invalidations.is_above(&key, term, grant.number)
            && !self.bug.is(Bug::OvertakenFillKept);
        let old = cache.cached_keys.get(&key);
        let is_older = old.is_some_and(|cached| cached.number > grant.number);
        let until = grant.left.map_or(u64::MAX, |left| sent_us.saturating_add(left));
        let Some(lease) = lease.filter(|_| !is_overtaken && !is_older && now < until) else { return false };
        let old_state = old.map_or(State::Invalid, |cached| cached.state);
        let event = match (grant.exclusive, written) {
            (true, true) => Event::Written,
            (true, false) => Event::ReadAlone,
            (false, _) => Event::ReadShared,
        };
        let new_state = old_state.after(event).expect("reads and writes are possible in every state");
        let event = LogEvent::Cached { key: key.clone(), states: [old_state.letter(), new_state.letter()] };
        self.effects.push(Effect::LogEvent(Level::Debug, event));
        cache.cached_keys.insert(&key, CachedKey { number: grant.number, state: new_state });
        self.effect(CacheEffect::Fill { shard, generation: lease.generation, key, value, is_hash, until });
        true
    }

    /// Returns true if a key for the cache has arrived before the lease of its shard. This can
    /// happen because the key comes with a reply, and the lease with a separate message. The client
    /// caches the key when the lease arrives.
    fn is_early(&self, now: u64, fill: &Fill) -> bool {
        let LeaseName { shard, term, .. } = fill.grant.lease;
        self.caches.get(shard.slot()).is_some_and(|cache| {
            let has = cache.lease.is_some_and(|lease| now < lease.until);
            cache.term == term && cache.first_request_us > 0 && !has
        })
    }

    /// Notes that the read cache has dropped keys to free memory. The next `tick` reports this to
    /// the leaders of their shards.
    pub fn evicted(&mut self, cached_keys: Vec<(ShardId, Bytes)>) {
        for (shard, key) in cached_keys {
            let cache = &mut self.caches[shard.slot()];
            let (Some(cached), Some(leader), Some(lease)) =
                (cache.cached_keys.remove(&key), cache.leader, cache.lease)
            else {
                continue;
            };
            let name = LeaseName { shard, term: cache.term, epoch: lease.epoch };
            self.evicted.entry((leader, name)).or_default().push((key, cached.number));
        }
    }

    pub fn tick(&mut self, now: u64) {
        for ((leader, lease), cached_keys) in core::mem::take(&mut self.evicted) {
            for keys in cached_keys.chunks(EVICTED_PER_MESSAGE_MAX) {
                self.messages.push((leader, CacheMessage::Evicted(Evicted { lease, keys: keys.to_vec() })));
            }
        }
        let tracked = self.tracked > Tracked::Nothing;
        let renew_below_us = self.timing.with_round_trips(self.timing.scale(RENEW_BELOW_US), 1);
        for slot in 0..self.caches.len() {
            let shard = shard_of(slot);
            let cache = &self.caches[slot];
            let left = cache.lease.map(|lease| lease.until.saturating_sub(now));
            match left {
                Some(0) if self.bug.is(Bug::ExpiredLeaseRenewed) => self.request_lease(now, shard),
                Some(0) => self.end_lease(shard),
                // A lease is renewed only if clients have used it recently, or if CLIENT TRACKING
                // needs it. Any other lease expires.
                Some(left) if left < renew_below_us && (cache.is_in_use(now) || tracked) => {
                    self.request_lease(now, shard);
                }
                _ => {}
            }
        }
        self.early_fills.drop_expired(now.saturating_sub(self.timing.extra_us()));
        self.request_for_tracking(now);
        self.free_expired_keys();
    }

    fn free_expired_keys(&mut self) {
        for _ in 0..FREED_PER_TICK {
            let Some(cached_keys) = self.expired_keys.front_mut() else { return };
            if cached_keys.pop().is_none() {
                self.expired_keys.pop_front();
            }
        }
    }

    #[must_use]
    pub fn cached_keys(&self) -> usize {
        self.caches.iter().map(|cache| cache.cached_keys.len()).sum()
    }

    #[must_use]
    pub fn keys_in(&self, state: State) -> usize {
        self.caches.iter().map(|cache| cache.cached_keys.in_state(state)).sum()
    }

    #[must_use]
    pub fn invalidations(&self) -> u64 {
        self.invalidations
    }
}
