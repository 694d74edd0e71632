//! Tests `quorate-server dev`, which starts a local cluster of several nodes for development.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_harness::{Client, Scratch, binary, next_ports, poll, run};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

/// A running `quorate-server dev`, and the text that it has printed so far.
struct Dev {
    child: Child,
    output: String,
    base: u16,
    data: PathBuf,
}

/// Returns a value for `--base-port`, the first port of the cluster. All ports that a cluster of
/// this many nodes needs are free.
fn base_port(nodes: u16) -> u16 {
    poll("a range of free ports", || next_ports(10 * nodes).first().copied())
}

fn command(nodes: u16, base: u16, data: &Path) -> Command {
    let mut command = Command::new(binary());
    command.args(["dev", "--nodes", &nodes.to_string(), "--base-port", &base.to_string()]);
    command.arg("--data-dir").arg(data);
    command
}

impl Dev {
    fn start(nodes: u16, base: u16, data: &Path) -> Self {
        Self::start_with(nodes, base, data, &[])
    }

    fn start_with(nodes: u16, base: u16, data: &Path, flags: &[&str]) -> Self {
        let child = command(nodes, base, data).args(flags).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("the program starts");
        let mut lines = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
        let mut output = String::new();
        while !output.contains("Ctrl-C") {
            let line = lines.next().expect("the program describes the cluster").expect("the text is UTF-8");
            output.push_str(&line);
            output.push('\n');
        }
        Self { child, output, base, data: data.to_owned() }
    }

    fn client(&self, node: u16) -> Client {
        let address = SocketAddr::from(([127, 0, 0, 1], self.base + 10 * (node - 1)));
        Client::try_new(address).expect("the node listens")
    }

