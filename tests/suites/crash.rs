//! Kills, freezes and stops nodes while clients write, and checks that no acknowledged write is
//! lost.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_tests::support::{Client, Cluster, Scratch, binary, free_ports, millis, poll};
use rustix::process::{Pid, Signal, kill_process};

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

/// Returns true if a client may get this error while nodes fail. Any other error is a bug.
fn is_expected_error(reply: &str) -> bool {
    ["-CLUSTERDOWN", "-TRYAGAIN", "-BUSY", "-INDOUBT", "-ERR the session of"]
        .iter()
        .any(|code| reply.starts_with(code))
}

fn work(addresses: &[SocketAddr], worker: usize, over: &AtomicBool, progress: &AtomicU64) -> Acknowledged {
    let mut client = RoamingClient::new(addresses, worker);
    let mut acknowledged = Acknowledged::default();
    for n in 1.. {
        if over.load(Ordering::Relaxed) {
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
    let mut cluster = Cluster::start_sharded(3);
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
        assert!(
            acknowledged.incremented > 20 && acknowledged.tokens.len() > 20,
            "worker {worker} had too few acknowledged writes"
        );
        check(&addresses, worker, acknowledged);
    }
    let highest = results.iter().flat_map(|result| &result.tokens).max().expect("tokens were granted");
    let next = RoamingClient::new(&addresses, 0).ask_until_executed("LOCK {lock}another");
    let next: u64 = next.parse().expect("a fencing token");
    assert!(next > *highest, "tokens must increase over all restarts and all locks of a shard");
}

fn crash_nodes(cluster: &mut Cluster, progress: &AtomicU64) {
    wait_for_rounds(progress, 36);
    let leader = cluster.leader(1);
    let follower = leader % 3 + 1;
    cluster.kill(follower);
    wait_for_rounds(progress, 36);
    cluster.spawn(follower);
    cluster.wait_ready(follower);
    wait_for_rounds(progress, 36);
    let leader = cluster.leader(follower);
    cluster.kill(leader);
    wait_for_rounds(progress, 36);
    cluster.spawn(leader);
    cluster.wait_ready(leader);
    wait_for_rounds(progress, 36);
    for _ in 0..2 {
        (1..=3).for_each(|id| cluster.signal(id, Signal::KILL));
        (1..=3).for_each(|id| assert_eq!(cluster.wait_exit(id), None));
        (1..=3).for_each(|id| cluster.spawn(id));
        (1..=3).for_each(|id| cluster.wait_ready(id));
        wait_for_rounds(progress, 36);
    }
}

/// When a leader is frozen, another node replaces it within a limited time. When the old leader
/// continues, it becomes a follower and returns no old value.
#[test]
fn a_frozen_leader_is_replaced_and_serves_no_stale_value() {
    let mut cluster = Cluster::start_sharded(3);
    let frozen = cluster.leader(1);
    let other = frozen % 3 + 1;
    let mut client = cluster.client(other);
    let keys: Vec<String> = (0..24).map(|n| format!("key-{n}")).collect();
    for key in &keys {
        assert_eq!(client.ask(&format!("SET {key} old")), "+OK");
    }
    let mut clients_of_frozen: Vec<Client> = keys.iter().map(|_| cluster.client(frozen)).collect();
    for client in &mut clients_of_frozen {
        assert_eq!(client.ask("PING"), "+PONG");
    }
    cluster.signal(frozen, Signal::STOP);
    let stopped = millis();
    for key in &keys {
        poll("a write through the other nodes", || {
            (client.ask(&format!("SET {key} new")) == "+OK").then_some(())
        });
    }
    let elapsed = millis() - stopped;
    assert!(elapsed < 10_000, "some shard had no leader for {elapsed} ms");
    assert!(client.ask("LOCK taken OWNER me").parse::<u64>().is_ok());
    // These requests reach the leader while it is frozen. When it continues, it does not know yet
    // that another node has replaced it, but must not return an old value.
    for (client, key) in clients_of_frozen.iter_mut().zip(&keys) {
        client.send(&format!("GET {key}"));
    }
    let mut locker = cluster.client(other);
    cluster.signal(frozen, Signal::CONT);
    for (client, key) in clients_of_frozen.iter_mut().zip(&keys) {
        let reply = client.line();
        assert!(reply == "new" || reply.starts_with("-CLUSTERDOWN"), "{key}: {reply}");
    }
    assert_eq!(locker.ask("LOCK taken OWNER another-client"), "(nil)");
    poll("the frozen node follows the new leader", || {
        let status = cluster.client(frozen).ask_all("STATUS");
        let leader = cluster.leader(frozen);
        (leader == cluster.leader(other) && (status.contains("role: follower") || leader == frozen))
            .then_some(())
    });
    poll("a read through the frozen node", || {
        (cluster.client(frozen).ask("GET key-0") == "new").then_some(())
    });
}

#[test]
fn waiting_requests_survive_the_death_of_the_leader() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let (near, far) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let mut holder = cluster.client(near);
    let held: u64 = holder.ask("LOCK db OWNER holder TTL 600000").parse().expect("a fencing token");
    let mut waiter = cluster.client(far);
    waiter.send("LOCK db OWNER waiter WAIT 600000");
    let mut consumer = cluster.client(far);
    consumer.send("FETCH jobs BLOCK 600000");
    let waiting = |line: &str, client: &mut Client| client.ask_all(line).contains("waiting: 1");
    let mut observer = cluster.client(near);
    poll("a waiting LOCK and a waiting FETCH", || {
        (waiting("LOCKINFO db", &mut observer) && waiting("QINFO jobs", &mut observer)).then_some(())
    });
    cluster.kill(leader);
    poll("a new leader", || (cluster.leader(near) != leader).then_some(()));
    poll("the release of the lock", || {
        (holder.ask(&format!("UNLOCK db OWNER holder TOKEN {held}")) == "1").then_some(())
    });
    let token: u64 = waiter.line().parse().expect("the waiter is granted the lock");
    assert!(token > held);
    let id = poll("a published message", || observer.ask("PUB jobs late ID once").parse::<u64>().ok());
    assert_eq!(consumer.line(), format!("1) {id} 1 late"));
}

