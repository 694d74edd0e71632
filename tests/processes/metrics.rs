//! Tests the metrics of real nodes, and that docs/operating/monitoring.md explains all of them.

use std::process::Command;
use std::time::UNIX_EPOCH;

use quorate_harness::metrics::{metric, metric_sum, metrics};
use quorate_harness::own_certificate::CertificateFiles;
use quorate_harness::{Client, Cluster, poll, run};

#[test]
fn metrics_follow_the_work_of_the_cluster() {
    let cluster = Cluster::start_sharded(3);
    let mut connections: Vec<Client> = (1..=3).map(|node| cluster.client(node)).collect();
    poll("a leader for each shard", || (metric_sum(&cluster, "quorate_leader_shards") == 16).then_some(()));
    assert!(metric_sum(&cluster, "quorate_elections_won_total") >= 16);
    let names = ["hits_total", "misses_total", "invalidations_sent_total", "invalidations_received_total"];
    let before = names.map(|name| metric_sum(&cluster, &format!("quorate_cache_{name}")));
    let (commits, applied) = (
        metric_sum(&cluster, "quorate_journal_commits_total"),
        metric_sum(&cluster, "quorate_applied_entries"),
    );
    assert_eq!(connections[0].ask("SET k one"), "+OK");
    for connection in &mut connections {
        poll("the new value", || (connection.ask("GET k") == "one").then_some(()));
        poll("a cache hit", || {
            connection.ask("GET k");
            (metric_sum(&cluster, "quorate_cache_hits_total") > before[0]).then_some(())
        });
    }
    poll("two nodes that share the line", || {
        connections.iter_mut().for_each(|connection| drop(connection.ask("GET k")));
        (metric_sum(&cluster, "quorate_cache_lines{state=\"S\"}") >= 2).then_some(())
    });
    assert_eq!(connections[1].ask("SET k two"), "+OK");
    poll("new values of all cache metrics", || {
        let after = names.map(|name| metric_sum(&cluster, &format!("quorate_cache_{name}")));
        before.iter().zip(after).all(|(before, after)| after > *before).then_some(())
    });
    poll("the key and the log entries on all replicas", || {
        let moved = metric_sum(&cluster, "quorate_journal_commits_total") >= commits + 2
            && metric_sum(&cluster, "quorate_applied_entries") >= applied + 6;
        (moved && metric_sum(&cluster, "quorate_store_keys") == 3).then_some(())
    });
    assert_eq!(metric_sum(&cluster, "quorate_store_bytes"), 3 * (104 + 1 + 3));
    assert!(metric(&cluster, 1, "quorate_connections") >= 1);
    let text = metrics(&cluster, 1);
    assert!(
        text.contains("# HELP quorate_cache_hits GET requests answered from the cache of this node"),
        "{text}"
    );
    assert!(text.contains("# TYPE quorate_cache_hits counter") && text.ends_with("# EOF\n"), "{text}");
    // docs/operating/monitoring.md must explain every metric.
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operating/monitoring.md");
    let manual = std::fs::read_to_string(manual).expect("docs/operating/monitoring.md");
    for name in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(manual.contains(&format!("`{name}")), "docs/operating/monitoring.md does not explain {name}");
    }
}

