//! Tests that nodes without their data do not found a cluster a second time, and that a single node
//! can move before others join it.

use std::fs;
use std::process::Command;

use quorate_harness::{Cluster, binary, free_ports, poll, run};

/// Starts three nodes that have a key, and that know each other's data directories.
fn cluster_with_data(flags: &[&'static str]) -> Cluster {
    let mut cluster = Cluster::plan(3);
    cluster.flags = flags.to_vec();
    cluster.spawn_all();
    assert_eq!(cluster.client(3).ask("SET k v"), "+OK");
    cluster
}

/// Restarts nodes 1 and 2 with their usual flags, but without their data directories.
fn lose_two_directories(cluster: &mut Cluster) {
    for id in [1, 2] {
        cluster.kill(id);
        fs::rename(cluster.data_dir(id), cluster.data_dir(id).with_extension("old")).expect("a rename");
    }
    for id in [1, 2] {
        cluster.spawn(id);
    }
}

fn wait_for_refusal(cluster: &Cluster, id: usize) {
    let refusal = format!("-CLUSTERDOWN node {id} is known with another data directory");
    poll("the refusal", || cluster.client(id).ask("GET k").starts_with(&refusal).then_some(()));
    poll("the file with the refusal", || cluster.data_dir(id).join("REFUSED").exists().then_some(()));
    assert!(cluster.client(id).ask_all("STATUS").contains("session: none"));
}

#[test]
fn two_nodes_without_their_directories_serve_nothing_also_after_the_third_has_gone() {
    let mut cluster = cluster_with_data(&[]);
    lose_two_directories(&mut cluster);
    for id in [1, 2] {
        assert!(cluster.client(id).ask("LOCK db").starts_with("-CLUSTERDOWN"));
        wait_for_refusal(&cluster, id);
    }
    cluster.kill(3);
    cluster.kill(1);
    cluster.spawn(1);
    wait_for_refusal(&cluster, 1);

    cluster.kill(2);
    fs::remove_dir_all(cluster.data_dir(2)).expect("the directory can be removed");
    fs::rename(cluster.data_dir(2).with_extension("old"), cluster.data_dir(2)).expect("a rename");
    cluster.spawn(2);
    cluster.spawn(3);
    cluster.wait_ready(2);
    assert_eq!(cluster.client(2).ask("GET k"), "v");
}

#[test]
fn a_cluster_that_a_majority_has_founded_again_ends_when_a_former_member_returns() {
    let mut cluster = cluster_with_data(&["--initial-quorum", "majority"]);
    cluster.stop(3);
    lose_two_directories(&mut cluster);
    cluster.wait_ready(1);
    assert!(cluster.logs().contains("the founders 3 do not answer"));
    cluster.spawn(3);
    wait_for_refusal(&cluster, 1);
    wait_for_refusal(&cluster, 2);
    assert!(!cluster.data_dir(3).join("REFUSED").exists());
}

#[test]
fn new_directories_wait_for_every_founder() {
    let mut cluster = cluster_with_data(&[]);
    cluster.stop(3);
    lose_two_directories(&mut cluster);
    for id in [1, 2] {
        poll("the warning", || cluster.log(id).contains("waits for the founders 3").then_some(()));
    }
    assert!(cluster.client(1).ask("GET k").starts_with("-CLUSTERDOWN"));
    cluster.spawn(3);
    wait_for_refusal(&cluster, 1);
}

#[test]
fn a_cluster_that_has_formed_starts_again_without_a_founder() {
    let mut cluster = cluster_with_data(&[]);
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=2).for_each(|id| cluster.spawn(id));
    assert_eq!(cluster.read_when_served(1, "GET k"), "v");
}

#[test]
fn new_directories_wait_for_a_founder_whose_cluster_has_another_id() {
    let mut cluster = cluster_with_data(&["--shards", "2"]);
    cluster.flags = vec!["--initial-quorum", "majority"];
    lose_two_directories(&mut cluster);
    poll("the warning", || cluster.log(1).contains("founder 3 belongs to another cluster").then_some(()));
    // Each reply takes 600 ms, so the last ones come after the time limit for absent founders.
    for _ in 0..7 {
        assert!(cluster.client(1).ask("GET k").starts_with("-CLUSTERDOWN"));
    }
    assert!(!cluster.logs().contains("do not answer"));
}

