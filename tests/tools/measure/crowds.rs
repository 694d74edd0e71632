//! Measures how much a crowd delays a bystander on three nodes. `tests/simulated/crowds` counts the
//! work of many more cases, in simulated time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::park_timeout;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_client::{Connector, Lock};
use quorate_harness::{Client, Cluster, millis, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use crate::lock_memory::send_all;
use crate::shards::terms;

/// This outlasts the session of a dead node.
const WATCH_TIME: Duration = Duration::from_secs(15);
const TIMER_MS: u64 = 50;

/// The options of `measure crowds`.
#[derive(Debug, clap::Args)]
pub(crate) struct Flags {
    /// The requests that wait for one lock
    #[arg(long, default_value_t = 10_000)]
    waiters: usize,
    /// The clients that share these requests
    #[arg(long, default_value_t = 5000)]
    clients: usize,
    /// The jobs that fall due at once
    #[arg(long, default_value_t = 1_000_000)]
    jobs: u64,
}

pub(crate) fn measure(flags: &Flags) {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the soft limit may rise");
    waiters(flags);
    due_jobs(flags.jobs);
}

/// Returns the longest delay of a lock command, and of a job's timer, in milliseconds.
fn bystander(mut client: Client, is_over: &AtomicBool) -> (u64, u64) {
    let (mut command_ms, mut timer_ms) = (0, 0);
    let mut ask = |line: &str| {
        let (start_ms, reply) = (millis(), client.ask(line));
        assert!(!reply.starts_with('-') && reply != "(nil)", "{line}: {reply}");
        (reply, millis() - start_ms)
    };
    while !is_over.load(Ordering::Relaxed) {
        let (id, publish_ms) = ask(&format!("PUB bystander m DELAY {TIMER_MS}ms"));
        timer_ms = timer_ms.max((publish_ms + ask("FETCH bystander BLOCK 20000").1).saturating_sub(TIMER_MS));
        for line in ["LOCK bystander", &format!("ACK bystander {id}"), "UNLOCK bystander"] {
            command_ms = command_ms.max(ask(line).1);
        }
    }
    (command_ms, timer_ms)
}

/// Prints what a client of the leader sees during `event`.
fn watch(cluster: &mut Cluster, what: &str, event: impl FnOnce(&mut Cluster)) {
    let leader = cluster.leader(1);
    let term = |cluster: &Cluster| terms(&mut cluster.client(leader)).expect("the leader runs")[&0];
    let (first_term, client, is_over) = (term(cluster), cluster.client(leader), AtomicBool::new(false));
    let (command_ms, timer_ms) = std::thread::scope(|scope| {
        let delays = scope.spawn(|| bystander(client, &is_over));
        event(cluster);
        is_over.store(true, Ordering::Relaxed);
        delays.join().expect("the bystander gets no error")
    });
    let elections = term(cluster) - first_term;
    println!("{what}: slowest command {command_ms} ms, latest timer {timer_ms} ms, {elections} elections");
}

fn waiters(flags: &Flags) {
    let mut cluster = Cluster::plan(3).with_default_timing().spawned();
    // The first timer of a new cluster can be late.
    park_timeout(Duration::from_secs(1));
    watch(&mut cluster, "no crowd", |_| park_timeout(WATCH_TIME));
    let leader = cluster.leader(1);
    let (follower, mut holder) = (leader % 3 + 1, cluster.client(leader));
    holder.ask("LOCK crowd");
    let addresses = [follower, follower % 3 + 1, leader].map(|node| cluster.address(node).to_string());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    let connector = Connector::new(addresses).prefer_leader(false);
    let connect = |_| runtime.block_on(connector.connect()).expect("the node runs");
    let (clients, mut waits) = (Vec::from_iter((0..flags.clients).map(connect)), JoinSet::new());
    for (n, client) in clients.iter().cloned().cycle().take(flags.waiters).enumerate() {
        let options = Lock::owned_by(format!("o{n}")).wait(Duration::from_secs(600));
        let wait = async move { client.lock("crowd", options).await.ok()??.unlock().await.ok() };
        waits.spawn_on(wait, runtime.handle());
    }
    let all_wait = format!("quorate_lock_waiters {}", flags.waiters);
    poll("all waiters", || cluster.http(leader, "GET /metrics")?.contains(&all_wait).then_some(()));
    watch(&mut cluster, "the node of the waiters dies", |cluster| {
        cluster.kill(follower);
        park_timeout(WATCH_TIME);
    });
    holder.ask("UNLOCK crowd");
    let served = runtime.block_on(waits.join_all()).into_iter().filter(|it| *it == Some(true)).count();
    let moved = clients.iter().filter(|client| client.connections() > 1).count();
    println!("{moved} clients have changed their node, and {served} waiters have got the lock");
}

#[allow(clippy::disallowed_methods, reason = "PUB AT takes the wall time")]
fn due_jobs(jobs: u64) {
    let mut cluster = Cluster::plan(3).with_default_timing().spawned();
    let mut client = cluster.client(cluster.leader(1));
    let due = SystemTime::now() + Duration::from_millis(2000 + jobs / 10);
    let due_ms = due.duration_since(UNIX_EPOCH).expect("the clock is set").as_millis();
    send_all(&mut client, (0..jobs).map(|_| format!("PUB mail m AT {due_ms}")));
    park_timeout(due.duration_since(SystemTime::now()).expect("the nodes store 10,000 jobs a second"));
    watch(&mut cluster, "the jobs fall due", |_| {
        let start_ms = millis();
        poll("ready jobs", || client.ask_all("QINFO mail").contains(&format!("ready: {jobs}")).then_some(()));
        println!("{jobs} jobs are ready after {} ms", millis() - start_ms);
    });
}
