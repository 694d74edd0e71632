//! Tests that `quorate member --wait` and `quorate ready` succeed only for a node that serves.

use std::io::{BufRead as _, BufReader};

use quorate_harness::{Cluster, free_ports, poll, quorate_command, run};
use rustix::process::Signal;

use super::{Running, run_cli, stdout};

fn start_waiting(cluster: &Cluster, line: &str) -> Running {
    Running::start(quorate_command(cluster, 1, &Vec::from_iter(line.split(' ').chain(["--wait"]))))
}

fn add_line(cluster: &Cluster, id: usize) -> String {
    format!("member add {id} {}", cluster.peer_address(id))
}

/// Reads the notes up to one with `text`, and returns them. The program must still be waiting.
#[track_caller]
fn wait_for_note(waiting: &mut Running, text: &str) -> String {
    let mut notes = BufReader::new(waiting.child.stderr.as_mut().expect("the output is piped"));
    let mut seen = String::new();
    while !seen.contains(text) {
        assert!(notes.read_line(&mut seen).expect("text") > 0, "the program has ended: {seen}");
    }
    seen
}

/// Lets a node advertise an address at which nothing listens, as behind NAT.
fn spawn_out_of_reach(cluster: &mut Cluster, id: usize) {
    let [port] = free_ports();
    let mut command = cluster.command(id);
    command.args(["--advertise", &format!("127.0.0.1:{port}")]);
    cluster.spawn_with(id, command);
}

#[test]
fn a_node_that_has_lost_its_disk_is_not_added_until_it_was_removed() {
    let mut cluster = Cluster::start(3);
    cluster.kill(3);
    cluster.wipe(3);
    cluster.spawn(3);
    assert_eq!(cluster.wait_exit(3), Some(1));
    let add = add_line(&cluster, 3);
    let mut waiting = start_waiting(&cluster, &add);
    let notes = wait_for_note(&mut waiting, "node 3 is not responding");
    assert!(notes.contains("`quorate member remove 3`") && notes.contains("lost its data"), "{notes}");
    assert!(run_cli(&cluster, &Vec::from_iter(add.split(' '))).err.contains("node 3 is not responding"));

    let removed = run_cli(&cluster, &["member", "remove", "3", "--wait"]);
    let staying = format!("the nodes that stay: {},{}\n", cluster.address(1), cluster.address(2));
    assert!(removed.code == Some(0) && removed.err.contains(&staying), "{removed:?}");
    assert!(waiting.child.try_wait().expect("a child process").is_none());
    cluster.spawn(3);
    waiting.read_until("node 3 has all its replicas");
    cluster.kill(2);
    poll("a write without node 2", || (run_cli(&cluster, &["SET", "k", "w"]).code == Some(0)).then_some(()));
}

#[test]
fn a_node_out_of_reach_counts_while_the_others_hear_from_it() {
    let mut cluster = Cluster::start(3);
    let id = cluster.plan_node();
    spawn_out_of_reach(&mut cluster, id);
    let add = add_line(&cluster, id);
    for line in [&add, "member lead 4", "member spread"] {
        let (code, notes) = start_waiting(&cluster, line).end();
        assert!(code == Some(0) && !notes.contains("not responding"), "{line}: {notes}");
    }
    assert_eq!(start_waiting(&cluster, "member lead --auto").end().0, Some(0));

    // For a moment, the others still report that they hear from the node.
    cluster.signal(id, Signal::STOP);
    let mut waiting = start_waiting(&cluster, &add);
    wait_for_note(&mut waiting, "node 4 is not responding");
    cluster.signal(id, Signal::CONT);
    waiting.read_until("node 4 has all its replicas");
}

#[test]
fn the_wait_for_a_leader_names_a_node_that_is_down() {
    let mut cluster = Cluster::start(3);
    cluster.kill(3);
    let mut waiting = start_waiting(&cluster, "member lead 3");
    wait_for_note(&mut waiting, "node 3 is not responding");
    cluster.spawn(3);
    waiting.read_until("1 of 1 leaders are in place");
}

#[test]
fn a_new_user_gets_the_address_of_a_running_node_first() {
    let mut cluster = Cluster::start_secured(3);
    cluster.stop(1);
    poll("the silence of node 1", || {
        cluster.root(2).ask_all("MEMBERS").contains("contact: none").then_some(())
    });
    let mut command = quorate_command(&cluster, 2, &["-o", "json", "user", "add", "app", "--admin"]);
    let output = run(command.env("QUORATE_SECRET_FILE", cluster.secret_file().path()), "");
    let user: serde_json::Value = serde_json::from_str(&output.out).expect("JSON");
    assert!(user["redis_url"].as_str().unwrap().ends_with(&format!("@{}", cluster.address(2))), "{user}");
}

#[test]
fn the_wait_lasts_until_the_node_votes() {
    let mut cluster = Cluster::start(3);
    stdout(&cluster, &["member", "drain", "3", "--wait"]);
    stdout(&cluster, &["SET", "k", "v"]);
    // The frozen node is listed as a replica, but copies nothing.
    cluster.signal(3, Signal::STOP);
    let mut waiting = Running::start(quorate_command(&cluster, 1, &["member", "cancel", "3", "--wait"]));
    let mut notes = BufReader::new(waiting.child.stderr.take().expect("the output is piped")).lines();
    assert!(notes.any(|note| note.expect("text").contains("node 3 does not vote in shard 0")));
    assert_eq!(waiting.read_until("node 3"), "node 3: 0 of 1 shards moved");

    cluster.signal(3, Signal::CONT);
    waiting.read_until("node 3 has all its replicas");
    cluster.kill(2);
    poll("a write without node 2", || (run_cli(&cluster, &["SET", "k", "w"]).code == Some(0)).then_some(()));
}

#[test]
fn the_wait_says_if_the_node_gets_no_replica() {
    let mut cluster = Cluster::start(5);
    let id = cluster.plan_node();
    cluster.spawn(id);
    let add = |id: usize| {
        run_cli(
            &cluster,
            &["member", "add", &id.to_string(), &cluster.peer_address(id).to_string(), "--wait"],
        )
    };
    // Shard 0 has at most five replicas.
    let notes = [id, 1, 2, 3, 4, 5].map(|id| add(id).err);
    assert_eq!(notes.iter().filter(|note| note.contains("gets no replica")).count(), 1, "{notes:?}");

    // No shard shows that such a node is down.
    let at = notes.iter().position(|note| note.contains("gets no replica")).expect("one node");
    let idle = [id, 1, 2, 3, 4, 5][at];
    let other = if idle == 1 { 2 } else { 1 };
    cluster.kill(idle);
    let line = format!("{} --wait", add_line(&cluster, idle));
    let mut waiting = Running::start(quorate_command(&cluster, other, &Vec::from_iter(line.split(' '))));
    wait_for_note(&mut waiting, &format!("node {idle} is not responding"));
    cluster.spawn(idle);
    waiting.read_until(&format!("node {idle} has all its replicas"));
}

#[test]
fn ready_fails_as_soon_as_the_node_says_so() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    cluster.kill(3);
    poll("the loss of the majority", || cluster.client(1).ask("READY").starts_with("-LOADING").then_some(()));
    assert_eq!(run_cli(&cluster, &["ready"]).code, Some(69));
}
