//! Tests Quorate with client libraries: four major versions of redis-py, with and without hiredis,
//! hiredis itself, and redis-rs.
//!
//! Each library must connect without a warning, and read, write, send pipelines and run
//! transactions through every node. The downloaded and compiled files stay in `target/clients`, so
//! later runs are much faster.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::external_programs::{cache_dir, is_installed};
use quorate_harness::{Cluster, run};

fn ports(cluster: &Cluster) -> Vec<String> {
    (1..=3).map(|node| cluster.port(node).to_string()).collect()
}

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Installs a version of redis-py and returns its directory, or `None` if pip cannot install it.
fn install_redis_py(name: &str, package: &str) -> Option<PathBuf> {
    let directory = cache_dir(name);
    if !directory.join("redis").is_dir() {
        let mut pip = Command::new("python3");
        pip.args(["-m", "pip", "install", "--quiet", "--target"]).arg(&directory).arg(package);
        is_installed(&format!("{package} (python3 -m pip)"), &mut pip).then_some(())?;
    }
    Some(directory)
}

/// Runs the test script with a version of redis-py. Another version may be installed on the
/// machine. So this function first checks that Python loads the right version, with or without
/// hiredis as expected.
fn test_redis_py(name: &str, package: &str, version: &str, hiredis: &str) {
    let Some(directory) = install_redis_py(name, package) else { return };
    let cluster = Cluster::start(3);
    let python = || {
        let mut python = Command::new("python3");
        python.args(["-W", "error"]).env("PYTHONPATH", &directory);
        python
    };
    let query = "import redis; from redis.utils import HIREDIS_AVAILABLE as h; print(redis.__version__, h)";
    let installed = run(python().args(["-c", query]), "");
    assert!(installed.out.starts_with(version) && installed.out.trim().ends_with(hiredis), "{installed:?}");
    let output = run(python().arg(source("redis_py.py")).args(ports(&cluster)), "");
    assert_eq!(
        (output.code, output.err.as_str(), output.out.as_str()),
        (Some(0), "", "all checks passed\n"),
        "{name}"
    );
}

#[test]
fn redis_py_5_works_with_every_node() {
    test_redis_py("redis-py-5", "redis>=5,<6", "5.", "False");
}

#[test]
fn redis_py_6_works_with_every_node() {
    test_redis_py("redis-py-6", "redis>=6,<7", "6.", "False");
}

#[test]
fn redis_py_7_works_with_every_node() {
    test_redis_py("redis-py-7", "redis>=7,<8", "7.", "False");
}

#[test]
fn redis_py_8_works_with_every_node() {
    test_redis_py("redis-py-8", "redis>=8,<9", "8.", "False");
}

#[test]
fn redis_py_8_with_hiredis_works_with_every_node() {
    test_redis_py("redis-py-8-hiredis", "redis[hiredis]>=8,<9", "8.", "True");
}

#[test]
fn hiredis_works_with_every_node() {
    let program = cache_dir("hiredis").join("connection");
    let mut compile = Command::new("cc");
    compile.args(["-Wall", "-Werror", "-o"]).arg(&program).arg(source("hiredis.c")).arg("-lhiredis");
    if !is_installed("cc or hiredis (packages gcc and libhiredis-dev)", &mut compile) {
        return;
    }
    let cluster = Cluster::start(3);
    let output = run(Command::new(&program).args(ports(&cluster)), "");
    assert_eq!((output.code, output.err.as_str(), output.out.as_str()), (Some(0), "", "all checks passed\n"));
}

/// Returns the URLs of all nodes, each for RESP2 (the default) and for RESP3.
fn urls(cluster: &Cluster) -> Vec<String> {
    let url = |port: String| ["", "?protocol=resp3"].map(|tail| format!("redis://127.0.0.1:{port}/{tail}"));
    ports(cluster).into_iter().flat_map(url).collect()
}

#[test]
fn redis_rs_works_with_every_node() {
    use redis::TypedCommands;
    let cluster = Cluster::start(3);
    for (n, url) in (0_i64..).zip(urls(&cluster)) {
        let client = redis::Client::open(url.as_str()).expect("the URL is valid");
        let mut connection = client.get_connection().expect("the client connects");
        assert_eq!(redis::cmd("PING").query::<String>(&mut connection).expect("PONG"), "PONG");
        connection.set("rs:key", n).expect("OK");
        for _ in 0..3 {
            assert_eq!(
                connection.get_int("rs:key").expect("a number"),
                Some(isize::try_from(n).expect("a small number"))
            );
        }
        assert_eq!(connection.get("rs:nothing").expect("nil"), None);
        let mut pipe = redis::pipe();
        for at in 0..100 {
            pipe.set(format!("rs:{at}"), at).ignore();
        }
        for at in 0..100 {
            pipe.get(format!("rs:{at}"));
        }
        let values: Vec<i64> = pipe.query(&mut connection).expect("a reply to each command");
        assert_eq!(values, (0..100).collect::<Vec<_>>());
        let mut multi = redis::pipe();
        multi.atomic().set("{rs}a", n).ignore().incr("{rs}a", 5).get("{rs}a");
        assert_eq!(multi.query::<(i64, i64)>(&mut connection).expect("a reply to EXEC"), (n + 5, n + 5));
        let mut any = redis::pipe();
        any.atomic().set("rs:1", 1).ignore().set("rs:2", 2).ignore().get("rs:1").get("rs:2");
        assert_eq!(
            any.query::<(i64, i64)>(&mut connection).expect("a transaction on keys of one shard"),
            (1, 2)
        );
    }
}

#[tokio::test]
async fn redis_rs_works_with_concurrent_async_tasks() {
    use redis::AsyncTypedCommands;
    let cluster = Cluster::start(3);
    for (n, url) in (0_i64..).zip(urls(&cluster)) {
        let client = redis::Client::open(url.as_str()).expect("the URL is valid");
        let connection = client.get_multiplexed_async_connection().await.expect("the client connects");
        let tasks: Vec<_> = (0..20_i64)
            .map(|task| {
                let mut connection = connection.clone();
                tokio::spawn(async move {
                    let key = format!("rsa:{task}");
                    connection.set(&key, n * 100 + task).await.expect("OK");
                    let seen = connection.get(&key).await.expect("a value");
                    assert_eq!(seen, Some((n * 100 + task).to_string()));
                    let mut multi = redis::pipe();
                    multi.atomic().incr(&key, 1).del(&key).get(&key);
                    let replies = multi.query_async::<(i64, i64, Option<i64>)>(&mut connection).await;
                    assert_eq!(replies.expect("a reply to EXEC"), (n * 100 + task + 1, 1, None));
                })
            })
            .collect();
        for task in tasks {
            task.await.expect("the task succeeds");
        }
    }
}
