//! Tests the Redis libraries of Node.js with TLS and logins. The downloaded files stay in
//! `target/clients`.

use std::path::Path;
use std::process::Command;

use quorate_harness::added_users::AddedUser;
use quorate_harness::external_programs::{cache_dir, is_installed};
use quorate_harness::{Cluster, run};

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
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("secured_clients").join(script);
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
