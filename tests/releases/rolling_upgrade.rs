//! Tests upgrades with real processes of this release and of the previous one, as
//! docs/operating/upgrades.md describes them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use quorate_checked_load::Load;
use quorate_harness::releases::{
    FLOOR, LEVEL_8_COMMIT, NEWEST, file_hashes, levels, outgrow_kept_log, programs, restore_recorded,
    status_field, wait_for_level,
};
use quorate_harness::secret::SecretFile;
use quorate_harness::{Cluster, Scratch, binary, is_unavailable, poll, quorate, run};
use rustix::process::Signal;

const PASSWORD: &str = "the-password-of-the-application";

/// The server of the previous release, whose level is the floor.
fn old_server() -> &'static Path {
    static SERVER: OnceLock<PathBuf> = OnceLock::new();
    SERVER.get_or_init(|| programs(LEVEL_8_COMMIT).join("quorate-server"))
}

fn start_old(shards: u16) -> Cluster {
    let mut cluster = Cluster::plan(3);
    cluster.shards = shards;
    (1..=3).for_each(|node| cluster.set_program(node, old_server()));
    cluster.spawn_all();
    (1..=3).for_each(|node| wait_for_level(&cluster, node, FLOOR));
    cluster
}

fn stop_safely(cluster: &mut Cluster, node: usize) {
    poll("can-stop", || (quorate(cluster, node, &["can-stop"]).code == Some(0)).then_some(()));
    assert_eq!(cluster.stop(node), Some(0));
}

fn start(cluster: &mut Cluster, node: usize, program: &Path, flags: &[&str]) {
    cluster.set_program(node, program);
    let mut command = cluster.command(node);
    command.args(flags);
    cluster.spawn_with(node, command);
    cluster.wait_ready(node);
}

fn upgrade(cluster: &mut Cluster, node: usize) {
    stop_safely(cluster, node);
    start(cluster, node, binary(), &[]);
}

/// The index of the newest snapshot of each shard on a node.
fn snapshot_indexes(cluster: &Cluster, node: usize) -> Vec<u64> {
    let status = cluster.client(node).ask_all("STATUS");
    let indexes = status.lines().filter_map(|line| line.trim().strip_prefix("snapshot: ")?.parse().ok());
    indexes.take(cluster.shards.into()).collect()
}

/// Stops node 3 until the others have dropped the log that it needs. Then starts it with this
/// program, and waits until it has installed a snapshot of each shard.
fn return_by_snapshot(cluster: &mut Cluster, load: &mut Load, program: &Path) {
    stop_safely(cluster, 3);
    load.wait_for_progress();
    let log_bytes =
        |cluster: &Cluster, node| quorate_harness::metrics::metric(cluster, node, "quorate_log_bytes");
    for node in [1, 2] {
        outgrow_kept_log(cluster, node);
        // A leader keeps the entries for a follower that it has heard of lately.
        poll("the compaction of the log", || {
            let before = log_bytes(cluster, node);
            let is_written = cluster.client(node).ask("SNAPSHOT") == "+OK";
            (is_written && log_bytes(cluster, node) < before).then_some(())
        });
    }
    let sent = [1, 2].map(|node| snapshot_indexes(cluster, node));
    start(cluster, 3, program, &[]);
    // Under the load, a sender or node 3 can write a newer snapshot before the next look.
    poll(&format!("the snapshots on node 3, from {sent:?} on"), || {
        let installed = snapshot_indexes(cluster, 3);
        let is_sent = |(shard, index): (usize, &u64)| sent.iter().any(|indexes| indexes[shard] <= *index);
        installed.iter().enumerate().all(is_sent).then_some(())
    });
    load.wait_for_progress();
}

