//! Tests GETV and LOCKINFO with AFTER on real nodes: what wakes them, and what they outlast.

use quorate_harness::metrics::{metric, metric_sum};
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::resp::{RespClient, Value};
use quorate_harness::{Cluster, poll};
use quorate_protocol::frame::RequestFrame;
use quorate_protocol::reply::Reply;

const WAITING: &str = "quorate_waiting_reads";

fn ask(client: &mut RespClient, line: &str) -> Value {
    client.ask(line.split(' '))
}

fn await_waiting(cluster: &Cluster, count: u64) {
    poll("the number of waiting reads", || (metric_sum(cluster, WAITING) == count).then_some(()));
}

/// The version in a reply to GETV, or the revision in a reply to LOCKINFO.
fn revision(reply: &Value) -> i64 {
    let fields = reply.elements();
    let name = fields.iter().position(|field| *field == Value::Bulk(b"revision".to_vec()));
    let Some(Value::Int(revision)) = fields.get(name.unwrap_or(0) + 1) else { panic!("{reply:?}") };
    *revision
}

/// Waits with `read` for a change, and checks that the reply shows the state after `change`.
fn wakes(cluster: &Cluster, client: &mut RespClient, read: &str, change: impl FnOnce()) -> i64 {
    let before = revision(&ask(client, read));
    client.send(format!("{read} AFTER {before} WAIT 600000").split(' '));
    await_waiting(cluster, 1);
    change();
    let after = revision(&client.read());
    assert!(after != before && (0..1 << 53).contains(&after), "{read}: {before}, then {after}");
    after
}

#[test]
fn an_eviction_wakes_the_reader_of_its_key() {
    let mut cluster = Cluster::plan(3);
    cluster.flags = vec!["--store-max-memory", "1m", "--store-eviction", "lru"];
    cluster.spawn_all();
    let (mut reader, mut writer) = (cluster.resp_client(1), cluster.resp_client(2));
    // The shard has room for only one such value.
    let mut set =
        |key: &str| assert_eq!(ask(&mut writer, &format!("SET {key} {}", "v".repeat(600_000))).text(), "OK");
    set("k");
    assert_eq!(wakes(&cluster, &mut reader, "GETV k", || set("other")), 0);
}

/// `lock_holder_failures.rs` has the case of a killed node, whose session takes 10 s to end.
#[test]
fn the_stop_of_a_holders_node_wakes_the_reader_of_its_lock() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let (mut reader, mut holder) = (cluster.resp_client(leader), cluster.resp_client(leader % 3 + 1));
    ask(&mut holder, "LOCK l");
    let held = revision(&ask(&mut reader, "LOCKINFO l"));
    reader.send(format!("LOCKINFO l AFTER {held} WAIT 600000").split(' '));
    await_waiting(&cluster, 1);
    cluster.stop(leader % 3 + 1);
    assert_eq!(revision(&reader.read()), 0);
}

#[test]
fn waits_of_all_protocols_outlast_their_leader() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let [first, second] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let (mut resp, mut inline) = (cluster.resp_client(first), cluster.client(second));
    let mut binary = Socket::new(cluster.address(first));
    ask(&mut resp, "LOCK l OWNER a TTL 600000");
    let held = revision(&ask(&mut resp, "LOCKINFO l"));
    resp.send(format!("LOCKINFO l AFTER {held} WAIT 600000").split(' '));
    inline.send("GETV k AFTER 0 WAIT 600000");
    inline.send("GET k");
    binary.send_frame(request(1, "GETV k AFTER 0 WAIT 600000"));
    assert_eq!(binary.ask(request(2, "GET k")), Reply::Nil, "a binary connection goes on");
    await_waiting(&cluster, 3);
    cluster.kill(leader);
    let waiting = || metric(&cluster, first, WAITING) + metric(&cluster, second, WAITING);
    poll("the reads wait at the new leader", || (waiting() == 3).then_some(()));
    let mut writer = cluster.client(first);
    assert_eq!([writer.ask("SET k new"), writer.ask("UNLOCK l OWNER a")], ["+OK", "1"]);
    assert_eq!(revision(&resp.read()), 0);
    let lines = [(); 4].map(|()| inline.line());
    assert!(lines[0] == "1) new" && lines[3].ends_with("new"), "{lines:?}");
    assert!(matches!(binary.reply(), (1, Reply::Array(fields)) if fields[0] == Reply::text("new")));
}

#[test]
fn ten_thousand_reads_wake_and_closed_clients_free_theirs() {
    let cluster = Cluster::start(3);
    let connect = |n: usize| {
        let mut socket = Socket::new(cluster.address(1 + n % 3));
        let read = request(0, "GETV k AFTER 0 WAIT 600000");
        (1..=500).for_each(|correlation| socket.send_frame(RequestFrame { correlation, ..read.clone() }));
        socket
    };
    let mut sockets: Vec<Socket> = (0..23).map(connect).collect();
    await_waiting(&cluster, 11_500);
    sockets.truncate(20);
    await_waiting(&cluster, 10_000);
    let value = "v".repeat(4000);
    // On a loaded machine, an election can make the write fail.
    let (mut writer, set) = (cluster.resp_client(1), format!("SET k {value}"));
    poll("the write", || (ask(&mut writer, &set).text() == "OK").then_some(()));
    let value = Reply::text(value);
    for socket in &mut sockets {
        (0..500)
            .for_each(|_| assert!(matches!(socket.reply().1, Reply::Array(fields) if fields[0] == value)));
    }
    await_waiting(&cluster, 0);
}
