//! Tests the server's read cache and tracking table with the model checker loom, which tries every
//! order in which the threads can run. The tracking table records which client caches which key.
//!
//! - After a node has acknowledged that it dropped a cached value, no reader gets this value. No
//!   reader gets a value from an earlier cache lease either.
//! - A read of several keys returns values that they had at one moment.
//! - If a client caches a value and the value becomes old, the client gets an invalidation.
//!
//! To limit the number of cases, each test has at most three threads, and loom interrupts each
//! thread at most twice.

// After a found bug, threads unwind outside of the model, where loom's own `Arc` would abort.
use std::sync::Arc;

use bytes::Bytes;
use loom::sync::Mutex;
use loom::sync::atomic::{AtomicBool, Ordering};
use loom::thread;
use loom_cache::client_tracking::{Invalidations, Tracking};
use loom_cache::{ReadCacheModel, TrackingModel, lookup_before_lock, table_first};
use loom_cache::{
    clock_first, end_first, generation_first, one_by_one, read_cache::ReadCache, unordered_end,
};
use quorate_engine::cache::CacheEffect;
use quorate_protocol::command::Tracks;
use quorate_protocol::id::ShardId;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;
use xxhash_rust::xxh3::xxh3_64;

const SHARD: ShardId = ShardId(0);
const KEY: &[u8] = b"k";
const CACHE_BYTES: usize = 1 << 20;
/// The id of a client connection.
const CONN: u64 = 7;

fn explore(scenario: impl Fn() + Send + Sync + 'static) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(2);
    model.check(scenario);
}

/// Returns true if a scenario fails in at least one order of its threads.
fn fails(scenario: impl Fn() + Send + Sync + 'static) -> bool {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| explore(scenario))).is_err()
}

fn lease(read_cache: &impl ReadCacheModel, generation: u64, until: u64) {
    read_cache.apply(CacheEffect::Lease { shard: SHARD, generation, until }, &mut Vec::new());
}

fn fill(
    read_cache: &impl ReadCacheModel,
    key: &[u8],
    value: &'static [u8],
    generation: u64,
) -> Vec<(ShardId, Bytes)> {
    let (key, value) = (Bytes::copy_from_slice(key), Some(Bytes::from_static(value)));
    let mut evicted = Vec::new();
    read_cache.apply(
        CacheEffect::Fill { shard: SHARD, generation, key, value, is_hash: false, until: u64::MAX },
        &mut evicted,
    );
    evicted
}

fn purge(read_cache: &impl ReadCacheModel) {
    let keys = vec![Bytes::from_static(KEY)];
    read_cache.apply(CacheEffect::Purge { shard: SHARD, keys }, &mut Vec::new());
}

fn cache_with_line<V: ReadCacheModel>(until: u64) -> Arc<V> {
    let read_cache = V::new(CACHE_BYTES);
    lease(&read_cache, 1, until);
    fill(&read_cache, KEY, b"old", 1);
    Arc::new(read_cache)
}

/// The cache drops a value, acknowledges this, and stores a new value of the same key. Meanwhile
/// two threads read the key, one with `show` and one with `get`. After the acknowledgement, neither
/// of them may get the old value.
///
/// If `acknowledged_too_soon` is true, the cache acknowledges before it drops the value. The test
/// must find this deliberate error.
fn purge_and_fill<V: ReadCacheModel>(acknowledged_too_soon: bool) {
    let read_cache = cache_with_line::<V>(100);
    let acknowledged = Arc::new(AtomicBool::new(false));
    let readers = [false, true].map(|with_show| {
        let (read_cache, acknowledged) = (Arc::clone(&read_cache), Arc::clone(&acknowledged));
        thread::spawn(move || {
            let read = || if with_show { read_cache.show(KEY, 5) } else { read_cache.get(KEY, 5) };
            let purged = acknowledged.load(Ordering::Acquire);
            let first = read();
            let is =
                |found: &Option<Option<Bytes>>, value: &str| *found == Some(Some(value.to_owned().into()));
            assert!(!purged || !is(&first, "old"), "a reader got a purged value");
            assert!(
                !is(&first, "new") || !is(&read(), "old"),
                "a reader got the old value after the new one"
            );
        })
    });
    if acknowledged_too_soon {
        acknowledged.store(true, Ordering::Release);
    }
    purge(&*read_cache);
    acknowledged.store(true, Ordering::Release);
    fill(&*read_cache, KEY, b"new", 1);
    for reader in readers {
        reader.join().expect("the reader succeeds");
    }
}

