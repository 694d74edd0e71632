//! Tests `quorate member spread`.

use std::io::{BufRead as _, BufReader};

use quorate_harness::{Cluster, poll, quorate, quorate_command};
use quorate_protocol::op::shard_of_key;
use serde_json::Value;

use super::{Running, fails, run_cli};

fn succeed(cluster: &Cluster, line: &str) -> String {
    let output = quorate(cluster, 1, &Vec::from_iter(line.split(' ')));
    assert_eq!(output.code, Some(0), "{line}: {output:?}");
    output.out
}

fn wait_for_counts(cluster: &Cluster, field: &str, expected: [u64; 6]) {
    poll(&format!("{field} {expected:?}"), || {
        let status: Value = serde_json::from_str(&succeed(cluster, "-o json status")).expect("JSON");
        let mut counts =
            Vec::from_iter(status["nodes"].as_array()?.iter().filter_map(|node| node[field].as_u64()));
        counts.sort_unstable();
        (counts == expected).then_some(())
    });
}

#[test]
fn one_command_spreads_six_shards_over_six_nodes_and_they_stay_even() {
    let mut cluster = Cluster::plan(6);
    cluster.shards = 6;
    cluster.spawn_all();
    wait_for_counts(&cluster, "holds", [1, 3, 3, 4, 4, 5]);
    let mut client = cluster.client(1);
    for n in 0..60 {
        poll("a write", || (client.ask(&format!("SET k{n} v")) == "+OK").then_some(()));
    }
    let plan: Value =
        serde_json::from_str(&succeed(&cluster, "-o json member spread --dry-run")).expect("JSON");
    let moves = plan["moves"].as_array().expect("a list");
    assert_eq!(Vec::from_iter(moves.iter().flat_map(|row| row["to"].as_array().expect("a list"))), [6, 6]);
    let advice = "node 5 holds 5 of 6 shards; after `quorate member spread`, no node holds more than 4";
    assert!(succeed(&cluster, "status").contains(advice));

    let shown = succeed(&cluster, "member spread --wait");
    assert!(
        shown.starts_with("shard  from  to  leader\n") && shown.ends_with("6 of 6 shards are in place\n"),
        "{shown}"
    );
    wait_for_counts(&cluster, "holds", [3, 3, 3, 3, 4, 4]);
    wait_for_counts(&cluster, "leads", [1; 6]);
    assert!(!succeed(&cluster, "status").contains("spread"));
    poll("an empty plan", || {
        (succeed(&cluster, "member spread") == "no shard needs to move\n").then_some(())
    });
    assert_eq!(cluster.logs().matches("now holds a replica").count(), 2);

    succeed(&cluster, "member drain 3 --wait");
    wait_for_counts(&cluster, "holds", [0, 4, 4, 4, 4, 4]);
    assert_eq!(cluster.read_when_served(6, "DBSIZE"), "60");
}

fn spawn_with_memory(cluster: &mut Cluster, id: usize, limit: &str) {
    let mut command = cluster.command(id);
    command.args(["--max-memory", limit]);
    cluster.spawn_with(id, command);
}

/// A spread moves shard 3 to node 6. The shard has 48 MiB, and the node has 64 MiB.
fn cluster_with_a_small_target() -> Cluster {
    let mut cluster = Cluster::plan(6);
    cluster.shards = 6;
    (1..=5).for_each(|id| cluster.spawn(id));
    spawn_with_memory(&mut cluster, 6, "64m");
    (1..=6).for_each(|id| cluster.wait_for_all_shards(id));
    wait_for_counts(&cluster, "holds", [1, 3, 3, 4, 4, 5]);
    let mut client = cluster.resp_client(1);
    let value = "v".repeat(64 << 10);
    let keys = (0..).map(|n| format!("k{n}")).filter(|key| shard_of_key(key.as_bytes(), 6).0 == 3);
    for key in keys.take(48 * 16) {
        poll("a write", || (client.ask(["SET", &key, &value]).text() == "OK").then_some(()));
    }
    for id in 1..=6 {
        assert_eq!(quorate(&cluster, id, &["SNAPSHOT"]).code, Some(0));
    }
    cluster
}

