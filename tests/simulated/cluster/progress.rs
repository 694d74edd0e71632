//! Tests that work goes on in time, by the simulated clock.

use quorate_thread_cluster::{Setup, ThreadCluster};

#[test]
fn a_frozen_node_costs_the_clients_of_the_others_no_lock() {
    for frozen in 1..=5 {
        let setup = Setup { round_trip_us: 150_000, seed: frozen, ..Setup::new(5, 8) };
        let mut cluster =
            ThreadCluster::start_with(setup, |config| config.election_timeout_min_us = 3_000_000);
        cluster.run_for(20_000_000);
        let mut holders = Vec::new();
        for node in (1..=5).filter(|node| *node != frozen) {
            for shard in 0..8 {
                let (client, name) = (cluster.connect(node), format!("{}{node}", cluster.tag(shard)));
                let token = cluster.ask(client, &format!("LOCK {name}")).remove(0);
                holders.push((client, format!("FENCE {name} {token}")));
            }
        }
        cluster.run_with_pings(4);
        cluster.isolate(frozen, false);
        cluster.run_with_pings(15);
        for (client, check) in holders {
            assert!(cluster.is_open(client), "node {frozen} is frozen: {check}");
            assert_eq!(cluster.ask(client, &check), ["1"]);
        }
    }
}

#[test]
fn a_rate_with_a_short_window_is_nearly_reached_and_never_exceeded() {
    for (count, window_ms) in [(1, 20), (1, 27), (3, 45)] {
        let mut cluster = ThreadCluster::start(Setup::default());
        let client = cluster.connect(1);
        cluster
            .ask(client, &format!("{}QSET t RATE {count} {window_ms}", "PUB t m; ".repeat(50 * count + 1)));
        let start_us = cluster.now_us();
        for _ in 0..=50 * count {
            cluster.send(client, "FETCH t BLOCK 1000");
            assert_eq!(cluster.read(client).elements().len(), 1);
        }
        let percent = 100 * 50 * window_ms * 1000 / (cluster.now_us() - start_us);
        assert!((90..100).contains(&percent), "{percent} % of RATE {count} {window_ms}");
    }
}
