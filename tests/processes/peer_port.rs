//! Tests the peer port of real nodes: which nodes may connect or join, and which errors all other
//! nodes get.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use quorate_harness::{Client, Cluster, RunOutput, Scratch, binary, free_ports, poll, run};
use quorate_protocol::feature_level::NodeLevels;
use quorate_protocol::id::{Boot, ClusterId, Identity, NodeId};
use quorate_protocol::peer::{Channel, Greeting, Hello, NodeProcess, Opening, PEER_VERSION, Welcome};
use quorate_protocol::wire::Wire;

/// Returns the command that starts a new node without data. `member` is the peer port of a node of
/// the cluster, through which the new node joins.
fn joining(id: u64, member: u16, data: &Path) -> Command {
    joining_at(free_ports(), id, member, data)
}

fn joining_at([client, peer, admin]: [u16; 3], id: u64, member: u16, data: &Path) -> Command {
    let mut command = Command::new(binary());
    for (flag, port) in [("--listen", client), ("--peer-listen", peer), ("--admin-listen", admin)] {
        command.args([flag, &format!("127.0.0.1:{port}")]);
    }
    command.args(["--node-id", &id.to_string(), "--join", &format!("127.0.0.1:{member}")]);
    command.arg("--end-with-stdin").arg("--data-dir").arg(data);
    command
}

/// Checks that the process has failed, that the last line of its error output contains all these
/// words, and that it has not created a data directory.
fn check_rejected(output: &RunOutput, data: &Path, words: &[&str]) {
    let last = output.err.lines().last().unwrap_or_default();
    assert_eq!(output.code, Some(1), "{}", output.err);
    for word in words {
        assert!(
            last.starts_with("quorate-server: ") && last.contains(word),
            "'{word}' is missing: {}",
            output.err
        );
    }
    assert!(!data.join("meta").exists(), "a rejected node must create no data directory");
}

/// Connects to the peer port of a node, sends `greeting` as the first frame, and returns the reply.
fn connect(port: u16, greeting: &[u8]) -> Welcome {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    let length = u32::try_from(greeting.len()).expect("the length is small");
    stream.write_all(&length.to_le_bytes()).expect("the node reads its input");
    stream.write_all(&crc32fast::hash(greeting).to_le_bytes()).expect("the node reads its input");
    stream.write_all(greeting).expect("the node reads its input");
    let mut header = [0; 8];
    stream.read_exact(&mut header).expect("a reply");
    let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let mut payload = vec![0; usize::try_from(length).expect("the length is small")];
    stream.read_exact(&mut payload).expect("the whole reply");
    Welcome::from_wire(Bytes::from(payload)).expect("a valid reply")
}

fn rejection(welcome: Welcome) -> String {
    match welcome {
        Welcome::No(why) | Welcome::Removed(why) => why,
        other => panic!("not a rejection: {other:?}"),
    }
}

/// Returns the ID of the cluster, which STATUS reports.
fn cluster_id(cluster: &Cluster) -> ClusterId {
    let status = cluster.client(1).try_ask_all("STATUS").expect("a reply to STATUS");
    let line =
        status.lines().find_map(|line| line.split_once("cluster: ")).expect("STATUS has the cluster's id").1;
    ClusterId(u64::from_str_radix(line.trim(), 16).expect("a number"))
}

