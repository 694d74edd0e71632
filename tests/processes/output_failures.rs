//! Tests the programs with a standard output or standard error that accepts nothing: the reader has
//! ended, the reader does not read, or the disk is full.

use std::fs::File;
use std::io::{PipeReader, Read, Write, pipe};
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};

use quorate_harness::metrics::metric;
use quorate_harness::{Client, Cluster, Scratch, bench_client, binary, cli, next_ports, poll};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};

const DROPPED: &str = "quorate_log_lines_dropped_total";

fn ended_reader() -> Stdio {
    pipe().expect("a pipe").1.into()
}

fn full_disk() -> Stdio {
    File::create("/dev/full").expect("the device exists").into()
}

/// Returns both ends of a pipe that is full of line breaks. The writer gets these flags.
fn full_pipe(flags: OFlags) -> (PipeReader, Stdio) {
    let (reader, mut writer) = pipe().expect("a pipe");
    fcntl_setfl(&writer, OFlags::NONBLOCK).expect("the flags can be set");
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    fcntl_setfl(&writer, flags).expect("the flags can be set");
    (reader, writer.into())
}

/// A process that is killed if its test fails.
struct Process(Child);

impl Process {
    fn start(command: &mut Command) -> Self {
        Self(command.spawn().expect("the program starts"))
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("the process runs");
    }

    fn exit_code(&mut self) -> Option<i32> {
        poll("the end of the process", || self.0.try_wait().expect("a child process")).code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_node(log: Stdio) -> (Cluster, Process) {
    let mut cluster = Cluster::plan(1);
    // At a higher level, a flood of lines becomes a count.
    cluster.flags = vec!["--log-level", "debug"];
    let node = Process::start(cluster.command(1).arg("--end-with-stdin").stdin(Stdio::piped()).stderr(log));
    cluster.wait_ready(1);
    (cluster, node)
}

/// Makes the node log long lines until it has dropped some.
fn log_until_lines_are_dropped(cluster: &Cluster) {
    let [a, b, x, y] = ["a", "b", "x", "y"].map(|letter| letter.repeat(1000));
    let [mut first, mut second] = [(); 2].map(|()| cluster.client(1));
    first.ask(&format!("LOCK {a} OWNER {x}"));
    second.ask(&format!("LOCK {b} OWNER {y}"));
    first.send(&format!("LOCK {b} OWNER {x} WAIT 600000"));
    poll("the waiter", || second.ask_all(&format!("LOCKINFO {b}")).contains(&x).then_some(()));
    poll("dropped lines", || {
        (0..50).for_each(|_| second.send(&format!("LOCK {a} OWNER {y} WAIT 600000")));
        (0..50).for_each(|_| assert!(second.line().starts_with("-DEADLOCK")));
        (metric(cluster, 1, DROPPED) > 0).then_some(())
    });
    assert_eq!(second.ask("SET k v"), "+OK");
}

#[test]
fn a_node_serves_and_stops_whatever_happens_to_its_log() {
    let (_unread, full_pipe) = full_pipe(OFlags::empty());
    for log in [ended_reader(), full_disk(), full_pipe] {
        let (cluster, mut node) = start_node(log);
        log_until_lines_are_dropped(&cluster);
        node.terminate();
        assert_eq!(node.exit_code(), Some(0));
    }
}

#[test]
fn a_reader_that_returns_gets_the_newest_lines_and_the_number_of_the_others() {
    let (mut reader, log) = full_pipe(OFlags::NONBLOCK);
    let (cluster, mut node) = start_node(log);
    log_until_lines_are_dropped(&cluster);
    node.terminate();
    poll("the closed client port", || Client::try_new(cluster.address(1)).is_none().then_some(()));
    let mut text = String::new();
    reader.read_to_string(&mut text).expect("the log is text");
    assert_eq!(node.exit_code(), Some(0));
    for words in ["DEADLOCK DETECTED", "node 1 stops", "log lines were dropped"] {
        assert!(text.contains(words), "{words}");
    }
    assert!(text.lines().all(|line| line.is_empty() || line.starts_with("20")), "all lines are whole");
}

#[test]
fn a_failed_start_ends_although_nobody_reads_the_reason() {
    let cluster = Cluster::plan(1);
    let _taken = TcpListener::bind(cluster.address(1)).expect("the port is free");
    let (_unread, log) = full_pipe(OFlags::empty());
    assert_eq!(Process::start(cluster.command(1).stderr(log)).exit_code(), Some(1));
}

#[test]
fn dev_serves_and_stops_whatever_happens_to_its_output() {
    let (_unread, full_pipe) = full_pipe(OFlags::empty());
    for output in [ended_reader(), full_pipe] {
        let (scratch, port) = (Scratch::new(), poll("free ports", || next_ports(3).first().copied()));
        let mut command = Command::new(binary());
        command.args(["dev", "--nodes", "1", "--base-port", &port.to_string(), "--data-dir"]);
        let mut dev = Process::start(command.arg(scratch.path()).stdout(output).stderr(ended_reader()));
        poll("a write", || {
            let mut client = Client::try_new(SocketAddr::from(([127, 0, 0, 1], port)))?;
            (client.try_ask_line("SET k v")? == "+OK").then_some(())
        });
        // This thread starts when `dev` prints the table of its nodes.
        poll("the thread that prints", || {
            let mut threads = std::fs::read_dir(format!("/proc/{}/task", dev.0.id())).expect("dev runs");
            threads.nth(1).map(drop)
        });
        dev.terminate();
        assert_eq!(dev.exit_code(), Some(0));
    }
}

#[test]
fn the_clients_ignore_an_ended_reader_and_report_a_lost_result() {
    let cluster = Cluster::start(1);
    let address = cluster.address(1).to_string();
    let start = |program, words: &str, output| {
        let mut command = Command::new(program);
        let words = words.replace("ADDRESS", &address);
        Process::start(command.args(words.split(' ')).stdout(output).stderr(ended_reader()))
    };
    let load = "set --servers ADDRESS --clients 1 --keys 1 --seconds 0.1 --warmup 0 --runs 1";
    for (program, words, failure) in [(cli(), "--server ADDRESS PING", 70), (bench_client(), load, 1)] {
        assert_eq!(start(program, words, ended_reader()).exit_code(), Some(0), "{words}");
        assert_eq!(start(program, words, full_disk()).exit_code(), Some(failure), "{words}");
    }
    let mut subscriber = start(cli(), "--server ADDRESS SUBSCRIBE news", ended_reader());
    let mut publisher = cluster.client(1);
    poll("the subscriber", || (publisher.ask("PUBLISH news hello") == "1").then_some(()));
    assert_eq!(subscriber.exit_code(), Some(0));
}

#[test]
fn settings_that_cannot_be_saved_are_an_error() {
    for (output, code) in [(full_disk(), 1), (ended_reader(), 0)] {
        let result = Command::new(binary()).arg("--print-config").stdout(output).output().expect("it runs");
        assert_eq!(result.status.code(), Some(code), "{result:?}");
    }
}
