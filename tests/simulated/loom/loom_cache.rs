//! Compiles the server's read cache for the loom model checker.
//!
//! This module includes `server/src/cache/read_cache.rs` and `server/src/cache/client_tracking.rs`
//! unchanged, with loom's locks and atomics instead of those in
//! `server/src/cache/sync_primitives.rs`. It also includes copies with one deliberate bug each
//! (`build.rs`). `loom_read_cache.rs` tests all of them in every order in which their
//! threads can run.
//!
//! It is a library, and empty in a build for unit tests. Otherwise the unit tests in the included
//! files would run outside of loom, where loom's types do not work.
#![cfg(not(test))]

use bytes::Bytes;
use quorate_engine::cache::CacheEffect;
use quorate_protocol::command::Tracks;
use quorate_protocol::id::ShardId;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

/// Loom's replacements for the synchronization types of the server.
mod sync_primitives {
    pub(crate) use loom::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    #[derive(Debug)]
    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> loom::sync::MutexGuard<'_, T> {
            self.0.lock().expect("the lock is not poisoned")
        }
    }
}

#[path = "../../../server/src/cache/read_cache.rs"]
pub mod read_cache;

#[path = "../../../server/src/cache/client_tracking.rs"]
pub mod client_tracking;

include!(concat!(env!("OUT_DIR"), "/buggy_copies.rs"));

/// Lets a test run with the server's read cache, and also with each copy that has a deliberate bug.
pub trait ReadCacheModel: Send + Sync + 'static {
    /// False if the source has changed, so that `build.rs` could not insert the bug.
    const AVAILABLE: bool;
    /// Creates an empty cache that uses at most `max` bytes of memory.
    fn new(max: usize) -> Self;
    /// Returns `None` if the cache has no value of the key that is valid at the time `now`. Returns
    /// `Some(None)` if the cache knows that the key does not exist in the cluster.
    fn get(&self, key: &[u8], now: u64) -> Option<Option<Bytes>>;
    /// Does the same as `get`, with the method `ReadCache::show`, which passes the value to a
    /// callback instead of returning it.
    fn show(&self, key: &[u8], now: u64) -> Option<Option<Bytes>>;
    /// Returns the reply to a read if the cache has all its keys.
    fn reply(&self, op: &Op, clock: impl Fn() -> u64) -> Option<Reply>;
    /// Changes the cache as the engine has requested. If keys are evicted to make space, adds them
    /// to `evicted`.
    fn apply(&self, effect: CacheEffect, evicted: &mut Vec<(ShardId, Bytes)>);
}

macro_rules! read_cache_model {
    ($read_cache:ty, $available:expr) => {
        impl ReadCacheModel for $read_cache {
            const AVAILABLE: bool = $available;

            fn new(max: usize) -> Self {
                Self::new(1, max)
            }

            fn get(&self, key: &[u8], now: u64) -> Option<Option<Bytes>> {
                self.get(key, now)
            }

            fn show(&self, key: &[u8], now: u64) -> Option<Option<Bytes>> {
                let mut shown = None;
                let visit = |value: Option<&[u8]>| shown.replace(value.map(Bytes::copy_from_slice)).is_none();
                let found = self.with_value(key, now, || None, visit).is_some();
                assert!(found == shown.is_some(), "`show` returns true if and only if it shows a value");
                shown
            }

            fn reply(&self, op: &Op, clock: impl Fn() -> u64) -> Option<Reply> {
                self.reply(op, |_| true, clock)
            }

            fn apply(&self, effect: CacheEffect, evicted: &mut Vec<(ShardId, Bytes)>) {
                self.apply(effect, evicted);
            }
        }
    };
}

read_cache_model!(read_cache::ReadCache, true);
read_cache_model!(end_first::ReadCache, end_first::AVAILABLE);
read_cache_model!(generation_first::ReadCache, generation_first::AVAILABLE);
read_cache_model!(unordered_end::ReadCache, unordered_end::AVAILABLE);
read_cache_model!(one_by_one::ReadCache, one_by_one::AVAILABLE);
read_cache_model!(clock_first::ReadCache, clock_first::AVAILABLE);

/// Lets a test run with the server's tracking table, and also with each copy that has a deliberate
/// bug. The table records which client caches which key.
pub trait TrackingModel: Send + Sync + 'static {
    /// False if the source has changed, so that `build.rs` could not insert the bug.
    const AVAILABLE: bool;
    /// Creates a table in which this connection has enabled CLIENT TRACKING.
    fn with(conn: u64) -> Self;
    /// Records that the client of a connection has got this value of a key. Returns true if the
    /// client may cache the value, and false if the read cache does not have the value any more.
    fn keep(&self, read_cache: &read_cache::ReadCache, conn: u64, key: &Bytes, value: &Bytes) -> bool;
    /// Changes the read cache as the engine has requested. Returns the number of invalidations that
    /// clients must get because of this change.
    fn apply(&self, read_cache: &read_cache::ReadCache, effect: CacheEffect) -> usize;
}

macro_rules! tracking_model {
    ($module:ident, $available:expr) => {
        impl TrackingModel for $module::Tracking {
            const AVAILABLE: bool = $available;

            fn with(conn: u64) -> Self {
                let table = Self::new(1, 10);
                table.begin(conn, Tracks::default(), drop);
                table
            }

            fn keep(
                &self,
                read_cache: &read_cache::ReadCache,
                conn: u64,
                key: &Bytes,
                value: &Bytes,
            ) -> bool {
                let mut pushes = $module::Invalidations::new();
                let kept = self.add_reader(
                    read_cache,
                    conn,
                    key,
                    read_cache::Seen::Value(Some(value)),
                    5,
                    &mut pushes,
                );
                assert!(pushes.is_empty(), "the table has room for the key");
                kept
            }

            fn apply(&self, read_cache: &read_cache::ReadCache, effect: CacheEffect) -> usize {
                let mut pushes = $module::Invalidations::new();
                self.apply(read_cache, effect, &mut Vec::new(), &mut pushes);
                pushes.len()
            }
        }
    };
}

tracking_model!(client_tracking, true);
tracking_model!(table_first, table_first::AVAILABLE);
tracking_model!(lookup_before_lock, lookup_before_lock::AVAILABLE);
