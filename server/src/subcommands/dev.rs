//! `quorate-server dev`: runs a local test cluster on this machine.
//!
//! Each node is a separate process with its own data directory and log file. The nodes stop when
//! this process ends for any reason: this process holds their standard input open, and each node
//! stops when its standard input is closed.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use super::flags::DevFlags;
use crate::config::values::Switch;
use crate::os::output::STDOUT;
use crate::storage::founding_record::founding_meta;

/// Interval between two checks whether all nodes still run.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time limit for a node's reply to the command LEADER.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time, the nodes that have not reported a leader are ignored if they are a minority.
const ALL_NODES_TIMEOUT: Duration = Duration::from_secs(10);
/// With this flag, a node stops when this process ends.
const END_WITH_STDIN: &str = "--end-with-stdin";
/// Time limit for the nodes to elect a leader after their start.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

struct Node {
    id: u16,
    client: String,
    peer: String,
    admin: String,
    log: PathBuf,
    /// The command line that starts the node again.
    command_line: String,
    child: Child,
    /// True if the process has ended and the user was informed of this.
    has_ended: bool,
}

/// Runs a cluster until Ctrl-C or SIGTERM.
///
/// # Errors
/// Returns one line that says what to do.
pub fn run(flags: &DevFlags) -> Result<(), String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| e.to_string())?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(|error| error.to_string())?;
        let mut nodes = start(flags)?;
        let result = tokio::select! {
            result = watch(&mut nodes) => result,
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        };
        stop(&mut nodes);
        result
    })
}

fn start(flags: &DevFlags) -> Result<Vec<Node>, String> {
    let failed = |error: std::io::Error| format!("--data-dir {}: {error}", flags.data_dir.display());
    fs::create_dir_all(&flags.data_dir).map_err(failed)?;
    let data_dir = std::path::absolute(&flags.data_dir).map_err(failed)?;
    let port = |id: u16, offset: u16| format!("127.0.0.1:{}", flags.base_port + 10 * (id - 1) + offset);
    let spec: Vec<String> = (1..=flags.nodes).map(|id| format!("{id}={}", port(id, 1))).collect();
    check_founded(flags)?;
    for port in (1..=flags.nodes).flat_map(|id| (0..3).map(move |offset| port(id, offset))) {
        check_free(&port)?;
    }
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut nodes = Vec::new();
    for id in 1..=flags.nodes {
        let (client, peer, admin) = (port(id, 0), port(id, 1), port(id, 2));
        let log = flags.data_dir.join(format!("node{id}.log"));
        let mut command = Command::new(&program);
        command.args(["--node-id", &id.to_string(), "--initial-cluster", &spec.join(","), END_WITH_STDIN]);
        command.args(["--listen", &client, "--peer-listen", &peer, "--admin-listen", &admin]);
        command.args(["--page-access", "full", "--log-keys", "on"]);
        command.args(flags.shards.map(|shards| format!("--shards={shards}")));
        command.args(flags.sentinel_master.iter().map(|name| format!("--sentinel-master={name}")));
        if flags.sentinel_fail_fast == Some(Switch::Off) {
            command.arg("--sentinel-fail-fast=off");
        }
        command.arg("--data-dir").arg(data_dir.join(format!("node{id}")));
        let args = command.get_args().filter(|arg| *arg != END_WITH_STDIN);
        let words = std::iter::once(program.as_os_str()).chain(args);
        let command_line = words.map(|word| quoted(&word.to_string_lossy())).collect::<Vec<_>>().join(" ");
        // Variables such as QUORATE_NODE_ID are meant for a single node. So the nodes of this
        // cluster must not inherit them.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("QUORATE_") {
                command.env_remove(name);
            }
        }
        let file = File::options().create(true).append(true).open(&log).map_err(failed)?;
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(file).spawn();
        match child {
            Ok(child) => {
                nodes.push(Node { id, client, peer, admin, log, command_line, child, has_ended: false })
            }
            Err(error) => {
                stop(&mut nodes);
                return Err(format!("node {id} cannot be started: {error}"));
            }
        }
    }
    Ok(nodes)
}

