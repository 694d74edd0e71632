//! Tests subscribers that a node closes or names in its log.

use quorate_harness::raw_connection::Socket;
use quorate_harness::{Cluster, poll, resp};

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_with_a_reason() {
    let cluster = Cluster::start(3);
    let (mut slow, mut publisher) = (Socket::new(cluster.address(1)), cluster.resp_client(2));
    slow.send(&resp::encode(["SUBSCRIBE", "c"]));
    slow.expect(b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    let body = "x".repeat(4 << 20);
    poll("the end of the connection", || {
        (publisher.ask(["PUBLISH", "c", &body]) == resp::Value::Int(0)).then_some(())
    });
    poll("the reason in the log", || cluster.log(1).contains("does not read").then_some(()));
    let rest = slow.rest();
    let reason =
        rest.trim_start_matches(&format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n${}\r\n{body}\r\n", body.len()));
    assert!(reason.starts_with("-ERR more than 32 MiB of messages were waiting"), "{reason:.100}");
}

#[test]
fn a_client_that_waits_for_keyspace_notifications_causes_a_warning() {
    let cluster = Cluster::start(1);
    let advice = "Quorate sends no keyspace notifications";
    assert!(cluster.client(1).ask("CONFIG SET notify-keyspace-events KEA").contains(advice));
    assert_eq!(cluster.client(1).ask("SUBSCRIBE __keys"), "subscribe __keys 1");
    assert_eq!(cluster.client(1).ask("PSUBSCRIBE __keyspace@0__:a*"), "psubscribe __keyspace@0__:a* 1");
    poll("the warning", || cluster.log(1).contains(advice).then_some(()));
}
