//! Tests clients with a secured cluster, where this needs downloads or long timers. The downloaded
//! files stay in `target/clients`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_client::{Client, Code, Connector, Error, Options};
use quorate_security::Secret;
use quorate_tests::support::added_users::{AddedUser, quorate_as_root};
use quorate_tests::support::external_programs::{cache_dir, is_installed};
use quorate_tests::support::secret::replace_file;
use quorate_tests::support::{Cluster, Scratch, bench_client, binary, millis, next_ports, poll, run};
use serde_json::Value;
use tokio::runtime::Runtime;

fn test_node_library(package: &str, major: u32, script: &str) {
    let directory = cache_dir(&format!("npm-{package}-{major}"));
    let modules = directory.join("node_modules");
    let mut npm = Command::new("npm");
    npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix"]).arg(&directory);
    npm.arg(format!("{package}@{major}"));
    if !modules.join(package).is_dir()
        && !is_installed(&format!("{package} (packages nodejs and npm)"), &mut npm)
    {
        return;
    }
    let cluster = Cluster::start_secured(3);
    let app = AddedUser::add(&cluster, "app --prefix app:");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("slow/secured_clients").join(script);
    let mut node = Command::new("timeout");
    node.args(["60", "node"]).arg(script).arg(&app.redis_url).arg(&app.ca_file).env("NODE_PATH", modules);
    let output = run(&mut node, "");
    assert_eq!((output.code, output.err.as_str(), output.out.as_str()), (Some(0), "", "all checks passed\n"));
}

#[test]
fn ioredis_5_connects_with_the_url_and_the_ca_file() {
    test_node_library("ioredis", 5, "ioredis.js");
}

#[test]
fn ioredis_6_connects_with_the_url_and_the_ca_file() {
    test_node_library("ioredis", 6, "ioredis.js");
}

#[test]
fn node_redis_5_connects_with_the_url_and_the_ca_file() {
    test_node_library("redis", 5, "node_redis.js");
}

#[test]
fn node_redis_6_connects_with_the_url_and_the_ca_file() {
    test_node_library("redis", 6, "node_redis.js");
}

fn connect(runtime: &Runtime, connector: Connector) -> Client {
    let minute = Duration::from_secs(60);
    let options = Options { timeout: Some(minute), retry: minute, connect: minute, ..Options::default() };
    runtime.block_on(connector.options(options).connect()).expect("the login is accepted")
}

fn connect_as(runtime: &Runtime, user: &AddedUser) -> Client {
    connect(runtime, Connector::from_url(&user.url).expect("a valid URL").ca_file(&user.ca_file))
}

#[track_caller]
fn as_root(cluster: &Cluster, words: &str) -> String {
    let output = run(&mut quorate_as_root(cluster, words), "");
    assert_eq!(output.code, Some(0), "{words}: {output:?}");
    output.out
}

#[test]
fn running_clients_follow_a_rotation_of_the_secret() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_secured(1));
    let app = AddedUser::add(&cluster, "app --prefix app:");
    let (path, address) = (cluster.secret_file().path(), cluster.address(1).to_string());
    let root = connect(&runtime, Connector::new([address]).secret_file(&path));
    let clients = [root, connect_as(&runtime, &app)];
    let (old, new) = (cluster.secret_file().secret().clone(), Secret::generate());
    for (count, lines) in (1..).zip([&[&old, &new][..], &[&new, &old], &[&new]]) {
        // The restart makes the node read the file, and each client open a new connection.
        cluster.stop(1);
        replace_file(&app.ca_file, &lines.iter().map(|line| line.client_ca_pem()).collect::<String>());
        replace_file(&path, &lines.iter().map(|line| line.to_file_text()).collect::<String>());
        cluster.spawn(1);
        for (client, key) in clients.iter().zip(["root:n", "app:n"]) {
            assert_eq!(runtime.block_on(client.incr(key, 1)), Ok(count), "{key}");
        }
    }
    replace_file(&app.ca_file, "half a file");
    let connections = clients[1].connections();
    as_root(&cluster, "ACL SETUSER app -keys");
    poll("the loss of a right ends the connection", || {
        (clients[1].connections() > connections).then_some(())
    });
    assert_eq!(runtime.block_on(clients[1].incr("app:n", 1)), Ok(4), "the last good file still counts");
}

#[test]
fn a_client_that_has_lost_its_login_tries_seldom_and_recovers() {
    let (runtime, cluster) = (Runtime::new().expect("a runtime"), Cluster::start_secured(1));
    let client = connect_as(&runtime, &AddedUser::add(&cluster, "app --prefix app:"));
    let get = || runtime.block_on(client.get("app:k"));
    let start_ms = millis();
    as_root(&cluster, "ACL SETUSER app off");
    poll("the third failed login", || {
        assert_eq!(get().as_ref().map_err(Error::code), Err(Some(Code::NoAuth)));
        let log: Value = serde_json::from_str(&as_root(&cluster, "-o json ACL LOG")).expect("JSON");
        (log.as_array()?.iter().filter_map(|entry| entry["count"].as_u64()).sum::<u64>() >= 3).then_some(())
    });
    assert!(millis() - start_ms >= 5000, "each of the two pauses lasts at least 2.5 s");
    as_root(&cluster, "ACL SETUSER app on");
    assert_eq!(poll("the client logs in again", || get().ok()), None);
}

#[test]
fn users_are_added_while_a_node_is_dead_and_root_sees_a_cluster_without_majority() {
    let mut cluster = Cluster::start_secured(3);
    cluster.kill(3);
    let monitor = AddedUser::add(&cluster, "monitor --monitor");
    let output = run(&mut monitor.quorate("status"), "");
    assert!(output.code == Some(0) && output.out.contains("no answer from 3"), "{output:?}");
    cluster.kill(2);
    let output = poll("node 1 loses its session", || {
        let output = run(&mut monitor.quorate(&format!("can-stop --server {}", cluster.address(1))), "");
        output.err.contains("LOADING").then_some(output)
    });
    assert_eq!(output.code, Some(69));
    assert!(as_root(&cluster, "status").contains("no answer"));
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
    bash.args(["-c", lines, concat!(env!("CARGO_MANIFEST_DIR"), "/../bench-client/systems.sh")]);
    bash.arg(scratch.path()).arg(bench_client()).env("QUORATE_SERVER_BINARY", binary());
    let output = run(bash.env("BASE_PORT", base.to_string()), "");
    assert!(output.code == Some(0) && !output.err.contains("DISCONNECTED"), "{output:?}");
}
