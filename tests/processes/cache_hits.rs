//! Tests which reads a real node answers from its cache.

use quorate_harness::metrics::metric;
use quorate_harness::{Cluster, poll};
use quorate_protocol::op::shard_of;

/// A node must drop only the cached keys that an invalidation names. Each shard's leader numbers
/// its invalidations separately, so a high number in one shard must not make the cached keys of
/// other shards invalid.
#[test]
fn writes_in_one_shard_keep_the_lines_of_other_shards() {
    let cluster = Cluster::start_sharded(3);
    let (mut writer, mut reader) = (cluster.client(1), cluster.client(2));
    let received = || metric(&cluster, 2, "quorate_cache_invalidations_received_total");
    // A node records the number of the last invalidation of each key. To save memory, the keys of a
    // shard share a table of 256 numbers. These writes change most numbers in the table of one
    // shard. The keys of the other shards must stay cached nevertheless.
    poll("600 received invalidations", || {
        (0..300).for_each(|n| reader.send(&format!("GET {{cart}}{n}")));
        (0..300).for_each(|_| drop(reader.line()));
        (0..300).for_each(|n| writer.send(&format!("SET {{cart}}{n} x")));
        (0..300).for_each(|_| assert_eq!(writer.line(), "+OK"));
        (received() > 600).then_some(())
    });
    let mut hits_of_a_round = || {
        let before = metric(&cluster, 2, "quorate_cache_hits_total");
        for n in 0..256 {
            reader.ask(&format!("GET key:{}", n % 64));
        }
        metric(&cluster, 2, "quorate_cache_hits_total") - before
    };
    // A node may use its cached keys only while it has a cache lease. If the machine pauses for
    // longer than the lease lasts, the node loses all cached keys. So the test tries again.
    let most = (0..5).map(|_| hits_of_a_round()).find(|hits| *hits > 128);
    assert!(most.is_some(), "the node has lost cached keys of other shards");
}

/// A client sends several reads at once. A read that must be forwarded to another node does not
/// delay later reads that this node can answer from its cache.
#[test]
fn reads_after_a_miss_are_served_from_the_nodes_cache() {
    let cluster = Cluster::start_sharded(3);
    let mut reader = cluster.client(2);
    assert_eq!(reader.ask("SET warm w"), "+OK");
    let home = shard_of(b"warm", 16);
    let mut cold = (0..).map(|n| format!("cold:{n}")).filter(|key| shard_of(key.as_bytes(), 16) != home);
    let (hits, misses) = ("quorate_cache_hits_total", "quorate_cache_misses_total");
    let before = metric(&cluster, 2, misses);
    let mut reads = 0;
    poll("three cache hits among two misses", || {
        // On a slow machine, the node's cache lease may end, and then the node drops its cached
        // keys. So the test first waits until the node has cached the key `warm` again.
        poll("a cached key", || {
            let before = metric(&cluster, 2, hits);
            reads += 1;
            reader.ask("GET warm");
            (metric(&cluster, 2, hits) > before).then_some(())
        });
        let before = metric(&cluster, 2, hits);
        let cold = cold.next().expect("the key names are unlimited");
        reader.send(&format!("GET {cold}\r\nGET warm\r\nGET warm\r\nGET {cold}\r\nGET warm\r"));
        let replies: Vec<String> = (0..5).map(|_| reader.line()).collect();
        assert_eq!(replies, ["(nil)", "w", "w", "(nil)", "w"], "replies in the order of the requests");
        reads += 5;
        (metric(&cluster, 2, hits) == before + 3).then_some(())
    });
    assert_eq!(
        metric(&cluster, 2, misses) - before + metric(&cluster, 2, hits),
        reads,
        "each read is a hit or a miss"
    );
}