#[test]
fn commands_on_all_keys_work_between_both_releases() {
    // Several shards have leaders of both releases.
    let mut cluster = start_old(4);
    upgrade(&mut cluster, 3);
    for node in [3, 1] {
        let mut client = cluster.resp_client(node);
        let mut ask = |line: &str| {
            let is_final = |text: &str| !is_unavailable(text) && !text.starts_with("-INDOUBT");
            let reply =
                poll(line, || Some(client.ask(line.split(' '))).filter(|reply| is_final(&reply.text())));
            assert!(!reply.text().starts_with('-'), "{line}: {}", reply.text());
            reply
        };
        ask("MSET a 1 b 2 c 3 d 4");
        assert_eq!(ask("KEYS *").elements().len(), 4);
        assert_eq!(ask("SCAN 0 TYPE string").elements()[1], ask("SCAN 0").elements()[1]);
        ask("FLUSHALL");
        assert_eq!(ask("DBSIZE").text(), "0");
    }
}

fn upgrade_under_load(shards: u16) {
    let mut cluster = start_old(shards);
    let mut load = Load::start_with_all_commands(&cluster, "", |plain| plain);
    load.wait_for_progress();
    return_by_snapshot(&mut cluster, &mut load, binary());

    // The way back.
    stop_safely(&mut cluster, 3);
    start(&mut cluster, 3, binary(), &["--max-feature-level", &FLOOR.to_string()]);
    let status = quorate(&cluster, 1, &["status"]).out;
    let expected = format!("feature level {FLOOR} (node 1: {FLOOR}, node 2: {FLOOR}, node 3: {FLOOR})\n");
    // A line about the catch-up of node 3 may follow.
    assert!(status.contains(&expected), "{status}");
    stop_safely(&mut cluster, 3);
    start(&mut cluster, 3, old_server(), &[]);

    for node in [1, 2] {
        load.wait_for_progress();
        upgrade(&mut cluster, node);
    }
    return_by_snapshot(&mut cluster, &mut load, old_server());
    (1..=3).for_each(|node| assert_eq!(levels(&cluster, node), [FLOOR].into(), "node {node}"));

    upgrade(&mut cluster, 3);
    (1..=3).for_each(|node| wait_for_level(&cluster, node, NEWEST));
    load.finish();
    poll("equal digests", || {
        let digests = |node| {
            let status = cluster.client(node).ask_all("STATUS");
            status.lines().filter(|line| line.contains("digest: ")).collect::<String>()
        };
        ((1..=3).map(digests).collect::<BTreeSet<_>>().len() == 1).then_some(())
    });
    let logs = cluster.logs();
    assert!(
        !logs.contains("differ after") && !logs.contains("cannot load a snapshot") && !logs.contains("ERROR"),
        "{logs}"
    );
}

#[test]
fn a_cluster_with_one_shard_is_upgraded_under_load() {
    upgrade_under_load(1);
}

#[test]
fn a_cluster_with_four_shards_is_upgraded_under_load() {
    upgrade_under_load(4);
}

/// Restarts one node after the other with the present settings of the cluster.
fn restart_all(cluster: &mut Cluster, load: &mut Load, can_stop: &[&str]) {
    for node in 1..=3 {
        poll("can-stop", || (quorate(cluster, node, can_stop).code == Some(0)).then_some(()));
        assert_eq!(cluster.stop(node), Some(0));
        load.wait_for_progress();
        start(cluster, node, binary(), &[]);
        load.wait_for_progress();
    }
}

#[test]
fn a_secured_cluster_is_upgraded_under_load() {
    let mut cluster = Cluster::plan(3);
    (cluster.shards, cluster.secret) = (4, Some(SecretFile::generate_for(quorate_security::Algorithm::P256)));
    (1..=3).for_each(|node| cluster.set_program(node, old_server()));
    cluster.spawn_all();
    let add_user = format!("ACL SETUSER app on >{PASSWORD} ~app:* +@all");
    poll("the user", || (cluster.root(1).ask(&add_user) == "+OK").then_some(()));

    let (ca, secret) = (cluster.secret_file().ca_path(), cluster.secret_file().path());
    let mut load =
        Load::start_with_all_commands(&cluster, "app:", |plain| plain.ca_file(&ca).login("app", PASSWORD));
    load.wait_for_progress();
    restart_all(&mut cluster, &mut load, &["--secret-file", secret.to_str().expect("text"), "can-stop"]);
    (1..=3).for_each(|node| wait_for_level(&cluster, node, NEWEST));
    load.finish();
    let logs = cluster.logs();
    assert!(!logs.contains("differ after") && !logs.contains("ERROR"), "{logs}");
}

