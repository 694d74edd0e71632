//! Tests the signals that stop a node, also as process 1 and before the node has started.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use quorate_harness::{Cluster, poll};
use rustix::process::{Pid, Signal, kill_process};

use super::slow_start::SlowFile;

const UNSHARE: [&str; 5] = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"];

/// Returns the command of a node behind the words of another program.
fn behind(words: &[&str], node: &Command) -> Command {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).arg(node.get_program()).args(node.get_args());
    command
}

/// Starts a node as process 1 and returns true, or as another process if the system forbids that.
fn spawn_as_process_1(cluster: &mut Cluster, node: usize) -> bool {
    let is_allowed = behind(&UNSHARE, &Command::new("true")).output().is_ok_and(|end| end.status.success());
    let command = cluster.command(node);
    cluster.spawn_with(node, if is_allowed { behind(&UNSHARE, &command) } else { command });
    is_allowed
}

/// Sends a signal to a node, also if it is the child of `unshare`.
fn send(cluster: &Cluster, node: usize, signal: Signal) {
    let parent = format!("\nPPid:\t{}\n", cluster.pid(node));
    let is_child =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|s| s.contains(&parent));
    let entries = fs::read_dir("/proc").expect("Linux").flatten();
    let child = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(is_child);
    let pid = Pid::from_raw(child.unwrap_or(cluster.pid(node)).cast_signed()).expect("a process id");
    kill_process(pid, signal).expect("the node runs");
}

fn wait_for_line(cluster: &Cluster, node: usize, text: &str) {
    poll(text, || cluster.log(node).contains(text).then_some(()));
}

/// Waits for the line first, because `wait_exit` closes standard input, which also stops a node.
fn expect_stop(cluster: &mut Cluster, node: usize, line: &str) {
    wait_for_line(cluster, node, line);
    assert_eq!(cluster.wait_exit(node), Some(0), "{}", cluster.log(node));
}

#[test]
fn process_1_stops_while_it_loads_its_data() {
    for (signal, name) in [(Signal::TERM, "received SIGTERM"), (Signal::INT, "received SIGINT")] {
        let (mut cluster, file) = SlowFile::with_cluster();
        spawn_as_process_1(&mut cluster, 1);
        let _resume = file.wait_for_reader();
        send(&cluster, 1, signal);
        expect_stop(&mut cluster, 1, "node 1 stops before it has started");
        assert!(cluster.log(1).lines().nth_back(1).unwrap().ends_with(name), "{}", cluster.log(1));
        cluster.spawn(1);
        cluster.wait_ready(1);
    }
}

#[test]
fn process_1_stops_while_it_joins_and_can_join_later() {
    let mut cluster = Cluster::plan(1);
    let node = cluster.plan_node();
    let silent_member = TcpListener::bind(cluster.peer_address(1)).unwrap();
    silent_member.set_nonblocking(true).unwrap();
    spawn_as_process_1(&mut cluster, node);
    let request = poll("the request to join", || silent_member.accept().ok());
    send(&cluster, node, Signal::TERM);
    expect_stop(&mut cluster, node, "node 2 stops before it has started");
    drop((request, silent_member));
    cluster.spawn_all();
}

#[test]
fn sighup_stops_a_node_in_order_and_is_named() {
    let mut cluster = Cluster::plan(1);
    // The tests themselves may run under nohup.
    cluster.spawn_with(1, behind(&["env", "--default-signal=HUP"], &cluster.command(1)));
    cluster.wait_ready(1);
    cluster.signal(1, Signal::HUP);
    expect_stop(&mut cluster, 1, "node 1 stops\n");
    assert!(cluster.log(1).contains("received SIGHUP, which stops a node"), "{}", cluster.log(1));
}

#[test]
fn sighup_does_not_stop_a_node_under_nohup_or_as_process_1() {
    for is_under_nohup in [true, false] {
        let mut cluster = Cluster::plan(1);
        if is_under_nohup {
            cluster.spawn_with(1, behind(&["nohup"], &cluster.command(1)));
        } else if !spawn_as_process_1(&mut cluster, 1) {
            continue;
        }
        cluster.wait_ready(1);
        send(&cluster, 1, Signal::HUP);
        wait_for_line(&cluster, 1, "received SIGHUP and ignored it");
        assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
        send(&cluster, 1, Signal::TERM);
        expect_stop(&mut cluster, 1, "node 1 stops\n");
    }
}
