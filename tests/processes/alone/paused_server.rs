//! What `bench-client` reports about a server that stands still. A stall of the machine would
//! lengthen these pauses, or let them begin after the measurement.

use std::fs;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use quorate_harness::{Cluster, RunOutput, poll};
use rustix::process::Signal;

use crate::bench_client::{bench, results, results_despite_errors};

/// Runs a measurement with four clients. The server is frozen when the measurement begins, and
/// continues after `pause`.
fn run_with_pause(words: &str, pause: Duration) -> RunOutput {
    let mut cluster = Cluster::start(1);
    cluster.signal(1, Signal::STOP);
    let mut command = bench(&cluster, &format!("{words} --clients 4"));
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the program starts");
    // The server is frozen, but the kernel accepts connections for it. When there are four
    // connections, all clients have connected and the measurement has begun.
    let port = format!(":{:04X} ", cluster.port(1));
    poll("four connected clients", || {
        let sockets = fs::read_to_string("/proc/net/tcp").ok()?;
        let connected = sockets.lines().filter(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            format!("{} ", fields[2]).ends_with(&port) && fields[3] == "01"
        });
        (connected.count() >= 4).then_some(())
    });
    thread::park_timeout(pause);
    cluster.signal(1, Signal::CONT);
    let output = child.wait_with_output().expect("a child process");
    let text = |bytes| String::from_utf8(bytes).expect("the text is UTF-8");
    RunOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

#[test]
fn an_open_loop_includes_a_server_pause_in_the_latencies() {
    let output = run_with_pause("set --rate 500 --seconds 1", Duration::from_millis(400));
    let latency = &results(&output)["latencies"][0];
    // The measurement must count the delay of all operations that should have begun during the
    // pause. If it counted only the four operations that were pending, this percentile would be
    // low.
    assert!(latency["p90_us"].as_f64() > Some(200_000.0), "{latency}");
    assert!(latency["count"].as_u64() > Some(100), "delayed operations are still sent: {latency}");
}

#[test]
fn operations_that_finish_after_the_run_are_in_the_latencies() {
    let output = run_with_pause("set --rate 100 --seconds 0.5", Duration::from_millis(1500));
    let results = results(&output);
    assert_eq!(results["operations"], 0, "no operation finished within the run: {results}");
    assert_eq!(results["latencies"][0]["count"], 50, "{results}");
    assert!(results["latencies"][0]["p50_us"].as_f64() > Some(500_000.0), "{results}");
    assert_eq!(results["errors"], serde_json::json!({}));
}

#[test]
fn operations_without_a_reply_are_errors() {
    for (words, unanswered) in [("set --rate 100 --seconds 0.5", 50), ("set --seconds 0.5", 4)] {
        let output = run_with_pause(words, Duration::from_secs(5));
        assert_ne!(output.code, Some(0), "no operation succeeded");
        let results = results_despite_errors(&output);
        assert_eq!(results["errors"], serde_json::json!({ "UNANSWERED": unanswered }), "{words}");
        assert!(results["latencies"][0]["p50_us"].is_null(), "{results}");
    }
}

#[test]
fn the_probe_reports_the_pause_of_a_server() {
    let output = run_with_pause("set --probe --seconds 0.3", Duration::from_millis(400));
    let results = results(&output);
    assert!(results["longest_ping_us"].as_f64() > Some(200_000.0), "{results}");
}
