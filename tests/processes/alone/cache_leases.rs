//! Tests how long a node keeps a cached key. On a busy machine its cache leases end early, so
//! `.ci/run alone` runs this test.

use std::collections::BTreeSet;

use quorate_harness::metrics::metric;
use quorate_harness::{Client, Cluster, millis, poll};
use quorate_protocol::op::shard_of;

/// A node keeps a cached key for some seconds after the last read. If its clients read no key of
/// the shard for ten seconds, it drops the key.
#[test]
fn a_cached_key_stays_for_seconds_and_is_dropped_without_reads() {
    let cluster = Cluster::start_sharded(3);
    let (mut one, mut two) = (cluster.client(1), cluster.client(2));
    let hits = || metric(&cluster, 2, "quorate_cache_hits_total");
    let caches = |one: &mut Client, key: &str| one.ask_all(&format!("CACHEINFO {key}")).contains("node: 2\n");
    // Returns true if node 2 still caches a key three seconds after a single read. No other key of
    // the same shard may have been read before, because such a read would influence the result.
    let mut is_kept = |key: &str| {
        assert_eq!(one.ask(&format!("SET {key} Alice")), "+OK");
        assert_eq!(two.ask(&format!("GET {key}")), "Alice");
        let read = millis();
        let kept = poll("the end of three seconds", || {
            let kept = caches(&mut one, key);
            (!kept || millis() > read + 3000).then_some(kept)
        });
        let before = hits();
        assert_eq!(two.ask(&format!("GET {key}")), "Alice");
        kept && hits() == before + 1
    };
    let mut shards = BTreeSet::new();
    let first_ones =
        (0..).map(|n| format!("user:{n}")).filter(|key| shards.insert(shard_of(key.as_bytes(), 16)));
    // A node may use its cached keys only while it has a cache lease. If the machine pauses for
    // longer than the lease lasts, the node loses all cached keys. So the test tries other keys.
    let kept = first_ones.take(5).find(|key| is_kept(key)).expect("a key that stays cached");
    let read = millis();
    poll("a dropped line", || (!caches(&mut one, &kept)).then_some(()));
    assert!(millis() < read + 15_000, "the node must drop the key soon after ten seconds without reads");
}
