//! Lets a history take most of the smallest disk and renew itself, and then stops another node.
//!
//! A few reminders and dead letters lie between the events, so no file becomes empty when old ones
//! go.

use quorate_harness::metrics::metric;
use quorate_harness::millis;
use quorate_harness::resp::Value;

use crate::soak::aged::aging::delete_all;
use crate::soak::aged::backlog::filler;
use crate::soak::aged::mix::WEEK_MS;
use crate::soak::aged::operator::Operator;
use crate::soak::aged::plan::{FOUNDERS, Fill, MIB, Plan};
use crate::soak::aged::rules::{Rule, history_bytes};
use crate::soak::aged::session::{Session, error_of, field, words};

const TOPIC: &str = "reports";
/// It is in the shard of `TOPIC`, and so shares its files.
const LONG_LIVED_TOPIC: &str = "{reports}long-lived";
const JOB_BYTES: usize = 15_000;
const BATCH_JOBS: usize = 64;
/// The smallest disk has this much free space at first, besides that for a snapshot. It is full
/// with 80 MiB.
const FREE_BYTES: u64 = 192 * MIB;

pub(super) fn outgrow_disk(operator: &mut Operator<'_>) -> Result<(), String> {
    let (plan, machines) = (operator.plan, operator.machines);
    if plan.fill == Fill::Full {
        delete_all(operator)?;
        wait_for_memory(operator)?;
    }
    let session = operator.session();
    operator.step_rule = Some(Rule::History);
    if let Some(bytes) = plan.chosen_disk_bytes {
        FOUNDERS.iter().for_each(|node| machines.of(*node).disk.set_ballast(bytes));
    } else {
        // All disks lose the same space, so that the history need not be as large as they are.
        let least_free = FOUNDERS.iter().map(|node| machines.of(*node).disk.free_bytes()).min().unwrap_or(0);
        FOUNDERS.iter().for_each(|node| {
            machines.of(*node).disk.set_ballast(least_free.saturating_sub(free_bytes(plan)))
        });
    }
    let mut jobs =
        Jobs { session, finished: 0, jobs_per_long_lived: jobs_per_long_lived(plan), long_lived: Vec::new() };
    let result = fill_and_stop(operator, &mut jobs);
    FOUNDERS.iter().for_each(|node| machines.of(*node).disk.set_ballast(0));
    let stopped = FOUNDERS.into_iter().find(|node| !operator.soak.cluster.runs(*node));
    stopped.map_or(Ok(()), |node| operator.bring_up(node, "start beside a history"))?;
    check_long_lived(operator, &jobs.long_lived)?;
    let mut session = operator.session();
    operator.insist(|| session.ask(words!["QSET", TOPIC, "HISTORY", "OFF"]))?;
    result
}

/// Without memory, the history would refuse jobs.
fn wait_for_memory(operator: &mut Operator<'_>) -> Result<(), String> {
    operator.retry(|operator| {
        let free = FOUNDERS.map(|node| metric(&operator.soak.cluster, node, "quorate_memory_free_bytes"));
        let has_room = free.iter().all(|bytes| *bytes > operator.plan.memory_bytes / 8);
        if has_room { Ok(()) } else { Err(format!("the nodes have only {free:?} bytes of free memory")) }
    })
}

fn fill_and_stop(operator: &mut Operator<'_>, jobs: &mut Jobs) -> Result<(), String> {
    fill(operator, jobs)?;
    // This stands for a fault, so it does not wait until the others can do without the node.
    operator.terminate(operator.plan.smallest_node % FOUNDERS.len() + 1);
    jobs.session = operator.session();
    for _ in 0..free_bytes(operator.plan) / 4 / bytes_of(BATCH_JOBS as u64) {
        match jobs.run_batch() {
            Err(error) if !error.contains("-OOM") => {
                operator.findings.add(Rule::History, &format!("without one node, {error}"));
                break;
            }
            _ => {}
        }
    }
    operator.check_terms(true)
}

