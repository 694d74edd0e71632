//! Tests that the name of a key, which can be a session's cookie, reaches neither the log nor a
//! user who only monitors the cluster.

use quorate_harness::metrics::metric;
use quorate_harness::{Cluster, poll, quorate_command, run};
use quorate_protocol::limits::VALUE_MAX;

const KEY: &str = "session:c00k1e";

#[test]
fn by_default_no_log_line_and_no_metric_names_a_key() {
    let mut cluster = Cluster::plan_secured(2).sharded();
    cluster.flags = vec!["--log-level", "debug"];
    cluster.spawn_all();
    let (mut writer, mut reader) = (cluster.root(1), cluster.root(2));
    poll("an invalidation", || {
        reader.ask(&format!("GET {KEY}"));
        writer.ask(&format!("SET {KEY} v"));
        (metric(&cluster, 2, "quorate_cache_invalidations_received_total") > 0).then_some(())
    });
    for command in [
        format!("SETRANGE {KEY} {} x", VALUE_MAX - 1),
        format!("APPEND {KEY} x"),
        format!("EVAL return 3 {KEY} {{a}} {{b}}"),
        format!("LPUSH {KEY} x"),
        format!("PSUBSCRIBE __keyspace@0__:{KEY}"),
    ] {
        cluster.root(1).ask(&command);
    }
    let mut other = cluster.client(1);
    poll("a user", || (writer.ask("ACL SETUSER ann on >0123456789abcdef +@all ~own") == "+OK").then_some(()));
    assert_eq!(other.ask("AUTH ann 0123456789abcdef"), "+OK");
    assert!(other.ask(&format!("GET {KEY}")).starts_with("-NOPERM"));

    for line in ["a full key", "got CROSSSLOT", "LPUSH from", "keyspace notifications", "refused a command"] {
        poll(line, || cluster.logs().contains(line).then_some(()));
    }
    let reports = ["INFO everything", "CLIENT LIST", "STATUS TOPICS"].map(|line| writer.ask_all(line));
    let metrics = [1, 2].map(|node| cluster.http(node, "GET /metrics").expect("a response"));
    for text in [cluster.logs()].iter().chain(&reports).chain(&metrics) {
        assert!(!text.contains("c00k1e"), "{text}");
    }
}

#[test]
fn a_monitor_cannot_follow_the_names_of_written_keys() {
    let cluster = Cluster::start_secured(1);
    for (kind, reply) in [("--monitor", "-NOPERM User"), ("--prefix=session:", "OK")] {
        let mut add = quorate_command(&cluster, 1, &["--secret-file"]);
        let name = &kind[2..8];
        add.arg(cluster.secret_file().path()).args(["user", "add", name, kind]);
        let added = poll("a user", || Some(run(&mut add, "")).filter(|it| it.code == Some(0)));
        let password = added.out.lines().find_map(|line| line.strip_prefix("password")).expect("a password");
        let mut client = cluster.resp_client(1);
        client.ask(["HELLO", "3", "AUTH", name, password.trim()]);
        let answer = client.ask("CLIENT TRACKING ON BCAST PREFIX session:".split(' ')).text();
        assert!(answer.contains(reply), "{kind}: {answer}");
    }
}
