//! Checks that no node returns an old value from its cache while other nodes fail.
//!
//! All nodes answer reads from their own caches. If a value was acknowledged or read through any
//! node before a read began, the read must return this value or a newer one.
//!
//! Every node has two clients that read all keys. One client uses the inline text protocol and the
//! other uses RESP, because the node handles these protocols differently. Each key is written all
//! the time, always through the same node. Meanwhile the test kills nodes, freezes them and
//! disconnects them from the network, one after the other. It chooses nodes with different roles
//! for a key: a node that only caches the key, the node through which the key is written, and the
//! home of the key. The home is the leader of the key's shard, which invalidates cached values
//! before a write.
//!
//! There are two subtleties:
//! - A write of unknown outcome may take effect late, after a newer write. So a reader may get the
//!   value of this write after it has read a newer value.
//! - The test must show that nodes really use their caches. After the home of a key is frozen, no
//!   other node can become its home for 150 ms. So a read that succeeds in this time must come from
//!   a cache.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_harness::external_programs::or_skip;
use quorate_harness::network_namespaces::Network;
use quorate_harness::resp::RespClient;
use quorate_harness::{Client, Cluster, millis, poll};
use rustix::process::Signal;

const NODES: [usize; 3] = [1, 2, 3];
/// The maximum time for a reply of a node without a fault, in milliseconds. It includes elections,
/// and is long enough for a busy machine.
const REPLY_TIMEOUT_MS: u64 = 12_000;
/// While the home of a key (the leader of its shard) is frozen, other nodes can answer reads of the
/// key only from their caches. This is certain only in this range of time, in milliseconds after
/// the home was frozen. Earlier, a reply that the home has sent may still arrive. Later, another
/// node may have become the home.
const LOCAL_ONLY_MS: std::ops::Range<u64> = 20..150;

/// A key that is read and written all the time. Its values are increasing numbers.
struct HotKey {
    name: String,
    /// The node through which the key is written.
    writer: usize,
    /// The home of the key: the node that leads its shard.
    home: AtomicUsize,
    /// The newest value that was acknowledged or read. Later reads must not return an older one.
    newest: AtomicU64,
    /// The values of writes whose outcome is unknown. Such a write may take effect late, so a read
    /// may return its value even after a newer one.
    in_doubt: Mutex<BTreeSet<u64>>,
}

/// The role of a node for one of the keys: it only caches the key (a sharer), clients write the key
/// through it (the writer), or it leads the key's shard (the home). The test causes faults of nodes
/// in each role.
#[derive(Debug, Clone, Copy)]
enum Role {
    Sharer,
    Writer,
    Home,
}

/// A fault that the test causes on one node.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Killed,
    /// Frozen for this many milliseconds.
    Stopped(u64),
    CutOff,
}

struct Traffic {
    addresses: [SocketAddr; 3],
    keys: Vec<HotKey>,
    reads: [AtomicU64; 3],
    writes: [AtomicU64; 3],
    /// For each node, the number of reads that it certainly answered from its cache, because the
    /// home of the key (the leader of its shard) was frozen.
    local_reads: [AtomicU64; 3],
    /// For each node, true while it has a fault. During this time, its replies may be late.
    faulty: [AtomicBool; 3],
    /// The frozen node, and the time at which it was frozen. The time is 0 if no node is frozen.
    frozen: (AtomicUsize, AtomicU64),
    slowest: AtomicU64,
    errors: Mutex<Vec<String>>,
    done: AtomicBool,
}

/// A connection that reads keys.
enum Reader {
    Inline(Client),
    Resp(RespClient),
}

impl Reader {
    /// Returns the value or the error as text, or `None` if the connection is closed.
    fn get(&mut self, key: &str) -> Option<String> {
        match self {
            Self::Inline(client) => client.try_ask_line(&format!("GET {key}")),
            Self::Resp(client) => client.try_ask(["GET", key]).map(|reply| reply.text()),
        }
    }
}

impl Traffic {
    fn new(cluster: &Cluster) -> Self {
        let zeros = || [(); 3].map(|()| AtomicU64::new(0));
        Self {
            addresses: NODES.map(|node| cluster.address(node)),
            keys: hot_keys(cluster),
            reads: zeros(),
            writes: zeros(),
            local_reads: zeros(),
            faulty: [(); 3].map(|()| AtomicBool::new(false)),
            frozen: (AtomicUsize::new(0), AtomicU64::new(0)),
            slowest: AtomicU64::new(0),
            errors: Mutex::new(Vec::new()),
            done: AtomicBool::new(false),
        }
    }

