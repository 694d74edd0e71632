//! Runs `bench-client` from the command line, against real clusters.
//!
//! The tests that freeze a server for a set time are in `alone/paused_server.rs`.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;

use bytes::BytesMut;
use quorate_harness::{Client, Cluster, RunOutput, Scratch, bench_client, binary, next_ports, poll, run};
use quorate_protocol::frame::{self, Frame, RequestFrame};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Returns a command that runs one short measurement and prints the results as JSON.
pub(crate) fn bench(cluster: &Cluster, words: &str) -> Command {
    let servers: Vec<String> = (1..=cluster.size()).map(|id| cluster.address(id).to_string()).collect();
    let mut command = Command::new(bench_client());
    command.args(words.split(' ')).args(["--servers", &servers.join(",")]);
    command.args(["--runs", "1", "--warmup", "0", "--json", "-"]);
    command
}

/// Returns the results of a command that runs one measurement. The command must succeed.
pub(crate) fn results(output: &RunOutput) -> Value {
    assert_eq!(output.code, Some(0), "{}", output.err);
    results_despite_errors(output)
}

pub(crate) fn results_despite_errors(output: &RunOutput) -> Value {
    let json: Value = serde_json::from_str(&output.out).expect("the output is JSON");
    json["runs"][0].clone()
}

#[test]
fn every_workload_runs_without_errors_over_each_protocol() {
    const WORKLOADS: [&str; 21] = [
        "set",
        "set --pipeline 8 --distribution sequential",
        "get --keys 100 --distribution zipf",
        "mix --keys 100 --reads 50 --pipeline 4",
        "mix --keys 10 --fields 3 --reads 50",
        "lock",
        "lock contended",
        "lock shared",
        "lock waiting",
        "publish --pipeline 8",
        "queue --batch 8",
        "queue --cycle",
        "cold --keys 100",
        "script --keys 100",
        "follow --prefixes 2 --rate 6",
        "rate-limit --keys 100",
        "live --subscribers 5 --pipeline 4 --rate 400 --probe",
        "live --subscribers 2 --rate 40 --connections 2",
        "mix --keys 100 --reads 50 --pipeline 4 --connections 2",
        "lock --connections 2",
        "queue --cycle --connections 2",
    ];
    let cluster = Cluster::start(3);
    for protocol in ["binary", "library", "resp"] {
        thread::scope(|scope| {
            for workload in WORKLOADS {
                let words = format!("{workload} --protocol {protocol} --clients 4 --seconds 1");
                let mut command = bench(&cluster, &words);
                scope.spawn(move || {
                    let output = run(&mut command, "");
                    let results = results(&output);
                    // On a loaded machine, the first operation may end after the run.
                    assert!(results["latencies"][0]["count"].as_u64() > Some(0), "{words}: {results}");
                    assert_eq!(results["errors"], serde_json::json!({}), "{words}: {}", output.err);
                });
            }
        });
    }
}

#[test]
fn a_client_that_connects_after_the_end_of_the_run_still_measures_an_operation() {
    let cluster = Cluster::start(1);
    // Half of the clients of `queue` publish.
    for (workload, least) in [("set", 32), ("lock", 32), ("queue --batch 1", 16)] {
        let words = format!("{workload} --protocol library --clients 32 --seconds 0.001");
        let results = results(&run(&mut bench(&cluster, &words), ""));
        assert!(results["latencies"][0]["count"].as_u64() >= Some(least), "{words}: {results}");
        assert_eq!(results["errors"], serde_json::json!({}), "{words}");
    }
}

/// Runs a measurement with `--protocol library` through a proxy. Returns the requests of each
/// connection.
fn requests_as_a_library(cluster: &Cluster, words: &str) -> Vec<Vec<RequestFrame>> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (proxy, node) = (listener.local_addr().expect("an address"), cluster.address(1));
    let (sender, connections) = mpsc::channel();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(node).expect("the node runs");
            if sender.send(thread::spawn(move || record_requests(&client, &server))).is_err() {
                return;
            }
        }
    });
    let mut command = Command::new(bench_client());
    command.args(words.split(' ')).args(["--protocol", "library", "--servers", &proxy.to_string()]);
    command.args(["--runs", "1", "--warmup", "0", "--seconds", "2", "--json", "-"]);
    let output = run(&mut command, "");
    assert_eq!(results(&output)["errors"], serde_json::json!({}), "{words}: {}", output.err);
    connections.try_iter().map(|recording| recording.join().expect("valid frames")).collect()
}

