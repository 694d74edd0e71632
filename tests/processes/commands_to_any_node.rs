//! Checks that a client can send any command to any of three nodes, with the same result.

use quorate_harness::{Cluster, millis, poll};

#[test]
fn every_node_shows_its_settings_and_closes_sockets() {
    let cluster = Cluster::start(3);
    for node in 1..=3 {
        let (mut client, mut other) = (cluster.client(node), cluster.client(node));
        assert_eq!(client.ask("CONFIG GET appendonly"), "appendonly: yes");
        assert_eq!(client.ask("QUIT"), "+OK");
        assert!(other.ask("SELECT 16").starts_with("-ERR DB index is out of range"));
        assert!(client.is_closed() && other.ask("GET k").starts_with("-ERR no database is selected"));
    }
}

#[test]
fn locks_of_a_connection_are_released_when_it_ends() {
    let mut cluster = Cluster::start(3);
    let mut holder = cluster.client(1);
    let mut other = cluster.client(2);
    assert!(holder.ask("LOCK mine").parse::<u64>().is_ok());
    assert_eq!(other.ask("LOCK mine"), "(nil)");
    other.send("LOCK mine WAIT 30000");
    poll("the second client waits for the lock", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("conn:2").then_some(())
    });
    let start = millis();
    drop(holder);
    assert!(
        other.line().parse::<u64>().is_ok(),
        "the waiter is granted the lock when the holder disconnects"
    );
    assert!(millis() - start < 5000, "the lock is released at once, not when its lease ends");

    // When a client that waits for a lock disconnects, its request is removed from the queue.
    let mut waiter = cluster.client(3);
    waiter.send("LOCK mine WAIT 30000");
    poll("the waiter is in the queue", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("conn:3").then_some(())
    });
    drop(waiter);
    poll("the waiter has left the queue", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("waiters: (empty)").then_some(())
    });

    // When a node is killed, its session with the cluster ends after a while. Then the cluster
    // releases the locks of the node's clients.
    let mut victim = cluster.client(3);
    assert!(victim.ask("LOCK theirs").parse::<u64>().is_ok());
    let mut third = cluster.client(1);
    assert_eq!(third.ask("LOCK theirs"), "(nil)");
    cluster.kill(3);
    assert!(
        third.ask("LOCK theirs WAIT 30000").parse::<u64>().is_ok(),
        "the lock is released when the session's lease ends"
    );
}
