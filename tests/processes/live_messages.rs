//! Tests SUBSCRIBE, PUBLISH and PUBSUB on three real nodes, over all protocols.

use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::{Cluster, poll, resp};
use quorate_protocol::frame::Frame;
use quorate_protocol::reply::Reply;

#[test]
fn a_message_reaches_the_subscribers_of_all_nodes_and_protocols() {
    let cluster = Cluster::start(3);
    let [mut resp2, mut resp3, mut binary] = [1, 2, 3].map(|node| Socket::new(cluster.address(node)));
    let (mut lines, mut publisher) = (cluster.client(2), cluster.client(3));
    resp2.send(&resp::encode(["SUBSCRIBE", "news", "other"]));
    resp2.expect(
        b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n*3\r\n$9\r\nsubscribe\r\n$5\r\nother\r\n:2\r\n",
    );
    resp3.send(b"HELLO 3\r\nPSUBSCRIBE n?ws n*\r\n");
    while resp3.line() != "n?ws" {}
    resp3.expect(b":1\r\n>3\r\n$10\r\npsubscribe\r\n$2\r\nn*\r\n:2\r\n");
    let notice = [Reply::text("subscribe"), Reply::text("news"), Reply::Int(1)];
    assert_eq!(binary.ask(request(1, "SUBSCRIBE news")), Reply::Array([Reply::Array(notice.into())].into()));
    assert_eq!(lines.ask("SUBSCRIBE news"), "subscribe news 1");

    assert_eq!(publisher.ask("PUBLISH news hello"), "5", "one client has two matching subscriptions");
    assert_eq!(publisher.ask("PUBLISH nothing hello"), "1");
    resp2.expect(b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n");
    let by_pattern = |pattern: &str, channel: &str| {
        let (p, c) = (pattern.len(), channel.len());
        format!(">4\r\n$8\r\npmessage\r\n${p}\r\n{pattern}\r\n${c}\r\n{channel}\r\n$5\r\nhello\r\n")
    };
    for (pattern, channel) in [("n*", "news"), ("n?ws", "news"), ("n*", "nothing")] {
        resp3.expect(by_pattern(pattern, channel).as_bytes());
    }
    let message = Reply::Array(["message", "news", "hello"].map(Reply::text).into());
    assert_eq!(binary.frame(), Some(Frame::Push { reply: message }));
    assert_eq!(lines.line(), "message news hello");

    assert_eq!(publisher.ask_all("PUBSUB CHANNELS"), "1) news\n2) other\n");
    assert_eq!(publisher.ask_all("PUBSUB CHANNELS o*"), "1) other\n");
    assert_eq!(publisher.ask_all("PUBSUB NUMSUB news none"), "1) news\n2) 3\n3) none\n4) 0\n");
    assert_eq!(publisher.ask("PUBSUB NUMPAT"), "2");

    // SSUBSCRIBE has its own channels: a message to its channel `news` does not reach the
    // subscribers of SUBSCRIBE `news`.
    assert_eq!(lines.ask("SSUBSCRIBE news"), "ssubscribe news 1");
    assert_eq!(publisher.ask("SPUBLISH news sharded"), "1");
    assert_eq!(lines.line(), "smessage news sharded");
    assert_eq!(lines.ask("SUNSUBSCRIBE"), "sunsubscribe news 0");
    assert_eq!(lines.ask("UNSUBSCRIBE"), "unsubscribe news 0");
    assert_eq!(lines.ask("PUNSUBSCRIBE"), "punsubscribe (nil) 0");
    drop(resp3);
    poll("the end of the patterns", || (publisher.ask("PUBSUB NUMPAT") == "0").then_some(()));
    assert_eq!(publisher.ask("PUBLISH news last"), "2");
}

#[test]
fn a_message_follows_the_earlier_writes_of_its_publisher() {
    let cluster = Cluster::start(3);
    let (mut subscriber, mut reader) = (cluster.client(1), cluster.client(1));
    let mut publisher = Socket::new(cluster.address(2));
    assert_eq!(subscriber.ask("SUBSCRIBE changed"), "subscribe changed 1");
    for n in 0..200 {
        publisher.send(format!("SET key {n}\r\nPUBLISH changed {n}\r\nSET key later\r\n").as_bytes());
        assert_eq!(subscriber.line(), format!("message changed {n}"));
        let value = reader.ask("GET key");
        assert!(value == n.to_string() || value == "later", "{value} after message {n}");
        publisher.expect(b"+OK\r\n1\r\n+OK\r\n");
    }
}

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
fn a_client_that_waits_for_keyspace_notifications_is_named_in_the_log() {
    let cluster = Cluster::start(1);
    let advice = "Quorate sends no keyspace notifications";
    assert!(cluster.client(1).ask("CONFIG SET notify-keyspace-events KEA").contains(advice));
    assert_eq!(cluster.client(1).ask("SUBSCRIBE __keys"), "subscribe __keys 1");
    assert_eq!(cluster.client(1).ask("PSUBSCRIBE __keyspace@0__:a*"), "psubscribe __keyspace@0__:a* 1");
    poll("the warning", || cluster.log(1).contains(advice).then_some(()));
    assert!(cluster.log(1).contains("subscribes to '__keyspace@0__:a*'"), "{}", cluster.log(1));
}