/// Passes bytes on in both directions, until the client leaves.
fn record_requests(mut client: &TcpStream, mut server: &TcpStream) -> Vec<RequestFrame> {
    let (mut requests, mut input, mut bytes) = (Vec::new(), BytesMut::new(), [0; 4096]);
    thread::scope(|scope| {
        scope.spawn(move || io::copy(&mut server, &mut client));
        while let Ok(count @ 1..) = client.read(&mut bytes) {
            server.write_all(&bytes[..count]).expect("the node runs");
            input.extend_from_slice(&bytes[..count]);
            while let Some(Frame::Request(request)) = frame::decode(&mut input).expect("a valid frame") {
                requests.push(request);
            }
        }
        let _ = server.shutdown(Shutdown::Both);
    });
    requests
}

fn is_command(request: &RequestFrame, words: &[&str]) -> bool {
    request.args.len() >= words.len() && request.args.iter().zip(words).all(|(arg, word)| arg == word)
}

#[test]
fn as_a_library_each_connection_writes_in_a_session_of_its_own_and_closes_it() {
    let cluster = Cluster::start(1);
    let connections = requests_as_a_library(&cluster, "mix --keys 10 --reads 50 --clients 3");
    let (mut sessions, mut readers) = (Vec::new(), 0);
    for requests in &connections {
        let writes: Vec<_> = requests.iter().filter(|request| is_command(request, &["SET"])).collect();
        let reads: Vec<_> = requests.iter().filter(|request| is_command(request, &["GET"])).collect();
        assert!(reads.iter().all(|read| read.client.is_none()), "a read needs no session");
        let last = requests.last().expect("a request");
        assert!(is_command(last, &["SESSION", "CLOSE"]), "{last:?}");
        for (write, seq) in writes.iter().zip(1..) {
            let stamp = write.client.expect("a write is in a session");
            assert_eq!(last.args[2], stamp.client.0.to_string());
            assert_eq!(stamp.seq, seq);
            // The connection that writes the keys before the measurement has a pipeline.
            assert_eq!(stamp.lowest, if reads.is_empty() { 1 } else { seq });
        }
        readers += usize::from(!reads.is_empty());
        sessions.push(last.args[2].clone());
    }
    assert_eq!(readers, 3, "each client has a connection");
    sessions.sort();
    sessions.dedup();
    assert_eq!(sessions.len(), connections.len());
}

#[test]
fn as_a_library_a_client_names_the_token_of_a_lock_and_the_attempt_of_a_message() {
    let cluster = Cluster::start(1);
    let first = |requests: &[RequestFrame], command| {
        let request = requests.iter().find(|request| is_command(request, &[command])).expect("it was sent");
        (String::from_utf8_lossy(&request.args.join(&b' ')).into_owned(), request.client.is_some())
    };
    let requests = requests_as_a_library(&cluster, "lock --clients 1").concat();
    let [lock, unlock] = ["LOCK", "UNLOCK"].map(|command| first(&requests, command));
    assert!(lock.0.ends_with(" TTL 30000 NOTIFY") && !lock.1, "{lock:?}");
    assert!(unlock.0.contains(" TOKEN ") && !unlock.1, "{unlock:?}");

    let requests = requests_as_a_library(&cluster, "queue --cycle --clients 1").concat();
    let [publish, fetch, ack] = ["PUB", "FETCH", "ACK"].map(|command| first(&requests, command));
    assert_eq!([publish.1, fetch.1, ack.1], [true, false, true], "which are in a session");
    assert!(ack.0.ends_with("@1"), "{ack:?}");
}

#[test]
fn as_a_library_a_write_uses_the_session_of_its_shard() {
    let cluster = Cluster::start_sharded(1);
    let words = "set --clients 4 --connections 2 --pipeline 256";
    let requests = requests_as_a_library(&cluster, words).concat();
    let mut shards: Vec<_> =
        requests.iter().filter_map(|request| Some(request.client?.client.shard())).collect();
    shards.sort();
    shards.dedup();
    assert_eq!(shards.len(), 16);
}

#[test]
fn hashes_are_measured_in_the_database_of_the_url() {
    for protocol in ["binary", "library", "resp"] {
        let cluster = Cluster::start(1);
        let words = format!("mix --keys 5 --fields 20 --clients 2 --seconds 600 --protocol {protocol}");
        let mut command = bench(&cluster, &words);
        command.env("QUORATE_URL", format!("quorate://{}/3", cluster.address(1)));
        let mut child =
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the program starts");
        let mut client = cluster.resp_client(1);
        client.ask(["SELECT", "3"]);
        poll("a full hash", || {
            let key = client.ask(["KEYS", "*"]).elements().first()?.text();
            (client.ask(["HLEN", &key]).text() == "20").then_some(())
        });
        assert_eq!(cluster.resp_client(1).ask(["DBSIZE"]).text(), "0");
        child.kill().and_then(|()| child.wait()).expect("a child process");
    }
}

