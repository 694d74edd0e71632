//! Tests that INFO and the metrics count each command once, on every way that it can take.

use quorate_harness::metrics::{metric, metrics};
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::{Client, Cluster, poll};

/// Returns the value of a field of INFO; empty if there is none.
fn field(client: &mut Client, name: &str) -> String {
    let text = client.ask_all("INFO all");
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default().to_owned()
}

fn durations(cluster: &Cluster, kind: &str) -> u64 {
    metric(cluster, 1, &format!("quorate_request_duration_seconds_count{{kind=\"{kind}\"}}"))
}

#[test]
fn reads_are_counted_on_all_protocols_and_threads() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--client-threads", "3"];
    cluster.spawn_all();
    let (mut inline, mut resp) = (cluster.client(1), cluster.resp_client(1));
    let mut frames = Socket::new(cluster.address(1));
    assert_eq!(inline.ask("SET here 1"), "+OK");
    let mut rounds = 0;
    poll("many reads from the cache", || {
        rounds += 1;
        resp.pipeline([["GET", "here"], ["GET", "here"], ["GET", "absent"]]);
        for line in ["GET here", "GET absent"] {
            inline.ask(line);
            frames.ask(request(1, line));
        }
        (metric(&cluster, 1, "quorate_cache_hits_total") > 50).then_some(())
    });
    resp.ask(["MGET", "here", "absent", "absent"]);
    assert_eq!(metric(&cluster, 1, "quorate_commands_total{command=\"get\"}"), 7 * rounds);
    assert_eq!([durations(&cluster, "read"), durations(&cluster, "write")], [7 * rounds + 1, 1]);
    assert!(field(&mut inline, "cmdstat_get").starts_with(&format!("calls={},usec=", 7 * rounds)));
    assert_eq!(field(&mut inline, "keyspace_hits"), (4 * rounds + 1).to_string());
    assert_eq!(field(&mut inline, "keyspace_misses"), (3 * rounds + 2).to_string());
    assert!(!inline.ask_all("INFO").contains("cmdstat_"), "as in Redis, it is no default section");
}

#[test]
fn errors_are_counted_without_the_words_of_clients() {
    let cluster = Cluster::start(1);
    let (mut client, mut frames) = (cluster.client(1), Socket::new(cluster.address(1)));
    let script = r#"EVAL "return redis.error_reply('PRIVATE wrong')" 0"#;
    for line in ["SET private x", "INCR private", "INCR", "PRIVATE 1", script, "MULTI", "INCR a b", "EXEC"] {
        client.ask(line);
    }
    frames.ask(request(1, "INCR private"));
    frames.ask(request(1, "EXEC 0 1 PRIVATE"));
    let mut broken = Socket::new(cluster.address(1));
    broken.send(b"*x\r\n");
    assert!(broken.rest().starts_with("-ERR"));
    let incr = field(&mut client, "cmdstat_incr");
    assert!(incr.starts_with("calls=2,") && incr.ends_with(",rejected_calls=2,failed_calls=2"), "{incr}");
    for (code, count) in [("ERR", 6), ("SCRIPT", 1), ("EXECABORT", 2)] {
        assert_eq!(field(&mut client, &format!("errorstat_{code}")), format!("count={count}"), "{code}");
        assert_eq!(metric(&cluster, 1, &format!("quorate_errors_total{{code=\"{code}\"}}")), count);
    }
    assert_eq!(field(&mut client, "total_error_replies"), "9");
    let shown = metrics(&cluster, 1) + &client.ask_all("INFO everything");
    assert!(!shown.to_lowercase().contains("private"), "{shown}");
}

#[test]
fn commands_that_wait_count_as_blocked_and_have_no_duration() {
    let cluster = Cluster::start(1);
    let (mut holder, mut waiter) = (cluster.client(1), cluster.resp_client(1));
    let mut frames = Socket::new(cluster.address(1));
    holder.ask("LOCK l");
    waiter.send(["LOCK", "l", "WAIT", "600000"]);
    waiter.send(["SET", "behind", "1"]);
    frames.send_frame(request(1, "FETCH jobs BLOCK 600000"));
    // In frames, it does not wait for the FETCH.
    frames.ask(request(2, "SET beside 1"));
    let wait_for_blocked = |client: &mut Client, n: &str| {
        poll("the number of blocked clients", || (field(client, "blocked_clients") == n).then_some(()));
    };
    wait_for_blocked(&mut holder, "2");
    poll("both SETs", || field(&mut holder, "cmdstat_set").starts_with("calls=2,").then_some(()));
    holder.ask("UNLOCK l");
    waiter.read();
    assert_eq!(waiter.read().text(), "OK");
    wait_for_blocked(&mut holder, "1");
    drop(frames);
    wait_for_blocked(&mut holder, "0");
    assert_eq!(durations(&cluster, "write"), 3, "the first LOCK, UNLOCK, and the SET in a frame");
}

#[test]
fn a_restart_changes_the_run_id_and_keeps_the_keyspace() {
    let mut cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    assert_eq!(client.ask_all("INFO keyspace").trim(), "# Keyspace");
    assert_eq!(["SET a 1", "SET b 1 EX 1000"].map(|line| client.ask(line)), ["+OK"; 2]);
    let run_id = field(&mut client, "run_id");
    assert!(run_id.len() == 40 && run_id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{run_id}");
    cluster.crash(1);
    let mut client = cluster.client(1);
    assert_ne!(field(&mut client, "run_id"), run_id);
    poll("the keys", || (field(&mut client, "db0") == "keys=2,expires=1,avg_ttl=0").then_some(()));
}
