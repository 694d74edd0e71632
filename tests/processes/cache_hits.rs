//! Tests that `--cache-max-memory` limits the cache. The simulated cluster tests the cache itself.

use quorate_harness::metrics::metric;
use quorate_harness::{Cluster, poll};

#[test]
fn a_small_cache_evicts_keys() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--cache-max-memory", "70k"];
    cluster.spawn_all();
    let mut client = cluster.client(1);
    // The cache holds about 400 of these keys.
    let reads: Vec<_> = (0..1000).map(|n| format!("GET key:{n}\nGET key:{n}")).collect();
    poll("an eviction", || {
        client.ask_all(&reads.join("\n"));
        (metric(&cluster, 1, "quorate_cache_evictions_total") > 0).then_some(())
    });
}
