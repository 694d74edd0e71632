//! Tests of logins that wait for the node's timers.

use quorate_protocol::limits::LOGIN_TIMEOUT;
use quorate_tests::support::users::{PASSWORD, add_user, log_in};

use quorate_tests::support::{Cluster, millis, poll};
use rustix::process::Signal;

#[test]
fn a_connection_without_a_login_ends_after_a_minute() {
    let cluster = Cluster::start_secured(1);
    let start = millis();
    let (mut root, mut silent, mut busy) = (cluster.root(1), cluster.client(1), cluster.client(1));
    // A blocking read of root sets the pace. RESET must not extend the time.
    while busy.try_ask_line("RESET").is_some() {
        assert!(millis() - start < 2 * LOGIN_TIMEOUT, "the connection is still open");
        root.ask("FETCH nothing BLOCK 1000");
    }
    assert!(millis() - start >= LOGIN_TIMEOUT && silent.is_closed());
    assert_eq!(root.ask("SET k v"), "+OK");
}

#[test]
fn a_frozen_node_does_not_serve_a_user_who_was_deleted_meanwhile() {
    let mut cluster = Cluster::start_secured(3);
    add_user(&cluster, "ann", "+@all ~*");
    let leader = cluster.leader(1);
    let frozen = leader % 3 + 1;
    let mut ann = log_in(&cluster, frozen, "ann");
    cluster.signal(frozen, Signal::STOP);
    let mut root = cluster.root(leader);
    assert_eq!(root.ask("ACL DELUSER ann"), "1");

    // The node finds these requests before it finds out that its session has ended.
    ann.send(["SET", "k", "late"]);
    let mut again = cluster.client(frozen);
    again.send(&format!("AUTH ann {PASSWORD}"));
    cluster.signal(frozen, Signal::CONT);
    let (set, auth) = (ann.read().text(), again.line());
    assert!(set.starts_with("-LOADING") || set.starts_with("-NOAUTH"), "{set}");
    assert!(auth.starts_with("-LOADING") || auth.starts_with("-WRONGPASS"), "{auth}");
    assert_eq!(root.ask("EXISTS k"), "0");
}

#[test]
fn a_node_that_loses_its_session_ends_the_connections_of_users() {
    let mut cluster = Cluster::start_secured(3);
    add_user(&cluster, "ann", "+@all ~* &*");
    let (mut root, mut subscriber) = (cluster.root(1), log_in(&cluster, 1, "ann"));
    subscriber.ask(["SUBSCRIBE", "news"]);
    [2, 3].into_iter().for_each(|node| cluster.signal(node, Signal::STOP));
    assert!(subscriber.read().text().starts_with("-LOADING this node has no session in shard 0"));
    let auth = format!("AUTH ann {PASSWORD}");
    assert!(cluster.client(1).ask(&auth).starts_with("-LOADING"));
    assert_eq!(root.ask("ACL WHOAMI"), "root");

    [2, 3].into_iter().for_each(|node| cluster.signal(node, Signal::CONT));
    let reply = poll("a session", || {
        Some(cluster.client(1).ask(&auth)).filter(|reply| !reply.starts_with("-LOADING"))
    });
    assert_eq!(reply, "+OK");
}