/// Waits until the nodes have elected a leader, and prints their addresses. Then reports each node
/// that ends.
async fn watch(nodes: &mut [Node]) -> Result<(), String> {
    let mut is_ready = false;
    let mut waited = Duration::ZERO;
    loop {
        for at in 0..nodes.len() {
            let node = &mut nodes[at];
            let status = if node.has_ended { None } else { node.child.try_wait().ok().flatten() };
            let Some(status) = status else { continue };
            node.has_ended = true;
            let text = exit_message(node, status);
            if !is_ready {
                return Err(text);
            }
            let command_line = &nodes[at].command_line;
            if nodes.iter().all(|node| node.has_ended) {
                return Err(format!(
                    "{text}; dev controls no other node, and exits. To start this node again, run: {command_line}"
                ));
            }
            print(&format!(
                "{text}; the other nodes continue. To start it again, run this in another terminal (Ctrl-C here does \
                 not stop it):\n  {command_line}\n"
            ));
        }
        if !is_ready && let Some(leader) = agreed_leader(nodes, waited > ALL_NODES_TIMEOUT) {
            is_ready = true;
            print_cluster(nodes, &leader);
        }
        if !is_ready && waited > LEADER_TIMEOUT {
            return Err(format!(
                "no leader was elected within {LEADER_TIMEOUT:?}; see the log files, for example {}",
                nodes[0].log.display()
            ));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        waited += CHECK_INTERVAL;
    }
}

/// Rejects a data directory that belongs to a cluster with another number of nodes or other ports.
/// Each node would also reject it, but with a less useful message.
fn check_founded(flags: &DevFlags) -> Result<(), String> {
    let nodes = (1..=flags.nodes).map(|id| flags.data_dir.join(format!("node{id}")));
    let Some(meta) = nodes.filter_map(|dir| founding_meta(&dir).ok().flatten()).next() else { return Ok(()) };
    let (dir, existing) = (flags.data_dir.display(), meta.founders.len());
    let ports =
        meta.founders.iter().filter_map(|(_, address)| address.rsplit(':').next()?.parse::<u16>().ok());
    let base = ports.min().unwrap_or_default().saturating_sub(1);
    if existing != usize::from(flags.nodes) {
        return Err(format!(
            "{dir} holds a cluster of {existing} nodes, not {}; start it with --nodes {existing} (and add further nodes \
             with quorate-server --node-id {} --join 127.0.0.1:{}), or choose another --data-dir",
            flags.nodes,
            existing + 1,
            base + 1,
        ));
    }
    if base != flags.base_port {
        return Err(format!(
            "{dir} holds a cluster whose first port is {base}, not {}; start it with --base-port {base}, or choose \
             another --data-dir",
            flags.base_port
        ));
    }
    Ok(())
}

/// Checks that a port is free before any node starts. Otherwise the error would appear only in the
/// log file of the node.
fn check_free(address: &str) -> Result<(), String> {
    match TcpListener::bind(address) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            let port = address.rsplit(':').next().unwrap_or_default();
            Err(format!(
                "port {port} is taken by another process; stop that process, or choose other ports with --base-port"
            ))
        }
        Err(error) => {
            Err(format!("cannot listen on {address}: {error}; choose other ports with --base-port"))
        }
    }
}

/// Returns an argument as a shell needs it.
fn quoted(word: &str) -> String {
    if word.contains(|letter: char| letter.is_whitespace() || "'\"$&|;()<>*?\\".contains(letter)) {
        format!("'{}'", word.replace('\'', "'\\''"))
    } else {
        word.to_owned()
    }
}

fn exit_message(node: &Node, status: ExitStatus) -> String {
    if status.signal().is_some() {
        // A process that was ended by a signal could not write the reason to its log file. So the
        // message does not refer to this file.
        return format!("node {} has ended ({status})", node.id);
    }
    let log = fs::read_to_string(&node.log).unwrap_or_default();
    let last = log.lines().last().unwrap_or("its log is empty").trim_start_matches("quorate-server: ");
    format!("node {} has ended ({status}): {last} (more in {})", node.id, node.log.display())
}