#[test]
fn each_live_message_counts_once_for_each_subscriber() {
    let cluster = Cluster::start(1);
    let words =
        "live --clients 1 --subscribers 3 --patterns 1030 --pipeline 2 --threads 2 --rate 6 --seconds 60";
    let mut child = bench(&cluster, words).stdout(Stdio::null()).spawn().expect("the program starts");
    let mut client = cluster.client(1);
    poll("all patterns", || (client.ask("PUBSUB NUMPAT") == "1030").then_some(()));
    child.kill().and_then(|()| child.wait()).expect("a child process");

    let words = "live --clients 1 --subscribers 3 --pipeline 2 --threads 2 --rate 60 --seconds 0.5";
    let results = results(&run(&mut bench(&cluster, words), ""));
    let counts = [0, 1].map(|series| results["latencies"][series]["count"].as_u64());
    assert_eq!(counts, [Some(30), Some(10)], "{results}");
    assert_eq!(results["errors"], serde_json::json!({}));
    assert!(results["longest_ping_us"].is_null(), "{results}");
}

#[test]
fn each_change_counts_once_for_each_follower_and_refused_calls_count_apart() {
    let cluster = Cluster::start(1);
    for protocol in ["binary", "resp"] {
        let counts = |words: &str| {
            let results = results(&run(&mut bench(&cluster, &format!("{words} --protocol {protocol}")), ""));
            assert_eq!(results["errors"], serde_json::json!({}), "{words}");
            [0, 1].map(|series| results["latencies"][series]["count"].as_u64())
        };
        assert_eq!(counts("follow --clients 4 --prefixes 2 --rate 30 --seconds 0.5"), [Some(15), None]);
        assert_eq!(
            counts("rate-limit --clients 1 --keys 1 --burst 3 --rate 20 --seconds 0.5"),
            [Some(3), Some(7)]
        );
    }
    assert_eq!(cluster.client(1).ask("DBSIZE"), "0");
}

#[test]
fn ctrl_c_ends_a_measurement_and_removes_its_keys() {
    let cluster = Cluster::start(1);
    let mut child =
        bench(&cluster, "set --seconds 60").stdout(Stdio::null()).spawn().expect("the program starts");
    let mut client = cluster.client(1);
    poll("the first keys", || (client.ask("DBSIZE") != "0").then_some(()));
    let pid = Pid::from_child(&child);
    kill_process(pid, Signal::INT).expect("the process runs");
    assert!(!child.wait().expect("a child process").success());
    assert_eq!(client.ask("DBSIZE"), "0");
}

#[test]
fn threads_cannot_share_connections() {
    let cluster = Cluster::start(1);
    let set = |connections| {
        let words =
            format!("set --clients 4 --threads 2 --connections {connections} --rate 40 --seconds 0.3");
        run(&mut bench(&cluster, &words), "")
    };
    let refused = set(3);
    assert_eq!(refused.code, Some(1));
    assert!(refused.err.contains("a multiple of --threads"), "{}", refused.err);
    assert_eq!(results(&set(2))["latencies"][0]["count"], 12);
}

#[test]
fn rejected_operations_are_counted_as_errors() {
    let cluster = Cluster::start(1);
    let too_large = (8 << 20) + 1;
    for protocol in ["binary", "library"] {
        let words =
            format!("set --value-size {too_large} --clients 1 --rate 1 --seconds 0.3 --protocol {protocol}");
        let output = run(&mut bench(&cluster, &words), "");
        assert_ne!(output.code, Some(0), "no operation succeeded");
        let results = results_despite_errors(&output);
        assert_eq!(results["operations"], 0);
        let errors = results["errors"].as_object().expect("a map");
        assert!(errors.values().any(|count| count.as_u64() > Some(0)), "{results}");
        assert!(output.err.contains("errors like: "), "the output shows the first error: {}", output.err);
    }
}

#[test]
fn throughput_and_latency_are_drawn_as_svg() {
    let (cluster, scratch) = (Cluster::start(1), Scratch::new());
    let svg = scratch.path().join("set.svg");
    let mut command = bench(&cluster, "set --rate 500 --seconds 0.3");
    let output = run(command.arg("--svg").arg(&svg), "");
    assert_eq!(output.code, Some(0), "{}", output.err);
    let picture = fs::read_to_string(&svg).expect("the file is readable");
    assert!(picture.starts_with("<svg") && picture.trim_end().ends_with("</svg>"));
    assert!(!picture.contains("NaN"));
}

