//! Causes each symptom of docs/operating/troubleshooting.md on real nodes. The status page, an
//! alert and the log must all lead to its cause, and the manual must name that alert and that line.

use std::io::Write;
use std::time::Duration;

use quorate_harness::browser::Browser;
use quorate_harness::external_programs::{compile_library, or_skip};
use quorate_harness::prometheus::{Prometheus, instance};
use quorate_harness::small_disk::SmallDisk;
use quorate_harness::{Cluster, Scratch, millis};
use rustix::process::Signal;
use serde_json::json;

const MANUAL: &str = include_str!("../../../docs/operating/troubleshooting.md");
/// Its steps are few and long, so it runs until the limit of processor time, on any machine.
const SLOW_SCRIPT: &str = r#"EVAL "local s = string.rep('0', 1000000) while true do local _ = s + 0 end" 0"#;
/// A minute, and an allowance for a machine that runs other tests.
const TIMEOUT_MS: u64 = 90_000;

/// What node 1 of a cluster must say. The manual has the first part of the log line.
struct Symptom<'a> {
    cluster: &'a Cluster,
    page: &'static str,
    alert: &'static str,
    log: &'static [&'static str],
}

impl Symptom<'_> {
    /// Returns whether the alert fires, and whether the line is logged.
    fn signs(&self, prometheus: &Prometheus) -> [bool; 2] {
        let nodes: Vec<String> = (1..=self.cluster.size()).map(|id| instance(self.cluster, id)).collect();
        let mut alerts = prometheus.firing().into_iter().filter(|alert| alert["alertname"] == self.alert);
        let log = self.cluster.log(1);
        let is_about_it = |summary: &str| {
            summary.contains(self.cluster_id(prometheus).as_str()) && summary.contains("node 3")
        };
        [
            alerts.any(|alert| {
                alert.get("instance").map_or_else(|| is_about_it(&alert["summary"]), |at| nodes.contains(at))
            }),
            log.lines().any(|line| self.log.iter().all(|part| line.contains(part))),
        ]
    }

    fn cluster_id(&self, prometheus: &Prometheus) -> String {
        let query = format!(r#"quorate_node_info{{instance="{}"}}"#, instance(self.cluster, 1));
        prometheus
            .query(&query)
            .first()
            .map_or_else(|| "unknown".to_owned(), |(labels, _)| labels["cluster_id"].clone())
    }
}

fn symptoms([lock, queue, command, full, frozen, slow, minority]: [&Cluster; 7]) -> [Symptom<'_>; 7] {
    let symptom = |cluster, page, alert, log| Symptom { cluster, page, alert, log };
    [
        symptom(
            lock,
            "for the lock “db”",
            "QuorateLockStuck",
            &["a request has waited", "\"db\"", "\"ann\""][..],
        ),
        symptom(
            queue,
            "no worker in “jobs”",
            "QuorateQueueGrowing",
            &["a message has waited", "\"jobs\"", "0 consumers"],
        ),
        symptom(command, "see SLOWLOG GET", "QuorateSlowCommands", &["a slow command", "EVAL"]),
        symptom(full, "the disk of node 1 is full", "QuorateDiskFull", &["the disk is full"]),
        symptom(frozen, "Node 3 does not answer", "QuorateNodeDown", &["is silent", "node 3", "frozen"]),
        symptom(slow, "has a slow disk", "QuorateSlowDisk", &["slow disk: a write took"]),
        symptom(minority, "The cluster is down", "QuorateNoLeader", &["no leader in shard", "2, 3"]),
    ]
}

/// Calls `work` regularly until all signs are there, and prints when each has appeared.
fn wait_for_signs(symptoms: &[Symptom<'_>], prometheus: &Prometheus, mut work: impl FnMut()) {
    let (start_ms, mut seen_s) = (millis(), vec![[None; 2]; symptoms.len()]);
    while seen_s.as_flattened().contains(&None) && millis() < start_ms + TIMEOUT_MS {
        work();
        for (symptom, seen_s) in symptoms.iter().zip(&mut seen_s).filter(|(_, seen_s)| seen_s.contains(&None))
        {
            for (is_there, seen_s) in symptom.signs(prometheus).into_iter().zip(seen_s) {
                *seen_s = seen_s.or(is_there.then_some((millis() - start_ms) / 1000));
            }
        }
        std::thread::park_timeout(Duration::from_millis(500));
    }
    for (symptom, [alert_s, log_s]) in symptoms.iter().zip(seen_s) {
        let (name, log) = (symptom.alert, symptom.cluster.log(1));
        assert!(alert_s.is_some(), "{name} does not fire: {:?}", prometheus.firing());
        assert!(log_s.is_some(), "{:?} is not logged: {log}", symptom.log);
        assert!(
            MANUAL.contains(name) && MANUAL.contains(symptom.log[0]),
            "the manual lacks the signs of {name}"
        );
        let _ = writeln!(std::io::stdout(), "{name}: alert after {alert_s:?} s, log after {log_s:?} s");
    }
}

#[test]
fn the_page_an_alert_and_the_log_lead_to_each_cause() {
    let scratch = Scratch::new();
    let Some(browser) = Browser::find() else { return };
    let Some(library) = compile_library("slow_services.c", &scratch) else { return };
    let [lock, queue, command, mut full, mut frozen, mut slow, mut minority] =
        [1, 1, 1, 1, 3, 3, 3].map(Cluster::start);
    let Some(disk) = or_skip(SmallDisk::move_node(&mut full, 1, 320)) else { return };
    let all = [&lock, &queue, &command, &full, &frozen, &slow, &minority];
    let Some(prometheus) = Prometheus::start(&all, 10) else { return };

    slow.stop(1);
    let mut slow_node = slow.command(1);
    slow_node.env("LD_PRELOAD", &library).env("SYNC_MS", "400");
    slow.spawn_with(1, slow_node);
    let (mut waiter, mut producer, mut writer) = (lock.client(1), queue.client(1), slow.client(2));
    waiter.ask("LOCK db OWNER ann TTL 600000");
    waiter.send("LOCK db OWNER bob WAIT 600000");
    let mut script = command.client(1);
    script.send(SLOW_SCRIPT);
    disk.fill();
    frozen.signal(3, Signal::STOP);
    [2, 3].into_iter().for_each(|id| minority.kill(id));

    let symptoms = symptoms([&lock, &queue, &command, &full, &frozen, &slow, &minority]);
    let pages: Vec<_> =
        symptoms.iter().map(|one| json!({ "admin": one.cluster.admin_port(1), "text": one.page })).collect();
    std::thread::scope(|scope| {
        scope.spawn(|| browser.check("verdicts", &json!({ "nodes": pages })));
        wait_for_signs(&symptoms, &prometheus, || {
            producer.ask("PUB jobs x");
            writer.ask("INCR n");
        });
    });
    disk.clear();
    disk.move_back(&mut full, 1);
}