    fn is_done(&self) -> bool {
        self.done.load(Ordering::Relaxed)
    }

    /// Records an error, which makes the test fail, and stops all clients.
    fn fail(&self, error: String) {
        self.errors.lock().expect("the lock is not poisoned").push(error);
        self.done.store(true, Ordering::Relaxed);
    }

    /// Records how long a reply took, unless the node had a fault. `faulty` is true if the node
    /// already had a fault when the request was sent.
    fn record_latency(&self, node: usize, sent: u64, faulty: bool) {
        if !faulty && !self.faulty[node - 1].load(Ordering::SeqCst) {
            self.slowest.fetch_max(millis() - sent, Ordering::Relaxed);
        }
    }

    fn connect<C>(&self, node: usize, open: fn(SocketAddr) -> Option<C>) -> Option<C> {
        let client = open(self.addresses[node - 1]);
        if client.is_none() {
            std::thread::park_timeout(Duration::from_millis(20));
        }
        client
    }

    fn read(&self, node: usize, resp: bool) {
        let mut client = None;
        while !self.is_done() {
            let Some(talk) = client.as_mut() else {
                client = if resp {
                    self.connect(node, RespClient::try_new).map(Reader::Resp)
                } else {
                    self.connect(node, Client::try_new).map(Reader::Inline)
                };
                continue;
            };
            if self.keys.iter().any(|key| !self.read_key(talk, key, node)) {
                client = None;
            }
            std::thread::park_timeout(Duration::from_millis(1));
        }
    }

    /// Reads a key and checks the value. Returns false if the connection is closed.
    fn read_key(&self, reader: &mut Reader, key: &HotKey, node: usize) -> bool {
        let known = key.newest.load(Ordering::SeqCst);
        let (sent, faulty) = (millis(), self.faulty[node - 1].load(Ordering::SeqCst));
        let Some(reply) = reader.get(&key.name) else { return false };
        self.record_latency(node, sent, faulty);
        if reply.starts_with('-') {
            if !["-CLUSTERDOWN", "-TRYAGAIN", "-INDOUBT", "-LOADING"]
                .iter()
                .any(|code| reply.starts_with(code))
            {
                self.fail(format!("node {node}, GET {}: {reply}", key.name));
            }
            return true;
        }
        let found: u64 = reply.parse().unwrap_or(0);
        if found < known && !key.in_doubt.lock().expect("the lock is not poisoned").contains(&found) {
            self.fail(format!("node {node} returned {reply} for {}, but {known} was known before", key.name));
        }
        key.newest.fetch_max(found, Ordering::SeqCst);
        self.reads[node - 1].fetch_add(1, Ordering::Relaxed);
        let (frozen, since) = (self.frozen.0.load(Ordering::SeqCst), self.frozen.1.load(Ordering::SeqCst));
        let within = |at: u64| since > 0 && LOCAL_ONLY_MS.contains(&at.saturating_sub(since));
        if frozen == key.home.load(Ordering::SeqCst) && frozen != node && within(sent) && within(millis()) {
            self.local_reads[node - 1].fetch_add(1, Ordering::Relaxed);
        }
        true
    }

    fn write(&self, key: &HotKey) {
        let mut client = None;
        for n in key.newest.load(Ordering::SeqCst) + 1.. {
            std::thread::park_timeout(Duration::from_millis(15));
            while client.is_none() && !self.is_done() {
                client = self.connect(key.writer, Client::try_new);
            }
            let Some(talk) = client.as_mut().filter(|_| !self.is_done()) else { return };
            let (sent, faulty) = (millis(), self.faulty[key.writer - 1].load(Ordering::SeqCst));
            let reply = talk.try_ask_line(&format!("SET {} {n}", key.name));
            if reply.is_some() {
                self.record_latency(key.writer, sent, faulty);
            }
            match reply.as_deref() {
                Some("+OK") => {
                    key.newest.fetch_max(n, Ordering::SeqCst);
                    self.writes[key.writer - 1].fetch_add(1, Ordering::Relaxed);
                }
                Some(rejected)
                    if ["-CLUSTERDOWN", "-TRYAGAIN", "-LOADING"]
                        .iter()
                        .any(|code| rejected.starts_with(code)) => {}
                other => {
                    key.in_doubt.lock().expect("the lock is not poisoned").insert(n);
                    match other {
                        None => client = None,
                        Some(error) if error.starts_with("-INDOUBT") => {}
                        Some(reply) => self.fail(format!("node {}, SET: {reply}", key.writer)),
                    }
                }
            }
        }
    }

