//! Tests GETV and LOCKINFO with AFTER on real nodes: what wakes them, and what they outlast.

use quorate_protocol::frame::RequestFrame;
use quorate_protocol::reply::Reply;
use quorate_tests::support::metrics::{metric, metric_sum};
use quorate_tests::support::raw_connection::{Socket, request};
use quorate_tests::support::resp::{RespClient, Value};
use quorate_tests::support::{Cluster, poll};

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
fn every_change_of_a_key_wakes_its_reader() {
    let cluster = Cluster::start_sharded(3);
    let (mut reader, mut writer) = (cluster.resp_client(1), cluster.resp_client(2));
    for (changes, exists) in [
        ("SET k first", true),
        ("SET k other NX;SET {k}2 v;SET k first", true),
        ("MULTI;APPEND k more;EXEC", true),
        ("EVAL return(redis.call('DEL',KEYS[1])) 1 k", false),
        ("RENAME {k}2 k", true),
        ("RENAME k {k}2", false),
        ("COPY {k}2 k", true),
        ("FLUSHALL", false),
    ] {
        let change = || changes.split(';').for_each(|line| _ = ask(&mut writer, line));
        let version = wakes(&cluster, &mut reader, "GETV k", change);
        assert_eq!((version > 0, version), (exists, revision(&ask(&mut reader, "GETV k"))), "{changes}");
        // The node now caches the key, which must not hide the next change.
        assert_eq!(matches!(ask(&mut reader, "GET k"), Value::Bulk(_)), exists, "{changes}");
    }
    ask(&mut writer, "SET k v PX 200");
    let version = revision(&ask(&mut reader, "GETV k")).max(1);
    assert_eq!(revision(&ask(&mut reader, &format!("GETV k AFTER {version} WAIT 600000"))), 0, "it expires");
}

#[test]
fn a_revision_changes_exactly_with_the_holders() {
    let cluster = Cluster::start(3);
    let (mut reader, mut writer) = (cluster.resp_client(1), cluster.resp_client(2));
    let mut change = |lines: &str| {
        wakes(&cluster, &mut reader, "LOCKINFO l", || {
            lines.split(';').for_each(|line| _ = ask(&mut writer, line))
        })
    };
    let only_a = change("LOCK l SHARED OWNER a");
    let both = change("RENEW l OWNER a;KEEPALIVE 600000 a;LOCK l OWNER c WAIT 1;LOCK l SHARED OWNER b");
    assert_eq!(change("UNLOCK l OWNER b"), only_a, "the holders are the same again");
    let with_c = change("MULTI;LOCK l SHARED OWNER c;EXEC");
    assert!(with_c != both && ![0, only_a, both].contains(&change("UNLOCK l OWNER a")));
    assert_eq!(change("LOCKFORCE l"), 0);
    change("LOCK l OWNER a");
    assert_eq!(change("RENEW l OWNER a TTL 20"), 0, "the lease ends");
    change("LOCK l");
    assert_eq!(wakes(&cluster, &mut reader, "LOCKINFO l", || drop(writer)), 0, "the holder has gone");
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
fn feature_level_1_refuses_the_waits_and_serves_the_plain_reads() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-feature-level", "1"];
    cluster.spawn_all();
    let mut client = cluster.resp_client(1);
    for read in ["GETV k", "LOCKINFO l"] {
        assert!(!matches!(ask(&mut client, read), Value::Error(_)), "{read}");
        let reply = ask(&mut client, &format!("{read} AFTER 0 WAIT 600000"));
        let advice = "needs feature level 2, but the cluster has level 1; upgrade node 1";
        assert!(matches!(&reply, Value::Error(text) if text.contains(advice)), "{read}: {reply:?}");
    }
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

#[test]
fn wrong_uses_are_refused_and_a_wait_is_not_slow() {
    let cluster = Cluster::start(1);
    let mut client = cluster.resp_client(1);
    for (lines, error) in [
        ("GETV k AFTER 1", "AFTER needs WAIT"),
        ("LOCKINFO l WAIT 1", "WAIT needs AFTER"),
        ("GETV k FILL 1 AFTER 0 WAIT 1", "FILL excludes"),
        ("GETV k AFTER -1 WAIT 1", "AFTER must be a number"),
        ("LOCKINFO l AFTER 0 WAIT 2592000001", "WAIT must be a number"),
        ("EVAL return(redis.call('GETV',KEYS[1],'AFTER',0,'WAIT',1)) 1 k", "a script can only use"),
        ("EVAL return(redis.call('LOCKINFO',KEYS[1],'AFTER',0,'WAIT',1)) 1 l", "a script can only use"),
        ("MULTI;GETV k AFTER 0 WAIT 1", "not allowed between MULTI and EXEC"),
        ("LOCKINFO l AFTER 0 WAIT 1", "not allowed between MULTI and EXEC"),
        ("EXEC", "EXECABORT"),
    ] {
        let reply = lines.split(';').fold(None, |_, line| Some(ask(&mut client, line)));
        assert!(matches!(&reply, Some(Value::Error(text)) if text.contains(error)), "{lines}: {reply:?}");
    }
    ask(&mut client, "CONFIG SET slowlog-log-slower-than 0");
    for line in ["getv k wait 20 after 0", "LOCKINFO l AFTER 0 WAIT 20", "GETV k AFTER 7 WAIT 600000"] {
        assert_eq!(revision(&ask(&mut client, line)), 0, "{line}");
    }
    let log = ask(&mut client, "SLOWLOG GET 100");
    let commands = log.elements().iter().map(|entry| entry.elements()[3].elements()[0].text().to_uppercase());
    assert!(commands.into_iter().all(|name| name != "GETV" && name != "LOCKINFO"), "{log:?}");
}

#[test]
fn a_tracking_client_may_not_cache_the_reply() {
    let cluster = Cluster::start(3);
    let mut client = cluster.resp_client(1);
    ask(&mut client, "HELLO 3");
    ask(&mut client, "CLIENT TRACKING ON");
    client.send("GETV k AFTER 0 WAIT 600000".split(' '));
    await_waiting(&cluster, 1);
    ask(&mut cluster.resp_client(1), "SET k v");
    assert!(revision(&client.read()) > 0);
    assert!(matches!(client.read(), Value::Push(fields) if fields[1].elements()[0].text() == "k"));
}
