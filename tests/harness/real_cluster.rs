//! Starts clusters of real `quorate-server` processes on this machine, for tests.
//!
//! `Cluster` starts, stops, kills and freezes nodes. When a `Cluster` is dropped, its nodes end and
//! their files are removed.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::inline_client::{Client, connect};
use crate::ports::free_ports;
use crate::process::{RunOutput, memory_bytes, run};
use crate::programs::{binary, cli};
use crate::resp::RespClient;
use crate::scratch::Scratch;
use crate::secret::SecretFile;
use crate::wait::poll;

/// On a busy machine, a leader can wait for a processor or a disk for longer than the default
/// election timeout. It would then be replaced in a test that is about something else.
const PATIENT_ELECTION_TIMEOUT: &str = "1s";

/// One node of a cluster.
#[derive(Debug)]
struct Node {
    child: Option<Child>,
    place: Place,
    client: u16,
    peer: u16,
    admin: u16,
    /// True if the node joins an existing cluster (`--join`). Otherwise it is one of the nodes with
    /// which the cluster is created (`--initial-cluster`).
    joins: bool,
    /// The server's program. `None`: that of this checkout.
    program: Option<PathBuf>,
    /// `None`: a directory beside the log.
    data_dir: Option<PathBuf>,
}

impl Node {
    fn at(place: Place) -> Self {
        Self::with_ports(place, free_ports())
    }

    fn with_ports(place: Place, [client, peer, admin]: [u16; 3]) -> Self {
        Self { child: None, place, client, peer, admin, joins: false, program: None, data_dir: None }
    }
}

/// The network location of a node.
#[derive(Debug, Clone)]
pub struct Place {
    pub ip: IpAddr,
    /// The network namespace of the node. `None`: the namespace of this process.
    pub namespace: Option<PathBuf>,
}

impl Place {
    /// The place of a node that uses the loopback address, in the network namespace of this
    /// process.
    #[must_use]
    pub fn here() -> Self {
        Self { ip: Ipv4Addr::LOCALHOST.into(), namespace: None }
    }
}

/// A cluster of real processes.
#[derive(Debug)]
pub struct Cluster {
    scratch: Scratch,
    nodes: Vec<Node>,
    /// The number of nodes with which the cluster is created. Nodes with higher ids join it later.
    founders: usize,
    /// The number of shards.
    pub shards: u16,
    /// Additional command line flags of all nodes.
    pub flags: Vec<&'static str>,
    /// The lower bound of the election timeout of all nodes. `None`: the server's default.
    pub election_timeout: Option<&'static str>,
    /// The secret with which nodes start from now on.
    pub secret: Option<SecretFile>,
}

impl Cluster {
    /// Starts a cluster with one shard and waits until every node is ready.
    ///
    /// # Panics
    /// If a node does not become ready.
    #[must_use]
    pub fn start(n: usize) -> Self {
        Self::running().unwrap_or_else(|| Self::plan(n).spawned())
    }

    /// Like [`Self::start`], with `--log-keys on`, as `dev` and compose.yaml have it.
    ///
    /// # Panics
    /// If a node does not become ready.
    #[must_use]
    pub fn start_logging_keys(n: usize) -> Self {
        Self::running().unwrap_or_else(|| {
            let mut this = Self::plan(n);
            this.flags = vec!["--log-keys=on"];
            this.spawned()
        })
    }

    /// Starts a cluster with one shard and a secret, and waits until every node is ready.
    ///
    /// # Panics
    /// If a node does not become ready.
    #[must_use]
    pub fn start_secured(n: usize) -> Self {
        Self::plan_secured(n).spawned()
    }

    /// Allocates ports, directories and a secret for a cluster, but starts no node.
    #[must_use]
    pub fn plan_secured(n: usize) -> Self {
        let mut this = Self::plan(n);
        this.secret = Some(SecretFile::generate());
        this
    }

    /// The files of the cluster's secret.
    ///
    /// # Panics
    /// If the cluster has no secret.
    #[must_use]
    pub fn secret_file(&self) -> &SecretFile {
        self.secret.as_ref().expect("the cluster has a secret")
    }