/// The old program must read the logs and snapshots that new leaders have written at its level.
#[test]
fn a_whole_cluster_tries_this_release_and_returns_under_load() {
    let mut cluster = start_old(4);
    let mut load = Load::start_with_all_commands(&cluster, "", |plain| plain);
    let limit = ["--max-feature-level", &FLOOR.to_string()];
    for (program, flags) in [(binary(), &limit[..]), (old_server(), &[][..])] {
        for node in 1..=3 {
            poll("a snapshot", || (cluster.client(node).ask("SNAPSHOT") == "+OK").then_some(()));
            load.wait_for_progress();
            stop_safely(&mut cluster, node);
            start(&mut cluster, node, program, flags);
        }
    }
    load.finish();
    let logs = cluster.logs();
    assert!(!logs.contains("differ after") && !logs.contains("ERROR"), "{logs}");
}

fn write(cluster: &Cluster, node: usize, command: &str) {
    poll(command, || (cluster.client(node).ask(command) == "+OK").then_some(()));
}

/// Upgrades the last old node while `absent` keeps node 3 away. Node 3 has reported its level.
fn rise_without_node_3(absent: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = start_old(4);
    write(&cluster, 1, "SET before 1");
    upgrade(&mut cluster, 3);
    upgrade(&mut cluster, 2);
    stop_safely(&mut cluster, 1);
    absent(&mut cluster);
    start(&mut cluster, 1, binary(), &[]);
    (1..=2).for_each(|node| wait_for_level(&cluster, node, NEWEST));
    write(&cluster, 1, "SET after 2");
    cluster
}

fn assert_node_3_returns(cluster: &mut Cluster) {
    wait_for_level(cluster, 3, NEWEST);
    cluster.wait_ready(3);
    stop_safely(cluster, 1);
    write(cluster, 3, "SET last 3");
    assert_eq!(["GET before", "GET after"].map(|line| cluster.read_when_served(3, line)), ["1", "2"]);
}

#[test]
fn a_node_that_was_cut_off_during_the_rise_returns() {
    let mut cluster = rise_without_node_3(|cluster| cluster.signal(3, Signal::STOP));
    cluster.signal(3, Signal::CONT);
    assert_node_3_returns(&mut cluster);
}

#[test]
fn the_old_release_is_refused_exactly_if_the_level_has_risen() {
    let sentence = format!("the cluster has feature level {NEWEST}, but the release on node");
    let mut cluster = rise_without_node_3(|cluster| cluster.kill(3));

    // The directory of node 3 does not know of the rise, so the other nodes must refuse it.
    cluster.set_program(3, old_server());
    cluster.spawn(3);
    let refusal = format!("{sentence} 3 supports only level {FLOOR}; start node 3 with a newer release");
    poll("both refusals", || (cluster.log(3).matches(&refusal).count() >= 2).then_some(()));
    assert_eq!(
        [status_field(&cluster, 3, "level"), status_field(&cluster, 3, "commit")],
        [&FLOOR.to_string(), "0"]
    );
    assert_eq!(cluster.stop(3), Some(0));
    start(&mut cluster, 3, binary(), &[]);

    let joining = cluster.plan_node();
    cluster.set_program(joining, old_server());
    let output = run(&mut cluster.command(joining), "");
    assert!(output.code == Some(1) && output.err.contains(&sentence), "{output:?}");
    assert!(!cluster.data_dir(joining).exists() && !cluster.client(1).ask_all("MEMBERS").contains("node: 4"));

    let scratch = Scratch::new();
    let (backup, restored) = (scratch.path().join("backup"), scratch.path().join("restored"));
    assert_eq!(quorate(&cluster, 1, &["snapshot", "save", backup.to_str().expect("text")]).code, Some(0));
    let output = restore_recorded(old_server(), &backup, &restored);
    assert!(
        output.code == Some(1) && output.err.contains("a newer release") && !restored.exists(),
        "{output:?}"
    );

    assert_node_3_returns(&mut cluster);
    cluster.kill(3);
    cluster.set_program(3, old_server());
    let before = file_hashes(&cluster.data_dir(3));
    let output = run(cluster.command(3).arg("--end-with-stdin"), "");
    assert!(
        output.code == Some(1) && output.err.contains("hardstate was written by a newer release"),
        "{output:?}"
    );
    assert_eq!(file_hashes(&cluster.data_dir(3)), before);
}

