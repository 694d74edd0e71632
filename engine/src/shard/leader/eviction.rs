//! Chooses the keys to evict: the least recently used ones of random samples.
//!
//! An eviction is a command in the log, so all replicas evict the same keys.
//!
//! Invariants:
//! - An eviction waits until no node caches the key, as DEL does. The eviction removes the key only
//!   if the value has not changed since the key was chosen. Keys with a write in progress are never
//!   chosen, nor keys of the write that waits for memory, nor those of topics.
//! - A turn of the engine evicts at most `EVICTED_AT_ONCE` keys and examines at most about
//!   `EXAMINED_PER_TURN_MAX`. If this does not release enough memory for a write, the write waits
//!   for the next turn.
//!
//! The leader does not see reads that nodes answer from their caches. So it assumes that a cached
//! key is in use, until the node must read it from the leader again (`CACHED_MAX_US`).
//!
//! Nor has it seen the reads that earlier leaders have answered. So all keys count as used when it
//! began to lead. Otherwise it would first evict the keys that are often read and seldom written.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{ConnId, NodeId};
use quorate_protocol::limits::{EVICTED_AT_ONCE, EXAMINED_PER_TURN_MAX};
use quorate_protocol::long_keys;
use quorate_protocol::peer::Work;

use super::context::Context;
use super::invalidation::{CACHED_MAX_US, Invalidations};
use super::request::{LeaderConn, Write};
use crate::state::keys::eviction::Sample;

/// The number of keys in a sample.
const SAMPLES: usize = 16;
/// The search for `SAMPLES` keys that can be evicted examines at most this many random keys.
const EXAMINED_MAX: usize = 256;
/// The largest number of keys that one eviction command removes.
const KEYS_PER_COMMAND: usize = 16;

struct Victim {
    sample: Sample,
    is_cached: bool,
}

#[derive(Debug, Default)]
pub(super) struct Eviction {
    random_state: u64,
    /// The shard time up to which other leaders may have answered reads.
    unseen_until_ms: u64,
    chosen_in_turn: usize,
    examined_in_turn: usize,
    /// For the evictions that wait until nodes have dropped the cached keys: the bytes that each
    /// will release, in order. `pending_bytes` is their sum.
    pending: VecDeque<u64>,
    pending_bytes: u64,
}

impl Eviction {
    pub(super) fn new(seed: u64, unseen_until_ms: u64) -> Self {
        Self { random_state: seed, unseen_until_ms, ..Self::default() }
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.examined_in_turn >= EXAMINED_PER_TURN_MAX
    }

    pub(super) fn end_turn(&mut self) {
        self.chosen_in_turn = 0;
        self.examined_in_turn = 0;
    }

    pub(super) fn has_pending(&self) -> bool {
        self.pending_bytes > 0
    }

    /// Returns true if more keys must go to release `excess_bytes`, and this turn may choose one.
    pub(super) fn can_choose(&self, excess_bytes: u64) -> bool {
        excess_bytes > self.pending_bytes && self.chosen_in_turn < EVICTED_AT_ONCE && !self.is_over_budget()
    }

    /// Returns commands that release `excess_bytes`, or as much as this turn finds.
    pub(super) fn choose(
        &mut self,
        cx: &mut Context<'_>,
        invalidations: &Invalidations,
        mut excess_bytes: u64,
        mut spared: Vec<Bytes>,
    ) -> Vec<Write> {
        spared.sort_unstable();
        let state = &cx.applied.state;
        let mut victims: Vec<Victim> = Vec::new();
        while self.can_choose(excess_bytes) {
            let is_candidate = |key: &Bytes| {
                invalidations.is_open(key)
                    && !state.is_key_of_topic(key)
                    && victims.iter().all(|victim| victim.sample.key != *key)
                    && spared.binary_search(key).is_err()
            };
            let Some(victim) = self.least_recently_used(cx, invalidations, is_candidate) else { break };
            excess_bytes = excess_bytes.saturating_sub(victim.sample.cost);
            self.chosen_in_turn += 1;
            victims.push(victim);
        }
        let (cached, uncached): (Vec<_>, Vec<_>) = victims.into_iter().partition(|victim| victim.is_cached);
        let command = |conn: LeaderConn, victims: &[Victim]| {
            let keys = victims.iter().map(|victim| (victim.sample.key.clone(), victim.sample.version));
            conn.write(cx.me(), Work::Evict(keys.collect()))
        };
        let mut commands: Vec<Write> =
            uncached.chunks(KEYS_PER_COMMAND).map(|victims| command(LeaderConn::Eviction, victims)).collect();
        for victims in cached.chunks(KEYS_PER_COMMAND) {
            let bytes = victims.iter().map(|victim| victim.sample.cost).sum();
            self.pending.push_back(bytes);
            self.pending_bytes += bytes;
            commands.push(command(LeaderConn::CachedEviction, victims));
        }
        commands
    }

    /// Takes a sample: the candidates whose hashes follow a random number.
    fn least_recently_used(
        &mut self,
        cx: &mut Context<'_>,
        invalidations: &Invalidations,
        is_candidate: impl Fn(&Bytes) -> bool,
    ) -> Option<Victim> {
        let mut examined = 0;
        let keys = cx.applied.state.keys.sample(cx.resources.key_limit.evictable, self.next_random());
        let keys = keys.take(EXAMINED_MAX).inspect(|sample| examined += long_keys::units(&sample.key));
        let samples = keys.filter(|sample| is_candidate(&sample.key)).take(SAMPLES);
        let victims =
            samples.map(|sample| Victim { is_cached: invalidations.is_cached(cx.now, &sample.key), sample });
        let oldest = victims.min_by_key(|victim| {
            let grace_ms = if victim.is_cached { CACHED_MAX_US / 1000 } else { 0 };
            (victim.sample.touched.max(self.unseen_until_ms) + grace_ms).min(cx.applied.time_ms)
        });
        self.examined_in_turn += examined;
        cx.counters.examined += examined as u64;
        oldest
    }

    /// splitmix64. The sequence depends only on the seed, so the simulator can repeat a run.
    fn next_random(&mut self) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.random_state ^ (self.random_state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Called when an eviction of `conn` leaves admission. From now on, `Proposals` counts its
    /// bytes.
    pub(super) fn note_admitted(&mut self, me: NodeId, conn: ConnId) {
        if conn == LeaderConn::CachedEviction.id(me) {
            self.pending_bytes -= self.pending.pop_front().unwrap_or(0);
        }
    }
}
