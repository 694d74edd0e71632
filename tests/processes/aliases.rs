//! Tests the values behind the names of the first release. `interface` tests their shapes.

use std::process::Command;
use std::time::Duration;

use quorate_client::{Client, Fetch, Publish};
use quorate_harness::metrics::metric;
use quorate_harness::{Cluster, binary, cli, poll, run};
use serde_json::{Value, json};

fn sharded_node() -> Cluster {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 4;
    cluster.spawn_all();
    cluster
}

/// Runs `quorate`, which speaks the binary protocol, and returns its output.
fn output(cluster: &Cluster, args: &[&str]) -> Value {
    let server = cluster.address(1).to_string();
    let output = run(Command::new(cli()).args(["--server", &server, "--output", "json"]).args(args), "");
    serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{args:?}: {output:?}"))
}

#[test]
fn groups_and_partitions_are_the_shards() {
    let cluster = sharded_node();
    for args in [&["STATUS"][..]] {
        let output = output(&cluster, args);
        assert_eq!(output["groups"].as_array().map(Vec::len), Some(4), "{output}");
        for at in 0..4 {
            for (name, value) in output["groups"][at].as_object().expect("a row") {
                let name = if name == "group" { "shard" } else { name };
                assert_eq!(*value, output["shards"][at][name], "{name} in {output}");
            }
        }
    }
    let zeros = json!({ "absorbed": 0, "flushed": 0, "lost": 0, "dirty": 0 });
    assert_eq!(output(&cluster, &["STATUS"])["writeback"], zeros);
    let partitions = output(&cluster, &["PARTITIONS"]);
    (0..4).for_each(|at| assert_eq!(partitions[at]["partition"], at, "{partitions}"));
    let info = output(&cluster, &["CACHEINFO", "k"]);
    assert!(info["shard"] != 0 && info["partition"] == info["shard"] && info["owned"] == 0, "{info}");
    poll("four led groups", || (metric(&cluster, 1, "quorate_leader_groups") == 4).then_some(()));
}

#[test]
fn qinfo_has_the_counts_of_the_default_group() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    client.ask("GROUPADD jobs audit");
    for line in ["PUB jobs m"; 5].into_iter().chain(["PUB jobs m DELAY 3600000"]) {
        client.ask(line);
    }
    client.ask_all("FETCH jobs COUNT 2 LEASE 3600000");
    let counts = || {
        let info = output(&cluster, &["QINFO", "jobs"]);
        json!(["ready", "delayed", "unacknowledged", "leaving"].map(|name| &info[name]))
    };
    assert_eq!(counts(), json!([3, 1, 2, 0]));
    assert_eq!(client.ask("GROUPDEL jobs default"), "1");
    assert_eq!(counts(), json!([0, 0, 0, 0]));
    assert_eq!(client.ask("QINFO nothing"), "(nil)");
}

#[test]
fn help_shows_no_alias() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let text = ["HELP", "HELP PARTITIONS", "COMMAND DOCS"].map(|line| client.ask_all(line)).concat();
    assert!(text.contains("SHARDS") && !text.contains("PARTITIONS") && !text.contains("WRITEBACK"));
    let help = run(Command::new(binary()).args(["check", "--help"]), "").out;
    assert!(help.contains("--shard") && !help.contains("group"), "{help}");
}

/// The first release took a plain `Duration`. A generic parameter would accept both forms, but then
/// the compiler could not infer the type of `into()` in programs for later releases.
#[tokio::test]
async fn the_delay_of_nack_has_a_concrete_type() {
    let cluster = Cluster::start(1);
    let client = Client::connect([cluster.address(1).to_string()]).await.expect("the node serves clients");
    client.publish("jobs", "m", Publish::default()).await.expect("a message id");
    let messages = client.fetch("jobs", Fetch::default()).await.expect("a reply");
    assert_eq!(client.nack(&messages[0], Duration::from_secs(1).into()).await, Ok(true));
}
