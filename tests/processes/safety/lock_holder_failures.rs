//! Kills and pauses lock holders: the client, its node, and the leader of the shard. In each case
//! the next owner gets the lock in time, and the former holder can no longer use its token.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use quorate_harness::{Client, Cluster, cli, millis, poll};
use quorate_protocol::limits::SESSION_LEASE;
use rustix::process::{Pid, Signal, kill_process};

/// The lease that the holder of a lock requests directly before the test kills or pauses a process.
/// When this lease ends, the next owner gets the lock.
const LEASE_MS: u64 = 500;
/// The next owner must get the lock at most this long after the lease or session of the old holder
/// has ended. The usual time is much shorter, but the machine may be busy, and a new leader may
/// have to be elected.
const GRANT_DELAY_MAX_MS: u64 = 10_000;

fn token(reply: &str) -> u64 {
    reply.parse().unwrap_or_else(|_| panic!("a fencing token, not {reply}"))
}

/// A client in its own process, which a test can kill or pause.
struct ClientProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl ClientProcess {
    fn start(cluster: &Cluster, node: usize) -> Self {
        let mut command = Command::new(cli());
        command.arg("--server").arg(cluster.address(node).to_string());
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = pipes.spawn().expect("the program starts");
        let input = child.stdin.take().expect("the input is piped");
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        Self { child, input, output }
    }

    fn send(&mut self, line: &str) {
        writeln!(self.input, "{line}").expect("the process runs");
    }

