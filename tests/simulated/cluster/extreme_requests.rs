//! Tests that requests with extreme sizes and numbers work or are refused, and harm no node.
//! `engine/tests/generated_requests` searches for further ones.

use quorate_harness::raw_connection::request;
use quorate_protocol::frame::RequestFrame;
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::reply::Reply;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

/// A binary connection with a client session.
struct Session {
    connection: Client,
    client: ClientId,
}

impl Session {
    fn open(cluster: &mut ThreadCluster) -> Self {
        let connection = cluster.connect_binary(1);
        let reply = cluster.ask_frame(connection, request(1, "SESSION OPEN"));
        let Reply::Array(reply) = reply else { panic!("no session") };
        let Reply::Int(id) = reply[0] else { panic!("{reply:?}") };
        Self { connection, client: ClientId(id.cast_unsigned()) }
    }

    fn ask(&self, cluster: &mut ThreadCluster, seq: u64, line: &str) -> Reply {
        let client = Some(ClientSeq { client: self.client, seq, lowest: seq });
        cluster.ask_frame(self.connection, RequestFrame { client, ..request(1, line) })
    }
}

#[track_caller]
fn assert_refused(reply: &Reply, why: &str) {
    let text = reply.failure().map(ToString::to_string);
    assert!(text.as_ref().is_some_and(|text| text.contains(why)), "{text:?}");
}

fn start() -> ThreadCluster {
    ThreadCluster::start(Setup::new(1, 1))
}

fn ask(cluster: &mut ThreadCluster, commands: &str) -> String {
    let client = cluster.connect(1);
    cluster.ask_last(client, commands)
}

fn restart_from_snapshot(cluster: &mut ThreadCluster) {
    assert_eq!(ask(cluster, "SNAPSHOT"), "OK");
    cluster.crash(1);
}

/// Returns the reply to EXEC as text.
fn exec(cluster: &mut ThreadCluster, lines: &[impl AsRef<str>]) -> String {
    let lines: Vec<&str> = lines.iter().map(AsRef::as_ref).collect();
    ask(cluster, &format!("MULTI; {}; EXEC", lines.join("; ")))
}

#[test]
fn renamed_values_count_toward_the_replies_of_a_transaction() {
    let cluster = &mut start();
    let session = Session::open(cluster);
    assert_eq!(session.ask(cluster, 1, "SETRANGE a 5999999 x"), Reply::Int(6_000_000));
    let reply = session.ask(cluster, 2, "EXEC 0 3 RENAME a b 2 GET b 2 GET b 2 GET b");
    assert_refused(&reply, "EXECABORT nothing was done: the replies would exceed");
    let Reply::Array(replies) = session.ask(cluster, 3, "EXEC 0 3 RENAME a b 2 GET b 2 GET b 2 GET a") else {
        panic!("12 MB fit")
    };
    assert_eq!(Vec::from_iter(replies.iter().map(Reply::weight)), [0, 6_000_000, 6_000_000, 0]);
    restart_from_snapshot(cluster);
    assert_eq!(ask(cluster, "STRLEN b"), "6000000");
}

#[test]
fn a_transaction_with_short_replies_is_not_refused_for_their_length() {
    let cluster = &mut start();
    assert_eq!(exec(cluster, &["SETBIT b 1 1", "SETBIT b 2 1", "GET b"]), "0 0 `");
    assert_eq!(exec(cluster, &["COPY b c", "COPY c d", "MGET b c d"]), "1 1 ` ` `");
    let value = "v".repeat(100);
    let words = |tail: &str| (0..500).map(|n| format!(" key:{n}{tail}")).collect::<String>();
    let lines = [format!("MSET{}", words(&format!(" {value}"))), format!("MGET{}", words(""))];
    assert_eq!(exec(cluster, &lines), format!("OK{}", format!(" {value}").repeat(500)));

    let last = "GETRANGE large -1 -1";
    assert_eq!(exec(cluster, &["SETRANGE large 7999999 x", last, last, last]), "8000000 x x x");
    assert_eq!(exec(cluster, &["SET large y", "GET large", "GET large", "GET large"]), "OK y y y");
}

#[test]
fn the_highest_sequence_number_is_refused() {
    let cluster = &mut start();
    let session = Session::open(cluster);
    assert_eq!(session.ask(cluster, u64::MAX - 1, "INCR n"), Reply::Int(1));
    assert_refused(&session.ask(cluster, u64::MAX, "INCR n"), "ERR the sequence number is too high");
    assert_eq!(
        cluster.ask_frame(session.connection, request(1, &format!("SESSION CLOSE {}", session.client.0))),
        Reply::OK
    );
    restart_from_snapshot(cluster);
    assert_eq!(ask(cluster, "GET n"), "1");
}