#[test]
fn a_stopping_node_completes_its_requests_and_releases_its_locks() {
    let mut cluster = Cluster::start_sharded(3);
    let leader = cluster.leader(1);
    let mut holder = cluster.client(leader);
    assert!(holder.ask("LOCK mine").parse::<u64>().is_ok());
    let mut busy = cluster.client(leader);
    for n in 0..300 {
        busy.send(&format!("SET drained-{n} {n}"));
    }
    assert_eq!(busy.line(), "+OK");
    let stopped = millis();
    cluster.signal(leader, Signal::TERM);
    let mut replies = 1;
    while let Some(line) = busy.try_line() {
        assert_eq!(line, "+OK", "earlier requests are completed");
        replies += 1;
    }
    assert_eq!(cluster.wait_exit(leader), Some(0));
    assert!(millis() - stopped < 8000, "the node needs too long to stop");
    let log = cluster.log(leader);
    assert!(log.contains(&format!("node {leader} stops")) && !log.contains("panicked"), "{log}");
    let mut client = cluster.client(leader % 3 + 1);
    poll("the release of the lock", || client.ask("LOCK mine").parse::<u64>().ok());
    assert!(millis() - stopped < 8000, "the lock is released before the session's lease of 10 s ends");
    for n in 0..replies {
        assert_eq!(client.ask(&format!("GET drained-{n}")), n.to_string());
    }
    cluster.spawn(leader);
    cluster.wait_ready(leader);
    assert_eq!(cluster.client(leader).ask("GET drained-0"), "0");
}

/// A single `quorate-server` loses no acknowledged write when it is killed.
#[test]
fn a_single_node_keeps_all_data_when_it_is_killed() {
    let scratch = Scratch::new();
    let [client_port, peer_port, admin_port] = free_ports();
    let address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    let mut last_token = 0;
    for round in 1..=4 {
        let mut node = Command::new(binary())
            .args(["--listen", &address(client_port).to_string(), "--peer-listen"])
            .args([&address(peer_port).to_string(), "--admin-listen", &address(admin_port).to_string()])
            .arg("--data-dir")
            .arg(scratch.path().join("data"))
            .arg("--end-with-stdin")
            .stdin(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("the program starts");
        let mut client = poll("a connection to the node", || Client::try_new(address(client_port)));
        poll("a leader", || (client.ask("EXISTS x") == "0").then_some(()));
        for before in 1..round {
            assert_eq!(client.ask(&format!("GET key-{before}")), format!("value-{before}"));
        }
        assert_eq!(
            client.ask("GET counter"),
            if round == 1 { "(nil)".into() } else { format!("{}", 20 * (round - 1)) }
        );
        assert_eq!(client.ask(&format!("SET key-{round} value-{round}")), "+OK");
        let mut pipeline = Client::try_new(address(client_port)).expect("the node listens");
        for _ in 0..20 {
            pipeline.send("INCR counter");
        }
        for n in 1..=20 {
            assert_eq!(pipeline.line(), (20 * (round - 1) + n).to_string());
        }
        let token: u64 = poll("a token", || {
            client.ask(&format!("LOCK lock OWNER {round}")).parse().ok().or_else(|| {
                assert!(round > 1, "no other owner exists");
                client.ask(&format!("UNLOCK lock OWNER {}", round - 1));
                None
            })
        });
        assert!(token > last_token, "tokens must increase over restarts: {last_token}, {token}");
        last_token = token;
        assert!(client.ask(&format!("PUB jobs job-{round}")).parse::<u64>().is_ok());
        kill_process(Pid::from_child(&node), Signal::KILL).expect("a child process");
        node.wait().expect("a child process");
    }
}

/// Before a leader stops, it transfers leadership to another node. So clients do not have to wait
/// for an election.
#[test]
fn a_stopping_leader_transfers_its_shards() {
    let mut cluster = Cluster::start_sharded(3);
    let leader = cluster.leader(1);
    assert!(cluster.log(leader).contains("this node leads shards"));
    assert_eq!(cluster.stop(leader), Some(0));
    let log = cluster.log(leader);
    let last = log.lines().rfind(|line| line.contains("this node leads")).expect("the node has led shards");
    assert!(last.contains("leads no shard"), "{log}");
    let other = leader % 3 + 1;
    assert_eq!(cluster.client(other).ask("LOCK db").parse::<u64>().map(drop), Ok(()));
}