#[test]
fn the_sum_over_all_nodes_counts_each_lock_and_message_once() {
    let cluster = Cluster::start_sharded(3);
    let (mut client, mut waiter) = (cluster.client(1), cluster.client(2));
    // The names belong to different shards.
    for n in 0..8 {
        for line in ["LOCK l$", "SET k$ v", "PUB t$ first", "PUB t$ second", "PUB t$ later DELAY 600000"] {
            assert!(!client.ask(&line.replace('$', &n.to_string())).starts_with('-'), "{line}");
        }
    }
    let mut resp = cluster.resp_client(3);
    let mut fetch =
        |topic: &str| format!("{}@1", resp.ask(["FETCH", topic]).text().split(' ').next().unwrap());
    assert_eq!(client.ask(&format!("ACK t0 {}", fetch("t0"))), "1");
    assert_eq!(client.ask(&format!("NACK t1 {} DEAD", fetch("t1"))), "1");
    fetch("t2");
    waiter.send("LOCK l0 WAIT 600000");
    let expected = [
        ("locks_held", 8),
        ("lock_waiters", 1),
        ("lock_grants_total", 8),
        ("lock_wait_duration_seconds_count", 8),
        ("keys", 8),
        ("queue_published_total", 24),
        ("queue_acknowledged_total", 1),
        ("queue_dead_letters_total", 1),
        (r#"queue_messages{state="ready"}"#, 13),
        (r#"queue_messages{state="delayed"}"#, 8),
        (r#"queue_messages{state="leased"}"#, 1),
        (r#"queue_messages{state="dead"}"#, 1),
        ("ready", 3),
        ("can_stop", 3),
        (r#"peer_up{node="1"}"#, 2),
        (r#"has_leader{shard="15"}"#, 3),
    ];
    for (name, sum) in expected {
        let prefix = format!("quorate_{name} ");
        let of_node = |node| {
            metrics(&cluster, node).lines().find_map(|line| line.strip_prefix(&prefix)?.parse::<u64>().ok())
        };
        poll(&format!("a sum of {sum} for {name}"), || {
            ((1..=3).filter_map(of_node).sum::<u64>() == sum).then_some(())
        });
    }
    assert!(metric(&cluster, 1, "quorate_disk_free_bytes") < metric(&cluster, 1, "quorate_disk_size_bytes"));
}

#[test]
fn what_is_dropped_without_a_command_is_counted_once() {
    let cluster = Cluster::start(3);
    let mut client = cluster.client(1);
    let lines = "PUB brief m TTL 1ms; QSET unread LEASE 5000; GROUPDEL unread default; PUB unread m; PUB unread m; \
                 PUB once m ID a UNIQUE u; PUB once m ID a; PUB once m UNIQUE u; PUB once m ID a; \
                 QSET window DEDUP 1000; PUB window m ID a; PUB idle m; PURGE idle; LOCK a; LOCK b";
    lines.split("; ").for_each(|line| assert!(!client.ask(line).starts_with('-'), "{line}"));
    drop(client);
    for (cause, sum) in [
        ("dedup_window", 1),
        ("message_ttl", 1),
        ("no_group", 2),
        ("duplicate", 3),
        ("idle_topic", 1),
        ("lock_disconnect", 2),
        ("script_limit", 0),
    ] {
        let name = format!("quorate_dropped_total{{cause=\"{cause}\"}}");
        poll(&format!("a sum of {sum} for {name}"), || {
            ((1..=3).map(|node| metric(&cluster, node, &name)).sum::<u64>() == sum).then_some(())
        });
    }
}

#[test]
fn a_node_reports_its_resources_and_its_security() {
    let Some(files) = CertificateFiles::generate("ed25519") else { return };
    // The CA in the chain ends before the certificate of the node, which is valid for 30 days.
    let mut openssl = Command::new("openssl");
    openssl
        .args("req -x509 -key ca.key -subj /CN=operator -days 2".split(' '))
        .current_dir(files.directory());
    let chain = std::fs::read_to_string(files.path("tls.crt")).unwrap() + &run(&mut openssl, "").out;
    std::fs::write(files.path("tls.crt"), chain).unwrap();
    let mut cluster = Cluster::plan_secured(1);
    let mut command = cluster.command(1);
    command.args(["--allow", "anonymous", "--max-memory", "1g"]);
    command.arg("--tls-cert").arg(files.path("tls.crt")).arg("--tls-key").arg(files.path("tls.key"));
    cluster.spawn_with(1, command);
    cluster.wait_ready(1);
    let value = |name: &str| metric(&cluster, 1, &format!("quorate_{name}"));
    let written = files.path("tls.crt").metadata().unwrap().modified().unwrap();
    let expected = written.duration_since(UNIX_EPOCH).unwrap().as_secs() + 2 * 86_400;
    assert!(value("tls_expiry_timestamp_seconds").abs_diff(expected) < 600);
    let reasons = ["no-secret", "plain-peers", "plain-clients", "anonymous"];
    assert_eq!(reasons.map(|reason| value(&format!("insecure{{reason=\"{reason}\"}}"))), [0, 0, 0, 1]);
    assert_eq!(value("memory_limit_bytes"), 1 << 30);
    assert!((1..1 << 30).contains(&value("memory_used_bytes")));
    assert!(value("journal_sync_duration_seconds_count") > 0 && value("event_loop_turn_seconds_count") > 0);
    poll("the size of the disk", || {
        metrics(&cluster, 1).contains("\nquorate_disk_size_bytes ").then_some(())
    });
}