#[test]
fn unknown_nodes_of_the_cluster_are_accepted_and_foreign_nodes_get_a_reason() {
    let cluster = Cluster::start(1);
    let port = cluster.peer_port(1);
    let hello = Hello {
        cluster: cluster_id(&cluster),
        node: NodeId(9),
        to: NodeId(1),
        identity: Identity(9),
        boot: Boot(1),
        channel: Channel::Snapshot,
        client_address: String::new(),
        peer_address: String::new(),
    };
    let greet = |hello: Hello| {
        let greeting = Greeting {
            version: PEER_VERSION,
            opening: Opening::Hello((hello, NodeProcess { levels: NodeLevels::NEWEST, started_us: 1 })),
        };
        connect(port, &greeting.to_wire())
    };
    assert!(
        matches!(greet(hello.clone()), Welcome::Yes((me, _)) if me.node == NodeId(1)),
        "node 1 may not know the newest members"
    );
    let foreign = rejection(greet(Hello { cluster: ClusterId(1), ..hello.clone() }));
    assert!(foreign.contains("node 1 belongs to another cluster"), "{foreign}");
    let itself = rejection(greet(Hello { node: NodeId(1), ..hello.clone() }));
    assert!(itself.contains("the id of another node cannot be 1"), "{itself}");
    let wrong = rejection(greet(Hello { to: NodeId(2), ..hello }));
    assert!(wrong.contains("this is node 1, not node 2"), "{wrong}");
    let other = rejection(connect(port, &[7, 0, 1, 2, 3]));
    assert!(other.contains("speaks peer version 3, not 7; run the same release"), "{other}");
    let garbage = "to the peer port: a frame is over the limit";
    for _ in 0..50 {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").expect("the node reads its input");
        assert!(!matches!(stream.read(&mut [0]), Ok(1..)), "the node must not reply to HTTP");
    }
    poll("the error in the log", || cluster.log(1).contains(garbage).then_some(()));
    assert_eq!(
        cluster.log(1).matches(garbage).count(),
        1,
        "the node must log the error once, not fifty times"
    );
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
}

#[test]
fn a_node_that_may_not_join_gets_the_reason_in_one_line() {
    let cluster = Cluster::start(3);
    let scratch = Scratch::new();
    let data = scratch.path().join("d");
    let member = cluster.peer_port(1);
    let output = run(&mut joining(1, member, &data), "");
    check_rejected(
        &output,
        &data,
        &["this is node 1; choose another --node-id", &format!("--join 127.0.0.1:{member}")],
    );
    let output = run(&mut joining(2, member, &data), "");
    check_rejected(
        &output,
        &data,
        &["node 2 is known with another data directory", "quorate member remove 2"],
    );
    let output = run(joining(4, member, &data).args(["--peer-advertise", "127.0.0.1:1"]), "");
    check_rejected(&output, &data, &["cannot reach node 4 at 127.0.0.1:1", "--peer-advertise"]);
    let taken = format!("127.0.0.1:{}", cluster.peer_port(2));
    let output = run(joining(4, member, &data).args(["--peer-advertise", &taken]), "");
    check_rejected(&output, &data, &["node 2 has the address", &taken]);
    let [unused_port] = free_ports();
    let output = run(&mut joining(4, unused_port, &data), "");
    check_rejected(&output, &data, &["Connection refused", "give the peer address of a running member"]);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
}

/// Starts a node and waits until its log contains `words`.
fn spawn_until(command: &mut Command, log: &Path, words: &str) -> Child {
    command.stderr(fs::File::create(log).expect("the log file can be created")).stdin(Stdio::piped());
    let mut child = command.spawn().expect("the program starts");
    poll(words, || {
        let text = fs::read_to_string(log).unwrap_or_default();
        assert!(child.try_wait().expect("a child process").is_none(), "{text}");
        text.contains(words).then_some(())
    });
    child
}

fn stop(mut child: Child) {
    drop(child.stdin.take());
    assert!(child.wait().expect("a child process").success());
}

/// A node gets this error if it has been removed from the cluster and still has its old data.
const REMOVED: &str =
    "node 4 has been removed from this cluster; start it with an empty data directory and --join";

/// A fourth node, which joins a cluster of three nodes.
struct JoiningNode<'a> {
    cluster: &'a Cluster,
    ports: [u16; 3],
    data: PathBuf,
    log: PathBuf,
    _scratch: Scratch,
}

impl<'a> JoiningNode<'a> {
    /// Starts the node for the first time, and waits until it serves clients.
    fn join(cluster: &'a Cluster) -> (Self, Child) {
        let scratch = Scratch::new();
        let (data, log) = (scratch.path().join("d"), scratch.path().join("log"));
        let this = Self { cluster, ports: free_ports(), data, log, _scratch: scratch };
        let mut node = this.start(1);
        this.serves(&mut node, "first");
        (this, node)
    }

