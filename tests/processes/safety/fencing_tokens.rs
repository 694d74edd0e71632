//! Fencing tokens on real nodes: a client that has lost its lock cannot overwrite data any more,
//! through any node.

use quorate_harness::{Client, Cluster, poll};

fn token(client: &mut Client, line: &str) -> u64 {
    client.ask(line).parse().expect("a fencing token")
}

#[test]
fn tokens_stay_valid_after_failovers_and_restarts() {
    let mut cluster = Cluster::start(3);
    let stale = token(&mut cluster.client(1), "LOCK db OWNER a");
    assert_eq!(cluster.client(1).ask(&format!("SET k a FENCE db {stale}")), "+OK");
    assert_eq!(cluster.client(1).ask("UNLOCK db OWNER a"), "1");
    let good = token(&mut cluster.client(2), "LOCK db OWNER b TTL 600000");
    for id in 1..=3 {
        cluster.kill(id);
        let mut other = cluster.client(id % 3 + 1);
        let mut retry = |line: &str| {
            poll("a new leader", || {
                let reply = other.ask(line);
                let again = reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-TRYAGAIN");
                (!again && !reply.starts_with("-INDOUBT")).then_some(reply)
            })
        };
        let refusal = retry(&format!("SET k late FENCE db {stale}"));
        assert!(
            refusal.starts_with(&format!("-FENCED stale token {stale} "))
                && refusal.contains(&format!("token {good};")),
            "{refusal}"
        );
        assert_eq!(retry(&format!("SET k {id} FENCE db {good}")), "+OK");
        cluster.spawn(id);
        cluster.wait_ready(id);
    }
}