/// The cache gets a new lease after an old one. Meanwhile two threads read a key that was cached
/// under the old lease. By the clock of the first thread, the old lease is still valid; by the
/// clock of the second thread, it has ended. No thread may get the value after the old lease has
/// ended or was replaced.
///
/// If `ended` is true, the old lease is ended explicitly before the new one begins.
fn next_lease<V: ReadCacheModel>(ended: bool) {
    let read_cache = cache_with_line::<V>(10);
    let replaced = Arc::new(AtomicBool::new(false));
    let readers = [5, 20].map(|now| {
        let (read_cache, replaced) = (Arc::clone(&read_cache), Arc::clone(&replaced));
        thread::spawn(move || {
            let replaced = replaced.load(Ordering::Acquire);
            let found = read_cache.get(KEY, now);
            let old = found == Some(Some("old".into()));
            assert!(!old || (now < 10 && !replaced), "a reader got a value of an ended lease");
        })
    });
    if ended {
        lease(&*read_cache, 0, 0);
        replaced.store(true, Ordering::Release);
    }
    lease(&*read_cache, 2, 30);
    replaced.store(true, Ordering::Release);
    fill(&*read_cache, KEY, b"new", 2);
    for reader in readers {
        reader.join().expect("the reader succeeds");
    }
}

/// The cache divides its keys into parts, each with its own memory limit. Here two threads add
/// values to a part that can hold only two, while a third thread reads. Each evicted key must be
/// reported once.
fn fill_full_stripe<V: ReadCacheModel>() {
    const VALUE: &[u8] = &[0; 10_000];
    let keys: Vec<[u8; 2]> =
        (0..=u16::MAX).map(u16::to_be_bytes).filter(|key| xxh3_64(key) >> 58 == 7).take(4).collect();
    let read_cache = Arc::new(V::new(64 * 25_000));
    lease(&*read_cache, 1, 10);
    let mut evicted = fill(&*read_cache, &keys[0], VALUE, 1);
    let reader = {
        let (read_cache, key) = (Arc::clone(&read_cache), keys[0]);
        thread::spawn(move || drop(read_cache.get(&key, 5)))
    };
    let other = {
        let (read_cache, key) = (Arc::clone(&read_cache), keys[1]);
        thread::spawn(move || fill(&*read_cache, &key, VALUE, 1))
    };
    evicted.extend(fill(&*read_cache, &keys[2], VALUE, 1));
    evicted.extend(other.join().expect("the thread succeeds"));
    reader.join().expect("the reader succeeds");
    evicted.extend(fill(&*read_cache, &keys[3], VALUE, 1));
    for key in &keys {
        let reported = evicted.iter().filter(|(_, evicted_key)| evicted_key[..] == key[..]).count();
        let cached = usize::from(read_cache.get(key, 5).is_some());
        assert_eq!(reported + cached, 1, "{key:?} is cached, or its eviction is reported once: {evicted:?}");
    }
    assert_eq!(evicted.len(), 2);
}

#[test]
fn a_reader_gets_no_value_after_its_purge_is_acknowledged() {
    explore(|| purge_and_fill::<ReadCache>(false));
}

#[test]
fn a_reader_gets_no_line_of_an_earlier_lease() {
    explore(|| next_lease::<ReadCache>(false));
    explore(|| next_lease::<ReadCache>(true));
}

#[test]
fn each_eviction_is_reported_once() {
    explore(fill_full_stripe::<ReadCache>);
}

/// How the key `KEY` ends in `read_pair`.
#[derive(Clone, Copy)]
enum End {
    /// A transaction deletes it and creates the other key.
    Write,
    /// The same, while the node has no lease.
    Lease,
    /// It expires. Afterwards a client creates the other key.
    Deadline,
}

/// Two keys in different stripes never exist together. While one replaces the other, two threads
/// read both, in opposite orders.
fn read_pair<V: ReadCacheModel>(end: End) {
    let (old, new) = (Bytes::from_static(KEY), Bytes::from("other"));
    let (read_cache, clock) = (Arc::new(V::new(CACHE_BYTES)), Arc::new(Mutex::new(5)));
    let apply = |effect| read_cache.apply(effect, &mut Vec::new());
    let store = |key: &Bytes, exists: bool, generation, until| {
        apply(CacheEffect::Fill {
            shard: SHARD,
            generation,
            key: key.clone(),
            value: exists.then(Bytes::new),
            is_hash: false,
            until,
        });
    };
    lease(&*read_cache, 1, 100);
    store(&old, true, 1, 10);
    store(&new, false, 1, u64::MAX);
    let reads = [Op::MGet(vec![old.clone(), new.clone()]), Op::Exists(vec![new.clone(), old.clone()])];
    let readers = reads.map(|op| {
        let (read_cache, clock) = (Arc::clone(&read_cache), Arc::clone(&clock));
        thread::spawn(move || read_cache.reply(&op, || *clock.lock().expect("the lock is not poisoned")))
    });
    let mut generation = 1;
    match end {
        End::Write => apply(CacheEffect::Purge { shard: SHARD, keys: vec![old.clone(), new.clone()] }),
        End::Lease => {
            generation = 2;
            lease(&*read_cache, generation, 200);
        }
        End::Deadline => {
            *clock.lock().expect("the lock is not poisoned") = 20;
            apply(CacheEffect::Purge { shard: SHARD, keys: vec![new.clone()] });
        }
    }
    store(&new, true, generation, u64::MAX);
    // An expired copy stays in the cache until its key is read again.
    if !matches!(end, End::Deadline) {
        store(&old, false, generation, u64::MAX);
    }
    for reply in readers.map(|reader| reader.join().expect("the reader succeeds")).into_iter().flatten() {
        match reply {
            Reply::Array(values) => assert_ne!(values[0], values[1]),
            count => assert_eq!(count, Reply::Int(1)),
        }
    }
}

