//! Kills nodes while clients write, and checks that no acknowledged write is lost.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_harness::{Client, Cluster, millis, poll};
use rustix::process::Signal;

/// A client that connects to the next node when its node fails, as real clients do.
struct RoamingClient {
    addresses: Vec<SocketAddr>,
    at: usize,
    client: Option<Client>,
}

impl RoamingClient {
    fn new(addresses: &[SocketAddr], at: usize) -> Self {
        Self { addresses: addresses.to_vec(), at, client: None }
    }

    /// Sends a command and returns the first line of the reply, or `None` if the connection ended.
    fn ask(&mut self, line: &str) -> Option<String> {
        if self.client.is_none() {
            self.at = (self.at + 1) % self.addresses.len();
            self.client = Client::try_new(self.addresses[self.at]);
        }
        let reply = self.client.as_mut().and_then(|client| client.try_ask_line(line));
        if reply.is_none() {
            self.client = None;
            std::thread::yield_now();
        }
        reply
    }

    /// Sends a command until a node executes it, and returns the first line of the reply. Each
    /// attempt has a new connection, so messages of a FETCH with an unknown outcome return at once.
    fn ask_until_executed(&mut self, line: &str) -> String {
        poll(line, || {
            let reply = self.ask(line).filter(|reply| !is_expected_error(reply));
            if reply.is_none() {
                self.client = None;
            }
            reply
        })
    }
}

/// What the cluster has acknowledged to one worker. A worker is a thread that writes all the time.
#[derive(Default)]
struct Acknowledged {
    /// For each key, the last acknowledged value, and the values of writes with an unknown outcome,
    /// which may take effect later.
    sets: BTreeMap<String, (u64, Vec<u64>)>,
    incremented: u64,
    sent: u64,
    tokens: Vec<u64>,
    published: Vec<String>,
}

impl Acknowledged {
    fn is_enough(&self) -> bool {
        self.incremented > 20 && self.tokens.len() > 20
    }
}

/// Returns true if a client may get this error while nodes fail. Any other error is a bug.
fn is_expected_error(reply: &str) -> bool {
    ["-CLUSTERDOWN", "-TRYAGAIN", "-BUSY", "-INDOUBT", "-ERR the session of"]
        .iter()
        .any(|code| reply.starts_with(code))
}

fn work(addresses: &[SocketAddr], worker: usize, over: &AtomicBool, progress: &AtomicU64) -> Acknowledged {
    let mut client = RoamingClient::new(addresses, worker);
    let mut acknowledged = Acknowledged::default();
    let mut over_at = None;
    for n in 1.. {
        // After a lost UNLOCK, the lease of the lock can outlast all crashes.
        if over.load(Ordering::Relaxed)
            && (acknowledged.is_enough() || millis() > *over_at.get_or_insert_with(millis) + 30_000)
        {
            return acknowledged;
        }
        let key = format!("key-{worker}-{}", n % 16);
        let reply = client.ask(&format!("SET {key} {n}"));
        let row = acknowledged.sets.entry(key).or_default();
        match reply.as_deref() {
            Some("+OK") => row.0 = n,
            Some(reply) if reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-TRYAGAIN") => {}
            Some(reply) => {
                assert!(is_expected_error(reply), "{reply}");
                row.1.push(n);
            }
            None => row.1.push(n),
        }
        acknowledged.sent += 1;
        if let Some(reply) = client.ask(&format!("INCR counter-{worker}")) {
            assert!(is_expected_error(&reply) || reply.parse::<u64>().is_ok(), "{reply}");
            acknowledged.incremented += u64::from(reply.parse::<u64>().is_ok());
        }
        // Each LOCK has a new owner, so each grant must have a new token.
        let lock = format!("OWNER w{worker}-{n}");
        if let Some(reply) = client.ask(&format!("LOCK {{lock}}{worker} {lock} TTL 1000")) {
            assert!(is_expected_error(&reply) || reply == "(nil)" || reply.parse::<u64>().is_ok(), "{reply}");
            if let Ok(token) = reply.parse() {
                acknowledged.tokens.push(token);
                let _ = client.ask(&format!("UNLOCK {{lock}}{worker} {lock} TOKEN {token}"));
            }
        }
        if let Some(reply) = client.ask(&format!("PUB topic-{worker} {worker}-{n}")) {
            assert!(is_expected_error(&reply) || reply.parse::<u64>().is_ok(), "{reply}");
            if reply.parse::<u64>().is_ok() {
                acknowledged.published.push(format!("{worker}-{n}"));
            }
        }
        progress.fetch_add(1, Ordering::Relaxed);
    }
    acknowledged
}

