//! Runs `bench-client sustained` from the command line, against real clusters.

use std::fs;
use std::process::{Child, Command, Stdio};

use quorate_harness::{Client, Cluster, Scratch, bench_client, binary, free_ports, next_ports, poll, run};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::bench_client::bench;

fn first_run(json: &str, system: &str) -> Value {
    let json: Value = serde_json::from_str(json).expect("the output is JSON");
    json["runs"][system][0].clone()
}

fn interrupt(mut child: Child) {
    kill_process(Pid::from_child(&child), Signal::INT).expect("the process runs");
    assert_eq!(child.wait().expect("a child process").code(), Some(1));
}

#[test]
fn each_workload_does_all_due_operations_and_removes_its_data() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let no_topics = client.ask("QLIST");
    for workload in ["set --protocol resp", "lock --leader-only", "queue --protocol library"] {
        let words = format!("sustained {workload} --fill 100k --clients 2 --rate 20 --seconds 0.5");
        let output = run(&mut bench(&cluster, &words), "");
        assert_eq!(output.code, Some(0), "{words}: {}", output.err);
        let results = first_run(&output.out, "Quorate");
        assert_eq!(results["latencies"][0]["count"], 10, "{words}: {results}");
        assert_eq!(results["errors"], json!({}), "{words}");
        assert_eq!(client.ask("DBSIZE"), "0", "{words}");
        assert_eq!(client.ask("QLIST"), no_topics, "{words}");
    }
}

#[test]
fn a_run_ends_after_two_snapshots_of_each_node_and_draws_them() {
    let cluster = Cluster::start(3);
    let scratch = Scratch::new();
    let svg = scratch.path().join("set.svg");
    let json = scratch.path().join("set.json");
    let pids: Vec<String> = (1..=3).map(|id| cluster.pid(id).to_string()).collect();
    let mut command = bench(&cluster, "sustained --fill 10k --rate 50 --max-seconds 120");
    command.args(["--pids", &pids.join(",")]).arg("--svg").arg(&svg);
    command.stdout(fs::File::create(&json).expect("the file is writable"));
    let mut child = command.spawn().expect("the program starts");
    let mut clients = [1, 2, 3].map(|id| cluster.client(id));
    let status = poll("the end of the run", || {
        for client in &mut clients {
            client.ask("SNAPSHOT");
        }
        child.try_wait().expect("a child process")
    });
    assert!(status.success());
    let results = first_run(&fs::read_to_string(json).expect("the file is readable"), "Quorate");
    for node in 0..3 {
        assert!(results["nodes"][node]["snapshot_cycles"].as_u64() >= Some(1), "{results}");
    }
    assert!(results["server_cpu_us_per_op"].is_number(), "{results}");
    assert!(results["errors"]["UNANSWERED"].is_null(), "nothing is due after the end: {results}");
    let picture = fs::read_to_string(svg).expect("the file is readable");
    assert!(picture.contains("snapshot") && !picture.contains("NaN"));
}

#[test]
fn a_run_without_enough_snapshots_reports_its_figures_and_fails() {
    let cluster = Cluster::start(1);
    let output = run(&mut bench(&cluster, "sustained --fill 0 --rate 20 --max-seconds 0.3"), "");
    assert_eq!(output.code, Some(1));
    assert!(output.err.contains("of 2 snapshots within --max-seconds"), "{}", output.err);
    assert_eq!(first_run(&output.out, "Quorate")["timed_out"], true);
}

#[cfg(target_os = "linux")]
#[test]
fn steal_time_is_reported_for_the_run_and_its_slowest_intervals() {
    let cluster = Cluster::start(1);
    let output = run(&mut bench(&cluster, "sustained --fill 0 --rate 100 --seconds 2"), "");
    let results = first_run(&output.out, "Quorate");
    let intervals = results["intervals"].as_array().expect("a list");
    let sum: f64 = intervals.iter().map(|one| one["steal_ms"].as_f64().expect("a number")).sum();
    assert_eq!(results["steal_ms"], sum, "{results}");
    let max_us = intervals.iter().filter_map(|one| one["max_us"].as_f64()).reduce(f64::max);
    assert_eq!(results["slowest_intervals"][0]["max_us"].as_f64(), max_us, "{results}");
    for slow in results["slowest_intervals"].as_array().expect("a list") {
        let same = intervals.iter().find(|one| one["end_seconds"] == slow["end_seconds"]);
        assert_eq!(slow["steal_ms"], same.expect("an interval")["steal_ms"], "{results}");
    }
}

#[test]
fn ctrl_c_removes_the_fill() {
    let cluster = Cluster::start(1);
    let words = "sustained lock --fill 100k --fill-value-size 512 --rate 20 --seconds 120";
    let child = bench(&cluster, words).spawn().expect("the program starts");
    let mut client = cluster.client(1);
    poll("the whole fill", || (client.ask("DBSIZE") == "200").then_some(()));
    interrupt(child);
    assert_eq!(client.ask("DBSIZE"), "0");
}

#[test]
fn ctrl_c_stops_the_nodes_that_the_command_has_started() {
    let scratch = Scratch::new();
    let base = poll("a range of free ports", || next_ports(12).first().copied());
    let connect = |id: u16| Client::try_new(([127, 0, 0, 1], base + 3 * id).into());
    let mut command = Command::new(bench_client());
    command.args("sustained lock --fill 7k --rate 20 --seconds 120 --server-binary".split(' ')).arg(binary());
    command.arg("--data-dir").arg(scratch.path()).env("BASE_PORT", base.to_string());
    let child = command.stdout(Stdio::null()).spawn().expect("the program starts");
    poll("the whole fill", || (connect(1)?.ask("DBSIZE") == "7").then_some(()));
    interrupt(child);
    assert!((1..=3).all(|id| connect(id).is_none()), "a node still listens");
    assert!(!scratch.path().join("data").exists());
}

#[test]
fn wrong_options_are_reported_before_the_fill() {
    let scratch = Scratch::new();
    let [port] = free_ports();
    let fails = |words: &str, code, expected: &str| {
        let mut command = Command::new(bench_client());
        let output = run(command.current_dir(scratch.path()).arg("sustained").args(words.split(' ')), "");
        assert_eq!(output.code, Some(code), "{words}: {}", output.err);
        assert!(output.err.contains(expected) && !output.err.contains("writing"), "{words}: {}", output.err);
    };
    fails("--fill much", 2, "is not a size");
    fails("--fill 4g --fill-value-size 8", 2, "raise --fill-value-size");
    fails("queue --fill-value-size 1k", 2, "omit --fill-value-size");
    fails("--seconds 0", 2, "measures nothing");
    fails("--seconds 1 --snapshots 3", 2, "cannot be used with");
    fails("queue --peers etcd", 2, "give --peers nats");
    fails(&format!("--servers 127.0.0.1:{port} --pids 1,2"), 2, "one process id");
    fails(&format!("--servers 127.0.0.1:{port}"), 1, "cannot connect");
    fails("--svg missing/set.svg", 1, "cannot write");
    fails("--baseline missing/server", 1, "there is no baseline");
}
