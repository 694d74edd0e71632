//! A node with idle workers fails for less time than its session lasts. No job may go to it
//! meanwhile. If its process survives, its clients keep their locks, leases and places.

use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, Connection, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;
use crate::replies::{elements, field, number};

pub(crate) const JOBS: &str = "no job goes to an unreached node";
pub(crate) const RESTART: &str = "a restart ends the former session in each shard";

/// A leader notices a silent node within this time.
const NOTICED_US: u64 = 1_800_000;
const SHARDS: [ShardId; 4] = [ShardId(0), ShardId(1), ShardId(2), ShardId(3)];
const WAITS: [&str; 3] = [
    "SUB $t LEASE 600000",
    "FETCH $t BLOCK 600000 LEASE 600000",
    "FETCH $t BLOCK 600000 LEASE 600000 DETACHED",
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Crash,
    Freeze,
    Deaf,
    Mute,
}

/// A client that holds the lock `topic` and a job of `topic:running`, and waits for one of `topic`.
struct Worker {
    topic: String,
    connection: Connection,
    wait: (u64, u64),
}

impl Worker {
    fn start(cluster: &mut Cluster, at: usize, shard: ShardId) -> Result<Self, String> {
        let topic = cluster.new_name(shard);
        let mut connection = cluster.connect(at);
        for line in ["LOCK $t TTL 600000", "PUB $t:running job", "FETCH $t:running LEASE 600000"] {
            cluster.send(&mut connection, &line.replace("$t", &topic))?;
        }
        let line = cluster.rng.pick(&WAITS).replace("$t", &topic);
        let wait = cluster.post(&mut connection, &line);
        cluster.reply_within(wait, REPORT_US / 4)?;
        Ok(Self { topic, connection, wait })
    }

    /// Returns the number of its lock's holders, plus that of its leases.
    fn held(&self, cluster: &mut Cluster, at: usize) -> Result<usize, String> {
        let lock = cluster.ask_at(Some(at), &format!("LOCKINFO {}", self.topic))?;
        let leases = cluster.ask_at(Some(at), &format!("QLEASES {}:running", self.topic))?;
        Ok(elements(field(&lock, "holders")).len() + elements(&leases).len())
    }

    fn has_job(&self, cluster: &Cluster) -> bool {
        let host = cluster.world.host.0.borrow();
        host.deliveries.contains_key(&self.wait.0)
            || matches!(host.replies.get(&self.wait), Some(Reply::Array(_)))
    }
}

/// Returns the node of the workers, another node, and a worker for each shard.
fn start(cluster: &mut Cluster) -> Result<(usize, usize, Vec<Worker>), String> {
    cluster.replace_plan(cluster.world.plan.for_handovers());
    cluster.wait_for_preferred_leaders()?;
    let failing = cluster.any_node();
    let workers: Result<_, _> =
        SHARDS.into_iter().map(|shard| Worker::start(cluster, failing, shard)).collect();
    Ok((failing, (failing + 1) % cluster.world.nodes.len(), workers?))
}

pub(super) fn pass_over(cluster: &mut Cluster) -> CheckResult {
    let (failing, other, workers) = start(cluster)?;
    let fault = cluster.rng.pick(&[Fault::Crash, Fault::Freeze, Fault::Deaf, Fault::Mute]);
    let end_us = cluster.world.time + 2 * NOTICED_US;
    inject(cluster, fault, failing, end_us);
    cluster.run_for(NOTICED_US)?;
    let mut waiting_jobs = Vec::new();
    for Worker { topic, .. } in &workers {
        cluster.ask_at(Some(other), &format!("PUB {topic} first ID 1"))?;
        waiting_jobs.push(number(&cluster.ask_at(Some(other), &format!("PUB {topic} second ID 2"))?));
        let leases = cluster.ask_at(Some(other), &format!("QLEASES {topic}"))?;
        if cluster.world.time < end_us && !elements(&leases).is_empty() {
            return Err(format!("after {fault:?} of node {}, it gets {leases:?}", failing + 1));
        }
        if cluster.ask_at(Some(other), &format!("FETCH {topic} LEASE 600000 DETACHED"))? == Reply::Nil {
            return Err(format!("after {fault:?}, a live worker gets no job"));
        }
    }
    cluster.run_for(end_us.saturating_sub(cluster.world.time))?;
    cluster.world.network.heal();
    cluster.run_for(RECOVERY_US)?;
    for (worker, id) in workers.iter().zip(waiting_jobs) {
        let job = cluster.ask_at(Some(other), &format!("QGET {} {id}", worker.topic))?;
        let is_right = match fault {
            // The new process is reached before the session of the old one ends.
            Fault::Crash => elements(field(&job, "groups"))
                .first()
                .is_some_and(|copy| *field(copy, "attempt") == Reply::Int(0)),
            _ => {
                cluster.is_open(&worker.connection)
                    && worker.held(cluster, other)? == 2
                    && worker.has_job(cluster)
            }
        };
        if !is_right {
            let held = worker.held(cluster, other)?;
            let reply = cluster.take_reply(worker.wait);
            return Err(format!(
                "after {fault:?}, a worker holds {held} of 2 and gets {reply:?}; the job is {job:?}"
            ));
        }
    }
    Ok(())
}

fn inject(cluster: &mut Cluster, fault: Fault, at: usize, end_us: u64) {
    let world = &mut cluster.world;
    let others = (0..world.nodes.len()).filter(|other| *other != at);
    match fault {
        Fault::Crash => {
            world.crash(at, cluster.rng.chance(500), false);
            world.schedule(end_us, Event::Start { node: at });
        }
        Fault::Freeze => world.nodes[at].paused_until = end_us,
        Fault::Deaf => others.for_each(|other| world.network.blocked[other][at] = true),
        Fault::Mute => others.for_each(|other| world.network.blocked[at][other] = true),
    }
}

/// The former sessions would last for at least 8 s after the crash.
pub(super) fn restart(cluster: &mut Cluster) -> CheckResult {
    let (failing, other, workers) = start(cluster)?;
    cluster.restart(failing, REPORT_US / 2);
    cluster.ask_at(Some(failing), "GET anything")?;
    let successor = cluster.new_name(SHARDS[1]);
    cluster.wait_until("the node has its session", RECOVERY_US, |cluster| {
        cluster.world.nodes[failing].engine.as_ref().is_some_and(|engine| engine.reported_level().is_some())
    })?;
    let mut connection = cluster.connect(failing);
    // After -INDOUBT, the connection may hold the lock already.
    let line = format!("LOCK {successor}");
    while cluster.send(&mut connection, &line)?.failure().is_some_and(|it| !it.text.contains("already holds"))
    {
    }
    cluster.run_for(3 * REPORT_US)?;
    for worker in workers {
        if worker.held(cluster, other)? > 0 {
            return Err(format!("the former process of node {} still holds {}", failing + 1, worker.topic));
        }
    }
    if cluster.send(&mut connection, &format!("UNLOCK {successor}"))? != Reply::Int(1) {
        return Err("the new process has lost its lock".into());
    }
    Ok(())
}
