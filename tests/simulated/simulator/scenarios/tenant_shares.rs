//! Jobs of several tenants are published, fetched and answered at random, also across a change of
//! leader. A model of the rules must predict each delivery, and no FETCH may stay empty while the
//! model has a job.

use std::cmp::Reverse;

use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, RECOVERY_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

const TENANTS: [&str; 4] = ["", "TENANT a", "TENANT b", "TENANT c"];
const STEPS: u64 = 120;

struct Job {
    /// The step that has published it, which is also its body.
    body: u64,
    tenant: usize,
    priority: u8,
    /// The step in which it has entered the topic, also as a dead letter that returns.
    entered: u64,
    /// `id@attempt`, while it is leased.
    receipt: Option<String>,
}

#[derive(Default)]
struct Model {
    jobs: Vec<Job>,
    /// The step of the last delivery to each tenant.
    served: [u64; TENANTS.len()],
}

impl Model {
    fn next(&self) -> Option<usize> {
        let offer = |tenant| {
            let ready =
                self.jobs.iter().enumerate().filter(|(_, job)| job.tenant == tenant && job.receipt.is_none());
            ready.min_by_key(|(_, job)| (Reverse(job.priority), job.entered))
        };
        let leased =
            |tenant| self.jobs.iter().filter(|job| job.tenant == tenant && job.receipt.is_some()).count();
        let rank =
            |job: &Job| (Reverse(job.priority), leased(job.tenant), job.entered.max(self.served[job.tenant]));
        (0..TENANTS.len()).filter_map(offer).min_by_key(|(_, job)| rank(job)).map(|(at, _)| at)
    }
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let (mut model, restart_at) = (Model::default(), STEPS / 2 + cluster.rng.below(STEPS / 4));
    // The group knows the turn of the jobs without a tenant only while it has tenants.
    cluster.ask("PUB t distant ID distant TENANT distant DELAY 3600000")?;
    cluster.run_for(RECOVERY_US)?;
    for step in 1..=STEPS {
        if step == restart_at {
            cluster.restart_leader_of("t")?;
        }
        match cluster.rng.below(if step < STEPS / 4 { 3 } else { 9 }) {
            0..=2 => publish(cluster, &mut model, step)?,
            3..=5 => fetch(cluster, &mut model, step)?,
            _ => answer(cluster, &mut model, step)?,
        }
    }
    Ok(())
}

fn publish(cluster: &mut Cluster, model: &mut Model, step: u64) -> CheckResult {
    // Some tenants have many more jobs than others.
    let tenant = cluster.rng.index(TENANTS.len()).min(cluster.rng.index(TENANTS.len()) + 1);
    let priority = if cluster.rng.chance(100) { 5 } else { 4 };
    cluster.ask(format!("PUB t {step} ID {step} PRIORITY {priority} {}", TENANTS[tenant]).trim_end())?;
    model.jobs.push(Job { body: step, tenant, priority, entered: step, receipt: None });
    Ok(())
}

fn fetch(cluster: &mut Cluster, model: &mut Model, step: u64) -> CheckResult {
    let reply = cluster.ask("FETCH t LEASE 3600000 DETACHED FULL")?;
    let expected = model.next().map(|at| &mut model.jobs[at]);
    match (elements(&reply), expected) {
        ([], None) => Ok(()),
        ([found], Some(job)) if *field(found, "body") == Reply::text(job.body.to_string()) => {
            job.receipt = Some(format!("{}@{}", number(field(found, "id")), number(field(found, "attempt"))));
            model.served[job.tenant] = step;
            Ok(())
        }
        (_, job) => {
            Err(format!("step {step} fetches {reply:?}, and not the job {:?}", job.map(|job| job.body)))
        }
    }
}

fn answer(cluster: &mut Cluster, model: &mut Model, step: u64) -> CheckResult {
    // The jobs of the first tenant are slow.
    let is_done = |job: &Job| job.receipt.is_some() && (job.tenant != 1 || step.is_multiple_of(4));
    let Some(at) = model.jobs.iter().position(is_done) else { return Ok(()) };
    let receipt = model.jobs[at].receipt.take().unwrap_or_default();
    match cluster.rng.below(5) {
        0 => cluster.ask(&format!("NACK t {receipt} KEEP")).map(drop),
        1 => {
            cluster.ask(&format!("NACK t {receipt} DEAD"))?;
            model.jobs[at].entered = step;
            cluster.ask("REDRIVE t.dlq").map(drop)
        }
        _ => {
            model.jobs.remove(at);
            cluster.ask(&format!("ACK t {receipt}")).map(drop)
        }
    }
}
