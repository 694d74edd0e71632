//! Tests redis-cli, redis-py, openssl and bench-client with TLS and logins.
//!
//! If a program is not installed, its test is skipped, or fails if `CI` is set.

use std::path::Path;
use std::process::Command;

use quorate_harness::added_users::AddedUser;
use quorate_harness::external_programs::is_installed;
use quorate_harness::{Cluster, Scratch, bench_client, binary, next_ports, poll, run};
use serde_json::Value;

fn start() -> (Cluster, AddedUser) {
    let cluster = Cluster::start_secured(1);
    let app = AddedUser::add(&cluster, "app --prefix app: --prefix bench:");
    (cluster, app)
}

#[test]
fn redis_cli_connects_with_the_url_and_the_ca_file() {
    if !is_installed("redis-cli (package redis-tools)", Command::new("redis-cli").arg("--version")) {
        return;
    }
    let (_cluster, app) = start();
    for protocol in ["-2", "-3"] {
        let mut command = Command::new("redis-cli");
        command.args([protocol, "--no-auth-warning", "-u", &app.redis_url, "--cacert"]).arg(&app.ca_file);
        let output = run(&mut command, "ACL WHOAMI\nSET app:k v\nGET app:k\nGET other:k\n");
        assert!(output.out.starts_with("app\nOK\nv\nNOPERM") && output.err.is_empty(), "{output:?}");
    }
}

#[test]
fn redis_py_connects_with_the_url_and_the_ca_file() {
    if !is_installed("redis-py (pip install redis)", Command::new("python3").args(["-c", "import redis"])) {
        return;
    }
    let (_cluster, app) = start();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("secured_clients/redis_py.py");
    let mut python = Command::new("python3");
    let output = run(python.args(["-W", "error"]).arg(script).arg(&app.redis_url).arg(&app.ca_file), "");
    assert_eq!((output.code, output.err.as_str(), output.out.as_str()), (Some(0), "", "all checks passed\n"));
}

#[test]
fn openssl_accepts_the_certificate_with_strict_verification() {
    if !is_installed("openssl", Command::new("openssl").arg("version")) {
        return;
    }
    let (cluster, app) = start();
    let connect = |flags: &str| {
        let mut openssl = Command::new("openssl");
        openssl.args(["s_client", "-quiet", "-verify_return_error", "-x509_strict"]).args(flags.split(' '));
        openssl.args(["-connect", &cluster.address(1).to_string(), "-CAfile"]).arg(&app.ca_file);
        run(&mut openssl, &format!("AUTH app {}\r\nACL WHOAMI\r\nQUIT\r\n", app.password))
    };
    for flags in
        ["-tls1_2 -verify_hostname localhost", "-tls1_3 -verify_hostname localhost", "-verify_ip 127.0.0.1"]
    {
        let output = connect(flags);
        let words: Vec<&str> = output.out.split_whitespace().collect();
        assert_eq!((output.code, words), (Some(0), vec!["+OK", "app", "+OK"]), "{flags}: {output:?}");
    }
    let output = connect("-verify_hostname other.example");
    assert!(output.out.is_empty() && output.err.to_lowercase().contains("hostname mismatch"), "{output:?}");
}

#[test]
fn bench_client_runs_its_workloads_as_a_user() {
    const WORKLOADS: [&str; 6] = [
        "connect",
        "mix --keys 100 --reads 50 --pipeline 4 --connections 1",
        "set --keys 4 --value-size 200000",
        "lock waiting",
        "publish",
        "queue --batch 8",
    ];
    let (cluster, app) = start();
    for protocol in ["binary", "resp"] {
        std::thread::scope(|scope| {
            for workload in WORKLOADS {
                let mut command = app.command(bench_client());
                command.args(workload.split(' ')).args(["--protocol", protocol]);
                command.args("--clients 2 --seconds 1 --runs 1 --warmup 0 --json -".split(' '));
                scope.spawn(move || {
                    let output = run(&mut command, "");
                    assert_eq!(output.code, Some(0), "{workload}: {output:?}");
                    let json: Value = serde_json::from_str(&output.out).expect("the output is JSON");
                    assert_eq!(
                        json["runs"][0]["errors"],
                        serde_json::json!({}),
                        "{workload}: {}",
                        output.err
                    );
                });
            }
        });
    }
    assert_eq!(
        run(&mut app.quorate("--output json QLIST MATCH bench:*"), "").out,
        "[]\n",
        "the topics are removed"
    );
    let mut wrong = app.command(bench_client());
    let output =
        run(wrong.args(["set", "--url", &format!("quorates://app:wrong@{}", cluster.address(1))]), "");
    assert!(output.code == Some(1) && output.err.contains("refuses the login"), "{output:?}");
}

#[test]
fn the_script_of_the_benchmarks_starts_a_secured_cluster() {
    let scratch = Scratch::new();
    let base = poll("a range of free ports", || next_ports(21).first().copied());
    let lines = r#"
        "$0" start "$1" quorate-secure || exit
        trap '"$0" stop "$1"' EXIT
        . "$1/data/quorate-secure.env"
        read -r _ servers pids <"$1/running"
        "$2" connect --clients 2 --seconds 0.5 --runs 1 && "$2" failover --servers "$servers" --pids "$pids"
    "#;
    let mut bash = Command::new("bash");
    bash.args(["-c", lines, concat!(env!("CARGO_MANIFEST_DIR"), "/../../bench-client/systems.sh")]);
    bash.arg(scratch.path()).arg(bench_client()).env("QUORATE_SERVER_BINARY", binary());
    let output = run(bash.env("BASE_PORT", base.to_string()), "");
    assert!(output.code == Some(0) && !output.err.contains("DISCONNECTED"), "{output:?}");
}