    /// Waits until each of these nodes has served more reads and writes.
    fn wait_for_service(&self, nodes: &[usize]) {
        let counts = |node: usize| {
            let [reads, writes] =
                [&self.reads, &self.writes].map(|all| all[node - 1].load(Ordering::Relaxed));
            (reads, writes)
        };
        let before: Vec<_> = nodes.iter().map(|node| counts(*node)).collect();
        poll(&format!("reads and writes through nodes {nodes:?}"), || {
            let served = |(node, old): (&usize, &(u64, u64))| {
                let new = counts(*node);
                new.0 > old.0 + 30 && new.1 > old.1 + 2
            };
            (self.is_done() || nodes.iter().zip(&before).all(served)).then_some(())
        });
    }

    /// Records which node is now the home of each key, that is the leader of the key's shard. Then
    /// waits for a key that all nodes cache and that is not written through its home. Returns the
    /// index of this key.
    fn find_shared_key(&self, cluster: &Cluster) -> usize {
        let mut client = cluster.client(1);
        poll("a key that all nodes cache", || {
            let infos: Vec<String> =
                self.keys.iter().map(|key| client.ask_all(&format!("CACHEINFO {}", key.name))).collect();
            for (key, info) in self.keys.iter().zip(&infos) {
                let home = info.split("home: ").nth(1).and_then(|rest| rest.lines().next()?.parse().ok());
                key.home.store(home?, Ordering::SeqCst);
            }
            let cached = |at: &usize| {
                let all = NODES.iter().all(|node| infos[*at].contains(&format!("node: {node}\n")));
                all && self.keys[*at].home.load(Ordering::SeqCst) != self.keys[*at].writer
            };
            (0..self.keys.len()).find(cached).or_else(|| self.is_done().then_some(0))
        })
    }

    fn victim(&self, cluster: &Cluster, role: Role) -> usize {
        let key = &self.keys[self.find_shared_key(cluster)];
        let home = key.home.load(Ordering::SeqCst);
        match role {
            Role::Home => home,
            Role::Writer => key.writer,
            Role::Sharer => {
                NODES.into_iter().find(|node| *node != home && *node != key.writer).expect("a third node")
            }
        }
    }
}

/// Chooses four keys. The node through which a key is written does not lead the key's shard at
/// first, so each write involves two nodes.
fn hot_keys(cluster: &Cluster) -> Vec<HotKey> {
    let mut client = cluster.client(1);
    let mut names = (0..1000).map(|n| format!("hot-{n}"));
    [1, 2, 3, 1]
        .map(|writer| {
            let name = poll("a key that another node leads", || {
                let name = names.next()?;
                let set = client.ask(&format!("SET {name} 1")) == "+OK";
                let info = client.ask_all(&format!("CACHEINFO {name}"));
                (set && !info.contains(&format!("home: {writer}\n"))).then_some(name)
            });
            let (home, newest) = (AtomicUsize::new(0), AtomicU64::new(1));
            HotKey { name, writer, home, newest, in_doubt: Mutex::default() }
        })
        .into()
}

fn cut_or_heal(network: &Network, node: usize, cut: bool) {
    for other in NODES.into_iter().filter(|other| *other != node) {
        for (from, to) in [(node, other), (other, node)] {
            if cut { network.cut(from, to) } else { network.heal(from, to) }
        }
    }
}

/// Begins a fault of one node, and checks that the other nodes serve clients. Then ends the fault,
/// and checks that all nodes serve clients.
fn inject(cluster: &mut Cluster, network: Option<&Network>, traffic: &Traffic, role: Role, fault: Fault) {
    let victim = traffic.victim(cluster, role);
    let others: Vec<usize> = NODES.into_iter().filter(|node| *node != victim).collect();
    traffic.faulty[victim - 1].store(true, Ordering::SeqCst);
    match fault {
        Fault::Killed => {
            cluster.kill(victim);
            traffic.wait_for_service(&others);
            cluster.spawn(victim);
            cluster.wait_ready(victim);
        }
        Fault::Stopped(length) => {
            cluster.signal(victim, Signal::STOP);
            traffic.frozen.0.store(victim, Ordering::SeqCst);
            traffic.frozen.1.store(millis(), Ordering::SeqCst);
            // The node must be frozen for exactly this time, so the test does not wait for a
            // condition here.
            std::thread::sleep(Duration::from_millis(length));
            traffic.frozen.1.store(0, Ordering::SeqCst);
            cluster.signal(victim, Signal::CONT);
        }
        Fault::CutOff => {
            let network = network.expect("this fault needs a network");
            cut_or_heal(network, victim, true);
            traffic.wait_for_service(&others);
            cut_or_heal(network, victim, false);
        }
    }
    traffic.wait_for_service(&NODES);
    // All clients have received replies since the fault ended. So the next replies must be on time
    // again.
    traffic.faulty[victim - 1].store(false, Ordering::SeqCst);
}