const MISFIT: &str = "shards 3,4 do not fit on node 6, which needs at least";

#[test]
fn a_spread_is_neither_advised_nor_begun_until_its_shards_fit() {
    let mut cluster = cluster_with_a_small_target();
    let advice = |cluster: &Cluster| {
        let status: Value = serde_json::from_str(&succeed(cluster, "-o json status")).expect("JSON");
        status["spread_advice"].as_str().map(str::to_owned)
    };
    poll("the warning", || succeed(&cluster, "status").contains(MISFIT).then_some(()));
    assert!(!succeed(&cluster, "status").contains("quorate member spread"));
    assert_eq!(advice(&cluster), None);
    let dry_run = run_cli(&cluster, &["member", "spread", "--dry-run"]);
    assert!(dry_run.code == Some(0) && dry_run.err.contains(MISFIT), "{dry_run:?}");
    assert!(succeed(&cluster, "-o json member spread --dry-run").contains(MISFIT));
    fails(&cluster, &["member", "spread", "--wait"], 1, MISFIT);
    wait_for_counts(&cluster, "holds", [1, 3, 3, 4, 4, 5]);

    cluster.stop(6);
    poll("the other cause", || {
        succeed(&cluster, "status").contains("do not spread them yet: node 6 is not responding").then_some(())
    });
    spawn_with_memory(&mut cluster, 6, "160m");
    poll("the advice", || advice(&cluster));
    assert!(succeed(&cluster, "member spread --wait").ends_with("6 of 6 shards are in place\n"));
}

#[test]
fn a_drain_ends_a_move_that_waits_for_room() {
    let cluster = cluster_with_a_small_target();
    let is_caught_up = || cluster.http(6, "GET /readyz?caught-up").is_some_and(|it| it.contains(" 200 "));
    succeed(&cluster, "-- MEMBER SPREAD");
    poll("the wait", || succeed(&cluster, "status").contains("does not fit on this node").then_some(()));
    assert!(!is_caught_up());
    let repeated = run_cli(&cluster, &["member", "spread"]);
    assert!(repeated.code == Some(0) && repeated.err.contains("not fit on node 6"), "{repeated:?}");

    succeed(&cluster, "member drain 6 --wait");
    wait_for_counts(&cluster, "holds", [0, 4, 4, 4, 4, 4]);
    poll("the startup probe", || is_caught_up().then_some(()));
    assert_eq!(cluster.read_when_served(6, "DBSIZE"), (48 * 16).to_string());
    succeed(&cluster, "member cancel 6");
    let choice = run_cli(&cluster, &["member", "lead", "6", "--shard", "3"]);
    assert!(choice.err.contains("not fit on node 6"), "{choice:?}");
}

#[test]
fn a_member_that_has_not_started_is_not_in_place_and_is_named_as_the_cause() {
    let mut cluster = Cluster::start(3);
    let id = cluster.plan_node();
    succeed(&cluster, &format!("member add {id} {}", cluster.peer_address(id)));
    poll("the learner", || {
        let shards: Value = serde_json::from_str(&succeed(&cluster, "-o json SHARDS")).expect("JSON");
        (shards[0]["learners"][0] == id).then_some(())
    });
    let plan: Value =
        serde_json::from_str(&succeed(&cluster, "-o json member spread --dry-run")).expect("JSON");
    assert_eq!(plan["moves"][0]["to"][0], id, "{plan}");

    let mut waiting = Running::start(quorate_command(&cluster, 1, &["member", "spread", "--wait"]));
    let mut notes = BufReader::new(waiting.child.stderr.take().expect("the output is piped")).lines();
    assert!(notes.any(|note| note.expect("text").contains("node 4 has not started, so moves to it wait")));
    waiting.read_until("0 of 1 shards are in place");
    cluster.spawn(id);
    waiting.read_until("1 of 1 shards are in place");
}
