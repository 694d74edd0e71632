//! Remembers the last invalidations of a shard's keys, so that the node can reject grants that
//! arrive late.
//!
//! Invariants:
//! - The *floor* of a key is the number of its last invalidation. The node rejects a grant with a
//!   lower number, because the key may have been written since then.
//! - Each shard has its own floors, because each leader of a shard has its own terms and numbers.
//! - Memory is limited: the keys of a shard share `BUCKETS` floors. So after an invalidation of one
//!   key, the node may also reject a grant of another key. This only means that the next read of
//!   that key goes to the leader again.

use alloc::collections::BTreeMap;
use quorate_protocol::id::Term;
use xxhash_rust::xxh3::xxh3_64;

/// For each shard, the node remembers this many invalidations. Keys with the same hash share one.
/// So an invalidation of one key can make the node reject a grant for another key, but with this
/// many places, this is rare.
const BUCKETS: u64 = 256;

/// For each hash of keys: the term and the number of the last invalidation. The node rejects older
/// grants for such a key.
#[derive(Debug, Clone, Default)]
pub(super) struct LastInvalidations(pub(super) BTreeMap<u64, (Term, u64)>);

pub(super) fn bucket(key: &[u8]) -> u64 {
    xxh3_64(key) % BUCKETS
}

impl LastInvalidations {
    /// Notes the invalidation of a key, so that the node rejects older grants for the key.
    pub(super) fn raise(&mut self, key: &[u8], term: Term, number: u64) {
        let floor = self.0.entry(bucket(key)).or_default();
        *floor = (*floor).max((term, number));
    }

    /// Returns true if a grant for the key, with this term and number, is older than the key's last
    /// invalidation.
    pub(super) fn is_above(&self, key: &[u8], term: Term, number: u64) -> bool {
        self.0.get(&bucket(key)).is_some_and(|floor| (term, number) < *floor)
    }

    /// Removes the invalidations of earlier terms, because the node rejects all grants of these
    /// terms anyway.
    pub(super) fn begin_term(&mut self, term: Term) {
        self.0.retain(|_, (of, _)| *of >= term);
    }
}