/// The command that starts node 1 as a single node, with this peer port.
fn single_node(cluster: &Cluster, peer_port: u16) -> Command {
    let mut command = Command::new(binary());
    command.arg("--data-dir").arg(cluster.data_dir(1));
    let ports = [cluster.port(1), peer_port, cluster.admin_port(1)];
    for (flag, port) in ["--listen", "--peer-listen", "--admin-listen"].into_iter().zip(ports) {
        command.args([flag, &format!("127.0.0.1:{port}")]);
    }
    command
}

/// Starts node 1 with a peer port that it will not have again, stores a key, and stops the node.
fn found_elsewhere(cluster: &mut Cluster) -> u16 {
    let [old_port] = free_ports();
    cluster.spawn_with(1, single_node(cluster, old_port));
    cluster.wait_ready(1);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    cluster.stop(1);
    old_port
}

#[test]
fn a_single_node_moves_and_another_one_joins_it() {
    let mut cluster = Cluster::plan(1);
    let old_port = found_elsewhere(&mut cluster);
    cluster.spawn_with(1, single_node(&cluster, cluster.peer_port(1)));
    cluster.wait_ready(1);
    let second = cluster.plan_node();
    cluster.spawn(second);
    cluster.wait_ready(second);
    poll("a vote", || cluster.client(second).ask_all("STATUS").contains("role: follower").then_some(()));
    assert!(cluster.client(second).ask_all("MEMBERS").contains(&cluster.peer_address(1).to_string()));
    assert_eq!(cluster.client(second).ask("APPEND k w"), "2");

    cluster.stop(1);
    let [other_port] = free_ports();
    for port in [other_port, old_port] {
        let refused = run(&mut single_node(&cluster, port), "");
        let known = format!("the other members know node 1 at {}", cluster.peer_address(1));
        assert!(refused.code == Some(1) && refused.err.contains(&known), "{refused:?}");
    }
    cluster.spawn_with(1, single_node(&cluster, cluster.peer_port(1)));
    cluster.wait_ready(1);
    assert_eq!(cluster.client(1).ask("GET k"), "vw");
}

#[test]
fn an_open_single_node_that_others_have_joined_founds_no_second_cluster() {
    let mut cluster = Cluster::start(1);
    cluster.kill(1);
    cluster.wipe_founder(1);
    cluster.spawn_all();
    let second = cluster.plan_node();
    cluster.spawn(second);
    cluster.wait_ready(second);
    [1, second].into_iter().for_each(|id| cluster.kill(id));
    cluster.wipe_founder(1);
    let refused = run(cluster.command(1).arg("--end-with-stdin"), "");
    assert!(refused.code == Some(1) && refused.err.contains("--create-cluster"), "{refused:?}");
    assert_eq!(run(cluster.command(1).arg("--create-cluster"), "").code, Some(0));
    cluster.spawn(1);
    cluster.wait_ready(1);
}

#[test]
fn a_node_that_cannot_reach_the_leader_gets_no_vote() {
    let mut cluster = Cluster::plan(1);
    let old_port = found_elsewhere(&mut cluster);
    let mut command = single_node(&cluster, cluster.peer_port(1));
    command.args(["--initial-cluster", &format!("1=127.0.0.1:{old_port}")]);
    cluster.spawn_with(1, command);
    cluster.wait_ready(1);
    let second = cluster.plan_node();
    cluster.spawn(second);
    poll("a replica", || cluster.log(second).contains("now holds a replica").then_some(()));
    assert!(cluster.client(second).ask("GET k").starts_with("-CLUSTERDOWN"));
    assert!(cluster.log(second).contains(&format!("cannot connect to node 1 at 127.0.0.1:{old_port}")));
    assert_eq!(cluster.client(1).ask("APPEND k w"), "2");
}