fn run_faults(cluster: &mut Cluster, network: Option<&Network>, traffic: &Traffic) {
    traffic.wait_for_service(&NODES);
    let mut faults = vec![Fault::Stopped(300), Fault::Killed, Fault::Stopped(1800)];
    if network.is_some() {
        faults.push(Fault::CutOff);
    }
    for fault in faults.repeat(2) {
        for role in [Role::Sharer, Role::Writer, Role::Home] {
            if !traffic.is_done() {
                inject(cluster, network, traffic, role, fault);
            }
        }
    }
    // On a busy machine, cache leases may expire too early. Then too few reads come from a cache
    // while the leader of a key is frozen, and the test tries again.
    for _ in 0..100 {
        if !traffic.is_done() && local_reads(traffic) <= 50 {
            inject(cluster, network, traffic, Role::Home, Fault::Stopped(300));
        }
    }
}

/// Starts a cluster in which each node has its own network. If this machine does not support that,
/// the nodes use the loopback interface, and the test disconnects no node.
fn cluster() -> (Cluster, Option<Network>) {
    let start = |mut cluster: Cluster| {
        cluster.flags = vec!["--log-keys=on"];
        cluster.with_default_timing().spawned()
    };
    match or_skip(Network::new(3).map_err(|why| format!("no node is cut off: {why}"))) {
        Some(network) => (start(Cluster::plan_at(network.places()).sharded()), Some(network)),
        None => (start(Cluster::plan(3)), None),
    }
}

#[allow(clippy::print_stdout, reason = "the results are shown with --nocapture")]
/// Returns the number of reads that nodes certainly answered from their caches, because the leader
/// of the key's shard was frozen.
fn local_reads(traffic: &Traffic) -> u64 {
    traffic.local_reads.iter().map(|count| count.load(Ordering::Relaxed)).sum()
}

#[test]
fn no_read_returns_an_older_value_while_caching_writing_and_home_nodes_fail() {
    let (mut cluster, network) = cluster();
    let traffic = Traffic::new(&cluster);
    let result = std::thread::scope(|scope| {
        let traffic = &traffic;
        traffic.keys.iter().for_each(|key| drop(scope.spawn(move || traffic.write(key))));
        for node in NODES {
            for resp in [false, true] {
                scope.spawn(move || traffic.read(node, resp));
            }
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            run_faults(&mut cluster, network.as_ref(), traffic);
        }));
        traffic.done.store(true, Ordering::Relaxed);
        result
    });
    let errors = traffic.errors.lock().expect("the lock is not poisoned").clone();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    result.expect("all faults were injected");
    let sum = |all: &[AtomicU64; 3]| all.each_ref().map(|one| one.load(Ordering::Relaxed));
    let invalidated = NODES.map(|node| cluster.log(node).matches("Received INVAL for hot-").count());
    let slowest = traffic.slowest.load(Ordering::Relaxed);
    println!(
        "reads {:?}, of which provably local {:?}; writes {:?}; INVAL {invalidated:?}; slowest reply {slowest} ms",
        sum(&traffic.reads),
        sum(&traffic.local_reads),
        sum(&traffic.writes),
    );
    assert!(
        invalidated.iter().all(|count| *count > 20),
        "every node must get invalidations: {invalidated:?}"
    );
    assert!(local_reads(&traffic) > 50, "nodes must serve cached reads while the home is frozen");
    assert!(slowest < REPLY_TIMEOUT_MS, "a node without a fault replied after {slowest} ms");
    for key in &traffic.keys {
        let newest = key.newest.load(Ordering::SeqCst);
        for node in NODES {
            let found: u64 = cluster.client(node).ask(&format!("GET {}", key.name)).parse().unwrap_or(0);
            let excused = key.in_doubt.lock().expect("the lock is not poisoned").contains(&found);
            assert!(found >= newest || excused, "node {node} returns {found} for {}, not {newest}", key.name);
        }
    }
}
