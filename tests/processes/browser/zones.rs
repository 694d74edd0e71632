//! Follows docs/operating/zones.md with real nodes.

use std::process::Command;

use quorate_harness::browser::Browser;
use quorate_harness::{Cluster, Scratch, binary, poll, quorate, run};
use serde_json::{Value, json};

use quorate_checked_load::Load;

const SAFE: &str = "the loss of a zone stops no shard";

fn spawn_in(cluster: &mut Cluster, id: usize, zone: &str) {
    let mut command = cluster.command(id);
    command.env("QUORATE_ZONE", zone);
    cluster.spawn_with(id, command);
}

fn succeed(cluster: &Cluster, line: &str) -> String {
    let output = quorate(cluster, 1, &Vec::from_iter(line.split(' ')));
    assert_eq!(output.code, Some(0), "{line}: {output:?}");
    output.out
}

fn wait_for_status(cluster: &Cluster, text: &str) {
    poll(text, || quorate(cluster, 1, &["status"]).out.contains(text).then_some(()));
}

fn wait_for_page(cluster: &Cluster, id: usize, path: &str, text: &str) {
    poll(text, || cluster.http(id, &format!("GET {path}")).filter(|page| page.contains(text)));
}

fn status(cluster: &Cluster) -> Value {
    serde_json::from_str(&succeed(cluster, "-o json status")).expect("JSON")
}

#[test]
fn a_cluster_gets_zones_under_load_and_survives_the_loss_of_one() {
    let mut cluster = Cluster::start_sharded(6);
    assert!(!succeed(&cluster, "status").contains("zone"));
    let mut load = Load::start(&cluster, "", |connector| connector);
    for (id, zone) in (1..).zip(["a", "A", "b", "b", "c", "c"]) {
        poll("can-stop", || (quorate(&cluster, id, &["can-stop"]).code == Some(0)).then_some(()));
        assert_eq!(cluster.stop(id), Some(0));
        spawn_in(&mut cluster, id, zone);
        wait_for_page(&cluster, id, "/readyz?caught-up", "HTTP/1.1 200");
        load.wait_for_progress();
    }
    wait_for_status(&cluster, SAFE);
    wait_for_page(&cluster, 2, "/metrics", "quorate_zone_info{zone=\"a\"} 1");
    wait_for_page(&cluster, 2, "/metrics", "\nquorate_zone_loss_risk 0");
    load.finish();
    [3, 4].into_iter().for_each(|id| cluster.kill(id));
    let mut client = cluster.client(1);
    for n in 0..100 {
        poll("a write", || (client.ask(&format!("SET k{n} v")) == "+OK").then_some(()));
    }
    wait_for_status(&cluster, "may stop a shard: shard 0 would have no majority without zone a: node 3");
    wait_for_page(&cluster, 2, "/metrics", "\nquorate_zone_loss_risk 1");
}

#[test]
fn an_operator_chooses_leaders_and_a_restore_forgets_zones_and_choices() {
    let mut cluster = Cluster::plan(3);
    (1..).zip(["east", "west", "north"]).for_each(|(id, zone)| spawn_in(&mut cluster, id, zone));
    wait_for_status(&cluster, SAFE);
    for (choice, leader) in [("2", 2), ("--auto", 1), ("--zone North", 3), ("2 --shard 0", 2)] {
        let shown = succeed(&cluster, &format!("member lead {choice} --wait"));
        assert!(shown.ends_with("1 of 1 leaders are in place\n"), "{shown}");
        poll("the leader", || (cluster.leader(1) == leader).then_some(()));
    }
    wait_for_status(&cluster, "zone north is chosen for the leaders\nnode 2 is chosen to lead shard 0\n");
    let fields = |status: Value| {
        json!([status["nodes"][0]["zone"], status["leader_zone"], status["shards"][0]["chosen_leader"]])
    };
    assert_eq!(fields(status(&cluster)), json!(["east", "north", 2]));
    for (wrong, code) in
        [("", 2), ("1 --auto", 2), ("--zone east --shard 0", 2), ("4", 1), ("--zone south", 1)]
    {
        let words = Vec::from_iter(["member", "lead"].into_iter().chain(wrong.split_whitespace()));
        assert_eq!(quorate(&cluster, 1, &words).code, Some(code), "{wrong}");
    }
    assert!(cluster.client(1).ask("MEMBER LEAD ZONE east SHARD 0").starts_with("-ERR"));
    if let Some(browser) = Browser::find() {
        browser.check("zones", &json!({ "nodes": [{ "admin": cluster.admin_port(1) }] }));
    }

    let (scratch, mut restored) = (Scratch::new(), Cluster::plan(1));
    let file = scratch.path().join("backup");
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    assert_eq!(quorate(&cluster, 1, &["snapshot", "save", &file.to_string_lossy()]).code, Some(0));
    let mut restore = Command::new(binary());
    restore.arg("restore").arg(file).arg("--data-dir").arg(restored.data_dir(1));
    let output = run(restore.args(["--node-id", "1", "--initial-cluster", &restored.founders()]), "");
    assert_eq!(output.code, Some(0), "{output:?}");
    spawn_in(&mut restored, 1, "south");
    wait_for_status(&restored, "no majority without zone south");
    assert_eq!(fields(status(&restored)), json!(["south", null, null]));
    assert_eq!(restored.client(1).ask("GET k"), "v");
}
