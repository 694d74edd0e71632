//! Leaders and replicas move in order: by a stop, MEMBER LEAD, MEMBER DRAIN and the balancer. The
//! clients of all running nodes write, read and wait meanwhile. None may get an error, and each
//! wait must end with its result.

use quorate_engine::effect::Input;
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, Connection, REPORT_US, STEP_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;
use crate::replies::{field, number};

pub(crate) const PROPERTY: &str = "a handover gives no client of another node an error";

/// The commands that prepare a wait, begin it, and end it. `N` is its name, and `R` the number
/// that the preparation returns.
const WAITS: [[&str; 3]; 9] = [
    ["LOCK N OWNER N TTL 3600000", "LOCK N WAIT 3600000", "UNLOCK N OWNER N"],
    ["LOCK N OWNER N TTL 3600000", "LOCK N OWNER w WAIT 3600000 STANDBY", "UNLOCK N OWNER N"],
    ["LOCK N SLOTS 1 OWNER N TTL 3600000", "LOCK N SLOTS 1 WAIT 3600000", "UNLOCK N OWNER N"],
    ["QSET N MAXDELIVER 1", "FETCH N BLOCK 3600000", "PUB N job"],
    ["QSET N MAXDELIVER 1", "FETCH N BLOCK 3600000 DETACHED", "PUB N job"],
    ["QSET N MAXDELIVER 1", "SUB N", "PUB N job"],
    ["GET N", "GETV N AFTER 0 WAIT 3600000", "SET N value"],
    ["LOCKINFO N", "LOCKINFO N AFTER R WAIT 3600000", "LOCK N OWNER N"],
    ["PUB N job", "QGET N R WAIT 3600000", "PURGE N"],
];
const WAITS_PER_NODE: usize = 4;
/// Each client sends these in turn.
const LOAD: [&str; 4] = ["INCR N", "INCR N;SET N-copy value", "GET N", "PUB N job UNIQUE job"];
/// With such syncs, writes are always in flight, and a transfer still ends in time.
const SYNC_MAX_US: u64 = 6000;
/// The server waits no longer than this for the engine of a stopping node.
const STOP_MAX_US: u64 = 2_000_000;
const MOVE_MAX_US: u64 = 30_000_000;

struct Waiter {
    connection: Connection,
    line: String,
    request: (u64, u64),
    /// The command that ends the wait, until it is sent.
    release: Option<String>,
}

/// A client that always has one request in flight.
struct Writer {
    connection: Connection,
    name: String,
    request: (u64, u64),
}

struct Clients {
    waiters: Vec<Waiter>,
    writers: Vec<Writer>,
    /// The commands that end waits.
    releases: Vec<(u64, u64)>,
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_handovers());
    for node in &mut cluster.world.nodes {
        let sync_us = cluster.rng.between(1000..SYNC_MAX_US);
        (node.slow_until, node.slow_sync_us) = (u64::MAX, sync_us / 2..sync_us);
    }
    cluster.wait_for_preferred_leaders()?;
    let shard = ShardId(cluster.rng.pick(&[0, 1, 1, 2, 2, 3, 3]));
    if cluster.rng.chance(700) {
        stop_leader(cluster, shard)?;
    }
    if cluster.rng.chance(600) { choose_leader(cluster, shard) } else { drain(cluster, shard) }
}

/// Stops the leader as the server does. After its restart, the balancer moves the leadership back.
fn stop_leader(cluster: &mut Cluster, shard: ShardId) -> CheckResult {
    let leader = cluster.leader(shard).ok_or("the shard has no leader")?;
    let mut clients = Clients::start(cluster, shard, Some(leader))?;
    cluster.world.post(leader, Input::Resign);
    clients.run_until(cluster, "the node is idle", STOP_MAX_US, |cluster| {
        cluster.world.nodes[leader].engine.as_ref().is_some_and(|engine| engine.is_idle())
    })?;
    cluster.world.crash(leader, false, false);
    cluster.world.schedule(cluster.world.time + cluster.rng.below(REPORT_US), Event::Start { node: leader });
    clients.run_until(cluster, "the leaders return", MOVE_MAX_US, Cluster::has_preferred_leaders)?;
    clients.finish(cluster)
}

/// If the chosen node has no replica, it gets one, and another node loses its own.
fn choose_leader(cluster: &mut Cluster, shard: ShardId) -> CheckResult {
    let leader = cluster.leader(shard).ok_or("the shard has no leader")?;
    let chosen = (leader + 1 + cluster.rng.index(cluster.world.nodes.len() - 1)) % cluster.world.nodes.len();
    let (mut clients, count) = (Clients::start(cluster, shard, None)?, cluster.holders(shard).len());
    cluster.ask(&format!("MEMBER LEAD {} SHARD {}", chosen + 1, shard.0))?;
    clients.run_until(cluster, "the chosen node leads", MOVE_MAX_US, |cluster| {
        cluster.leader(shard) == Some(chosen) && cluster.holders(shard).len() == count
    })?;
    clients.finish(cluster)
}