#[test]
fn a_failover_measurement_reports_the_time_to_the_first_write() {
    let cluster = Cluster::start(3);
    let pids: Vec<String> = (1..=3).map(|id| cluster.pid(id).to_string()).collect();
    // The nodes advertise other addresses than these.
    let servers: Vec<String> = (1..=3).map(|id| format!("localhost:{}", cluster.port(id))).collect();
    let mut command = Command::new(bench_client());
    command.args(["failover", "--json", "-", "--pids", &pids.join(","), "--servers", &servers.join(",")]);
    let output = run(&mut command, "");
    assert_eq!(output.code, Some(0), "{}", output.err);
    let json: Value = serde_json::from_str(&output.out).expect("the output is JSON");
    assert!(json["milliseconds_to_first_write"][0].as_f64() > Some(0.0), "{json}");
}

#[test]
fn a_cluster_of_the_benchmark_is_removed_when_it_ends() {
    let scratch = Scratch::new();
    let data = scratch.path().join("data");
    let base = poll("a range of free ports", || next_ports(12).first().copied());
    let mut command = Command::new(bench_client());
    command.args(["failover", "--rounds", "1", "--server-binary"]).arg(binary());
    command.arg("--data-dir").arg(&data).env("BASE_PORT", base.to_string());
    let output = run(&mut command, "");
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert!(output.out.contains("Quorate"), "{}", output.out);
    assert!(!data.join("data").exists() && !data.join("processes").exists(), "only logs are kept");
    for id in 1..=3 {
        let address = ([127, 0, 0, 1], base + 3 * id).into();
        assert!(Client::try_new(address).is_none(), "node {id} still listens");
    }
}

#[test]
fn wide_times_the_selected_rows_and_names_what_it_cannot_run() {
    let scratch = Scratch::new();
    let base = poll("a range of free ports", || next_ports(44).first().copied());
    let mut command = Command::new(bench_client());
    command.args("wide PUB --parts commands,python --runs 1 --seconds 0.01 --json -".split(' '));
    command.arg("--server-binary").arg(binary()).env("BASE_PORT", base.to_string());
    // The benchmarks of the libraries are not in this directory.
    let output = run(command.current_dir(scratch.path()), "");
    assert_eq!(output.code, Some(1), "{}", output.err);
    assert!(output.err.contains("python was not timed"), "{}", output.err);
    let json: Value = serde_json::from_str(&output.out).expect("the output is JSON");
    assert_eq!(json["failures"].as_array().map(Vec::len), Some(1), "{json}");
    let rows = json["rows"].as_array().expect("there are rows");
    assert!(
        rows.iter().any(|row| row["name"] == "PUB, FETCH and ACK" && row["binary_us"].is_f64()),
        "{json}"
    );
    assert!(rows.iter().all(|row| row["name"].to_string().contains("PUB")), "{json}");
}

#[test]
fn existing_data_in_the_data_directory_is_kept() {
    let scratch = Scratch::new();
    let file = scratch.path().join("data/precious");
    fs::create_dir(scratch.path().join("data")).expect("the directory can be created");
    fs::write(&file, "").expect("the file is writable");
    let mut command = Command::new(bench_client());
    command.args(["failover", "--rounds", "1", "--data-dir"]).arg(scratch.path());
    let output = run(&mut command, "");
    assert_ne!(output.code, Some(0));
    assert!(output.err.contains("choose another directory"), "{}", output.err);
    assert!(file.exists());
}

#[test]
fn errors_tell_the_user_what_to_do() {
    let [port] = quorate_harness::free_ports();
    let fails = |words: &str, expected: &str| {
        let output = run(Command::new(bench_client()).args(words.split(' ')), "");
        assert_ne!(output.code, Some(0));
        assert!(output.err.contains(expected), "'{expected}' is missing: {}", output.err);
        assert!(!output.err.contains("panicked"), "{}", output.err);
    };
    fails(&format!("set --servers 127.0.0.1:{port}"), "quorate-server dev");
    fails("set --seconds nan", "give seconds");
    fails("set --clients 0", "give a number");
    fails("set --value-size 100000000", "give a number of bytes");
    fails("queue --value-size 7", "at least 8");
    fails("queue --clients 1", "--producers");
    fails("follow --clients 1", "raise --clients");
    fails("live --subscribers 1000000 --pipeline 1000000", "lower one of them");
    let library = format!("set --servers 127.0.0.1:{port} --protocol library");
    fails(&format!("{library} --pipeline 1025"), "a client session allows 1024");
    fails(&format!("{library} --clients 64 --connections 2 --pipeline 33"), "1056 writes in flight");
    fails("failover --pids 1", "--servers");
}
