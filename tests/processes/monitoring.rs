//! Tests the metrics, INFO and the files of `deploy/monitoring` with the programs that read them.

use std::collections::BTreeSet;
use std::process::{Child, Command, Stdio};

use quorate_harness::external_programs::is_installed;
use quorate_harness::metrics::metrics;
use quorate_harness::prometheus::{Prometheus, http_get, instance, monitoring_file};
use quorate_harness::{Cluster, free_ports, poll, run};
use rustix::process::Signal;
use serde_json::Value;

fn read(name: &str) -> String {
    std::fs::read_to_string(monitoring_file(name)).expect("the file can be read")
}

fn promtool(words: &str, input: &str) {
    if is_installed("promtool", Command::new("promtool").arg("--version")) {
        let mut command = Command::new("promtool");
        let output = run(command.args(words.split(' ')).current_dir(monitoring_file("")), input);
        assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    }
}

#[test]
fn each_alert_has_a_test_and_instructions() {
    promtool("check config prometheus.yml", "");
    promtool("test rules alerts.test.yml alerts.days.test.yml", "");
    let (rules, tests) = (read("alerts.yml"), read("alerts.test.yml") + &read("alerts.days.test.yml"));
    let manual = read("../../docs/operating/alerts.md");
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        assert!(tests.contains(&format!("alertname: {name}, exp_alerts: []")), "{name} never stays silent");
        assert!(
            tests.contains(&format!("alertname=\"{name}\", alertstate=\"firing\"")),
            "{name} never fires"
        );
        assert!(rule.contains(&format!("/alerts.md#{}\n", name.to_lowercase())), "{name} has no link");
        assert!(manual.contains(&format!("### {name}\n")), "{name} has no instructions");
    }
    assert_eq!(manual.matches("### ").count(), rules.matches("- alert: ").count());
}

#[test]
fn promtool_accepts_the_metrics() {
    let cluster = Cluster::start(1);
    cluster.client(1).ask("SET k v");
    let mut text = metrics(&cluster, 1);
    // promtool reads the format before OpenMetrics, in which a counter's name ends with `_total`.
    for name in text.clone().lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
    {
        text = text.replace(&format!(" {name} "), &format!(" {name}_total "));
    }
    promtool("check metrics", &text);
}

/// Returns the queries of all panels, for all nodes.
fn dashboard_queries() -> Vec<String> {
    let dashboard: Value =
        serde_json::from_str(&read("dashboard.json")).expect("the dashboard is well-formed");
    let panels = dashboard["panels"].as_array().expect("the dashboard is well-formed").iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    let query = |target: &Value| {
        target["expr"]
            .as_str()
            .expect("the dashboard is well-formed")
            .replace("$instance", ".+")
            .replace("$__rate_interval", "1m")
    };
    targets.map(query).collect()
}

#[test]
fn prometheus_evaluates_the_dashboard_and_the_rules_for_two_clusters() {
    let (mut cluster, other) = (Cluster::start_sharded(3), Cluster::start(1));
    let Some(prometheus) = Prometheus::start(&[&cluster, &other], 1) else { return };
    let mut client = cluster.client(1);
    // A topic has its run times only after a delivery.
    poll("a job with a run time", || {
        let id = client.ask("PUB t x");
        client.ask_all("FETCH t");
        client.ask(&format!("ACK t {}", id.trim_start_matches(':')));
        prometheus.query("quorate_topic_run_seconds_count").pop()
    });
    for query in dashboard_queries() {
        poll(&format!("a result of {query}"), || {
            for command in ["SET k v", "GET k", "LOCK l", "UNLOCK l", "NONSENSE"] {
                client.ask(command);
            }
            prometheus.query(&query).pop()
        });
    }
    let known = prometheus.api("label/__name__/values");
    let text = read("dashboard.json") + &read("alerts.yml");
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let unknown: BTreeSet<&str> = words
        .filter(|word| {
            word.starts_with("quorate_") && !known.as_array().unwrap().contains(&Value::from(*word))
        })
        .collect();
    assert_eq!(unknown, ["quorate_tls_expiry_timestamp_seconds"].into(), "it needs --tls-cert");

    // These alerts depend on the machine, not on the cluster.
    let of_machine = ["DiskNearlyFull", "MemoryNearlyFull", "SlowCommands", "SlowDisk"];
    let summaries = || {
        let mut alerts = prometheus.firing();
        alerts.retain(|alert| !of_machine.iter().any(|name| alert["alertname"].ends_with(name)));
        alerts.into_iter().map(|alert| alert["summary"].clone()).collect::<BTreeSet<_>>()
    };
    assert_eq!(summaries(), BTreeSet::new());
    let frozen = instance(&cluster, 3);
    let (labels, _) = &prometheus.query(&format!("quorate_node_info{{instance='{frozen}'}}"))[0];
    assert!(client.ask_all("STATUS").contains(&labels["cluster_id"]));
    cluster.signal(3, Signal::STOP);
    let expected = BTreeSet::from([
        format!("2 nodes of the cluster {} do not hear from node 3.", labels["cluster_id"]),
        format!("Prometheus gets no metrics from {frozen}."),
    ]);
    poll("both alerts about the frozen node", || (summaries() == expected).then_some(()));
    for rule in prometheus.api("rules")["groups"][0]["rules"].as_array().unwrap() {
        assert_eq!(rule["health"], "ok", "{rule}");
    }
}

