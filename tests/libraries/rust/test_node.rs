//! The node for users' tests.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::{env, fs};

use quorate_client::Set;
use quorate_client::testing::TestNode;

use crate::support::{start, wait_until};

fn listens(url: &str) -> bool {
    TcpStream::connect(url.trim_start_matches("quorate://")).is_ok()
}

#[tokio::test]
async fn each_node_has_its_own_data_and_flags_and_ends_on_drop() {
    let (_first, client) = start().await;
    client.set("a", "1", Set::default()).await.unwrap();
    let second = TestNode::start_with(["--shards=2"]);
    let client = second.client().await;
    assert_eq!(client.get("a").await.unwrap(), None);
    assert_eq!(client.shard_count(), 2);
    let url = second.url().to_owned();
    drop(second);
    assert!(!listens(&url));
}

#[test]
#[should_panic(expected = "unexpected argument '--no-such-flag'")]
fn a_failed_start_shows_the_log() {
    let _node = TestNode::start_with(["--no-such-flag"]);
}

#[tokio::test]
async fn a_killed_test_leaves_no_node_and_no_directory() {
    if env::var_os("IS_KILLED_TEST").is_some() {
        let node = TestNode::start();
        eprintln!("{}", node.url());
        std::io::stdin().read_line(&mut String::new()).unwrap();
        return;
    }
    let directory = env::temp_dir().join(format!("killed test {}", std::process::id()));
    fs::create_dir(&directory).unwrap();
    let mut test = Command::new(env::current_exe().unwrap())
        .args(["--nocapture", "a_killed_test_leaves_no_node_and_no_directory"])
        .envs([("IS_KILLED_TEST", "1"), ("QUORATE_SHARDS", "must not reach the node")])
        .env("TMPDIR", &directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let url = BufReader::new(test.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    assert!(listens(&url), "{url}");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    test.kill().unwrap();
    test.wait().unwrap();
    wait_until(async || fs::remove_dir(&directory).is_ok()).await;
    assert!(!listens(&url));
}
