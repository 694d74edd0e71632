//! Tests which reads a node answers from its cache, and for how long.

use quorate_protocol::op::shard_of;
use quorate_thread_cluster::{Setup, ThreadCluster};

use crate::fields::ask_values;

const HITS: &str = "quorate_cache_hits_total";
const MISSES: &str = "quorate_cache_misses_total";

fn start() -> ThreadCluster {
    let mut cluster = ThreadCluster::start(Setup::new(3, 16));
    cluster.wait_for_preferred_leaders();
    cluster
}

/// A node must drop only the cached keys that an invalidation names. Each shard's leader numbers
/// its invalidations separately, so a high number in one shard must not make the cached keys of
/// other shards invalid.
#[test]
fn writes_in_one_shard_keep_the_lines_of_other_shards() {
    let mut cluster = start();
    let (writer, reader) = (cluster.connect(1), cluster.connect(2));
    let each =
        |command: &str| Vec::from_iter((0..300).map(|n| command.replace('#', &n.to_string()))).join("; ");
    // A node records the number of the last invalidation of each key. To save memory, the keys of a
    // shard share a table of 256 numbers. These writes change most numbers in the table of one
    // shard. The keys of the other shards must stay cached nevertheless.
    cluster.poll("600 received invalidations", |cluster| {
        cluster.ask(reader, &each("GET {cart}#"));
        assert_eq!(cluster.ask(writer, &each("SET {cart}# x")), ["OK"; 300]);
        (cluster.metric::<u64>(2, "quorate_cache_invalidations_received_total") > 600).then_some(())
    });
    let before: u64 = cluster.metric(2, HITS);
    for n in 0..256 {
        cluster.ask(reader, &format!("GET key:{}", n % 64));
    }
    let hits = cluster.metric::<u64>(2, HITS) - before;
    assert!(hits > 128, "the node has lost cached keys of other shards: {hits} hits");
}

/// A client sends several reads at once. A read that must be forwarded to another node does not
/// delay later reads that this node can answer from its cache.
#[test]
fn reads_after_a_miss_are_served_from_the_nodes_cache() {
    let mut cluster = start();
    let reader = cluster.connect(2);
    assert_eq!(cluster.ask_inline(reader, "SET warm w"), "+OK");
    let cold = cluster.tag((shard_of(b"warm", 16).0 + 1) % 16);
    let counts = |cluster: &ThreadCluster| [HITS, MISSES].map(|name| cluster.metric::<u64>(2, name));
    let mut reads = 0;
    cluster.poll("a cached key", |cluster| {
        reads += 1;
        cluster.ask_inline(reader, "GET warm");
        (counts(cluster)[0] == 1).then_some(())
    });
    let replies =
        cluster.ask_inline(reader, &format!("GET {cold}\nGET warm\nGET warm\nGET {cold}\nGET warm"));
    assert_eq!(replies, "(nil)\nw\nw\n(nil)\nw", "replies in the order of the requests");
    assert_eq!(counts(&cluster), [1 + 3, reads - 1 + 2], "each read is a hit or a miss");
}

/// A node keeps a cached key for a minute after the last read. If its clients read no key of the
/// shard for two minutes, it drops the key.
#[test]
fn a_cached_key_stays_for_a_minute_and_is_dropped_without_reads() {
    let mut cluster = start();
    let (one, two) = (cluster.connect(1), cluster.connect(2));
    let shard = (0..16).find(|shard| cluster.leader(*shard) != Some(2)).expect("each node leads some shards");
    let key = cluster.tag(shard);
    let is_cached =
        |cluster: &mut ThreadCluster| ask_values(cluster, one, &format!("CACHEINFO {key}"), "node") == ["2"];
    assert_eq!(cluster.ask_inline(one, &format!("SET {key} Alice")), "+OK");
    assert_eq!(cluster.ask_last(two, &format!("GET {key}")), "Alice");
    cluster.run_for(60_000_000);
    assert!(is_cached(&mut cluster));
    assert_eq!(cluster.ask_last(two, &format!("GET {key}")), "Alice");
    assert_eq!(cluster.metric::<u64>(2, HITS), 1);
    cluster.run_for(125_000_000);
    assert!(!is_cached(&mut cluster), "the node must drop the key soon after two minutes without reads");
}
