//! A history has a retention that is too long for the memory or the disks. Its topic must refuse
//! new jobs while everything else goes on. No event may go, whatever fills the node afterwards.

use quorate_protocol::id::ShardId;
use quorate_protocol::reply::{Code, Reply};

use super::cluster::{Cluster, RECOVERY_US, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{field, number};

pub(crate) const KEPT: &str = "no event leaves before its time or count";
pub(crate) const OTHERS_GO_ON: &str = "a long retention stops only its own new jobs";

const CAPACITY_BYTES: u64 = 64_000;
const DISK_RESERVE_BYTES: u64 = 1 << 20;
const DISK_BYTES: u64 = 3 << 20;
const JOBS_PER_ROUND: usize = 4;
/// The events of these rounds would fill the node.
const ROUNDS_MAX: usize = 160;
const QUEUED_JOBS: usize = 3;
const RETENTION: &str = "HISTORY 100000 3600000";

/// A topic with a history, and the deliveries of some jobs that have not ended.
struct Source {
    topic: String,
    body: String,
    queued: Vec<String>,
    events: u64,
}

impl Source {
    fn begin(cluster: &mut Cluster, shard: ShardId, body_bytes: usize) -> Result<Self, String> {
        let (topic, body) = (cluster.new_name(shard), "m".repeat(body_bytes));
        cluster.ask(&format!("QSET {topic} {RETENTION}"))?;
        let mut queued = Vec::new();
        for _ in 0..QUEUED_JOBS {
            cluster.succeed(&format!("PUB {topic} {body}"))?;
            queued.push(cluster.next_delivery(&topic, 1000)?.ok_or("the job is not delivered")?);
        }
        Ok(Self { topic, body, queued, events: 0 })
    }

    /// Turns new jobs into events. Returns the text of the refusal, if there is one.
    fn add_events(&mut self, cluster: &mut Cluster) -> Result<Option<String>, String> {
        let Self { topic, body, .. } = self;
        let reply = cluster.ask_once(&vec![format!("PUB {topic} {body}"); JOBS_PER_ROUND].join("; "))?;
        let Reply::Array(ids) = &reply else {
            let refusal = reply.failure().filter(|failure| failure.code == Code::Oom);
            return refusal.map(|it| Some(it.text.to_string())).ok_or_else(|| format!("PUB gets {reply:?}"));
        };
        let ids = Vec::from_iter(ids.iter().map(|id| number(id).to_string()));
        cluster.succeed(&format!("QREMOVE {topic} {}", ids.join(" ")))?;
        self.events += JOBS_PER_ROUND as u64;
        cluster.run_for(REPORT_US / 20).map(|()| None)
    }

    fn check_events(&self, cluster: &mut Cluster, when: &str) -> CheckResult {
        match number(field(&cluster.ask(&format!("QINFO {}", self.topic))?, "events")) {
            events if events == self.events => Ok(()),
            events => Err(format!("{when}, the history has {events} events instead of {}", self.events)),
        }
    }
}

/// Gives a node of a random shard little memory, and returns this shard.
fn limit_memory(cluster: &mut Cluster) -> Result<ShardId, String> {
    cluster.replace_plan(cluster.world.plan.without_deletions());
    cluster.wait_for_preferred_leaders()?;
    let shards = Vec::from_iter(cluster.world.plan.voters().map(|(shard, _)| shard));
    let shard = cluster.rng.pick(&shards);
    cluster.capacity_bytes = CAPACITY_BYTES;
    cluster.small_node = Some((cluster.rng.pick(&cluster.holders(shard)), CAPACITY_BYTES / 4));
    Ok(shard)
}

/// Gives all nodes a small disk, and returns a shard.
fn limit_disk(cluster: &mut Cluster) -> Result<ShardId, String> {
    let mut plan = cluster.world.plan.for_large_data();
    plan.disk_reserve = Some(DISK_RESERVE_BYTES);
    cluster.replace_plan(plan);
    cluster.wait_for_preferred_leaders()?;
    cluster.small_disks = (0..3).map(|at| (at, DISK_BYTES)).collect();
    Ok(ShardId(1))
}

pub(super) fn stop_source(cluster: &mut Cluster) -> CheckResult {
    let (shard, body_bytes) =
        if cluster.rng.chance(500) { (limit_memory(cluster)?, 1) } else { (limit_disk(cluster)?, 2500) };
    let mut source = Source::begin(cluster, shard, body_bytes)?;
    let mut other = Source::begin(cluster, shard, 1)?;
    let mut rounds = (0..ROUNDS_MAX).map(|_| source.add_events(cluster));
    let refusal = rounds.find_map(Result::transpose).ok_or("the history refuses no job")??;
    let topic = source.topic.clone();
    let advice =
        refusal.find(&format!("QSET {topic} HISTORY")).ok_or_else(|| format!("PUB gets {refusal}"))?;
    if source.events < 150 {
        return Err(format!("the history is refused at {} events", source.events));
    }
    // On these tiny disks, one new segment of the journal exceeds the lead of a short history.
    if let Some(refusal) = other.add_events(cluster)?.filter(|_| cluster.small_node.is_some()) {
        return Err(format!("a short history gets {refusal}"));
    }

    if cluster.rng.chance(500) {
        cluster.restart_leader_of(&topic)?;
        cluster.wait_for_preferred_leaders()?;
    }
    for delivery in &source.queued {
        for line in [
            format!("/2 SET {topic}{delivery} v"),
            format!("LOCK {topic}{delivery} OWNER o TTL 3600000"),
            format!("PUB {topic}plain m"),
            format!("PUB {topic} child PARENT {topic} {delivery} first"),
            format!("PUB {topic} next; ACK {topic} {delivery} RESULT r HISTORY"),
        ] {
            cluster.succeed(&line)?;
            // Until the next report, the estimates of a few writes take all room of this tiny node.
            cluster.run_for(if cluster.small_node.is_some() { REPORT_US } else { 0 })?;
        }
        source.events += 1;
    }
    source.check_events(cluster, "after the queued jobs")?;

    cluster.succeed(&refusal[advice..])?;
    source.add_events(cluster)?.map_or(Ok(()), |refusal| Err(format!("with its count, it gets {refusal}")))
}

pub(super) fn keep_events(cluster: &mut Cluster) -> CheckResult {
    let shard = limit_memory(cluster)?;
    let mut source = Source::begin(cluster, shard, 1)?;
    for _ in 0..20 {
        source.add_events(cluster)?;
    }
    let (topic, queued) = (source.topic.clone(), source.queued.clone());
    let leave = |cluster: &mut Cluster, spare_bytes: i64| {
        let other_bytes = (CAPACITY_BYTES - cluster.history_bytes()).saturating_add_signed(-spare_bytes);
        cluster.small_node = cluster.small_node.map(|(at, _)| (at, other_bytes));
        cluster.run_for(RECOVERY_US / 2)
    };

    leave(cluster, -100)?;
    cluster.succeed(&format!("ACK {topic} {} RESULT r HISTORY", queued[0]))?;
    source.events += 1;
    cluster.run_for(REPORT_US)?;
    source.check_events(cluster, "on a full node")?;

    leave(cluster, -CAPACITY_BYTES.cast_signed() / 4)?;
    if cluster.rng.chance(500) {
        cluster.restart_leader_of(&topic)?;
    }
    cluster.ask(&format!("ACK {topic} {}", queued[1]))?;
    let commit = format!("ACK {topic} {} RESULT r HISTORY", queued[2]);
    if cluster.ask_once(&commit)?.failure().is_none() {
        return Err("an exhausted node takes a result".into());
    }
    source.check_events(cluster, "on an exhausted node")?;

    leave(cluster, CAPACITY_BYTES.cast_signed() / 2)?;
    cluster.ask(&commit)?;
    source.events += 1;
    cluster.wait_for_preferred_leaders()?;
    source.add_events(cluster)?;
    source.check_events(cluster, "after the shortage")
}
