//! Keys that SET has bound to jobs: they last as long as their jobs, and then give way.

use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, number};

pub(crate) const LIFETIME: &str = "a key lasts as long as its job";
pub(crate) const ROOM: &str = "the keys of ended jobs give way";

const KEPT_MS: u64 = 1500;
const KEPT_US: u64 = 1000 * KEPT_MS;
/// What happens to a job while it goes on, and what ends it. `$t` is its topic, and `$j` its id.
const LIVES: [(&[&str], &str); 8] = [
    (&[], "ACK $t $j@1"),
    (&[], "GROUPDEL $t default"),
    (&["QWAIT $t $j@1 SIGNAL never"], "QDEL $t"),
    (&["NACK $t $j@1 DELAY 3600000"], "PURGE $t"),
    (&["NACK $t $j@1 DEAD"], "QREMOVE $t $j"),
    (&["NACK $t $j@1 DEAD", "PURGE $t"], "PURGE $t.dlq"),
    (&["NACK $t $j@1 DEAD", "REDRIVE $t.dlq"], "PURGE $t"),
    (&["GROUPADD $t audit FROM START", "ACK $t $j@1"], "GROUPDEL $t audit"),
];

/// A running job, in a topic of its own. The name of the topic is also that of its key.
struct Job {
    topic: String,
    id: u64,
}

impl Job {
    fn begin(cluster: &mut Cluster) -> Result<Self, String> {
        let topic = cluster.new_name(ShardId::FIRST);
        let id = number(&cluster.ask(&format!("PUB {topic} job ID 1"))?);
        cluster.next_delivery(&topic, 1000)?.ok_or("the job is not delivered")?;
        Ok(Self { topic, id })
    }

    fn ask(&self, cluster: &mut Cluster, pattern: &str) -> Result<Reply, String> {
        let reply =
            cluster.ask_once(&pattern.replace("$t", &self.topic).replace("$j", &self.id.to_string()))?;
        if reply.failure().is_some() { Err(format!("{pattern:.60} gets {reply:?}")) } else { Ok(reply) }
    }

    /// Reads the key as a connection does: from the cache of a node, or else from the leader.
    fn has_key(&self, cluster: &mut Cluster, at: usize) -> Result<bool, String> {
        let node = &cluster.world.nodes[at];
        if let Some(cached) =
            node.read_cache.get(self.topic.as_bytes(), node.clock.read(cluster.world.time).mono)
        {
            return Ok(cached.is_some());
        }
        Ok(cluster.ask_at(Some(at), &format!("GET {}", self.topic))? != Reply::Nil)
    }
}

pub(super) fn follow_job(cluster: &mut Cluster) -> CheckResult {
    // A node caches an evictable key only briefly, which would hide a wrong lifetime.
    cluster.world.plan.store_evicts = false;
    cluster.wait_for_preferred_leaders()?;
    let mut jobs = Vec::new();
    for (events, _) in LIVES {
        let job = Job::begin(cluster)?;
        job.ask(cluster, &format!("SET $t half PX {KEPT_MS} JOB $t $j"))?;
        events.iter().try_for_each(|line| job.ask(cluster, line).map(drop))?;
        jobs.push(job);
    }
    cluster.restart_leader_of(&jobs[0].topic)?;
    cluster.wait_for_preferred_leaders()?;
    let reader = cluster.any_node();
    for (job, (events, end)) in jobs.iter().zip(LIVES) {
        let exists = job.has_key(cluster, reader)?;
        job.ask(cluster, end)?;
        let left = job.ask(cluster, "PTTL $t")?;
        if !exists || !(1..=KEPT_MS).contains(&number(&left)) {
            return Err(format!("after {events:?}, the key exists: {exists}; after {end}, PTTL is {left:?}"));
        }
    }
    // Reads keep the cache lease of the node alive.
    let end_us = cluster.world.time + KEPT_US + REPORT_US / 10;
    while cluster.world.time < end_us {
        cluster.ask_at(Some(reader), &format!("GET {}:other", jobs[0].topic))?;
        cluster.run_for(REPORT_US / 20)?;
    }
    for (job, (_, end)) in jobs.iter().zip(LIVES) {
        if job.has_key(cluster, reader)? {
            return Err(format!("node {} has the key {KEPT_MS} ms after {end}", reader + 1));
        }
    }
    Ok(())
}

const CAPACITY_BYTES: u64 = 128_000;
const VALUE_BYTES: u64 = 8000;

/// Results take twice the memory of a node, and then other keys take most of it. No command may
/// fail, and only the keys of ended jobs may go.
pub(super) fn give_way(cluster: &mut Cluster) -> CheckResult {
    cluster.world.plan.store_evicts = cluster.rng.chance(500);
    cluster.wait_for_preferred_leaders()?;
    cluster.capacity_bytes = CAPACITY_BYTES;
    cluster.small_node = Some((cluster.rng.pick(&cluster.holders(ShardId::FIRST)), 0));
    cluster.run_for(REPORT_US)?;
    let running = Job::begin(cluster)?;
    running.ask(cluster, "SET $t half PX 1 JOB $t $j")?;
    for _ in 0..2 * CAPACITY_BYTES / VALUE_BYTES {
        let job = commit_result(cluster)?;
        if job.ask(cluster, "EXISTS $t")? != Reply::Int(1) {
            return Err("the newest result is missing, although there is room".into());
        }
        cluster.run_for(REPORT_US / 10)?;
    }
    running.ask(cluster, &format!("SETRANGE $t:large {} x", CAPACITY_BYTES / 3 * 2))?;
    running.ask(cluster, &format!("SETRANGE $t:rest {} x", CAPACITY_BYTES / 4))?;
    cluster.run_for(REPORT_US)?;
    commit_result(cluster)?;
    let kept = [running.ask(cluster, "EXISTS $t $t:large $t:rest")?, cluster.ask("DBSIZE")?];
    if kept != [Reply::Int(3), Reply::Int(3)] {
        return Err(format!("EXISTS of the three live keys, and DBSIZE, get {kept:?}"));
    }
    Ok(())
}

fn commit_result(cluster: &mut Cluster) -> Result<Job, String> {
    let job = Job::begin(cluster)?;
    let value = String::from_iter((0..VALUE_BYTES).map(|_| 'r'));
    let replies = job.ask(cluster, &format!("SET $t {value} NX PX 3600000 JOB $t $j; ACK $t $j@1"))?;
    if elements(&replies).last() != Some(&Reply::Int(1)) {
        return Err(format!("the commit gets {replies:?}"));
    }
    Ok(job)
}
