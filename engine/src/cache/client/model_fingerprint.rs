//! Adds the state of a cache client to a fingerprint, with which the model checker compares states.
//! See `cache/model_fingerprint.rs`.
#![cfg(feature = "bugs")]

use bytes::Bytes;
use quorate_protocol::cache::{Grant, Invalidation, LeaseGranted, LeaseName};
use quorate_protocol::id::Term;

use super::super::Tracked;
use super::super::model_fingerprint::{Fingerprint, Kind};
use super::early_fills::{EarlyFills, WAIT_MAX_US};
use super::last_invalidations::{LastInvalidations, bucket};
use super::{
    CacheClient, CachedKey, Fill, HeldLease, IDLE_EMPTY_LEASE_US, IDLE_LEASE_US, REPEAT_REQUEST_US,
    ShardCache,
};
use crate::deliberate_bugs::Bug;

impl CacheClient {
    /// Adds the state of the client to a fingerprint. `place` is the position of the node in
    /// `Fingerprint::order`. A request that is older than `max_us` counts as `max_us` old.
    pub fn fingerprint(&self, fingerprint: &mut Fingerprint<'_>, place: u8, max_us: u64) {
        let Self {
            boot,
            caches,
            // Not in the fingerprint: this counter only produces new numbers. Its value does not
            // influence later events.
            generation: _,
            evicted,
            // Not in the fingerprint: these keys are not used any more. They only wait to be
            // freed.
            expired_keys: _,
            early_fills,
            // Not in the fingerprint: this counter is only shown in statistics.
            invalidations: _,
            messages,
            effects,
            tracked,
            tracked_since: _,
            timing: _,
            bug: _,
        } = self;
        assert!(*tracked == Tracked::Nothing, "the model has no clients with CLIENT TRACKING");
        assert!(messages.is_empty() && effects.is_empty(), "the model takes messages and effects at once");
        fingerprint.plain(boot.0);
        for ShardCache {
            leader,
            term,
            lease,
            cached_keys,
            last_read_us,
            last_request_us,
            first_request_us,
            is_watching,
            last_invalidations,
        } in caches
        {
            fingerprint.node(*leader);
            fingerprint.plain(*term);
            // The exact time since the last read does not matter. It only decides if the client
            // renews the lease.
            fingerprint.plain(*last_read_us > 0 && fingerprint.now <= last_read_us + IDLE_LEASE_US);
            fingerprint.plain(*last_read_us > 0 && fingerprint.now <= last_read_us + IDLE_EMPTY_LEASE_US);
            fingerprint.plain(*is_watching);
            fingerprint.plain(lease.is_some());
            if let Some(HeldLease { epoch, generation, until }) = lease {
                fingerprint.number(Kind::Epoch(place), *epoch);
                fingerprint.number(Kind::Generation(place), *generation);
                fingerprint.remaining(*until);
            }
            fingerprint.elapsed(*last_request_us, REPEAT_REQUEST_US);
            fingerprint.plain(*first_request_us > 0);
            fingerprint.elapsed(*first_request_us, max_us);
            fingerprint.count(cached_keys.len());
            for (key, packed) in cached_keys.keys.iter() {
                let CachedKey { number, state } = CachedKey::unpack(*packed);
                fingerprint.bytes(key);
                fingerprint.number(Kind::Number(place), number);
                fingerprint.plain(state as u8);
            }
            last_invalidations.fingerprint(fingerprint, place);
        }
        early_fills.fingerprint(fingerprint, place);
        fingerprint.count(evicted.len());
        for ((leader, lease), cached_keys) in evicted {
            fingerprint.node(Some(*leader));
            fingerprint.lease(place, lease);
            for (key, number) in cached_keys {
                fingerprint.bytes(key);
                fingerprint.number(Kind::Number(place), *number);
            }
        }
    }

    /// Returns true if the client can still accept this lease, now or later. The model checker
    /// drops messages that cannot have an effect.
    #[must_use]
    pub fn can_use_lease(&self, now: u64, granted: &LeaseGranted) -> bool {
        let Some(cache) = self.caches.get(granted.lease.shard.slot()) else { return false };
        let until = granted.sent + granted.length;
        let is_longer =
            cache.lease.is_none_or(|lease| lease.epoch != granted.lease.epoch || until > lease.until);
        // The client ignores the answer to a request that is older than its present one. If it has
        // no request in progress, its next request cannot be earlier than now.
        let is_current =
            granted.sent >= if cache.first_request_us == 0 { now } else { cache.first_request_us };
        cache.term <= granted.lease.term && until > now && is_longer && is_current
    }

    /// Returns true if an invalidation can still change the client, now or later. If not, its only
    /// effect is the answer to the leader.
    #[must_use]
    pub fn can_use_invalidation(&self, invalidation: &Invalidation) -> bool {
        let lease = &invalidation.lease;
        let cache = &self.caches[lease.shard.slot()];
        let new = |key: &Bytes| cache.last_invalidations.is_raised_by(key, lease.term, invalidation.number);
        cache.term <= lease.term && invalidation.keys.iter().any(new)
    }

    /// Returns true if the node can still accept this grant, now or later. For this, the node also
    /// needs the lease that the grant names, which is not checked here.
    #[must_use]
    pub fn can_use_grant(&self, key: &[u8], grant: &Grant) -> bool {
        let term = grant.lease.term;
        let cache = &self.caches[grant.lease.shard.slot()];
        let is_overtaken = cache.last_invalidations.is_above(key, term, grant.number)
            && !self.bug.is(Bug::OvertakenFillKept);
        cache.term <= term && !is_overtaken
    }

    /// Returns true if the node has this lease.
    #[must_use]
    pub fn has_lease(&self, under: &LeaseName) -> bool {
        let cache = &self.caches[under.shard.slot()];
        cache.term == under.term && cache.lease.is_some_and(|lease| lease.epoch == under.epoch)
    }
}

impl LastInvalidations {
    /// Returns true if the invalidation with this term and number is newer than the last one that
    /// the node remembers for the key.
    fn is_raised_by(&self, key: &[u8], term: Term, number: u64) -> bool {
        self.0.get(&bucket(key)).is_none_or(|floor| *floor < (term, number))
    }

    /// Adds the numbers of the last invalidations to a fingerprint. `place` is the position of the
    /// node in `Fingerprint::order`.
    fn fingerprint(&self, fingerprint: &mut Fingerprint<'_>, place: u8) {
        fingerprint.count(self.0.len());
        for (bucket, (term, number)) in &self.0 {
            fingerprint.plain(*bucket);
            fingerprint.plain(*term);
            fingerprint.number(Kind::Number(place), *number);
        }
    }
}

impl EarlyFills {
    /// Adds the keys that wait for a lease to a fingerprint. `place` is the position of the node in
    /// `Fingerprint::order`.
    fn fingerprint(&self, fingerprint: &mut Fingerprint<'_>, place: u8) {
        fingerprint.count(self.fills.len());
        for (since, Fill { key, value, is_hash: _, grant, sent_us: _, written }) in &self.fills {
            fingerprint.elapsed(*since, WAIT_MAX_US);
            fingerprint.bytes(key);
            fingerprint.lease(place, &grant.lease);
            fingerprint.number(Kind::Number(place), grant.number);
            fingerprint.value(value.as_ref());
            fingerprint.plain(grant.exclusive);
            fingerprint.plain(*written);
        }
    }
}