    fn start(&self, boot: u64) -> Child {
        let mut command = joining_at(self.ports, 4, self.cluster.peer_port(1), &self.data);
        spawn_until(&mut command, &self.log, &format!("node 4 starts (boot {boot})"))
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until a client can write through this node, and checks that another node returns the
    /// value.
    fn serves(&self, node: &mut Child, value: &str) {
        let address = SocketAddr::from(([127, 0, 0, 1], self.ports[0]));
        poll("a write through node 4", || {
            assert!(node.try_wait().expect("a child process").is_none(), "{}", self.log());
            (Client::try_new(address)?.try_ask_line(&format!("SET k {value}"))? == "+OK").then_some(())
        });
        assert_eq!(self.cluster.client(2).ask("GET k"), value);
    }
}

#[test]
fn a_node_joins_once_and_its_directory_belongs_to_its_id() {
    let cluster = Cluster::start(3);
    let scratch = Scratch::new();
    let (data, log) = (scratch.path().join("d"), scratch.path().join("log"));
    let member = cluster.peer_port(3);
    let child = spawn_until(&mut joining(4, member, &data), &log, "node 4 starts (boot 1)");
    let text = fs::read_to_string(&log).expect("the log is readable");
    assert!(text.contains("this node has joined the cluster of nodes 1, 2, 3"), "{text}");
    assert!(cluster.log(3).contains("node 4 at 127.0.0.1:") && cluster.log(3).contains("joins the cluster"));
    stop(child);
    let output = run(&mut joining(5, member, &data), "");
    let last = output.err.lines().last().unwrap_or_default();
    assert!(output.code == Some(1) && last.contains("belongs to node 4, not to node 5"), "{}", output.err);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
}

/// When a node is removed, the node itself and all other nodes log this.
#[test]
fn a_removed_node_learns_of_its_removal() {
    let cluster = Cluster::start(3);
    let (joining_node, node) = JoiningNode::join(&cluster);
    assert_eq!(cluster.client(2).ask("MEMBER REMOVE 4"), "+OK");
    poll("the error in the log of node 4", || joining_node.log().contains(REMOVED).then_some(()));
    for id in 1..=3 {
        poll("the error in the logs of the other nodes", || cluster.log(id).contains(REMOVED).then_some(()));
    }
    assert_eq!(cluster.client(1).ask("SET k without"), "+OK");
    stop(node);
}

/// After a node has joined the cluster, it restarts from its data directory. It does not join
/// again, although its command still contains --join.
#[test]
fn a_joined_node_restarts_without_joining_again() {
    let cluster = Cluster::start(3);
    let (joining_node, node) = JoiningNode::join(&cluster);
    stop(node);
    let mut node = joining_node.start(2);
    assert!(joining_node.log().contains("asks no member in --join"), "{}", joining_node.log());
    assert!(!joining_node.log().contains("this node has joined the cluster"), "{}", joining_node.log());
    joining_node.serves(&mut node, "second");
    stop(node);
}

/// A removed node cannot return with its old data. With an empty data directory it can join again
/// at once, with the same node ID.
#[test]
fn a_removed_node_can_only_rejoin_with_an_empty_directory() {
    let cluster = Cluster::start(3);
    let (joining_node, node) = JoiningNode::join(&cluster);
    assert_eq!(cluster.client(2).ask("MEMBER REMOVE 4"), "+OK");
    poll("the error in the log of node 4", || joining_node.log().contains(REMOVED).then_some(()));
    stop(node);
    let node = joining_node.start(2);
    poll("the error after the restart", || joining_node.log().contains(REMOVED).then_some(()));
    stop(node);
    fs::remove_dir_all(&joining_node.data).expect("the directory can be removed");
    // The node joins for the second time, so its starts get higher numbers than all starts on the
    // first data directory.
    let mut node = joining_node.start(Boot::before(1).0 + 1);
    joining_node.serves(&mut node, "second");
    stop(node);
}
