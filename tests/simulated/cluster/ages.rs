//! Tests what an operator learns about locks and queues: for how long, and who.

use quorate_thread_cluster::{Client, Setup, ThreadCluster};

use crate::fields::{ask_values, values};

/// An age may be too high by this much.
const RESOLUTION_MS: u64 = 500;

fn numbers(cluster: &mut ThreadCluster, client: Client, command: &str, name: &str) -> Vec<u64> {
    ask_values(cluster, client, command, name).iter().map(|text| text.parse().expect("a number")).collect()
}

fn node_and_client(reply: &str) -> [Vec<String>; 2] {
    [values(reply, "node"), values(reply, "client")]
}

#[test]
fn ages_and_requesters_outlast_the_leader_and_a_restart_from_a_snapshot() {
    let cluster = &mut ThreadCluster::start(Setup::new(3, 1));
    cluster.wait_for_preferred_leaders();
    let [holder, waiter, operator] = [2; 3].map(|node| cluster.connect(node));
    let [holder_id, waiter_id] = [holder, waiter].map(|client| cluster.ask_last(client, "CLIENT ID"));
    let began_us = cluster.now_us();
    let replies = cluster.ask(
        holder,
        "LOCK db OWNER a TTL 600000; PUB jobs secret; PUB jobs b; FETCH jobs LEASE 600000 DETACHED",
    );
    cluster.send(waiter, "LOCK db OWNER b WAIT 600000");
    cluster.run_for(1_300_000);
    assert!(numbers(cluster, operator, "LOCKWAITS", "waited")[0] >= 1200);
    // This write also stores the present time, which a new leader continues.
    cluster.ask(holder, "LOCK new OWNER a TTL 600000");
    let assert_ages = |cluster: &mut ThreadCluster, operator| {
        for (command, name) in
            [("LOCKINFO db", "held"), ("LOCKS", "held"), ("QINFO jobs", "age"), ("QSTATS", "age")]
        {
            let age_ms = numbers(cluster, operator, command, name)[0];
            let elapsed_ms = (cluster.now_us() - began_us) / 1000;
            assert!((1200..=elapsed_ms + RESOLUTION_MS).contains(&age_ms), "{command}: {age_ms}");
        }
        let held = numbers(cluster, operator, "LOCKS", "held");
        assert!(matches!(held[..], [old, new] if old >= new + 1200), "{held:?}");
    };
    assert_ages(cluster, operator);

    cluster.stop(1);
    assert_ages(cluster, operator);
    let lock = cluster.ask_inline(operator, "LOCKINFO db");
    assert_eq!(node_and_client(&lock), [["2", "2"], [&*holder_id, &*waiter_id]]);
    let leases = cluster.ask_inline(operator, "QLEASES jobs");
    assert_eq!(node_and_client(&leases), [["2"], [&*holder_id]]);
    assert!(values(&leases, "id") == [&*replies[1]] && !leases.contains("secret"), "{leases}");

    for node in [2, 3] {
        let client = cluster.connect(node);
        assert_eq!(cluster.ask_last(client, "SNAPSHOT"), "OK");
    }
    (2..=3).for_each(|node| cluster.kill(node));
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_ready();
    let operator = cluster.connect(2);
    assert_ages(cluster, operator);
    // The restarted node has given the holder's ID to another client.
    cluster.poll("the end of the old session", |cluster| {
        (node_and_client(&cluster.ask_inline(operator, "LOCKS MATCH db")) == [["2"], ["(nil)"]]).then_some(())
    });
}