#[test]
fn a_read_of_several_keys_is_atomic() {
    for end in [End::Write, End::Lease, End::Deadline] {
        explore(move || read_pair::<ReadCache>(end));
    }
}

#[test]
fn deliberate_bugs_in_a_read_of_several_keys_are_found() {
    fn check<V: ReadCacheModel>(end: End) {
        assert!(
            V::AVAILABLE,
            "read_cache.rs no longer contains the text that tests/simulated/loom/build.rs replaces"
        );
        assert!(fails(move || read_pair::<V>(end)), "{} was not found", std::any::type_name::<V>());
    }
    check::<one_by_one::ReadCache>(End::Write);
    check::<one_by_one::ReadCache>(End::Lease);
    check::<clock_first::ReadCache>(End::Deadline);
}

fn purge_effect() -> CacheEffect {
    CacheEffect::Purge { shard: SHARD, keys: vec![Bytes::from_static(KEY)] }
}

/// A connection has sent a value to its client, and records in the tracking table that the client
/// caches it. At the same time, the node drops the value, because of the effect that `end` returns.
/// The client must get an invalidation, either from the connection or from the node.
fn register_reader<T: TrackingModel>(end: fn() -> CacheEffect) {
    let read_cache = cache_with_line::<ReadCache>(100);
    let table = Arc::new(T::with(CONN));
    let client = {
        let (read_cache, table) = (Arc::clone(&read_cache), Arc::clone(&table));
        thread::spawn(move || {
            table.keep(&read_cache, CONN, &Bytes::from_static(KEY), &Bytes::from_static(b"old"))
        })
    };
    let notified = table.apply(&read_cache, end()) > 0;
    let kept = client.join().expect("the client thread succeeds");
    assert_eq!(kept, notified, "the client is told to drop the value if and only if it keeps it");
}

/// What a client receives on its connection: the reply to a read, or an invalidation.
enum Message {
    Reply(Bytes),
    Drop,
}

/// A client reads a key once or twice while the key is written. At the end, the client must not
/// cache an old value.
///
/// If `reply_first` is true, the connection works as in the server: it first sends the reply, and
/// then records in the tracking table that the client caches the value. If `reply_first` is false,
/// the connection first records this, and then sends the reply. The test must find this deliberate
/// error.
fn reply_and_push<T: TrackingModel>(reads: usize, reply_first: bool) {
    let read_cache = cache_with_line::<ReadCache>(100);
    let table = Arc::new(T::with(CONN));
    let output_queue = Arc::new(Mutex::new(0));
    let connection = {
        let (read_cache, table, output_queue) =
            (Arc::clone(&read_cache), Arc::clone(&table), Arc::clone(&output_queue));
        thread::spawn(move || {
            let mut sent = Vec::new();
            let send_pushes = |sent: &mut Vec<Message>| {
                let pushes = std::mem::take(&mut *output_queue.lock().expect("the lock is not poisoned"));
                sent.extend((0..pushes).map(|_| Message::Drop));
            };
            for _ in 0..reads {
                if let Some(Some(value)) = read_cache.get(KEY, 5) {
                    let keep = || table.keep(&read_cache, CONN, &Bytes::from_static(KEY), &value);
                    let early = (!reply_first).then(keep);
                    if early.is_some() {
                        send_pushes(&mut sent);
                    }
                    sent.push(Message::Reply(value.clone()));
                    if !early.unwrap_or_else(keep) {
                        sent.push(Message::Drop);
                    }
                }
                send_pushes(&mut sent);
            }
            sent
        })
    };
    let value = Some(Bytes::from_static(b"new"));
    let key = Bytes::from_static(KEY);
    for effect in [
        purge_effect(),
        CacheEffect::Fill { shard: SHARD, generation: 1, key, value, is_hash: false, until: 90 },
    ] {
        let pushes = table.apply(&read_cache, effect);
        *output_queue.lock().expect("the lock is not poisoned") += pushes;
    }
    let mut sent = connection.join().expect("the connection thread succeeds");
    sent.extend((0..*output_queue.lock().expect("the lock is not poisoned")).map(|_| Message::Drop));
    let kept = sent.into_iter().fold(None, |_, message| match message {
        Message::Reply(value) => Some(value),
        Message::Drop => None,
    });
    let current = read_cache.get(KEY, 5).flatten();
    assert!(
        kept.is_none() || kept == current,
        "the client keeps {kept:?} for ever; the value is {current:?}"
    );
}