    /// If the script tests/packaging/compose/run runs this test, returns the cluster that the
    /// script has started. The environment variable `QUORATE_TEST_PORTS` lists the client ports of
    /// the cluster, and `QUORATE_TEST_LOGS` names the directory with its logs.
    fn running() -> Option<Self> {
        let ports = std::env::var("QUORATE_TEST_PORTS").ok()?;
        let logs = std::env::var_os("QUORATE_TEST_LOGS")?;
        let node = |port: &str| {
            let client = port.parse().expect("QUORATE_TEST_PORTS lists ports");
            Node::with_ports(Place::here(), [client, 0, 0])
        };
        let nodes: Vec<Node> = ports.split(',').map(node).collect();
        let scratch = Scratch::existing(logs.into());
        Some(Self {
            scratch,
            founders: nodes.len(),
            nodes,
            shards: 1,
            flags: Vec::new(),
            election_timeout: None,
            secret: None,
        })
    }

    /// Starts a cluster with 16 shards, whose leaders are on different nodes, and waits until every
    /// node is ready.
    ///
    /// # Panics
    /// If a node does not become ready.
    #[must_use]
    pub fn start_sharded(n: usize) -> Self {
        Self::plan(n).sharded().spawned()
    }

    /// Allocates ports and directories for a cluster, but starts no node.
    #[must_use]
    pub fn plan(n: usize) -> Self {
        Self::plan_at(vec![Place::here(); n])
    }

    /// Like [`Self::plan`], with the IP address and the network namespace of each node.
    #[must_use]
    pub fn plan_at(places: Vec<Place>) -> Self {
        let founders = places.len();
        let nodes = places.into_iter().map(Node::at).collect();
        let election_timeout = (founders > 1).then_some(PATIENT_ELECTION_TIMEOUT);
        Self {
            scratch: Scratch::new(),
            nodes,
            founders,
            shards: 1,
            flags: Vec::new(),
            election_timeout,
            secret: None,
        }
    }

    /// Gives a planned cluster 16 shards.
    #[must_use]
    pub fn sharded(mut self) -> Self {
        self.shards = 16;
        self
    }

    /// Gives a planned cluster the election timeout that users get. This is for measurements, and
    /// for tests that are about elections or leases.
    #[must_use]
    pub fn with_default_timing(mut self) -> Self {
        self.election_timeout = None;
        self
    }

    /// Starts all nodes and waits until every node is ready, and knows the leaders of all shards.
    ///
    /// # Panics
    /// If a node does not become ready.
    pub fn spawn_all(&mut self) {
        (1..=self.size()).for_each(|id| self.spawn(id));
        (1..=self.size()).for_each(|id| self.wait_for_all_shards(id));
    }

    /// Waits until a node is ready, and knows the leaders of all shards.
    pub fn wait_for_all_shards(&mut self, id: usize) {
        self.wait_ready(id);
        poll(&format!("node {id} knows all leaders"), || {
            let shards = self.try_root(id)?.try_ask_all("SHARDS")?;
            (!shards.contains(" leader: (nil)")).then_some(())
        });
    }

    /// Starts all nodes and waits until node 1 leads shard 0. Another node can win the first
    /// election, and would then hand over in the middle of a test.
    ///
    /// # Panics
    /// If a node does not become ready.
    #[must_use]
    pub fn spawned(mut self) -> Self {
        self.spawn_all();
        poll("the preferred leader", || (1..=self.size()).all(|id| self.leader(id) == 1).then_some(()));
        // Readiness follows the state of a node one tick later than STATUS. A refused READY would
        // count as an error in the statistics.
        for id in 1..=self.size() {
            poll("/readyz", || self.http(id, "GET /readyz")?.starts_with("HTTP/1.1 200").then_some(()));
        }
        self
    }

    /// The nodes with which the cluster is created, in the format of `--initial-cluster`.
    #[must_use]
    pub fn founders(&self) -> String {
        let named = |(node, id): (&Node, u64)| format!("{id}={}:{}", node.place.ip, node.peer);
        self.nodes[..self.founders].iter().zip(1..).map(named).collect::<Vec<_>>().join(",")
    }

    /// Allocates ports for another node and returns its id. The node joins the cluster when it is
    /// started.
    pub fn plan_node(&mut self) -> usize {
        self.plan_node_at(Place::here())
    }

    /// Allocates ports for another node, at the IP address and in the network namespace of `place`.
    /// Returns its id. The node joins the cluster when it is started.
    pub fn plan_node_at(&mut self, place: Place) -> usize {
        self.nodes.push(Node { joins: true, ..Node::at(place) });
        self.nodes.len()
    }

