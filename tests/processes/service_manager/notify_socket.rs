//! Tests the reports to systemd, with a socket of the test in its place.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::time::Duration;

use quorate_harness::external_programs::compile_library;
use quorate_harness::{Cluster, Scratch, poll};

use super::slow_start::SlowFile;

/// The socket of systemd.
struct Manager {
    socket: UnixDatagram,
    /// The value of `NOTIFY_SOCKET`.
    name: String,
    /// All lines that were received.
    lines: Vec<String>,
}

impl Manager {
    fn new(name: &str) -> Self {
        let address =
            name.strip_prefix('@').map_or(SocketAddr::from_pathname(name), SocketAddr::from_abstract_name);
        let socket = UnixDatagram::bind_addr(&address.expect("a short name")).expect("the name is free");
        socket.set_nonblocking(true).expect("a socket");
        Self { socket, name: name.to_owned(), lines: Vec::new() }
    }

    fn in_directory(scratch: &Scratch) -> Self {
        Self::new(&format!("{}/notify", scratch.path().display()))
    }

    /// Returns the command of node 1, with a watchdog of 100 ms.
    fn command(&self, cluster: &Cluster) -> Command {
        let mut command = cluster.command(1);
        command.env("NOTIFY_SOCKET", &self.name).env("WATCHDOG_USEC", "100000").env_remove("WATCHDOG_PID");
        command
    }

    /// Returns how often a line that begins with `start` has arrived until now.
    fn count(&mut self, start: &str) -> usize {
        let mut buffer = [0; 4096];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            self.lines.extend(String::from_utf8_lossy(&buffer[..length]).lines().map(str::to_owned));
        }
        self.lines.iter().filter(|line| line.starts_with(start)).count()
    }

    fn wait_for(&mut self, start: &str, times: usize) {
        poll(start, || (self.count(start) >= times).then_some(()));
    }
}

#[test]
fn a_node_is_started_before_it_has_a_majority_and_reports_its_state() {
    let mut manager = Manager::new(&format!("@quorate-test-{}", std::process::id()));
    let mut cluster = Cluster::plan(2);
    cluster.spawn_with(1, manager.command(&cluster));
    manager.wait_for("READY=1", 1);
    assert_eq!(cluster.client(1).ask("PING"), "+PONG");
    assert_eq!((manager.count("STATUS=not ready: ") > 0, manager.count("STATUS=ready")), (true, 0));
    cluster.spawn(2);
    manager.wait_for("STATUS=ready", 1);
    cluster.signal(1, rustix::process::Signal::TERM);
    manager.wait_for("STOPPING=1", 1);
    assert_eq!((cluster.wait_exit(1), manager.count("READY=1")), (Some(0), 1));
}

#[test]
fn a_long_start_asks_for_more_time() {
    let (scratch, (mut cluster, file)) = (Scratch::new(), SlowFile::with_cluster());
    let mut manager = Manager::in_directory(&scratch);
    cluster.spawn_with(1, manager.command(&cluster));
    let resume = file.wait_for_reader();
    manager.wait_for("EXTEND_TIMEOUT_USEC=30000000", 2);
    let counts =
        ["STATUS=loading the data directory", "READY=1", "WATCHDOG=1"].map(|line| manager.count(line));
    assert_eq!(counts, [1, 0, 0]);
    resume();
    manager.wait_for("READY=1", 1);
}

#[test]
fn a_hanging_event_loop_does_not_feed_the_watchdog() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("hanging_event_loop.c", &scratch) else {
        return;
    };
    let (mut cluster, mut manager) = (Cluster::plan(1), Manager::in_directory(&scratch));
    let (mut command, switch) = (manager.command(&cluster), scratch.path().join("hang"));
    command.env("LD_PRELOAD", library).env("EVENT_LOOP_HANGS_FILE", &switch);
    cluster.spawn_with(1, command);
    manager.wait_for("WATCHDOG=1", 3);
    fs::write(&switch, "").unwrap();
    poll("the hang", || cluster.log(1).contains("the event loop hangs").then_some(()));
    let before = manager.count("WATCHDOG=1");
    manager.socket.set_nonblocking(false).unwrap();
    manager.socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    assert!(manager.socket.recv(&mut [0]).is_err(), "no report arrives");
    manager.socket.set_nonblocking(true).unwrap();
    fs::remove_file(switch).unwrap();
    manager.wait_for("WATCHDOG=1", before + 1);
}

#[test]
fn a_node_serves_while_the_socket_is_full_and_reports_later() {
    let scratch = Scratch::new();
    let (mut cluster, mut manager) = (Cluster::plan(1), Manager::in_directory(&scratch));
    // Each sender is new, so that the limit of the receiver is reached, and not that of a sender.
    let send = || {
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).and_then(|()| sender.send_to(b"FILLER=1", &manager.name))
    };
    while send().is_ok() {}
    cluster.spawn_with(1, manager.command(&cluster));
    cluster.wait_ready(1);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    manager.wait_for("READY=1", 1);
    assert!(!cluster.log(1).contains("systemd"), "{}", cluster.log(1));
}

#[test]
fn a_missing_or_impossible_socket_is_logged_once() {
    let scratch = Scratch::new();
    let missing = format!("{}/missing", scratch.path().display());
    for (name, warnings) in [(missing.as_str(), 1), (&missing.repeat(20), 1), ("", 0)] {
        let mut cluster = Cluster::plan(1);
        let mut command = cluster.command(1);
        command.env("NOTIFY_SOCKET", name).env("WATCHDOG_USEC", "1");
        cluster.spawn_with(1, command);
        cluster.wait_ready(1);
        assert_eq!(cluster.stop(1), Some(0));
        assert_eq!(cluster.log(1).matches("cannot report to systemd").count(), warnings, "{name}");
    }
}