#[test]
fn a_client_gets_an_invalidation_when_the_line_of_its_value_ends() {
    explore(|| register_reader::<Tracking>(purge_effect));
    explore(|| register_reader::<Tracking>(|| CacheEffect::Lease { shard: SHARD, generation: 0, until: 0 }));
    explore(|| {
        register_reader::<Tracking>(|| CacheEffect::Lease { shard: SHARD, generation: 2, until: 200 })
    });
}

#[test]
fn an_invalidation_never_precedes_the_reply_that_it_concerns() {
    explore(|| reply_and_push::<Tracking>(1, true));
    explore(|| reply_and_push::<Tracking>(2, true));
}

#[test]
fn deliberate_bugs_of_the_tracking_table_are_found() {
    fn check<T: TrackingModel>(bug: &str) {
        assert!(
            T::AVAILABLE,
            "{bug}: client_tracking.rs no longer contains the text that tests/simulated/loom/build.rs replaces"
        );
        assert!(fails(|| register_reader::<T>(purge_effect)), "{bug}: no missing push was found");
        assert!(fails(|| reply_and_push::<T>(1, true)), "{bug}: no stale value was found");
    }
    check::<table_first::Tracking>("the readers are looked up before the line is removed");
    check::<lookup_before_lock::Tracking>("the line is looked up before the table is locked");
    assert!(
        fails(|| reply_and_push::<Tracking>(1, false)),
        "an invalidation that precedes its reply was not found"
    );
}

/// A client enables tracking and reads a value. At the same time, the value becomes invalid, as
/// `end` says. The client must then get an invalidation. It is the first client with tracking, so
/// the node begins to use the tracking table at this time.
fn enable_tracking(end: fn() -> CacheEffect) {
    let read_cache = cache_with_line::<ReadCache>(100);
    let tracking = Arc::new(Tracking::new(1, 10));
    let client = {
        let (read_cache, tracking) = (Arc::clone(&read_cache), Arc::clone(&tracking));
        thread::spawn(move || {
            let (key, value) = (Bytes::from_static(KEY), Bytes::from_static(b"old"));
            tracking.begin(CONN, Tracks::default(), drop);
            tracking.add_reader(
                &read_cache,
                CONN,
                &key,
                loom_cache::read_cache::Seen::Value(Some(&value)),
                5,
                &mut Invalidations::new(),
            )
        })
    };
    let mut pushes = Invalidations::new();
    tracking.apply(&read_cache, end(), &mut Vec::new(), &mut pushes);
    let kept = client.join().expect("the client thread succeeds");
    assert_eq!(kept, !pushes.is_empty(), "the client is told to drop the value if and only if it keeps it");
}

#[test]
fn a_client_that_enables_tracking_while_a_line_ends_gets_an_invalidation() {
    explore(|| enable_tracking(purge_effect));
    explore(|| enable_tracking(|| CacheEffect::Lease { shard: SHARD, generation: 0, until: 0 }));
    explore(|| {
        enable_tracking(|| {
            let (key, value) = (Bytes::from_static(KEY), Some(Bytes::from_static(b"new")));
            CacheEffect::Fill { shard: SHARD, generation: 1, key, value, is_hash: false, until: u64::MAX }
        });
    });
}

#[test]
fn deliberate_bugs_of_the_read_cache_are_found() {
    fn check<V: ReadCacheModel>(bug: &str) {
        assert!(
            V::AVAILABLE,
            "{bug}: read_cache.rs no longer contains the text that tests/simulated/loom/build.rs replaces"
        );
        assert!(fails(|| next_lease::<V>(false)), "{bug}: this bug was not found");
    }
    assert!(fails(|| purge_and_fill::<ReadCache>(true)), "an acknowledgement before the purge was not found");
    check::<end_first::ReadCache>("a new lease writes its end before its generation");
    check::<generation_first::ReadCache>("a lookup reads the generation before the end");
    check::<unordered_end::ReadCache>("a lookup reads the end without ordering");
}