    /// Removes the data directory of a stopped node. The node joins the cluster again when it is
    /// started.
    ///
    /// # Panics
    /// If the node runs, or the directory cannot be removed.
    pub fn wipe(&mut self, id: usize) {
        assert!(!self.runs(id), "node {id} runs");
        std::fs::remove_dir_all(self.data_dir(id)).expect("the directory can be removed");
        self.node(id).joins = true;
    }

    /// Like `wipe`, for a founder that will start with `--initial-cluster`, as after a restore.
    pub fn wipe_founder(&mut self, id: usize) {
        self.wipe(id);
        self.node(id).joins = false;
    }

    /// If the process of a node has ended by itself, returns how. The node then no longer runs.
    pub fn take_exit(&mut self, id: usize) -> Option<ExitStatus> {
        let status = self.node(id).child.as_mut()?.try_wait().ok()??;
        self.node(id).child = None;
        Some(status)
    }

    /// Returns true if a node was started, and was neither stopped nor killed afterwards.
    #[must_use]
    pub fn runs(&self, id: usize) -> bool {
        self.nodes[id - 1].child.is_some()
    }

    /// Makes the cluster keep its files when it is dropped. Returns their directory.
    pub fn keep(&mut self) -> &Path {
        self.scratch.keep();
        self.scratch.path()
    }

    fn node(&mut self, id: usize) -> &mut Node {
        &mut self.nodes[id - 1]
    }

    /// Sets the program with which a node starts from now on, for example that of another release.
    /// Early releases have no setting for the election timeout, so all nodes get the default.
    pub fn set_program(&mut self, id: usize, program: &Path) {
        self.election_timeout = None;
        self.node(id).program = Some(program.to_owned());
    }

    /// The program with which a node starts.
    #[must_use]
    pub fn program(&self, id: usize) -> &Path {
        self.nodes[id - 1].program.as_deref().unwrap_or_else(|| binary())
    }

    /// Sets the data directory with which a node starts from now on.
    pub fn set_data_dir(&mut self, id: usize, directory: PathBuf) {
        self.node(id).data_dir = Some(directory);
    }

    /// The command that starts a node.
    #[must_use]
    pub fn command(&self, id: usize) -> Command {
        let founders = self.nodes[..self.founders].iter();
        let peer = |node: &Node| format!("{}:{}", node.place.ip, node.peer);
        let node = &self.nodes[id - 1];
        let known: Vec<String> = founders.filter(|founder| founder.peer != node.peer).map(peer).collect();
        let address = |port: u16| format!("{}:{port}", node.place.ip);
        let program = self.program(id);
        let mut command = match &node.place.namespace {
            None => Command::new(program),
            // `nsenter` replaces itself by the server, so signals reach the server.
            Some(namespace) => {
                let mut nsenter = Command::new("nsenter");
                nsenter.arg(format!("--net={}", namespace.display())).arg(program);
                nsenter
            }
        };
        command.args(["--node-id", &id.to_string()]);
        if node.joins {
            command.args(["--join", &known.join(",")]);
        } else {
            command.args(["--initial-cluster", &self.founders()]);
            if self.shards > 1 {
                command.args(["--shards", &self.shards.to_string()]);
            }
        }
        command.args(self.permissions(id));
        command.args(["--listen", &address(node.client), "--peer-listen", &address(node.peer)]);
        command.args(&self.flags).args(["--admin-listen", &address(node.admin)]);
        if let Some(timeout) = self.election_timeout {
            command.args(["--min-election-timeout", timeout]);
        }
        if let Some(secret) = &self.secret {
            command.arg("--secret-file").arg(secret.path());
        }
        command.arg("--data-dir").arg(self.data_dir(id));
        command
    }

