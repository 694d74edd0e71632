//! Tests nodes that start again from snapshots and message files.

use quorate_engine::effect::{Input, NodeMemory};
use quorate_engine::journal::File;
use quorate_thread_cluster::{Setup, ThreadCluster};

#[test]
fn a_follower_fetches_the_files_that_it_has_missed_and_serves_them_after_a_restart() {
    let mut cluster = ThreadCluster::start_with(Setup::new(3, 1), |config| {
        config.log_memory = 4096;
        config.message_memory = 4096;
    });
    cluster.wait_for_preferred_leaders();
    cluster.kill(3);
    // With so little disk space, node 1 keeps no log for node 3.
    cluster.shared(1).engine_queue.post_urgent(Input::DiskSpace(150 << 20), 0);
    let (client, bodies) = (cluster.connect(1), Vec::from_iter((0..300).map(|n| format!("{n:01000}"))));
    for (n, body) in bodies.iter().enumerate() {
        cluster.ask(client, &format!("PUB jobs {body}"));
        if n == 200 {
            cluster.run_for(15_000_000);
            assert_eq!(cluster.ask_last(client, "SNAPSHOT"), "OK");
        }
    }
    cluster.kill(2);
    cluster.start_node(3);
    cluster.wait_ready();
    assert_eq!(cluster.ask_last(client, "SET k v"), "OK");
    assert!(cluster.files(3).any(|file| matches!(file, File::Snapshot(..))));
    assert!(cluster.files(3).any(|file| matches!(file, File::Messages(..))));

    // Only node 3 has the last write, so it leads.
    cluster.kill(1);
    cluster.kill(3);
    (2..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_ready();
    assert_eq!(cluster.leader(0), Some(3));
    let client = cluster.connect(3);
    let jobs = cluster.call(client, ["FETCH", "jobs", "COUNT", "1000"]);
    assert!(jobs.elements().iter().map(|job| job.elements()[2].text()).eq(bodies), "{jobs:.200}");
}

#[test]
fn a_node_keeps_the_session_that_it_opens_over_a_failing_link() {
    let mut cluster = ThreadCluster::start(Setup { round_trip_us: 20_000, ..Setup::new(3, 1) });
    cluster.wait_for_preferred_leaders();
    let leader = cluster.leader(0).expect("a leader");
    let node = leader % 3 + 1;
    for cut_us in (0..200_000).step_by(10_000) {
        cluster.kill(node);
        cluster.start_node(node);
        cluster.run_for(cut_us);
        cluster.cut(node, leader, true);
        cluster.repair();
        cluster.wait_ready();
        cluster.run_for(100_000);
        let client = cluster.connect(node);
        assert_eq!(cluster.ask_last(client, "LOCK a; UNLOCK a"), "1", "a cut after {cut_us} µs");
    }
}

#[test]
fn a_leader_learns_at_once_that_a_reconnected_node_is_full() {
    for cut_us in [1_000_000, 1_200_000] {
        let mut cluster = ThreadCluster::start(Setup::new(3, 1));
        cluster.wait_for_preferred_leaders();
        let client = cluster.connect(1);
        cluster.cut(1, 3, true);
        let memory = NodeMemory { free_bytes: 0, ..NodeMemory::UNLIMITED };
        cluster.shared(3).engine_queue.post_urgent(Input::Memory(memory), 0);
        cluster.run_for(cut_us);
        cluster.repair();
        cluster.run_for(60_000);
        let reply = cluster.ask_last(client, "SET k v");
        assert!(reply.starts_with("-OOM"), "a cut of {cut_us} µs: {reply}");
    }
}
