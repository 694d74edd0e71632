//! Every job of one topic crashes its worker, while a second topic keeps all workers busy. No
//! healthy job may become a dead letter, and each guilty one must, after few crashes.
//!
//! All jobs take less than `SUSPECT_HOLD`, and each worker has one connection, without ISOLATE.

use std::collections::BTreeMap;

use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, Connection, REPORT_US, STEP_US};
use crate::check::violation::CheckResult;
use crate::history::message_of;
use crate::replies::{elements, field, number};

pub(crate) const HEALTHY: &str = "no healthy job dies of another's crash";
pub(crate) const GUILTY: &str = "each job that crashes its worker dies";

const GOOD: &str = "good";
const BAD: &str = "bad";
const TIME_MAX_US: u64 = 300 * REPORT_US;
/// A single worker tries one suspect after the other, so each guilty job adds to the time.
const TIME_PER_GUILTY_US: u64 = 5 * REPORT_US;

struct RunningJob {
    topic: &'static str,
    id: u64,
    attempt: u32,
    ends_at_us: u64,
}

struct Worker {
    connection: Connection,
    slots: usize,
    jobs: Vec<RunningJob>,
}

struct Outcome {
    dead_healthy: u64,
    living_guilty: u64,
    /// The most workers that one job has crashed, and the most that MAXCRASHES permits.
    crashes: u64,
    crashes_max: u64,
}

pub(super) fn spare_healthy(cluster: &mut Cluster) -> CheckResult {
    match run(cluster)?.dead_healthy {
        0 => Ok(()),
        count => Err(format!("{count} healthy jobs are dead letters")),
    }
}

pub(super) fn end_guilty(cluster: &mut Cluster) -> CheckResult {
    let Outcome { living_guilty, crashes, crashes_max, .. } = run(cluster)?;
    if living_guilty > 0 || crashes > crashes_max {
        return Err(format!("{living_guilty} guilty jobs are left, and one has crashed {crashes} workers"));
    }
    Ok(())
}

fn run(cluster: &mut Cluster) -> Result<Outcome, String> {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    cluster.wait_for_preferred_leaders()?;
    let at = cluster.leader(ShardId::FIRST).ok_or("the shard has no leader")?;
    let (option, limit) =
        (cluster.rng.pick(&["MAXCRASHES", "MAXCRASHES", "MAXDELIVER"]), cluster.rng.between(3..5));
    let (healthy, guilty) = (cluster.rng.pick(&[5, 20]), cluster.rng.pick(&[1, 10, 40]));
    for (topic, jobs) in [(GOOD, healthy), (BAD, guilty)] {
        cluster.ask(&format!("QSET {topic} {option} {limit} LEASE 600000"))?;
        // A guilty job that arrives later is no suspect yet, so a healthy suspect may follow it.
        let interval_ms = if topic == BAD { cluster.rng.pick(&[0, 700, 1500]) } else { 0 };
        cluster.pipeline(
            (0..jobs).map(|job| format!("PUB {topic} job DELAY {}", job * interval_ms)).collect(),
        )?;
    }
    let backoff_ms = cluster.rng.pick(&[0, 3000]);
    cluster.ask(&format!("QSET {BAD} BACKOFF {backoff_ms}"))?;
    let mut workers = Vec::new();
    for _ in 0..=cluster.rng.index(3) {
        workers.push(Worker {
            connection: cluster.connect(at),
            slots: 2 + cluster.rng.index(5),
            jobs: Vec::new(),
        });
    }
    let orders = [[GOOD, BAD], [BAD, GOOD]];
    let orders = cluster.rng.pick(&[&orders[..1], &orders[1..], &orders[..]]);

    let deadline_us = cluster.world.time + TIME_MAX_US + guilty * TIME_PER_GUILTY_US;
    let mut crashes = BTreeMap::new();
    while messages(cluster, BAD)? > 0 && cluster.world.time < deadline_us {
        for worker in &mut workers {
            let order = cluster.rng.pick(orders);
            worker.end_jobs(cluster, &mut crashes, true)?;
            worker.fetch(cluster, order)?;
        }
        if cluster.rng.chance(5) && cluster.world.nodes.iter().all(|node| node.is_up()) {
            let follower = (at + 1) % cluster.world.nodes.len();
            cluster.write_snapshots(follower)?;
            cluster.restart(follower, REPORT_US / 10);
        }
    }
    let living_guilty = messages(cluster, BAD)?;
    let deadline_us = cluster.world.time + TIME_MAX_US;
    while living_guilty == 0 && messages(cluster, GOOD)? > 0 {
        if cluster.world.time > deadline_us {
            return Err("the healthy jobs do not finish".into());
        }
        for worker in &mut workers {
            worker.end_jobs(cluster, &mut crashes, false)?;
            worker.fetch(cluster, [GOOD, BAD])?;
        }
    }
    Ok(Outcome {
        dead_healthy: messages(cluster, "good.dlq")?,
        living_guilty,
        crashes: crashes.into_values().max().unwrap_or(0),
        crashes_max: if option == "MAXCRASHES" { limit + 1 } else { u64::MAX },
    })
}

