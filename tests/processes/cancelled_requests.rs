//! Tests requests whose client has left the node.

use std::net::Shutdown;
use std::time::Duration;

use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::{Cluster, millis, poll};
use quorate_protocol::reply::Reply;
use rustix::process::Signal;

fn ask(socket: &mut Socket, line: &str) -> Reply {
    socket.ask(request(0, line))
}

fn field(reply: &Reply, name: &'static str) -> Reply {
    let Reply::Map(fields) = reply else { return Reply::Nil };
    fields.iter().find(|field| field.0 == Reply::text(name)).map_or(Reply::Nil, |field| field.1.clone())
}

fn first(reply: Reply) -> Reply {
    let Reply::Array(mut elements) = reply else { panic!("{reply:?}") };
    elements.remove(0)
}

fn await_field(socket: &mut Socket, line: &str, name: &'static str, value: i64) {
    poll(name, || (field(&ask(socket, line), name) == Reply::Int(value)).then_some(()));
}

#[test]
fn a_node_that_stood_still_acquires_nothing_for_clients_that_left_and_fails_no_job() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let frozen = leader % 3 + 1;
    let [mut other, mut worker, mut closed, mut reset] =
        [leader, frozen, frozen, frozen].map(|node| Socket::new(cluster.address(node)));
    let mut netcat = cluster.client(frozen);
    worker.send_frame(request(1, "FETCH detached DETACHED LEASE 600000 BLOCK 600000"));
    for line in ["QSET topic MAXDELIVER 1", "PUB topic job", "FETCH topic"] {
        ask(&mut worker, line);
    }
    ask(&mut closed, "PING");
    ask(&mut reset, "LOCK connected");
    cluster.signal(frozen, Signal::STOP);
    ask(&mut other, "PUB detached job");
    let start_ms = millis();
    poll("the length of a standstill", || (millis() > start_ms + 1500).then_some(()));
    closed.send_frame(request(1, "LOCK lock OWNER closed"));
    closed.stream.shutdown(Shutdown::Write).unwrap();
    reset.send_frame(request(1, "LOCK lock OWNER reset"));
    rustix::net::sockopt::set_socket_linger(&reset.stream, Some(Duration::ZERO)).unwrap();
    drop((reset, worker));
    netcat.send("LOCK text OWNER netcat");
    netcat.shutdown_write();
    cluster.signal(frozen, Signal::CONT);

    assert!(closed.goodbye().contains("the client ended this connection"));
    assert_eq!(netcat.line(), "2", "the second token of the shard");
    await_field(&mut other, "LOCKINFO connected", "holding", 0);
    assert_eq!(field(&ask(&mut other, "LOCKINFO lock"), "holding"), Reply::Int(0));
    for topic in ["topic", "detached"] {
        let job = first(ask(&mut other, &format!("FETCH {topic} FULL BLOCK 20000")));
        assert_eq!(["attempt", "failures"].map(|name| field(&job, name)), [2, 0].map(Reply::Int), "{topic}");
    }
}
