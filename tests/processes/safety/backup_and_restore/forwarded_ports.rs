//! Tests the command line with nodes whose advertised addresses lead elsewhere, as they do behind
//! forwarded ports.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::process::Command;

use quorate_harness::releases::{copy_directory, status_field};
use quorate_harness::users::{PASSWORD, add_user};
use quorate_harness::{Cluster, RunOutput, Scratch, binary, cli, poll, quorate, run};

use super::{restore_node, save};

fn start_advertising(cluster: &mut Cluster, id: usize, address: SocketAddr) {
    let mut command = cluster.command(id);
    command.args(["--advertise", &address.to_string()]);
    cluster.spawn_with(id, command);
    cluster.wait_ready(id);
}

/// Starts the only node of `twin` with the cluster id, node id and secret of `original`.
fn start_twin(twin: &mut Cluster, original: &Cluster) {
    let (own, other) = (twin.founders(), original.founders());
    let mut command = Command::new(binary());
    command
        .args(twin.command(1).get_args().map(|word| if *word == *own { OsStr::new(&other) } else { word }));
    if let Some(secret) = &original.secret {
        twin.secret.as_mut().expect("both have a secret").replace(&[secret.secret()]);
    }
    twin.spawn_with(1, command);
    twin.wait_ready(1);
    assert_eq!(twin.root(1).ask("SET whose other"), "+OK");
}

fn add_second_node(cluster: &mut Cluster) {
    let id = cluster.plan_node();
    cluster.spawn(id);
    cluster.wait_ready(id);
    for asked in [1, 2] {
        poll("two members with replicas", || {
            let members = cluster.root(asked).ask_all("MEMBERS");
            let has_address = members.contains(&cluster.address(2).to_string());
            (has_address && members.matches("holds: 1").count() == 2).then_some(())
        });
    }
}

#[track_caller]
fn assert_backup_is_own(cluster: &Cluster, node: usize) {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    assert_eq!(cluster.client(node).ask("SET whose own"), "+OK");
    let output = save(cluster, node, &file);
    assert_eq!(output.code, Some(0), "{output:?}");
    let restored = Cluster::plan(1);
    restore_node(&file, &restored, 1);
    assert_eq!(restored.spawned().client(1).ask("GET whose"), "own");
}

#[track_caller]
fn assert_silent_nodes(status: &RunOutput, expected: &[&str]) {
    assert_eq!(status.code, Some(0), "{status:?}");
    let silent = status.out.lines().filter(|row| row.ends_with("no answer"));
    assert_eq!(silent.map(|row| &row[..1]).collect::<Vec<_>>(), expected, "{status:?}");
}

#[test]
fn a_node_is_used_through_the_given_address() {
    let (mut cluster, mut twin) = (Cluster::plan(1), Cluster::plan(1));
    start_advertising(&mut cluster, 1, twin.address(1));
    assert_backup_is_own(&cluster, 1);
    assert_silent_nodes(&quorate(&cluster, 1, &["status"]), &[]);

    // A copy of the data directory has all the ids of the original.
    cluster.stop(1);
    copy_directory(&cluster.data_dir(1), &twin.data_dir(1));
    start_advertising(&mut cluster, 1, twin.address(1));
    start_twin(&mut twin, &cluster);
    assert_backup_is_own(&cluster, 1);
}

#[test]
fn another_cluster_with_the_same_ids_is_not_taken_for_a_member() {
    let (mut cluster, mut twin, scratch) = (Cluster::plan(1), Cluster::plan(1), Scratch::new());
    start_advertising(&mut cluster, 1, twin.address(1));
    start_twin(&mut twin, &cluster);
    assert_eq!(status_field(&cluster, 1, "cluster"), status_field(&twin, 1, "cluster"));
    assert_backup_is_own(&cluster, 1);
    add_second_node(&mut cluster);
    let status = quorate(&cluster, 2, &["status"]);
    assert_silent_nodes(&status, &["1"]);
    assert!(status.err.contains("a node of another cluster answers there"), "{status:?}");
    let both = format!("{},{}", cluster.address(2), cluster.address(1));
    assert_silent_nodes(&run(Command::new(cli()).args(["--server", &both, "status"]), ""), &[]);

    // A drained node has no replica, so only the other cluster could provide a snapshot.
    assert_eq!(quorate(&cluster, 2, &["member", "drain", "2", "--wait"]).code, Some(0));
    let file = scratch.path().join("backup");
    let output = save(&cluster, 2, &file);
    assert!(
        output.code == Some(69) && output.err.contains("another cluster") && !file.exists(),
        "{output:?}"
    );

    // A node that cannot serve makes a client try the next address.
    cluster.kill(1);
    poll("the end of the session", || (status_field(&cluster, 2, "session") != "open").then_some(()));
    let output = quorate(&cluster, 2, &["member", "add", "7", &Cluster::plan(1).peer_address(1).to_string()]);
    assert_eq!(output.code, Some(69), "{output:?}");
}

#[test]
fn without_info_the_own_address_of_the_first_node_decides() {
    let (mut cluster, mut twin) = (Cluster::plan_secured(1), Cluster::plan_secured(1));
    start_advertising(&mut cluster, 1, twin.address(1));
    start_twin(&mut twin, &cluster);
    for each in [&cluster, &twin] {
        add_user(each, "viewer", "~* &* +@all -info");
    }
    add_second_node(&mut cluster);
    let status = |cluster: &Cluster| {
        let url = format!("quorate://viewer:{PASSWORD}@localhost:{}", cluster.port(1));
        run(Command::new(cli()).args(["--url", &url, "status"]), "")
    };
    let output = status(&cluster);
    assert_silent_nodes(&output, &["2"]);
    assert!(output.err.contains("may belong to another cluster"), "{output:?}");

    cluster.stop(1);
    cluster.spawn(1);
    poll("both nodes in the status", || {
        let output = status(&cluster);
        (output.code == Some(0) && !output.out.contains("no answer")).then_some(())
    });
}

#[test]
fn check_shows_from_which_data_directories_a_backup_is() {
    let (cluster, scratch) = (Cluster::start(1), Scratch::new());
    let file = scratch.path().join("backup");
    assert_eq!(save(&cluster, 1, &file).code, Some(0));
    let output = run(Command::new(binary()).arg("check").arg(&file), "");
    let id =
        output.out.lines().find_map(|line| line.strip_prefix("directory ids ")).expect("a line with ids");
    let info = quorate(&cluster, 1, &["INFO", "server"]).out;
    assert!(info.lines().any(|line| line == format!("quorate_directory_ids:{id}")), "{id} in {info}");
}
