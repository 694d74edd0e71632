//! Tests the commands on queues on three real nodes, over all protocols.

mod complete_results;

use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::{Cluster, poll};
use quorate_protocol::frame::Frame;
use quorate_protocol::reply::Reply;

fn published(reply: &str) -> u64 {
    reply.parse().unwrap_or_else(|_| panic!("a message id, not {reply}"))
}

#[test]
fn groups_keys_and_dead_letters_work_over_all_protocols_through_a_follower() {
    let cluster = Cluster::start(3);
    let follower = cluster.leader(1) % 3 + 1;
    let mut lines = cluster.client(follower);
    let [mut resp, mut binary] = [(); 2].map(|()| Socket::new(cluster.address(follower)));
    assert_eq!(lines.ask("QSET jobs MAXDELIVER 2"), "+OK");
    assert_eq!(lines.ask("GROUPADD jobs audit"), "+OK");
    assert!(lines.ask("SUB jobs GROUP adit").starts_with("-NOGROUP"));

    // Messages with the same key are delivered one at a time. So each group gets the second message
    // only after the first one is settled.
    resp.send(b"HELLO 3\r\nSUB jobs GROUP audit\r\n");
    while resp.line() != "+OK" {}
    assert_eq!(binary.ask(request(1, "SUB jobs")), Reply::OK);
    let first = published(&lines.ask("PUB jobs first KEY k"));
    let second = published(&lines.ask("PUB jobs second KEY k"));
    let audit = |id: u64, body: &str| {
        let length = body.len();
        format!(">6\r\n$7\r\nmessage\r\n$4\r\njobs\r\n:{id}\r\n:1\r\n${length}\r\n{body}\r\n$5\r\naudit\r\n")
    };
    resp.expect(audit(first, "first").as_bytes());
    resp.send(format!("ACK jobs {first}@1 GROUP audit\r\n").as_bytes());
    // The next message can arrive before the reply to ACK.
    let (reply, next) = (":1\r\n".to_owned(), audit(second, "second"));
    let both: String = (0..next.lines().count() + 1).map(|_| resp.line() + "\r\n").collect();
    assert!(both == format!("{reply}{next}") || both == format!("{next}{reply}"), "{both}");

    // In the default group, the first message is rejected twice and becomes a dead letter. Then the
    // second message follows.
    let mut pushes = Vec::new();
    let mut answer = |binary: &mut Socket, command: &str| {
        binary.send_frame(request(2, command));
        loop {
            match binary.frame().expect("the connection is open") {
                Frame::Push { reply } => pushes.push(reply),
                Frame::Reply { reply, .. } => return reply,
                other => panic!("{other:?}"),
            }
        }
    };
    for attempt in [1, 2] {
        poll("the delivery", || {
            let reply = answer(&mut binary, &format!("NACK jobs {first}@{attempt}"));
            (reply == Reply::Int(1)).then_some(())
        });
    }
    poll("the delivery of the second message", || {
        (answer(&mut binary, &format!("ACK jobs {second}@1")) == Reply::Int(1)).then_some(())
    });
    let message = |id: u64, attempt: i64, body: &str| {
        let (id, body) = (Reply::int(id), Reply::text(body));
        Reply::Array(vec![Reply::text("message"), Reply::text("jobs"), id, Reply::Int(attempt), body])
    };
    assert_eq!(
        pushes,
        [message(first, 1, "first"), message(first, 2, "first"), message(second, 1, "second")]
    );

    // With REDRIVE, the dead letter returns to the group in which it failed.
    let letter = lines.ask_all("PEEK jobs.dlq");
    for field in ["body: first", "key: k", "topic: jobs", "group: default", "failures: 2"] {
        assert!(letter.contains(field), "{letter}");
    }
    assert_eq!(lines.ask("REDRIVE jobs.dlq"), "1");
    let Some(Frame::Push { reply: Reply::Array(values) }) = binary.frame() else { panic!("a message") };
    assert_eq!(values[3..], [Reply::Int(1), Reply::text("first")]);
    assert_eq!(lines.ask("QDEL jobs"), "2", "one message of each group is not settled");
    assert!(lines.ask_all("QLIST").contains("messages: 0"), "the subscription of the default group stays");
}
