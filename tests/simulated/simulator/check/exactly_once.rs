//! Checks that each job is completed exactly once (docs/coding/exactly-once.md).
//!
//! A worker acknowledges a job, increments a counter and publishes the result in one transaction.
//! If the reply is lost, the worker sends the same transaction again. At the end of the run, every
//! published job must either have exactly one result or still be in the topic of jobs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::op::{DEAD_LETTERS, Op};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Place, Record, commands_of, message_of};
use crate::workload::names::{DONE, JOBS, STEPS};

/// Checks every published job. At the end of the run, the client `auditor` has fetched the
/// remaining jobs and all results.
pub fn check(history: &History, auditor: usize) -> CheckResult {
    let (mut left, mut done): (BTreeSet<Bytes>, BTreeMap<Bytes, BTreeSet<u64>>) = Default::default();
    let mut counted = None;
    for record in history.records().iter().filter(|record| record.client == auditor) {
        match (&record.op, record.reply()) {
            (Op::Fetch(fetch), Some(Reply::Array(messages))) => {
                let topic = fetch.topic.strip_suffix(DEAD_LETTERS).unwrap_or(&fetch.topic);
                for (id, _, body) in messages.iter().filter_map(message_of) {
                    if topic == JOBS {
                        left.insert(body);
                    } else if topic == DONE {
                        done.entry(body).or_default().insert(id);
                    }
                }
            }
            (Op::Get(key), Some(reply)) if *key == STEPS => counted = Some(reply),
            _ => {}
        }
    }
    for (job, ids) in &done {
        let name = String::from_utf8_lossy(job);
        if ids.len() > 1 {
            return Err(format!("job {name} was completed {} times", ids.len()));
        }
        if left.contains(job) {
            return Err(format!("job {name} has a result and is still in the topic of jobs"));
        }
    }
    for record in history.records().iter().filter(|record| record.succeeded()) {
        match &record.op {
            Op::Pub(job)
                if job.topic == JOBS && !left.contains(&job.body) && !done.contains_key(&job.body) =>
            {
                return Err(format!(
                    "{}, but the job has no result and is not in the topic of jobs",
                    record.describe()
                ));
            }
            Op::Multi(_) => has_its_result(record, &done)?,
            _ => {}
        }
    }
    let steps = done.len().saturating_sub(deleted_steps(history));
    let sum = if steps == 0 { Reply::Nil } else { Reply::Bulk(steps.to_string().into()) };
    match counted {
        Some(counted) if *counted != sum => {
            Err(format!("{steps} jobs have got results since the counter began, but it is {counted:?}"))
        }
        _ => Ok(()),
    }
}

/// Returns how many jobs were complete when FLUSHDB or an eviction last deleted the counter.
fn deleted_steps(history: &History) -> usize {
    let counts = |record: &&Record| record.op.writes().iter().any(|key| key == STEPS);
    let executions = history.records().iter().filter(counts).flat_map(|record| history.executions(record));
    let steps: Vec<&Place> =
        executions.filter(|(_, logged)| logged.reply.failure().is_none()).map(|(place, _)| place).collect();
    let before = |end: Place| steps.iter().filter(move |step| step.shard == end.shard && step.pos < end.pos);
    let flushes = history.records().iter().filter(|record| record.op == Op::FlushDb);
    let flushes = flushes.flat_map(|record| history.executions(record)).map(|(place, _)| *place);
    let evictions = history.evictions.iter().filter(counts).filter_map(|record| {
        let version = before(record.places[0]).map(|step| step.of_command(0)).max()?;
        matches!(&record.op, Op::Multi(multi) if multi.watched[0].1 == version).then_some(record.places[0])
    });
    flushes.chain(evictions).map(|place| before(place).count()).max().unwrap_or(0)
}

/// Checks that the results that a successful transaction published are in the topic of results.
fn has_its_result(record: &Record, done: &BTreeMap<Bytes, BTreeSet<u64>>) -> CheckResult {
    let results = commands_of(&record.op).iter().filter_map(|op| match op {
        Op::Pub(result) if result.topic == DONE => Some(&result.body),
        _ => None,
    });
    for result in results {
        if record.reply() != Some(&Reply::Nil) && !done.contains_key(result) {
            return Err(format!("{}, but its result is missing", record.describe()));
        }
    }
    Ok(())
}