/// A redis_exporter that ends when the value is dropped.
struct Exporter {
    child: Child,
    port: u16,
}

impl Exporter {
    fn start(cluster: &Cluster, node: usize) -> Option<Self> {
        let program = "prometheus-redis-exporter";
        if !is_installed(program, Command::new(program).arg("-version")) {
            return None;
        }
        let ([port], mut command) = (free_ports(), Command::new(program));
        command.args(["-redis.addr", &cluster.address(node).to_string()]);
        command.args(["-web.listen-address", &format!("127.0.0.1:{port}"), "-redis.user", "root"]);
        command.env("REDIS_PASSWORD", cluster.secret_file().password());
        Some(Self { child: command.stderr(Stdio::null()).spawn().expect("the exporter starts"), port })
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn redis_exporter_reports_the_keys_clients_and_commands_of_a_follower() {
    let cluster = Cluster::start_secured(3);
    let follower = cluster.leader(1) % 3 + 1;
    let Some(exporter) = Exporter::start(&cluster, follower) else { return };
    let (mut client, mut waiter) = (cluster.root(follower), cluster.root(follower));
    let commands = "SET a 1,SET b x,SET c 3 EX 1000,GET a,GET b,GET none,INCR b,LOCK l,\
        CONFIG SET slowlog-log-slower-than -1,SLOWLOG RESET";
    commands.split(',').for_each(|command| drop(client.ask(command)));
    waiter.send("LOCK l WAIT 600000");
    let expected = [
        "up 1",
        r#"db_keys{db="db0"} 3"#,
        r#"db_keys_expiring{db="db0"} 1"#,
        // The exporter is the third.
        "connected_clients 3",
        "blocked_clients 1",
        r#"commands_total{cmd="set"} 3"#,
        r#"commands_total{cmd="lock"} 2"#,
        r#"commands_failed_calls_total{cmd="incr"} 1"#,
        "keyspace_hits_total 2",
        "keyspace_misses_total 1",
        "rejected_connections_total 0",
        "expired_keys_total 0",
        "evicted_keys_total 0",
        "loading_dump_file 0",
        "cluster_enabled 0",
        "slowlog_length 0",
    ];
    let page = poll("the keys and the clients", || {
        let page = http_get(exporter.port, "/metrics")?;
        expected[..5].iter().all(|line| page.contains(&format!("\nredis_{line}\n"))).then_some(page)
    });
    for line in expected {
        assert!(page.contains(&format!("\nredis_{line}\n")), "no {line} in {page}");
    }
    let positive = "memory_used_rss_bytes cpu_user_seconds_total config_maxclients connections_received_total \
        commands_processed_total errors_total{err=\"ERR\"} commands_duration_seconds_total{cmd=\"set\"}";
    for name in positive.split(' ') {
        let value = page.lines().find_map(|line| line.strip_prefix(&format!("redis_{name} ")));
        assert!(value.is_some_and(|value| value != "0"), "no {name} in {page}");
    }
}