fn drain(cluster: &mut Cluster, shard: ShardId) -> CheckResult {
    let holders = cluster.holders(shard);
    let (drained, mut clients) = (cluster.rng.pick(&holders), Clients::start(cluster, shard, None)?);
    cluster.ask(&format!("MEMBER DRAIN {}", drained + 1))?;
    clients.run_until(cluster, "the node has no replica", MOVE_MAX_US, |cluster| {
        cluster.world.reports_of(drained).next().is_none()
    })?;
    clients.finish(cluster)
}

impl Clients {
    /// Connects clients of a shard to all nodes but `stopped`.
    fn start(cluster: &mut Cluster, shard: ShardId, stopped: Option<usize>) -> Result<Self, String> {
        let mut clients = Self { waiters: Vec::new(), writers: Vec::new(), releases: Vec::new() };
        for at in (0..cluster.world.nodes.len()).filter(|at| Some(*at) != stopped) {
            for _ in 0..WAITS_PER_NODE {
                clients.waiters.push(Waiter::start(cluster, at, shard)?);
            }
            let (mut connection, name) = (cluster.connect_in_any_way(at, shard)?, cluster.new_name(shard));
            let request = cluster.post(&mut connection, &format!("GET {name}"));
            clients.writers.push(Writer { connection, name, request });
        }
        Ok(clients)
    }

    /// Serves the clients for one step.
    fn step(&mut self, cluster: &mut Cluster) -> CheckResult {
        cluster.run_for(STEP_US)?;
        for writer in &mut self.writers {
            let Some(reply) = cluster.take_reply(writer.request) else { continue };
            if reply.failure().is_some() {
                return Err(format!("a client of node {} gets {reply:?}", writer.connection.at + 1));
            }
            let line = cluster.rng.pick(&LOAD).replace(" N", &format!(" {}", writer.name));
            writer.request = cluster.post(&mut writer.connection, &line);
        }
        Ok(())
    }

    /// Serves the clients until a change is complete. Some waits end just when a leader changes.
    fn run_until(
        &mut self,
        cluster: &mut Cluster,
        what: &str,
        limit_us: u64,
        is_done: impl Fn(&Cluster) -> bool,
    ) -> CheckResult {
        let deadline = cluster.world.time + limit_us;
        while cluster.world.time < deadline {
            self.step(cluster)?;
            if is_done(cluster) {
                return Ok(());
            }
            let is_in_election =
                (0..cluster.world.plan.shards).any(|shard| cluster.leader(ShardId(shard)).is_none());
            if cluster.rng.chance(if is_in_election { 300 } else { 10 }) {
                let at = cluster.rng.index(self.waiters.len());
                self.release(cluster, at);
            }
        }
        Err(format!("not within {limit_us} us: {what}"))
    }

    fn release(&mut self, cluster: &mut Cluster, waiter: usize) {
        let Some(line) = self.waiters[waiter].release.take() else { return };
        let at = self.writers[cluster.rng.index(self.writers.len())].connection.at;
        let mut connection = cluster.connect(at);
        self.releases.push(cluster.post(&mut connection, &line));
    }

    /// Ends the remaining waits, after the nodes have had time to give up on them.
    fn finish(mut self, cluster: &mut Cluster) -> CheckResult {
        for _ in 0..REPORT_US / STEP_US {
            self.step(cluster)?;
        }
        for at in 0..self.waiters.len() {
            self.release(cluster, at);
        }
        for waiter in &self.waiters {
            waiter.check(cluster)?;
        }
        for request in self.releases.into_iter().chain(self.writers.iter().map(|writer| writer.request)) {
            match cluster.reply_within(request, REPORT_US)? {
                Some(reply) if reply.failure().is_none() => {}
                reply => return Err(format!("a command gets {reply:?}")),
            }
        }
        for connection in self.waiters.iter().map(|waiter| &waiter.connection) {
            cluster.close(connection);
        }
        Ok(())
    }
}

impl Waiter {
    fn start(cluster: &mut Cluster, at: usize, shard: ShardId) -> Result<Self, String> {
        let name = format!(" {}", cluster.new_name(shard));
        let [prepare, wait, release] = cluster.rng.pick(&WAITS).map(|line| line.replace(" N", &name));
        let prepared = cluster.ask(&prepare)?;
        let number = number(&prepared).max(number(field(&prepared, "revision")));
        let line = wait.replace(" R ", &format!(" {number} "));
        let mut connection = cluster.connect_in_any_way(at, shard)?;
        let request = cluster.post(&mut connection, &line);
        Ok(Self { connection, line, request, release: Some(release) })
    }

    fn check(&self, cluster: &mut Cluster) -> CheckResult {
        let (line, node) = (&self.line, self.connection.at + 1);
        let reply = cluster.reply_within(self.request, REPORT_US)?;
        if reply.as_ref().is_none_or(|reply| reply.failure().is_some()) {
            return Err(format!("on node {node}, {line} gets {reply:?}"));
        }
        // The job of QGET is gone.
        if reply == Some(Reply::Nil) && !line.starts_with("QGET") {
            return Err(format!("on node {node}, {line} ends early"));
        }
        let has_message =
            |cluster: &Cluster| cluster.world.host.0.borrow().deliveries.contains_key(&self.request.0);
        if line.starts_with("SUB") {
            cluster.wait_until(&format!("on node {node}, {line} gets its job"), REPORT_US, has_message)?;
        }
        Ok(())
    }
}