    fn stop(&mut self, signal: Signal) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), signal).expect("a child process");
        self.child.wait().expect("a child process").code()
    }

    /// Returns the process IDs of the nodes, which are in their lock files.
    fn nodes(&self) -> Vec<Pid> {
        let locks = fs::read_dir(&self.data).expect("the directory is readable").filter_map(|file| {
            let text = fs::read_to_string(file.ok()?.path().join("LOCK")).ok()?;
            Pid::from_raw(text.trim().parse().ok()?)
        });
        locks.collect()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_local_cluster_describes_its_nodes_and_keeps_its_data_after_ctrl_c() {
    let scratch = Scratch::new();
    let (base, data) = (base_port(3), scratch.path().join("data"));
    let mut dev = Dev::start(3, base, &data);
    let heading: Vec<&str> = dev.output.lines().nth(1).unwrap_or_default().split_whitespace().collect();
    assert_eq!(heading, ["node", "client", "peer", "admin", "leader"]);
    let rows: Vec<&str> = dev.output.lines().skip(2).take(3).collect();
    for (row, id) in rows.iter().zip(1..) {
        let port = |n: u16| format!("127.0.0.1:{}", base + 10 * (id - 1) + n);
        let words: Vec<&str> = row.split_whitespace().collect();
        assert_eq!(words[..4], [id.to_string(), port(0), port(1), port(2)]);
    }
    assert_eq!(rows.iter().filter(|row| row.ends_with("yes")).count(), 1, "one node leads: {}", dev.output);
    for words in [&format!("nc 127.0.0.1 {base}"), "redis-cli -p", "LOCK db", "PUB jobs hello", "FETCH jobs"]
    {
        assert!(dev.output.contains(words), "{words}: {}", dev.output);
    }
    assert_eq!(dev.client(1).ask("SET greeting hi"), "+OK");
    assert_eq!(dev.stop(Signal::INT), Some(0));
    let log = fs::read_to_string(data.join("node1.log")).expect("the log is readable");
    assert!(log.contains("node 1 stops"), "the nodes must stop in order: {log}");

    let mut dev = Dev::start(3, base, &data);
    assert_eq!(dev.client(3).ask("GET greeting"), "hi");
    assert_eq!(dev.nodes().len(), 3);
    let second = run(&mut command(3, base, &scratch.path().join("other")), "");
    assert_eq!(second.code, Some(1));
    assert_eq!(second.err.lines().count(), 1, "{}", second.err);
    assert!(second.err.contains(&format!("port {base} is taken")) && second.err.contains("--base-port"));
    assert_eq!(dev.stop(Signal::TERM), Some(0));
    let fails = |nodes, base, data: &Path, words: &[&str]| {
        let output = run(&mut command(nodes, base, data), "");
        assert_eq!((output.code, output.err.lines().count()), (Some(1), 1), "{}", output.err);
        for word in words {
            assert!(output.err.contains(word), "'{word}' is missing: {}", output.err);
        }
    };
    let join = format!("--node-id 4 --join 127.0.0.1:{}", base + 1);
    fails(5, base, &data, &["holds a cluster of 3 nodes, not 5", "--nodes 3", &join, "--data-dir"]);
    fails(1, base, &data, &["holds a cluster of 3 nodes, not 1", "--nodes 3"]);
    let free = base_port(3);
    fails(3, free, &data, &[&format!("whose first port is {base}, not {free}"), "--base-port"]);
    let invalid = scratch.path().join("invalid");
    fs::create_dir_all(&invalid).expect("the directory can be created");
    fs::write(invalid.join("node1"), "not a directory").expect("the file is writable");
    fails(3, free, &invalid, &["node 1 has ended", "Not a directory", "node1.log"]);
}

#[test]
fn a_local_cluster_keeps_its_number_of_shards() {
    let scratch = Scratch::new();
    let (base, data) = (base_port(1), scratch.path());
    for flags in [&["--shards", "4"][..], &[]] {
        let mut dev = Dev::start_with(1, base, data, flags);
        assert_eq!(dev.client(1).ask_all("SHARDS").matches(" shard: ").count(), 4);
        assert_eq!(dev.stop(Signal::TERM), Some(0));
    }
    let other = run(command(1, base, data).args(["--shards", "2"]), "");
    assert!(other.code == Some(1) && other.err.contains("--shards 4, not 2"), "{other:?}");
}

#[test]
fn the_sentinels_of_a_local_cluster_answer_as_soon_as_it_is_shown() {
    let scratch = Scratch::new();
    let flags = ["--sentinel-master", "shop"];
    let dev = Dev::start_with(3, base_port(3), scratch.path(), &flags);
    for node in 1..=3 {
        assert!(
            dev.client(node).ask_all("SENTINEL GET-MASTER-ADDR-BY-NAME shop").starts_with("1) 127.0.0.1\n")
        );
        assert_eq!(dev.client(node).ask_all("CONFIG GET sentinel-fail-fast"), "sentinel-fail-fast: on\n");
    }
}

#[test]
fn nodes_end_with_their_parent_process() {
    let scratch = Scratch::new();
    let (base, data) = (base_port(3), scratch.path().join("data"));
    let mut dev = Dev::start(3, base, &data);
    let nodes = dev.nodes();
    assert_eq!(nodes.len(), 3);
    assert_eq!(dev.stop(Signal::KILL), None);
    for node in nodes {
        poll("the stop of the node", || test_kill_process(node).is_err().then_some(()));
    }
    let dev = Dev::start(3, base, &data);
    assert_eq!(dev.client(1).ask("PING"), "+PONG");
}

#[test]
fn a_local_cluster_can_have_one_or_five_nodes() {
    let scratch = Scratch::new();
    for nodes in [1, 5] {
        let mut dev = Dev::start(nodes, base_port(nodes), &scratch.path().join(nodes.to_string()));
        let mut client = dev.client(nodes);
        for n in 0..40 {
            poll("writes to many keys", || (client.ask(&format!("SET k{n} {n}")) == "+OK").then_some(()));
            assert_eq!(dev.client(1).ask(&format!("GET k{n}")), n.to_string());
        }
        assert!(dev.client(1).ask("LOCK db").parse::<u64>().is_ok());
        assert!(client.ask_all("CONFIG GET page-access").contains("full"));
        assert_eq!(dev.stop(Signal::INT), Some(0));
    }
}

#[test]
fn a_local_cluster_starts_again_without_its_removed_node() {
    let scratch = Scratch::new();
    let (base, data) = (base_port(3), scratch.path().join("data"));
    let mut dev = Dev::start(3, base, &data);
    assert_eq!(dev.client(1).ask("SET k v"), "+OK");
    assert_eq!(dev.client(1).ask("MEMBER REMOVE 3"), "+OK");
    poll("the end of node 3", || dev.client(3).ask("GET k").contains("was removed").then_some(()));
    assert_eq!(dev.stop(Signal::INT), Some(0));
    let dev = Dev::start(3, base, &data);
    assert_eq!(dev.client(1).ask("GET k"), "v");
    assert!(dev.output.contains("Node 3 does not serve"), "{}", dev.output);
}

#[test]
fn settings_in_the_environment_that_a_subcommand_ignores_get_a_warning() {
    let scratch = Scratch::new();
    // Each command ends early, because this is neither a directory nor a backup.
    fs::write(scratch.path().join("file"), "").expect("the directory is writable");
    for (words, expected) in [
        ("dev --data-dir file", Some("dev ignores QUORATE_SHARDS, QUORATE_MAX_MEMORY")),
        ("init file --nodes localhost", Some("init ignores QUORATE_SHARDS, QUORATE_MAX_MEMORY")),
        (
            "restore file --data-dir new --node-id 1 --initial-cluster 1=localhost",
            Some("restore ignores QUORATE_SHARDS"),
        ),
        ("check file", None),
    ] {
        let mut command = Command::new(binary());
        command.current_dir(scratch.path()).args(words.split(' ')).env_clear();
        command.envs([("QUORATE_SHARDS", "4"), ("QUORATE_MAX_MEMORY", "777m"), ("QUORATE_ZONE", "")]);
        let output = run(command.env("QUORATE_URL", "quorate://localhost"), "");
        let warning = output.err.split("warning: ").nth(1).and_then(|text| text.split(';').next());
        assert!(warning == expected && !output.err.contains("777m"), "{output:?}");
    }
}

#[test]
fn a_frozen_node_stops_with_the_cluster() {
    let scratch = Scratch::new();
    let mut dev = Dev::start(1, base_port(1), scratch.path());
    kill_process(dev.nodes()[0], Signal::STOP).expect("the node runs");
    kill_process(Pid::from_child(&dev.child), Signal::TERM).expect("a child process");
    assert!(poll("the end of dev", || dev.child.try_wait().expect("a child process")).success());
}

#[test]
fn dev_ends_with_its_last_node_although_the_user_has_restarted_another() {
    let scratch = Scratch::new();
    let mut dev = Dev::start(3, base_port(3), scratch.path());
    let nodes = dev.nodes();
    kill_process(nodes[0], Signal::KILL).expect("the node runs");
    // This listener stands for the restarted node.
    let _restarted = poll("the free port", || {
        (0..3).find_map(|node| TcpListener::bind(("127.0.0.1", dev.base + 10 * node)).ok())
    });
    for &node in &nodes[1..] {
        kill_process(node, Signal::KILL).expect("the node runs");
    }
    assert_eq!(poll("the end of dev", || dev.child.try_wait().expect("a child process")).code(), Some(1));
}