#[test]
fn a_reused_sequence_number_gets_no_reply_of_another_shape() {
    let cluster = &mut start();
    let session = Session::open(cluster);
    let first = Reply::Array(vec![Reply::Int(1)]);
    assert_eq!(session.ask(cluster, 1, "EXEC 0 2 INCR n"), first);
    for other in ["EXEC 0 2 INCR n 2 INCR n 3 PUBLISH c m", "EXEC 0 2 INCR n 2 INCR n"] {
        assert_refused(
            &session.ask(cluster, 1, other),
            "ERR this sequence number belongs to another request",
        );
    }
    assert_eq!(session.ask(cluster, 1, "EXEC 0 2 INCR n"), first);
    assert_eq!(session.ask(cluster, 2, "SETRANGE large 999999 x"), Reply::Int(1_000_000));
    assert_refused(&session.ask(cluster, 2, "EXEC 0 2 INCR n 3 PUBLISH c m"), "belongs to another request");
    assert_eq!(session.ask(cluster, 3, "GETDEL large").weight(), 1_000_000);
    assert_refused(&session.ask(cluster, 3, "INCR n"), "belongs to another request");
    assert_eq!(ask(cluster, "GET n"), "1");
}

#[test]
fn thousands_of_small_changes_of_a_long_value_are_accepted() {
    let cluster = &mut start();
    assert_eq!(ask(cluster, "SETBIT bits 64000000 1"), "0");
    let lines: Vec<String> = (0..4000).map(|n| format!("SETBIT bits {} 1", n * 16_000)).collect();
    assert_eq!(exec(cluster, &lines), ["0"; 4000].join(" "));
    let append = format!("APPEND log {}", "x".repeat(1000));
    assert!(exec(cluster, &vec![append; 4000]).ends_with(" 3999000 4000000"));
    let moves = ["RENAME bits other", "EXPIRE other 1000", "COPY other bits"].repeat(800);
    assert_eq!(exec(cluster, &moves), ["OK 1 1"; 800].join(" "));
    restart_from_snapshot(cluster);
    assert_eq!(exec(cluster, &["BITCOUNT bits", "STRLEN log"]), "4001 4000000");
}

#[test]
fn a_transaction_that_would_stall_the_node_is_refused() {
    let cluster = &mut start();
    assert_eq!(ask(cluster, "SETBIT bits 64000000 1"), "0");
    for lines in [
        &["BITCOUNT bits"][..],
        &["INCR n", "BITCOUNT bits"],
        &["SETBIT n 64000000 1", "DEL n"],
        &["COPY bits n REPLACE", "SETBIT n 0 1"],
        &["INCRBYFLOAT n 1e4000"],
    ] {
        let reply = exec(cluster, &lines.repeat(1000));
        assert!(reply.starts_with("-EXECABORT") && reply.contains("divide it"), "{lines:?}: {reply:.200}");
    }
    let long_number = format!("INCRBYFLOAT n {}", "0".repeat(5 << 20));
    assert!(exec(cluster, &[&long_number, &long_number]).starts_with("-EXECABORT"));
    assert_eq!(ask(cluster, "EXISTS n"), "0");
}

#[test]
fn thousands_of_sums_with_hundreds_of_digits_are_accepted() {
    let cluster = &mut start();
    for exponent in [99, 308] {
        let pair = [format!("INCRBYFLOAT n 1e{exponent}"), format!("INCRBYFLOAT n -1e{exponent}")];
        let reply = exec(cluster, &pair.each_ref().repeat(1000));
        assert_eq!(reply.split(' ').filter(|sum| *sum == "0").count(), 1000, "{reply:.200}");
    }
    let mut lines = vec!["INCRBYFLOAT n 1"; 1000];
    lines[0] = "INCRBYFLOAT n 1e4900";
    assert!(exec(cluster, &lines).contains("divide it"), "the first sum makes all others long");
}

#[test]
fn groups_and_long_keys_count_toward_the_work_of_a_transaction() {
    let cluster = &mut start();
    (0..63).for_each(|n| assert_eq!(ask(cluster, &format!("GROUPADD q g{n}")), "OK"));
    let publishes: Vec<String> = (0..600).map(|n| format!("PUB q body KEY {n:01024}")).collect();
    assert!(exec(cluster, &publishes).ends_with("divide it into at least 2"));
    let ids = exec(cluster, &publishes[..500]);
    assert_eq!(ids.split(' ').count(), 500);

    // 29,128 messages of 18 KiB use up the work. The last four groups get one message each.
    let fetches: Vec<String> =
        (0..63).map(|n| format!("FETCH q GROUP g{n} COUNT 1024 LEASE 600000 DETACHED")).collect();
    let fetched = [(); 2].map(|()| exec(cluster, &fetches).matches("body").count());
    assert_eq!(fetched, [29_132, 63 * 500 - 29_132]);

    let acks: Vec<String> = (0..63).map(|n| format!("ACK q {ids} GROUP g{n}")).collect();
    assert!(exec(cluster, &acks).ends_with("divide it into at least 3"));
    assert_eq!(exec(cluster, &acks[..21]), ["500"; 21].join(" "));
}