    fn ask(&mut self, line: &str) -> String {
        self.send(line);
        let mut reply = String::new();
        self.output.read_line(&mut reply).expect("the reply is text");
        reply.trim_end().to_owned()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("a child process");
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a LOCK that must wait, and returns its connection when the request is in the queue of the
/// lock. `place` is its place in the queue.
fn wait_for_lock(cluster: &Cluster, node: usize, lock: &str, place: usize) -> Client {
    let mut waiter = cluster.client(node);
    waiter.send(&format!("LOCK {lock} WAIT 600000"));
    let mut observer = cluster.client(node);
    poll("a request in the queue", || {
        observer.ask_all(&format!("LOCKINFO {lock}")).contains(&format!("waiting: {place}\n")).then_some(())
    });
    waiter
}

/// Waits until the cluster grants the lock to `waiter`, and returns the new token. This must happen
/// at most `max_ms + GRANT_DELAY_MAX_MS` milliseconds after `start`. Also checks that `former`, the
/// token of the previous holder, is stale.
fn granted(waiter: &mut Client, lock: &str, former: u64, start: u64, max_ms: u64) -> u64 {
    let new = token(&waiter.line());
    let elapsed = millis() - start;
    assert!(elapsed < max_ms + GRANT_DELAY_MAX_MS, "the waiter got lock {lock} after {elapsed} ms");
    assert!(new > former, "tokens must increase");
    assert_eq!(waiter.ask(&format!("FENCE {lock} {former}")), "0");
    assert_eq!(waiter.ask(&format!("SET data-of-{lock} {new} FENCE {lock} {new}")), "+OK");
    new
}

#[test]
fn the_locks_of_a_killed_client_go_to_waiters_on_other_nodes() {
    let cluster = Cluster::plan(3).with_default_timing().spawned();
    let mut holder = ClientProcess::start(&cluster, 1);
    let own = token(&holder.ask("LOCK own"));
    let mut next = wait_for_lock(&cluster, 2, "own", 1);
    let leased = token(&holder.ask("LOCK leased OWNER job TTL 600000"));
    let mut next_leased = wait_for_lock(&cluster, 3, "leased", 1);
    let start = millis();
    assert_eq!(holder.ask(&format!("RENEW leased TOKEN {leased} TTL {LEASE_MS}ms")), LEASE_MS.to_string());
    holder.signal(Signal::KILL);
    granted(&mut next, "own", own, millis(), 0);
    granted(&mut next_leased, "leased", leased, start, LEASE_MS);
    assert!(millis() - start >= LEASE_MS, "a named owner keeps its lock until the lease ends");
}

#[test]
fn a_paused_client_cannot_overwrite_data_of_the_next_owner() {
    let cluster = Cluster::plan(3).with_default_timing().spawned();
    let mut holder = ClientProcess::start(&cluster, 1);
    let former = token(&holder.ask("LOCK db OWNER paused TTL 600000"));
    assert_eq!(holder.ask(&format!("SET data-of-db old FENCE db {former}")), "OK");
    let mut next = wait_for_lock(&cluster, 2, "db", 1);
    let start = millis();
    assert_eq!(holder.ask(&format!("RENEW db TOKEN {former} TTL {LEASE_MS}ms")), LEASE_MS.to_string());
    holder.signal(Signal::STOP);
    let new = granted(&mut next, "db", former, start, LEASE_MS);
    holder.send(&format!("SET data-of-db late FENCE db {former}"));
    holder.signal(Signal::CONT);
    // The client program prints the error of SET to standard error. So the next line on standard
    // output is the reply to GET.
    assert_eq!(holder.ask("GET data-of-db"), new.to_string());
    assert_eq!(holder.ask(&format!("RENEW db TOKEN {former}")), "(nil)");
}

/// If a node is killed or paused, its session with the cluster ends. Then the locks that belong to
/// its connections are released. When a paused node continues, it closes these connections, and
/// their subscriptions end. Here one of five nodes is killed and another one is paused, so the
/// other three are still a majority.
#[test]
fn the_locks_of_killed_and_paused_nodes_go_to_waiters_on_other_nodes() {
    let mut cluster = Cluster::plan(5).with_default_timing().spawned();
    let leader = cluster.leader(1);
    let [killed, paused, near, far] = [1, 2, 3, 4].map(|n| (leader + n - 1) % 5 + 1);
    let (mut on_killed, mut on_paused) = (cluster.client(killed), cluster.client(paused));
    let first = token(&on_killed.ask("LOCK first"));
    let second = token(&on_paused.ask("LOCK second"));
    assert_eq!(on_paused.ask("SUBSCRIBE news"), "subscribe news 1");
    let named = token(&on_killed.ask("LOCK named OWNER job TTL 600000"));
    let mut next_first = wait_for_lock(&cluster, near, "first", 1);
    let mut next_second = wait_for_lock(&cluster, far, "second", 1);
    // The first waiter for this lock is lost with its node. The second one must still get the lock.
    let mut operator = cluster.client(leader);
    let third = token(&operator.ask("LOCK third"));
    let _lost = wait_for_lock(&cluster, killed, "third", 1);
    let mut next_third = wait_for_lock(&cluster, near, "third", 2);
    token(&on_killed.ask("LOCK observed"));
    let info = operator.ask_all("LOCKINFO observed");
    let revision = info.lines().find_map(|line| line.strip_prefix("revision: ")).expect("a revision");
    let mut follower = cluster.client(far);
    follower.send(&format!("LOCKINFO observed AFTER {revision} WAIT 600000"));

    let start = millis();
    cluster.kill(killed);
    cluster.signal(paused, Signal::STOP);
    assert_eq!(operator.ask(&format!("UNLOCK third TOKEN {third}")), "1");
    granted(&mut next_first, "first", first, start, SESSION_LEASE);
    let new = granted(&mut next_second, "second", second, start, SESSION_LEASE);
    granted(&mut next_third, "third", third, start, SESSION_LEASE);
    assert_eq!(operator.ask(&format!("FENCE named {named}")), "1", "a named owner keeps its lock");
    assert!(follower.ask_all("PING").contains("revision: 0\n"), "the end of a session wakes a waiting read");

    on_paused.send(&format!("SET data-of-second late FENCE second {second}"));
    cluster.signal(paused, Signal::CONT);
    let late = on_paused.try_line();
    assert!(late.as_ref().is_none_or(|reply| reply.starts_with('-')), "{late:?}");
    assert_eq!(operator.ask("GET data-of-second"), new.to_string());
    // The paused node is asked itself, because the reply of another node may leave out its clients.
    let mut observer = cluster.client(paused);
    poll("the end of the subscription", || {
        (observer.ask_all("PUBSUB NUMSUB news") == "1) news\n2) 0\n").then_some(())
    });
}

/// The holder renews its lock through the leader, and then this leader fails. The next leader must
/// end the lease in time.
#[test]
fn a_lease_ends_although_the_leader_is_killed_or_paused() {
    let mut cluster = Cluster::plan(3).with_default_timing().spawned();
    for signal in [Signal::STOP, Signal::KILL] {
        let leader = cluster.leader(1);
        let (near, far) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let lock = format!("db-{}", signal.as_raw());
        let (mut holder, mut reader) = (cluster.client(leader), cluster.client(leader));
        let former = token(&holder.ask(&format!("LOCK {lock} OWNER job TTL 600000")));
        let mut next = wait_for_lock(&cluster, near, &lock, 1);
        let mut last = wait_for_lock(&cluster, far, &lock, 2);
        let start = millis();
        let renewed = holder.ask(&format!("RENEW {lock} TOKEN {former} TTL {LEASE_MS}ms"));
        assert_eq!(renewed, LEASE_MS.to_string());
        cluster.signal(leader, signal);
        let new = granted(&mut next, &lock, former, start, LEASE_MS);
        if signal == Signal::STOP {
            // The old leader does not know yet that another node has replaced it. It must reject
            // the stale token nevertheless.
            holder.send(&format!("SET data-of-{lock} late FENCE {lock} {former}"));
            reader.send(&format!("FENCE {lock} {former}"));
            cluster.signal(leader, Signal::CONT);
            let late = holder.line();
            assert!(late.starts_with('-'), "{late}");
            let valid = reader.line();
            assert!(valid == "0" || valid.starts_with('-'), "two holders have a valid token: {valid}");
            cluster.wait_ready(leader);
        }
        assert_eq!(next.ask(&format!("GET data-of-{lock}")), new.to_string());
        assert_eq!(next.ask(&format!("UNLOCK {lock} TOKEN {new}")), "1");
        granted(&mut last, &lock, new, millis(), 0);
    }
}
