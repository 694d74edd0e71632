//! Counts the round trips between nodes that a pipeline needs.

use quorate_thread_cluster::{Setup, ThreadCluster};

const ROUND_TRIP_US: u64 = 30_000;

/// Returns the round trips for a client on the leader of shard 0, and for one on a follower.
fn round_trips(shards: u16, commands: &str) -> [u64; 2] {
    let mut cluster =
        ThreadCluster::start(Setup { shards, round_trip_us: ROUND_TRIP_US, ..Setup::default() });
    cluster.run_for(15_000_000);
    let leader = cluster.leader(0).expect("no node has failed");
    [leader, leader % 3 + 1].map(|node| {
        let (client, began_us) = (cluster.connect(node), cluster.now_us());
        let replies = cluster.ask(client, &commands.replace("key", &format!("key{node}-")));
        assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{replies:?}");
        (cluster.now_us() - began_us + ROUND_TRIP_US / 2) / ROUND_TRIP_US
    })
}

#[test]
fn a_write_needs_one_round_trip_on_the_leader() {
    assert_eq!(round_trips(1, "SET key v"), [1, 2]);
}

#[test]
fn a_pipeline_of_scripts_needs_one_read_and_one_write() {
    for keys in [1, 50] {
        let script = |n| format!("EVAL return(redis.call('incr',KEYS[1])) 1 key{}", n % keys);
        assert_eq!(round_trips(1, &(0..50).map(script).collect::<Vec<_>>().join("; ")), [1, 3]);
    }
}

#[test]
fn a_pipeline_of_writes_and_messages_needs_one_more() {
    let pairs: Vec<_> = (0..50).map(|n| format!("SET key{n} v; PUBLISH changes {n}")).collect();
    assert_eq!(round_trips(1, &pairs.join("; ")), [2, 3]);
    assert_eq!(round_trips(16, &pairs.join("; ")), [3, 3]);
}
