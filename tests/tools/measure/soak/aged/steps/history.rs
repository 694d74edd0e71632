//! Lets a history outgrow the smallest disk, and then stops a node with a larger one.

use crate::soak::aged::aging::delete_all;
use crate::soak::aged::backlog::filler;
use crate::soak::aged::mix::WEEK_MS;
use crate::soak::aged::operator::Operator;
use crate::soak::aged::plan::{FOUNDERS, Fill, MIB};
use crate::soak::aged::rules::Rule;
use crate::soak::aged::session::{Session, error_of, words};

const TOPIC: &str = "reports";
const JOB_BYTES: usize = 15_000;
const BATCH_JOBS: usize = 64;
/// The smallest disk has this much free space at first, besides that for a snapshot. It is full
/// with 80 MiB.
const FREE_BYTES: u64 = 192 * MIB;

pub(super) fn outgrow_disk(operator: &mut Operator<'_>) -> Result<(), String> {
    let (plan, machines) = (operator.plan, operator.machines);
    if plan.fill == Fill::Full {
        delete_all(operator)?;
    }
    let mut session = operator.session();
    operator.retry(|_| session.ask(words!["QSET", TOPIC, "HISTORY", "60000000", WEEK_MS]))?;
    operator.blames_history = true;
    // All disks lose the same space, so that the history need not be as large as they are.
    let free_bytes = FREE_BYTES + plan.memory_bytes / 2;
    let least_free = FOUNDERS.iter().map(|node| machines.of(*node).disk.free_bytes()).min().unwrap_or(0);
    FOUNDERS
        .iter()
        .for_each(|node| machines.of(*node).disk.set_ballast(least_free.saturating_sub(free_bytes)));
    let result = fill_and_stop(operator, free_bytes);
    FOUNDERS.iter().for_each(|node| machines.of(*node).disk.set_ballast(0));
    let stopped = FOUNDERS.into_iter().find(|node| !operator.soak.cluster.runs(*node));
    stopped.map_or(Ok(()), |node| operator.bring_up(node, "start beside a history"))?;
    let mut session = operator.session();
    operator.insist(|| session.ask(words!["QSET", TOPIC, "HISTORY", "OFF"]))?;
    result
}

fn fill_and_stop(operator: &mut Operator<'_>, free_bytes: u64) -> Result<(), String> {
    let smallest_node = operator.plan.smallest_node;
    let mut session = operator.session();
    let mut jobs = 0;
    // The files of deleted data may still leave the disk, so the number of jobs is not known.
    loop {
        jobs += operator.insist(|| finish_jobs(&mut session))?;
        let events = operator.insist(|| session.count(TOPIC, "events"))?;
        let has_given_way = events < jobs && jobs * JOB_BYTES as u64 > free_bytes;
        if has_given_way || operator.watch.node(smallest_node).seen.had_full_disk {
            println!("  the history has {events} events of {jobs} jobs");
            break;
        }
    }
    // This stands for a fault, so it does not wait until the others can do without the node.
    operator.terminate(smallest_node % FOUNDERS.len() + 1);
    let mut session = operator.session();
    for _ in 0..free_bytes / 4 / (BATCH_JOBS * JOB_BYTES) as u64 {
        match finish_jobs(&mut session) {
            Err(error) if !error.contains("-OOM") => {
                operator.findings.add(Rule::History, &format!("without one node, {error}"));
                break;
            }
            _ => {}
        }
    }
    operator.check_terms(true)
}

/// Publishes jobs, and acknowledges them. Returns their number.
fn finish_jobs(session: &mut Session) -> Result<u64, String> {
    let publish = |number| words!["PUB", TOPIC, filler(number, JOB_BYTES)];
    let replies = session.send(&Vec::from_iter((0..BATCH_JOBS as u64).map(publish)));
    let jobs = session.fetch(TOPIC, 2 * BATCH_JOBS)?;
    session.acknowledge(TOPIC, &jobs)?;
    replies.iter().find_map(error_of).map_or(Ok(jobs.len() as u64), |error| Err(format!("PUB got -{error}")))
}
