//! Locks and jobs for clients that have closed their input, or whose node is gone.

use quorate_protocol::limits::PIPELINE_MAX;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

/// Does what `echo … | nc -N` does, and returns all replies.
fn pipe(cluster: &mut ThreadCluster, node: u64, commands: &str) -> Vec<String> {
    let client = cluster.connect(node);
    cluster.send(client, commands);
    cluster.close(client);
    let end = cluster.run_at_most(2_000_000, |cluster| (!cluster.is_open(client)).then_some(()));
    assert!(end.is_some(), "the connection stays open after {commands:.80}");
    replies(cluster, client)
}

fn replies(cluster: &mut ThreadCluster, client: Client) -> Vec<String> {
    std::iter::from_fn(|| Some(cluster.try_read(client)?.text())).collect()
}

#[test]
fn a_closed_input_gets_each_result_that_needs_no_wait() {
    let mut cluster = ThreadCluster::start(Setup::new(5, 4));
    for node in 1..=5 {
        let lock = pipe(&mut cluster, node, &format!("LOCK r{node} OWNER a TTL 30000 WAIT 10000")).remove(0);
        let token = lock.split(' ').next().unwrap();
        assert_eq!(pipe(&mut cluster, node, &format!("FENCE r{node} {token}")), ["1"]);

        let waits =
            "SET k v; PUB t job; FETCH t BLOCK 9000 DETACHED; GETV k AFTER 0 WAIT 9000; GETV k FILL 9000";
        let all = pipe(&mut cluster, node, &format!("{waits}{}", "; PING".repeat(2 * PIPELINE_MAX)));
        assert!(
            all[2].ends_with("job") && all[3].starts_with("v ") && all[4].starts_with("v "),
            "{:?}",
            &all[..5]
        );
        assert_eq!(all.len(), 5 + 2 * PIPELINE_MAX);
    }
}

#[test]
fn a_closed_input_ends_a_real_wait_and_the_commands_behind_it() {
    let mut cluster = ThreadCluster::start(Setup::new(5, 4));
    let other = cluster.connect(1);
    cluster.ask(other, "LOCK r; GETV filled FILL 10000");
    for wait in [
        "LOCK r OWNER a WAIT 60000",
        "FETCH t BLOCK 60000 DETACHED",
        "GETV filled FILL 9000",
        "GETV k AFTER 0 WAIT 60000",
    ] {
        for node in 1..=5 {
            let commands =
                format!("SET before 1; {wait}; SET behind 1; EVAL redis.call('SET',KEYS[1],1) 1 behind");
            assert_eq!(pipe(&mut cluster, node, &commands), ["OK"], "{wait}");
        }
    }
    cluster.run_for(100_000);
    let after = cluster.ask(other, "UNLOCK r; PUB t job; LOCK r; FETCH t; GET behind");
    assert!(after[2] != "nil" && after[3].ends_with(" 1 job") && after[4] == "nil", "{after:?}");
}

#[test]
fn a_closed_input_gets_the_reply_to_a_change_of_users() {
    let mut cluster = ThreadCluster::start(Setup { has_secret: true, ..Setup::new(3, 1) });
    let root = cluster.log_in(2, "root");
    cluster.send(root, "ACL SETUSER ann off");
    cluster.close(root);
    assert_eq!(cluster.read(root).text(), "OK");
}

#[test]
fn a_lock_that_is_granted_while_its_client_leaves_is_told_or_released() {
    for delay_us in (0..40_000).step_by(2500) {
        let mut cluster = ThreadCluster::start(Setup { round_trip_us: 10_000, ..Setup::new(3, 1) });
        let [holder, waiter] = [1, 2].map(|node| cluster.connect(node));
        cluster.ask(holder, "LOCK r");
        cluster.send(waiter, "LOCK r OWNER a TTL 60000 WAIT 60000");
        cluster.run_for(200_000);
        cluster.send(holder, "UNLOCK r");
        cluster.run_for(delay_us);
        cluster.close(waiter);
        cluster.run_for(200_000);
        cluster.read(holder);
        let is_told = !replies(&mut cluster, waiter).is_empty();
        assert_eq!(cluster.ask_last(holder, "LOCK r") == "nil", is_told, "after {delay_us} us");
    }
}

#[test]
fn the_error_of_a_withdrawn_wait_asks_for_its_repetition() {
    let mut cluster = ThreadCluster::start(Setup::new(3, 1));
    let cases = [
        ("LOCK a OWNER w WAIT 60000", "repeat the LOCK"),
        ("FETCH t BLOCK 60000", "repeat the FETCH"),
        ("SET k v", "read the data"),
    ];
    cluster.isolate(2, false);
    let clients = cases.map(|(command, advice)| {
        let client = cluster.connect(2);
        cluster.send(client, command);
        (client, advice)
    });
    for (client, advice) in clients {
        let error = cluster.read(client).text();
        assert!(error.starts_with("-INDOUBT the leader did not reply") && error.contains(advice), "{error}");
    }
}

#[test]
fn any_number_of_dead_consumers_is_passed_over_also_by_the_next_leader() {
    let mut cluster = ThreadCluster::start(Setup::new(5, 1));
    for wait in ["HELLO 3; SUB t", "FETCH t BLOCK 60000 LEASE 600000 DETACHED"].repeat(1100) {
        let idle = cluster.connect(2);
        cluster.send(idle, wait);
    }
    cluster.run_for(200_000);
    let [producer, worker] = [3, 4].map(|node| cluster.connect(node));
    let check = |cluster: &mut ThreadCluster| {
        cluster.send(worker, "FETCH t BLOCK 1000");
        cluster.run_for(50_000);
        let id = cluster.ask_last(producer, "PUB t job TTL 4000");
        assert_eq!(cluster.read(worker).text(), format!("{id} 1 job"));
    };
    cluster.kill(2);
    check(&mut cluster);
    assert!(cluster.log(1).contains("node 2 is unreached"));
    cluster.stop(1);
    cluster.wait_ready();
    check(&mut cluster);

    let id = cluster.ask_last(producer, "PUB t last");
    cluster.start_node(2);
    cluster.wait_ready();
    cluster.run_for(200_000);
    assert_eq!(cluster.ask_last(worker, "FETCH t"), format!("{id} 1 last"));
}

#[test]
fn a_consumer_keeps_its_place_while_its_node_is_unreached() {
    let mut cluster = ThreadCluster::start(Setup::new(3, 1));
    let workers = [2, 3, 3].map(|node| {
        let worker = cluster.connect(node);
        cluster.send(worker, "FETCH t BLOCK 60000");
        cluster.run_for(50_000);
        worker
    });
    let producer = cluster.connect(1);
    cluster.freeze(2);
    cluster.run_for(1_500_000);
    cluster.ask(producer, "PUB t a");
    cluster.thaw(2);
    cluster.poll("the return", |cluster| cluster.log(1).contains("node 2 is reached again").then_some(()));
    cluster.ask(producer, "PUB t b; PUB t c");
    assert_eq!(workers.map(|worker| cluster.read(worker).text().pop().unwrap()), ['b', 'a', 'c']);
}