#[test]
fn nodes_of_both_releases_found_and_join_one_cluster() {
    let mut cluster = Cluster::plan(3);
    cluster.set_program(2, old_server());
    // Without the old node, the new one has no majority. So it must not raise the level.
    let mut without_third = cluster.command(1);
    without_third.arg("--initial-quorum=majority");
    cluster.spawn_with(1, without_third);
    cluster.spawn(2);
    (1..=2).for_each(|node| cluster.wait_ready(node));
    write(&cluster, 2, "SET k v");
    assert_eq!(levels(&cluster, 1), [FLOOR].into());

    // The new node joins through the old one, and the old one through the new one.
    for (program, member) in [(binary(), 2), (old_server(), 1)] {
        let node = cluster.plan_node();
        let mut command = std::process::Command::new(program);
        command.args(["--node-id", &node.to_string(), "--join", &cluster.peer_address(member).to_string()]);
        command.args(["--listen", &cluster.address(node).to_string(), "--admin-listen", "127.0.0.1:0"]);
        command.args(["--peer-listen", &cluster.peer_address(node).to_string(), "--data-dir"]);
        command.arg(cluster.data_dir(node));
        cluster.spawn_with(node, command);
        cluster.wait_ready(node);
        assert_eq!(cluster.read_when_served(node, "GET k"), "v");
    }
}

/// Starts the previous release on all nodes, and lets these hold the cluster below the floor.
fn start_below_floor(holders: &[usize]) -> Cluster {
    let mut cluster = Cluster::plan(3);
    for node in 1..=3 {
        cluster.set_program(node, old_server());
        let mut command = cluster.command(node);
        if holders.contains(&node) {
            command.args(["--max-feature-level", &(FLOOR - 1).to_string()]);
        }
        cluster.spawn_with(node, command);
    }
    (1..=3).for_each(|node| wait_for_level(&cluster, node, FLOOR - 1));
    write(&cluster, 3, "SET before 1");
    cluster
}

#[test]
fn a_new_node_refuses_a_cluster_below_the_floor_and_can_go_back() {
    // With node 2, which holds nothing back, the new node would have a majority.
    let mut cluster = start_below_floor(&[1]);
    stop_safely(&mut cluster, 3);
    cluster.set_program(3, binary());
    let mut command = cluster.command(3);
    // The node must store this setting, so it writes its manifest.
    command.args(["--min-election-timeout", "2s"]);
    cluster.spawn_with(3, command);
    let way = format!("needs level {FLOOR}; stop all nodes, and then start the new release on the same data");
    for cause in ["node 1 runs with --max-feature-level", "node 2 runs the previous release"] {
        let names_way = |line: &str| line.contains(cause) && line.contains(&way);
        poll(cause, || cluster.log(3).lines().any(names_way).then_some(()));
    }
    write(&cluster, 1, "SET meanwhile 2");
    assert!(cluster.client(3).ask("READY").starts_with("-LOADING"));
    assert_eq!(cluster.stop(3), Some(0));

    start(&mut cluster, 3, old_server(), &[]);
    assert_eq!(["GET before", "GET meanwhile"].map(|line| cluster.read_when_served(3, line)), ["1", "2"]);
    (1..=3).for_each(|node| wait_for_level(&cluster, node, FLOOR - 1));
}

#[test]
fn a_cluster_below_the_floor_is_upgraded_by_a_stop_of_all_nodes() {
    let mut cluster = start_below_floor(&[1, 2, 3]);
    for node in 1..=3 {
        assert_eq!(cluster.stop(node), Some(0));
        cluster.set_program(node, binary());
    }
    cluster.spawn_all();
    (1..=3).for_each(|node| wait_for_level(&cluster, node, NEWEST));
    assert_eq!(cluster.read_when_served(1, "GET before"), "1");
}
