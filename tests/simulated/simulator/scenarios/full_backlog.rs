//! A backlog fills a node. Jobs that free more than they store must all complete, each with its
//! result and its next step. Jobs that store more must stop before FETCH would.

use super::cluster::{CAPACITY_BYTES, Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

const JOBS: u64 = 20;
const JOB_BYTES: u64 = 2000;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.world.plan.store_evicts = false;
    cluster.ask("SET {t}first v")?;
    for job in 0..2 * JOBS {
        cluster.ask(&format!("PUB {{t}} m ID {job}"))?;
    }
    cluster.run_for(5 * REPORT_US)?;
    let full = cluster.node_with_most_keys();
    let taken = cluster.ask(&format!("FETCH {{t}} COUNT {} FULL LEASE 600000 DETACHED", 2 * JOBS))?;
    let mut commits = elements(&taken).iter().map(|job| {
        let id = number(field(job, "id"));
        move |bytes: u64| format!("ACK {{t}} {id}; SETRANGE {{t}}r{id} {bytes} x; PUB {{t}}next m")
    });

    cluster.small_node = Some((full, CAPACITY_BYTES + JOBS * JOB_BYTES));
    cluster.run_for(REPORT_US)?;
    if cluster.try_at(full, "PUB {t} m")?.is_some() {
        return Err("the full node takes a new job".into());
    }
    for (left, commit) in (0..JOBS).rev().zip(&mut commits) {
        let result_bytes = cluster.rng.below(JOB_BYTES / 2);
        cluster.ask(&commit(result_bytes))?;
        cluster.small_node = Some((full, CAPACITY_BYTES + left * JOB_BYTES));
    }
    let results = cluster.count_keys(0)? - 1;
    let next_steps = elements(&cluster.ask("PEEK {t}next COUNT 100")?).len() as u64;
    if (results, next_steps) != (JOBS, JOBS) {
        return Err(format!("{JOBS} jobs leave {results} results and {next_steps} next steps"));
    }

    for commit in commits {
        let at = cluster.any_node();
        cluster.try_at(at, &commit(10 * JOB_BYTES))?;
    }
    cluster.run_for(REPORT_US)?;
    let excess_bytes = cluster.key_bytes(full);
    // The reserve is a third of the capacity.
    if excess_bytes > CAPACITY_BYTES / 6 {
        return Err(format!("results take {excess_bytes} bytes, more than half of the reserve"));
    }
    Ok(())
}