    /// The flags without which a node refuses to be open beyond loopback, or to found a cluster
    /// alone. A test of those rules makes its own command.
    fn permissions(&self, id: usize) -> Vec<&'static str> {
        let node = &self.nodes[id - 1];
        let is_local = node.place.ip.is_loopback();
        let lacks = |name: &str| !self.flags.iter().any(|flag| flag.starts_with(name));
        let mut flags = Vec::new();
        if self.secret.is_none() && !is_local && lacks("--allow") {
            flags.push("--allow=anonymous");
        }
        if self.founders == 1 && !node.joins && (self.secret.is_some() || !is_local) {
            flags.push("--initial-quorum=majority");
        }
        flags
    }

    /// Starts a node that does not run.
    ///
    /// # Panics
    /// If the node runs already, or its process cannot be started.
    pub fn spawn(&mut self, id: usize) {
        self.spawn_with(id, self.command(id));
    }

    /// Starts a node that does not run, with a changed form of `Cluster::command`.
    ///
    /// # Panics
    /// If the node runs already, or its process cannot be started.
    pub fn spawn_with(&mut self, id: usize, mut command: Command) {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.log_path(id))
            .expect("the log file can be opened");
        // With `--end-with-stdin`, the server exits when its standard input is closed. The system
        // closes it when the test process ends. So no server keeps running, even if the test is
        // killed.
        command.arg("--end-with-stdin").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log);
        let node = self.node(id);
        assert!(node.child.is_none(), "node {id} runs already");
        let child = command.spawn();
        node.child = Some(child.expect("the server's process starts"));
    }

    /// Waits until a node can serve clients: it replies, knows the leader of shard 0, and has an
    /// open session with the cluster. The locks of its clients' connections depend on this session.
    ///
    /// # Panics
    /// If the node does not become ready in time.
    pub fn wait_ready(&mut self, id: usize) {
        poll(&format!("node {id} is ready"), || {
            let mut client = self.try_root(id)?;
            let status = client.try_ask_all("STATUS")?;
            let leader = client.try_ask_all("LEADER")?;
            (status.contains("session: open") && leader.contains(':')).then_some(())
        });
    }

    /// The address at which a node accepts clients.
    #[must_use]
    pub fn address(&self, id: usize) -> SocketAddr {
        let node = &self.nodes[id - 1];
        SocketAddr::new(node.place.ip, node.client)
    }

    fn log_path(&self, id: usize) -> PathBuf {
        self.scratch.path().join(format!("node{id}.log"))
    }

    /// A node's data directory.
    #[must_use]
    pub fn data_dir(&self, id: usize) -> PathBuf {
        let chosen = self.nodes[id - 1].data_dir.clone();
        chosen.unwrap_or_else(|| self.scratch.path().join(format!("node{id}")))
    }

    /// The number of nodes, running or not.
    #[must_use]
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// A node's client port.
    #[must_use]
    pub fn port(&self, id: usize) -> u16 {
        self.nodes[id - 1].client
    }

    /// The address at which a node accepts connections of other nodes.
    #[must_use]
    pub fn peer_address(&self, id: usize) -> SocketAddr {
        let node = &self.nodes[id - 1];
        SocketAddr::new(node.place.ip, node.peer)
    }

    /// The port at which a node accepts connections of other nodes.
    #[must_use]
    pub fn peer_port(&self, id: usize) -> u16 {
        self.nodes[id - 1].peer
    }

    /// The port at which a node serves metrics and health checks over HTTP.
    #[must_use]
    pub fn admin_port(&self, id: usize) -> u16 {
        self.nodes[id - 1].admin
    }

    /// The text that a node has logged since its first start.
    #[must_use]
    pub fn log(&self, id: usize) -> String {
        std::fs::read_to_string(self.log_path(id)).unwrap_or_default()
    }

    /// The text that all nodes have logged.
    #[must_use]
    pub fn logs(&self) -> String {
        (1..=self.nodes.len()).map(|id| self.log(id)).collect()
    }

    /// Connects to a node with the inline text protocol, as nc does.
    #[must_use]
    pub fn client(&self, id: usize) -> Client {
        poll("a connection to the node", || Client::try_new(self.address(id)))
    }

    /// Connects like [`Self::client`], and logs in as root if the cluster has a secret.
    #[must_use]
    pub fn root(&self, id: usize) -> Client {
        poll("a connection to the node", || self.try_root(id))
    }

    fn try_root(&self, id: usize) -> Option<Client> {
        let mut client = Client::try_new(self.address(id))?;
        if let Some(secret) = &self.secret {
            // A node that was started before the cluster got its secret refuses this, and serves.
            client.try_ask_line(&format!("AUTH root {}", secret.password()))?;
        }
        Some(client)
    }

    /// Sends a read until the node can serve it, and returns the first line of that reply. Any
    /// other error is returned too, and so is an old value, because a repetition would hide both.
    #[must_use]
    pub fn read_when_served(&self, id: usize, line: &str) -> String {
        poll(line, || Some(self.client(id).ask(line)).filter(|reply| !is_unavailable(reply)))
    }

    /// Connects to a node with RESP, as a Redis client does.
    #[must_use]
    pub fn resp_client(&self, id: usize) -> RespClient {
        RespClient::new(self.address(id))
    }

    /// Sends a request such as `GET /livez` to a node's admin port. Returns the whole response, or
    /// `None` if the connection fails.
    #[must_use]
    pub fn http(&self, id: usize, request: &str) -> Option<String> {
        self.http_with_host(id, "node", request)
    }

    /// Like `http`, with this header `Host`.
    #[must_use]
    pub fn http_with_host(&self, id: usize, host: &str, request: &str) -> Option<String> {
        let mut stream = connect((self.address(id).ip(), self.admin_port(id)).into())?;
        stream.write_all(format!("{request} HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        Some(response)
    }

    /// The node that leads shard 0, as node `seen_by` reports it.
    #[must_use]
    pub fn leader(&self, seen_by: usize) -> usize {
        poll("a leader", || {
            let reply = self.try_root(seen_by)?.try_ask_all("LEADER")?;
            let id = reply.lines().next()?.trim_start_matches("1) ").parse().ok()?;
            Some(id)
        })
    }

    /// A node's process id.
    ///
    /// # Panics
    /// If the node does not run.
    #[must_use]
    pub fn pid(&self, id: usize) -> u32 {
        self.nodes[id - 1].child.as_ref().expect("the node runs").id()
    }

    /// A size in the status of a node's process: see [`memory_bytes`].
    ///
    /// # Panics
    /// If the node does not run.
    #[must_use]
    pub fn memory_bytes(&self, id: usize, field: &str) -> usize {
        memory_bytes(self.pid(id), field).expect("the kernel reports this size")
    }

    /// Sends a signal to a node's process.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn signal(&mut self, id: usize, signal: Signal) {
        let child = self.node(id).child.as_ref().expect("the node runs");
        kill_process(Pid::from_child(child), signal).expect("a child process");
    }

    /// Kills a node with SIGKILL and waits until its process has ended.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn kill(&mut self, id: usize) {
        self.signal(id, Signal::KILL);
        self.wait_exit(id);
    }

    /// Waits until a node's process has ended, and returns its exit code.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn wait_exit(&mut self, id: usize) -> Option<i32> {
        let mut child = self.node(id).child.take().expect("the node runs");
        child.wait().expect("a child process").code()
    }

    /// Stops a node with SIGTERM, waits until its process has ended, and returns its exit code.
    ///
    /// # Panics
    /// If the node does not run.
    pub fn stop(&mut self, id: usize) -> Option<i32> {
        self.signal(id, Signal::TERM);
        self.wait_exit(id)
    }

    /// Kills a node with SIGKILL, restarts it, and waits until it is ready.
    pub fn crash(&mut self, id: usize) {
        self.kill(id);
        self.spawn(id);
        self.wait_ready(id);
    }
}

