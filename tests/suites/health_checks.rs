//! Tests `/readyz`, on which load balancers rely, and what a node says about the others.
//! `tests/slow/health.rs` has the faults that take longer.

use quorate_tests::support::{Cluster, poll, quorate};
use rustix::process::Signal;

#[test]
fn a_node_that_stops_is_not_ready() {
    let mut cluster = Cluster::start(1);
    poll("a ready node", || {
        cluster.http(1, "GET /readyz").filter(|reply| reply.ends_with("\r\n\r\nready\n"))
    });
    let head = cluster.http(1, "HEAD /readyz").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "{head}");

    // The node waits some seconds for a client that does not read its replies.
    let mut reader = cluster.resp_client(1);
    reader.ask(["SET", "large", &"v".repeat(8 << 20)]);
    (0..4).for_each(|_| reader.send(["GET", "large"]));
    reader.read();
    cluster.signal(1, Signal::TERM);
    let reply = poll("the refusal", || {
        cluster.http(1, "GET /readyz").filter(|reply| reply.starts_with("HTTP/1.1 503 "))
    });
    assert!(reply.ends_with("this node stops\n"), "{reply}");
}

fn wait_for_readiness(cluster: &Cluster, id: usize, status: &str) -> String {
    let start = format!("HTTP/1.1 {status} ");
    poll(&start, || cluster.http(id, "GET /readyz").filter(|reply| reply.starts_with(&start)))
}

/// Frozen nodes keep their connections open. The session of the remaining node lasts for some more
/// seconds, so it cannot be the reason.
#[test]
fn a_node_without_a_majority_is_not_ready_and_logs_why() {
    std::thread::scope(|scope| {
        for is_leader in [true, false] {
            scope.spawn(move || {
                let mut cluster = Cluster::start(3);
                let left = if is_leader { cluster.leader(1) } else { 1 + cluster.leader(1) % 3 };
                let frozen: Vec<usize> = (1..=3).filter(|id| *id != left).collect();
                wait_for_readiness(&cluster, left, "200");
                frozen.iter().for_each(|id| cluster.signal(*id, Signal::STOP));
                assert!(wait_for_readiness(&cluster, left, "503").contains("needs a majority"));
                assert!(cluster.client(left).ask("READY").starts_with("-LOADING"));
                assert!(cluster.client(left).ask_all("STATUS").contains("session: open"));
                assert_eq!(cluster.client(left).ask_all("MEMBERS").matches("contact: none").count(), 2);

                let cause = format!("does not hear from nodes {}, {}", frozen[0], frozen[1]);
                poll(&cause, || cluster.log(left).contains(&cause).then_some(()));
                frozen.iter().for_each(|id| cluster.signal(*id, Signal::CONT));
                wait_for_readiness(&cluster, left, "200");
                let lines = [
                    format!("node {} is silent: its connections are open", frozen[0]),
                    format!("node {} is back", frozen[0]),
                    "no leader in shard 0".to_owned(),
                    "all shards have a leader again".to_owned(),
                ];
                for line in lines {
                    poll(&line, || cluster.log(left).contains(&line).then_some(()));
                    assert_eq!(cluster.log(left).matches(&line).count(), 1, "{line}");
                }
                let blame = format!("node {left} is silent");
                assert!(
                    !cluster.log(frozen[0]).contains(&blame),
                    "a node must not blame others for its pause"
                );
            });
        }
    });
}

#[test]
fn no_node_may_stop_just_after_another_one() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let (stopped, asked) = (1 + leader % 3, 1 + (leader + 1) % 3);
    let mut client = cluster.client(asked);
    poll("the permissions", || (client.ask_all("MEMBERS").matches("stop: ok").count() == 3).then_some(()));
    cluster.stop(stopped);
    let refusal = quorate(&cluster, asked, &["can-stop"]);
    assert_eq!(refusal.code, Some(69), "{}", refusal.err);
    let cause = format!("up-to-date replicas: node {stopped} does not answer");
    poll(&cause, || (client.ask_all("MEMBERS").matches(&cause).count() == 2).then_some(()));
}