/// Returns the client address of the leader if all nodes report the same one. If
/// `majority_suffices` is true, a majority is enough, because the others may have been removed from
/// the cluster. A node that has just started may know the leader, but not yet its address, and then
/// reports an empty one. So the address must be that of one of the nodes.
fn agreed_leader(nodes: &[Node], majority_suffices: bool) -> Option<String> {
    let seen: Vec<String> = nodes.iter().filter_map(|node| leader_seen_by(&node.client)).collect();
    let is_enough = seen.len() == nodes.len() || majority_suffices && 2 * seen.len() > nodes.len();
    let leader = seen.first()?.clone();
    let agreed = is_enough && seen.iter().all(|other| *other == leader);
    (agreed && nodes.iter().any(|node| node.client == leader)).then_some(leader)
}

/// Asks a node for the client address of the leader. A Sentinel must also name a master, because
/// some clients give up at their first nil.
fn leader_seen_by(client: &str) -> Option<String> {
    let mut stream = TcpStream::connect(client).ok()?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT)).ok()?;
    stream.write_all(b"LEADER\r\nSENTINEL MASTERS\r\n").ok()?;
    let mut lines = BufReader::new(stream).lines();
    let first = lines.next()?.ok()?;
    first.starts_with("1) ").then_some(())?;
    let leader = lines.next()?.ok()?.trim_start_matches("2) ").to_owned();
    let masters = lines.next()?.ok()?;
    (masters.starts_with("1)") || masters.starts_with("-ERR unknown command")).then_some(leader)
}

fn print_cluster(nodes: &[Node], leader: &str) {
    let mut text = format!("\n{:<6}{:<18}{:<18}{:<18}leader\n", "node", "client", "peer", "admin");
    for node in nodes {
        let mark = if node.client == leader { "yes" } else { "" };
        let line = format!("{:<6}{:<18}{:<18}{:<18}{mark}", node.id, node.client, node.peer, node.admin);
        text.push_str(line.trim_end());
        text.push('\n');
    }
    for node in nodes.iter().filter(|node| leader_seen_by(&node.client).is_none()) {
        text.push_str(&format!("\nNode {} does not serve; {} says why.\n", node.id, node.log.display()));
    }
    let port = |at: usize| nodes[at % nodes.len()].client.rsplit(':').next().unwrap_or_default().to_owned();
    let (one, two, three) = (port(0), port(1), port(2));
    text.push_str(&format!(
        "\nStatus page: http://{}/\n\nAny node serves any command. Try, in another terminal:\n\n\
         $ nc 127.0.0.1 {one}\n\
         LOCK db                      returns a fencing token: this connection holds the lock\n\
         PUB jobs hello               returns the id of the message\n\
         SET greeting hi              returns +OK: the value is durable on a majority of the nodes\n\
         HELP                         shows the main commands\n\n\
         $ redis-cli -p {two}\n\
         LOCK db                      returns (nil): the lock is held; add WAIT 60000 to wait for it\n\
         FETCH jobs                   leases the message to you for 30 s; ACK jobs ID removes it\n\n\
         $ redis-cli -p {three} GET greeting\n\n\
         Ctrl-C stops all nodes; their data stays in {}.\n",
        nodes[0].admin,
        nodes[0].log.parent().map(|path| path.display().to_string()).unwrap_or_default(),
    ));
    print(&text);
}

fn print(text: &str) {
    STDOUT.print(text.as_bytes());
}

fn stop(nodes: &mut [Node]) {
    for node in nodes.iter().filter(|node| !node.has_ended) {
        // The error is ignored: it only means that the process has already ended.
        let _ = kill_process(Pid::from_child(&node.child), Signal::TERM);
        // The user may have frozen the node, to try a failover.
        let _ = kill_process(Pid::from_child(&node.child), Signal::CONT);
    }
    for node in nodes {
        let _ = node.child.wait();
    }
}