impl Drop for Cluster {
    #[allow(clippy::print_stderr, reason = "the test framework shows it if the test fails")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for id in 1..=self.nodes.len() {
                let log = self.log(id);
                let tail: Vec<&str> = log.lines().rev().take(15).collect();
                eprintln!("--- node {id}:\n{}", tail.into_iter().rev().collect::<Vec<_>>().join("\n"));
            }
        }
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                let _ = child.kill();
                let _ = child.wait();
            }
        }
    }
}

/// Returns true for the errors of a node that is starting, or has no leader at the moment.
#[must_use]
pub fn is_unavailable(reply: &str) -> bool {
    ["-CLUSTERDOWN", "-TRYAGAIN", "-LOADING"].iter().any(|code| reply.starts_with(code))
}

/// The command that runs the command line client with these arguments against a node.
#[must_use]
pub fn quorate_command(cluster: &Cluster, id: usize, arguments: &[&str]) -> Command {
    let mut command = Command::new(cli());
    command.env_remove("QUORATE_SERVER").args(["--server", &cluster.address(id).to_string()]).args(arguments);
    command
}

/// Runs the command line client with these arguments against a node.
#[must_use]
pub fn quorate(cluster: &Cluster, id: usize, arguments: &[&str]) -> RunOutput {
    run(&mut quorate_command(cluster, id, arguments), "")
}
