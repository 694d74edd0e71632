//! Tests that locks end with the socket of their holder. `replies/locks.txt` tests the commands.

use quorate_harness::Cluster;

fn token(reply: &str) -> u64 {
    reply.parse().unwrap_or_else(|_| panic!("a fencing token, not {reply}"))
}

#[test]
fn a_killed_connection_holds_nothing() {
    let cluster = Cluster::start(3);
    let (mut stuck, mut operator) = (cluster.client(1), cluster.client(1));
    let id = stuck.ask("CLIENT ID");
    token(&stuck.ask("LOCK db"));
    assert_eq!(operator.ask("CLIENT KILL ID 99999"), "0");
    assert_eq!(operator.ask(&format!("CLIENT KILL ID {id}")), "1");
    token(&operator.ask("LOCK db WAIT 60000"));
    assert_eq!(stuck.try_line(), None, "the connection is closed");
}