/// Checks that no acknowledged write of a worker is lost. A key may also have the value of a write
/// whose outcome was unknown.
fn check(addresses: &[SocketAddr], worker: usize, acknowledged: &Acknowledged) {
    let mut client = RoamingClient::new(addresses, worker);
    for (key, (value, in_doubt)) in &acknowledged.sets {
        let found: u64 = client.ask_until_executed(&format!("GET {key}")).parse().unwrap_or(0);
        assert!(
            found == *value || in_doubt.contains(&found),
            "{key} is {found}; {value} was acknowledged, and {in_doubt:?} are in doubt"
        );
    }
    let counter = client.ask_until_executed(&format!("GET counter-{worker}"));
    let counter: u64 = counter.parse().unwrap_or(0);
    assert!(
        (acknowledged.incremented..=acknowledged.sent).contains(&counter),
        "the counter is {counter}; {} increments were acknowledged, {} sent",
        acknowledged.incremented,
        acknowledged.sent
    );
    assert!(
        acknowledged.tokens.is_sorted_by(|a, b| a < b),
        "tokens must increase: {:?}",
        acknowledged.tokens
    );
    let mut missing: std::collections::BTreeSet<&String> = acknowledged.published.iter().collect();
    while !missing.is_empty() {
        let fetch = format!("FETCH topic-{worker} BLOCK 10000 LEASE 600000");
        let message = client.ask_until_executed(&fetch);
        assert_ne!(message, "(nil)", "lost messages: {missing:?}");
        let (_, body) = message.rsplit_once(' ').expect("a number, an ID, an attempt and a body");
        missing.remove(&body.to_owned());
    }
}

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    (1..=cluster.size()).map(|id| cluster.address(id)).collect()
}

/// Waits until the workers have completed `rounds` more rounds of writes.
fn wait_for_rounds(progress: &AtomicU64, rounds: u64) {
    let start = progress.load(Ordering::Relaxed);
    poll("more rounds of the workers", || (progress.load(Ordering::Relaxed) >= start + rounds).then_some(()));
}

#[test]
fn no_acknowledged_write_is_lost_when_nodes_are_killed_under_load() {
    let mut cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    let addresses = addresses(&cluster);
    let (over, progress) = (AtomicBool::new(false), AtomicU64::new(0));
    let results: Vec<Acknowledged> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..4)
            .map(|worker| {
                let (addresses, over, progress) = (&addresses, &over, &progress);
                scope.spawn(move || work(addresses, worker, over, progress))
            })
            .collect();
        let crashes = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            crash_nodes(&mut cluster, &progress);
        }));
        over.store(true, Ordering::Relaxed);
        let results = workers.into_iter().map(|worker| worker.join().expect("the worker succeeds")).collect();
        crashes.expect("the nodes restart");
        results
    });
    for (worker, acknowledged) in results.iter().enumerate() {
        assert!(acknowledged.is_enough(), "worker {worker} had too few acknowledged writes");
        check(&addresses, worker, acknowledged);
    }
    let highest = results.iter().flat_map(|result| &result.tokens).max().expect("tokens were granted");
    let next = RoamingClient::new(&addresses, 0).ask_until_executed("LOCK {lock}another");
    let next: u64 = next.parse().expect("a fencing token");
    assert!(next > *highest, "tokens must increase over all restarts and all locks of a shard");
}

fn crash_nodes(cluster: &mut Cluster, progress: &AtomicU64) {
    wait_for_rounds(progress, 60);
    let leader = cluster.leader(1);
    let follower = leader % 3 + 1;
    cluster.kill(follower);
    wait_for_rounds(progress, 60);
    cluster.spawn(follower);
    cluster.wait_ready(follower);
    wait_for_rounds(progress, 60);
    let leader = cluster.leader(follower);
    cluster.kill(leader);
    wait_for_rounds(progress, 60);
    cluster.spawn(leader);
    cluster.wait_ready(leader);
    wait_for_rounds(progress, 60);
    for _ in 0..2 {
        (1..=3).for_each(|id| cluster.signal(id, Signal::KILL));
        (1..=3).for_each(|id| assert_eq!(cluster.wait_exit(id), None));
        (1..=3).for_each(|id| cluster.spawn(id));
        (1..=3).for_each(|id| cluster.wait_ready(id));
        wait_for_rounds(progress, 60);
    }
}