/// Gives the history a count that fits. Finishes as many jobs, and then at least half as many
/// again.
fn fill(operator: &mut Operator<'_>, jobs: &mut Jobs) -> Result<(), String> {
    let node = operator.plan.smallest_node;
    let machine = operator.machines.of(node);
    // The files of older messages may be half empty.
    let older_bytes = 2 * operator.usage_bytes(node, "disk", &["jobs", "events"]);
    let room_bytes = machine.usable_bytes().saturating_sub(older_bytes);
    let count =
        (history_bytes(room_bytes, machine.snapshot_bytes()) / JOB_BYTES as u64).max(BATCH_JOBS as u64);
    operator.retry(|_| jobs.session.ask(words!["QSET", TOPIC, "HISTORY", count.to_string(), WEEK_MS]))?;
    let last_bytes = bytes_of(count) + (bytes_of(count) / 2).max(free_bytes(operator.plan));
    let mut longest_batch_ms = 0;
    while bytes_of(jobs.finished) < last_bytes {
        let start_ms = millis();
        operator.insist(|| jobs.run_batch())?;
        longest_batch_ms = longest_batch_ms.max(millis() - start_ms);
    }
    let events = operator.insist(|| jobs.session.count(TOPIC, "events"))?;
    let what = format!("the history has {events} events of {} jobs, and a count of {count}", jobs.finished);
    println!("  {what}; the slowest batch took {longest_batch_ms} ms");
    if events != count {
        operator.findings.add(Rule::History, &what);
    }
    Ok(())
}

fn check_long_lived(operator: &mut Operator<'_>, messages: &[LongLived]) -> Result<(), String> {
    let mut session = operator.session();
    let mut intact = 0;
    for message in messages {
        let job = operator.insist(|| session.ask(words!["QGET", LONG_LIVED_TOPIC, message.id]))?;
        let has_body = field(&job, "body") == Some(&Value::Bulk(message.body.to_vec()));
        let has_state = field(&job, "state").is_some_and(|state| state.text() == message.state);
        intact += usize::from(has_body && has_state);
    }
    let what = format!("{intact} of {} reminders and dead letters are intact", messages.len());
    println!("  {what}");
    if intact < messages.len() {
        operator.findings.add(Rule::Data, &what);
    }
    Ok(())
}

fn free_bytes(plan: &Plan) -> u64 {
    FREE_BYTES + plan.memory_bytes / 2
}

/// A small node writes small message files, and each of them must get a long-lived message.
fn jobs_per_long_lived(plan: &Plan) -> u64 {
    let file_bytes = plan.memory_bytes / 32 / u64::from(plan.shards);
    (file_bytes / 2 / JOB_BYTES as u64).min(500)
}

fn bytes_of(jobs: u64) -> u64 {
    jobs * JOB_BYTES as u64
}

/// A reminder or a dead letter.
struct LongLived {
    id: String,
    body: &'static [u8],
    state: &'static str,
}

struct Jobs {
    session: Session,
    finished: u64,
    jobs_per_long_lived: u64,
    long_lived: Vec<LongLived>,
}

impl Jobs {
    fn run_batch(&mut self) -> Result<(), String> {
        self.finished += finish_jobs(&mut self.session)?;
        if self.finished > self.long_lived.len() as u64 * self.jobs_per_long_lived {
            let message = self.publish_long_lived()?;
            self.long_lived.push(message);
        }
        Ok(())
    }

    fn publish_long_lived(&mut self) -> Result<LongLived, String> {
        let body = filler(self.finished, JOB_BYTES);
        if self.long_lived.len().is_multiple_of(2) {
            let id = self.session.ask(words!["PUB", LONG_LIVED_TOPIC, body, "DELAY", WEEK_MS])?.text();
            return Ok(LongLived { id, body, state: "delayed" });
        }
        let id = self.session.ask(words!["PUB", LONG_LIVED_TOPIC, body])?.text();
        // A refused attempt may have left its job.
        for (delivery, _) in self.session.fetch(LONG_LIVED_TOPIC, BATCH_JOBS)? {
            self.session.ask(words!["NACK", LONG_LIVED_TOPIC, delivery, "DEAD"])?;
        }
        Ok(LongLived { id, body, state: "dead" })
    }
}

/// Publishes jobs, and acknowledges them. Returns their number.
fn finish_jobs(session: &mut Session) -> Result<u64, String> {
    let publish = |number| words!["PUB", TOPIC, filler(number, JOB_BYTES)];
    let replies = session.send(&Vec::from_iter((0..BATCH_JOBS as u64).map(publish)));
    let jobs = session.fetch(TOPIC, 2 * BATCH_JOBS)?;
    session.acknowledge(TOPIC, &jobs)?;
    replies.iter().find_map(error_of).map_or(Ok(jobs.len() as u64), |error| Err(format!("PUB got -{error}")))
}
