//! Kills, freezes and stops nodes, and checks what their clients see.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use quorate_harness::{Client, Cluster, Scratch, binary, free_ports, millis, poll};
use rustix::process::{Pid, Signal, kill_process};

/// When a leader is frozen, another node replaces it within a limited time. When the old leader
/// continues, it becomes a follower and returns no old value.
#[test]
fn a_frozen_leader_is_replaced_and_serves_no_stale_value() {
    let mut cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    let frozen = cluster.leader(1);
    let other = frozen % 3 + 1;
    let mut client = cluster.client(other);
    let keys: Vec<String> = (0..24).map(|n| format!("key-{n}")).collect();
    for key in &keys {
        assert_eq!(client.ask(&format!("SET {key} old")), "+OK");
    }
    let mut clients_of_frozen: Vec<Client> = keys.iter().map(|_| cluster.client(frozen)).collect();
    for client in &mut clients_of_frozen {
        assert_eq!(client.ask("PING"), "+PONG");
    }
    cluster.signal(frozen, Signal::STOP);
    for key in &keys {
        poll("a write through the other nodes", || {
            (client.ask(&format!("SET {key} new")) == "+OK").then_some(())
        });
    }
    assert!(client.ask("LOCK taken OWNER me").parse::<u64>().is_ok());
    // These requests reach the leader while it is frozen. When it continues, it does not know yet
    // that another node has replaced it, but must not return an old value.
    for (client, key) in clients_of_frozen.iter_mut().zip(&keys) {
        client.send(&format!("GET {key}"));
    }
    let mut locker = cluster.client(other);
    cluster.signal(frozen, Signal::CONT);
    for (client, key) in clients_of_frozen.iter_mut().zip(&keys) {
        let reply = client.line();
        assert!(reply == "new" || reply.starts_with("-CLUSTERDOWN"), "{key}: {reply}");
    }
    assert_eq!(locker.ask("LOCK taken OWNER another-client"), "(nil)");
    poll("the frozen node follows the new leader", || {
        let status = cluster.client(frozen).ask_all("STATUS");
        let leader = cluster.leader(frozen);
        (leader == cluster.leader(other) && (status.contains("role: follower") || leader == frozen))
            .then_some(())
    });
    poll("a read through the frozen node", || {
        (cluster.client(frozen).ask("GET key-0") == "new").then_some(())
    });
}

#[test]
fn a_stopping_node_completes_its_requests_and_releases_its_locks() {
    let mut cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    let leader = cluster.leader(1);
    let mut holder = cluster.client(leader);
    assert!(holder.ask("LOCK mine").parse::<u64>().is_ok());
    let mut busy = cluster.client(leader);
    for n in 0..300 {
        busy.send(&format!("SET drained-{n} {n}"));
    }
    assert_eq!(busy.line(), "+OK");
    let stopped = millis();
    cluster.signal(leader, Signal::TERM);
    let mut replies = 1;
    while let Some(line) = busy.try_line() {
        assert_eq!(line, "+OK", "earlier requests are completed");
        replies += 1;
    }
    assert_eq!(cluster.wait_exit(leader), Some(0));
    assert!(millis() - stopped < 8000, "the node needs too long to stop");
    let log = cluster.log(leader);
    assert!(log.contains(&format!("node {leader} stops")) && !log.contains("panicked"), "{log}");
    let mut client = cluster.client(leader % 3 + 1);
    poll("the release of the lock", || client.ask("LOCK mine").parse::<u64>().ok());
    assert!(millis() - stopped < 8000, "the lock is released before the session's lease of 10 s ends");
    for n in 0..replies {
        assert_eq!(client.ask(&format!("GET drained-{n}")), n.to_string());
    }
    cluster.spawn(leader);
    cluster.wait_ready(leader);
    assert_eq!(cluster.client(leader).ask("GET drained-0"), "0");
}

/// A single `quorate-server` loses no acknowledged write when it is killed.
#[test]
fn a_single_node_keeps_all_data_when_it_is_killed() {
    let scratch = Scratch::new();
    let [client_port, peer_port, admin_port] = free_ports();
    let address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let mut last_token = 0;
    for round in 1..=4 {
        let mut node = Command::new(binary())
            .args(["--listen", &address(client_port).to_string(), "--peer-listen"])
            .args([&address(peer_port).to_string(), "--admin-listen", &address(admin_port).to_string()])
            .arg("--data-dir")
            .arg(scratch.path().join("data"))
            .arg("--end-with-stdin")
            .stdin(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("the program starts");
        let mut client = poll("a connection to the node", || Client::try_new(address(client_port)));
        poll("a leader", || (client.ask("EXISTS x") == "0").then_some(()));
        for before in 1..round {
            assert_eq!(client.ask(&format!("GET key-{before}")), format!("value-{before}"));
        }
        assert_eq!(
            client.ask("GET counter"),
            if round == 1 { "(nil)".into() } else { format!("{}", 20 * (round - 1)) }
        );
        assert_eq!(client.ask(&format!("SET key-{round} value-{round}")), "+OK");
        let mut pipeline = Client::try_new(address(client_port)).expect("the node listens");
        for _ in 0..20 {
            pipeline.send("INCR counter");
        }
        for n in 1..=20 {
            assert_eq!(pipeline.line(), (20 * (round - 1) + n).to_string());
        }
        let token: u64 = poll("a token", || {
            client.ask(&format!("LOCK lock OWNER {round}")).parse().ok().or_else(|| {
                assert!(round > 1, "no other owner exists");
                client.ask(&format!("UNLOCK lock OWNER {}", round - 1));
                None
            })
        });
        assert!(token > last_token, "tokens must increase over restarts: {last_token}, {token}");
        last_token = token;
        assert!(client.ask(&format!("PUB jobs job-{round}")).parse::<u64>().is_ok());
        kill_process(Pid::from_child(&node), Signal::KILL).expect("a child process");
        node.wait().expect("a child process");
    }
}