fn messages(cluster: &mut Cluster, topic: &str) -> Result<u64, String> {
    cluster.run_for(4 * STEP_US)?;
    let info = cluster.ask(&format!("QINFO {topic}"))?;
    Ok(if info == Reply::Nil { 0 } else { number(field(&info, "messages")) })
}

impl Worker {
    /// Each finished job has a successor if the workers must `stay_busy`.
    fn end_jobs(
        &mut self,
        cluster: &mut Cluster,
        crashes: &mut BTreeMap<u64, u64>,
        stay_busy: bool,
    ) -> CheckResult {
        self.jobs.sort_by_key(|job| std::cmp::Reverse(job.ends_at_us));
        while let Some(job) = self.jobs.pop_if(|job| job.ends_at_us <= cluster.world.time) {
            if job.topic == BAD {
                *crashes.entry(job.id).or_default() += 1;
                cluster.close(&self.connection);
                let restart_us = cluster.rng.pick(&[0, 100_000, 100_000]);
                cluster.run_for(restart_us)?;
                self.connection = cluster.connect(self.connection.at);
                self.jobs.clear();
                self.end_slowdown(cluster)?;
                continue;
            }
            cluster.send(&mut self.connection, &format!("ACK {GOOD} {}@{}", job.id, job.attempt))?;
            if stay_busy {
                cluster.send(&mut self.connection, &format!("PUB {GOOD} job"))?;
            }
        }
        Ok(())
    }

    /// Completes a job of the guilty topic. Its pauses would otherwise keep the suspects apart.
    fn end_slowdown(&mut self, cluster: &mut Cluster) -> CheckResult {
        let id = number(&cluster.send(&mut self.connection, &format!("PUB {BAD} job PRIORITY 9"))?);
        cluster.send(&mut self.connection, &format!("FETCH {BAD}"))?;
        match cluster.send(&mut self.connection, &format!("ACK {BAD} {id}"))? {
            Reply::Int(1) => Ok(()),
            reply => Err(format!("the ACK of the most urgent job gets {reply:?}")),
        }
    }

    /// The first topic gets all free slots but one.
    fn fetch(&mut self, cluster: &mut Cluster, order: [&'static str; 2]) -> CheckResult {
        for (topic, kept_slots) in order.into_iter().zip([1, 0]) {
            let count = (self.slots - self.jobs.len()).saturating_sub(kept_slots);
            if count == 0 {
                continue;
            }
            let reply = cluster.send(&mut self.connection, &format!("FETCH {topic} COUNT {count}"))?;
            for (id, attempt, _) in elements(&reply).iter().filter_map(message_of) {
                let time_us = if topic == BAD { 0..100_000 } else { 100_000..1_500_000 };
                let ends_at_us = cluster.world.time + cluster.rng.between(time_us);
                self.jobs.push(RunningJob { topic, id, attempt, ends_at_us });
            }
        }
        Ok(())
    }
}
