//! A node is cut off while its clients wait for locks and jobs, which they may get meanwhile. A
//! client that learns of its result must keep it. One that gets an error must have nothing, unless
//! it held the lock before or has asked again.

use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, Connection, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, field};

pub(crate) const PROPERTY: &str = "a wait that has failed is withdrawn";

/// The node keeps its session through the first, and loses it in the second.
const CUTS_US: [u64; 2] = [3_000_000, 11_000_000];
/// By this time after the beginning of a cut, the node has renewed its session or lost it.
const SESSION_US: u64 = 11_500_000;
/// By this time after the end of a cut, the node has new links.
const LINKS_US: u64 = 5_000_000;

/// In the commands, `N` stands for a new name.
#[derive(Clone, Copy)]
struct Case {
    prepare: &'static str,
    wait: &'static str,
    release: &'static str,
    /// True if the owner holds the lock before it waits.
    is_holder: bool,
}

const LOCK: Case = Case {
    prepare: "LOCK N OWNER other TTL 3600000",
    wait: "LOCK N OWNER N TTL 3600000 WAIT 3600000",
    release: "RENEW N OWNER other TTL 1",
    is_holder: false,
};
const FETCH: Case = Case {
    prepare: "QSET N MAXDELIVER 1 LEASE 3600000",
    wait: "FETCH N BLOCK 3600000 DETACHED",
    release: "PUB N job ID 1",
    is_holder: false,
};
const CASES: [Case; 7] = [
    LOCK,
    Case { wait: "LOCK N WAIT 3600000", ..LOCK },
    Case { prepare: "LOCKINFO N", ..LOCK },
    Case { prepare: "LOCK N OWNER N TTL 3600000 WAIT 1000", is_holder: true, ..LOCK },
    Case {
        prepare: "LOCK N SHARED OWNER N TTL 3600000;LOCK N SHARED OWNER other TTL 3600000",
        is_holder: true,
        ..LOCK
    },
    FETCH,
    Case { wait: "FETCH N BLOCK 3600000", ..FETCH },
];

struct Waiter {
    case: Case,
    name: String,
    connection: Connection,
    request: Option<(u64, u64)>,
    has_asked_again: bool,
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let mut plan = cluster.world.plan.for_handovers();
    plan.deletions = true;
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    let (cut, count) = (cluster.any_node(), cluster.world.nodes.len());
    let other = (cut + 1 + cluster.rng.index(count - 1)) % count;
    let mut waiters = Vec::new();
    for case in CASES.into_iter().chain(CASES) {
        waiters.push(Waiter::prepare(cluster, case, cut)?);
    }
    // The shards confirm only these waits. The node does not learn that the others have arrived.
    for waiter in &mut waiters[..CASES.len()] {
        waiter.send(cluster);
    }
    cluster.run_for(REPORT_US / 5)?;
    let (start_us, cut_us) = (cluster.world.time, cluster.rng.pick(&CUTS_US));
    for from in (0..count).filter(|from| *from != cut) {
        cluster.world.network.blocked[from][cut] = true;
    }
    for waiter in &mut waiters[CASES.len()..] {
        waiter.send(cluster);
    }
    cluster.run_for(REPORT_US / 10)?;
    for waiter in &mut waiters {
        if cluster.rng.chance(750) {
            cluster.ask_at(Some(other), &waiter.line(waiter.case.release))?;
            waiter.has_asked_again = waiter.outlasts_connection() && cluster.rng.chance(400);
        }
        if waiter.has_asked_again {
            waiter.ask_again(cluster, other)?;
        }
    }
    cluster.run_for((start_us + cut_us).saturating_sub(cluster.world.time))?;
    cluster.world.network.heal();
    cluster.run_for(LINKS_US.max((start_us + SESSION_US).saturating_sub(cluster.world.time)))?;
    waiters.iter().try_for_each(|waiter| waiter.check(cluster, other))
}

impl Waiter {
    fn prepare(cluster: &mut Cluster, case: Case, at: usize) -> Result<Self, String> {
        let shard = ShardId(cluster.rng.pick(&[0, 1, 2, 3]));
        let (name, connection) = (cluster.new_name(shard), cluster.connect_in_any_way(at, shard)?);
        let mut waiter = Self { case, name, connection, request: None, has_asked_again: false };
        for line in waiter.line(case.prepare).split(';') {
            cluster.send(&mut waiter.connection, line)?;
        }
        if !waiter.outlasts_connection() {
            waiter.connection.session = None;
        }
        Ok(waiter)
    }

    fn line(&self, pattern: &str) -> String {
        pattern.replace(" N", &format!(" {}", self.name))
    }

    fn is_lock(&self) -> bool {
        self.case.wait.starts_with("LOCK")
    }

    fn outlasts_connection(&self) -> bool {
        self.case.wait.contains("OWNER") || self.case.wait.contains("DETACHED")
    }

    fn send(&mut self, cluster: &mut Cluster) {
        let line = self.line(self.case.wait);
        self.request = Some(cluster.post(&mut self.connection, &line));
    }

    /// Repeats the request through another node. Without a session, only a LOCK can be repeated.
    fn ask_again(&mut self, cluster: &mut Cluster, at: usize) -> CheckResult {
        let line = self.line(self.case.wait);
        if self.connection.session.is_some() {
            return cluster.repeat_in_session(&self.connection, at, &line);
        }
        self.has_asked_again = self.is_lock();
        if self.is_lock() { cluster.ask_at(Some(at), &line).map(drop) } else { Ok(()) }
    }

    fn check(&self, cluster: &mut Cluster, at: usize) -> CheckResult {
        let (line, is_open) = (self.line(self.case.wait), cluster.is_open(&self.connection));
        cluster.ask_at(Some(at), &self.line(self.case.release))?;
        cluster.run_for(REPORT_US / 20)?;
        let request = self.request.expect("each waiter has sent its request");
        let reply =
            if is_open { cluster.reply_within(request, REPORT_US)? } else { cluster.take_reply(request) };
        let has_result = match &reply {
            None if is_open => return Err(format!("{line} gets no reply")),
            // A request of a session outlasts its connection, so that the client can repeat it.
            None if self.connection.session.is_some() => return Ok(()),
            None | Some(Reply::Error(_) | Reply::Nil) => false,
            Some(_) => is_open || self.outlasts_connection(),
        };
        let has_it = if self.is_lock() {
            !elements(field(&cluster.ask_at(Some(at), &self.line("LOCKINFO N"))?, "holders")).is_empty()
        } else {
            // After a failure, the job would be a dead letter.
            cluster.ask_at(Some(at), &self.line("FETCH N"))? == Reply::Nil
        };
        if has_it == (has_result || self.has_asked_again || self.case.is_holder) {
            return Ok(());
        }
        let state = if has_it { "is not free" } else { "is free" };
        Err(format!(
            "{line} has got {reply:?}, but {} {state}; asked again: {}",
            self.name, self.has_asked_again
        ))
    }
}
