//! Describes problems and workers for the status page.

use quorate_inspection::problems::{Part, Place, Problem, Text};
use quorate_inspection::{LeasedJob, Worker, Workers};
use quorate_protocol::limits::MATCH_WORK;
use quorate_protocol::pattern::matches_pattern;
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::json::to_json;
use super::names::{printable, printable_lines};

/// The row of a worker names this many topics and jobs.
const TOPICS_MAX: usize = 3;
const JOBS_MAX: usize = 8;

pub(super) fn describe(problem: &Problem) -> Value {
    let parts = |text: &Text| Vec::from_iter(text.parts.iter().map(describe_part));
    json!({
        "kind": problem.kind.name(),
        "text": parts(&problem.text),
        "advice": parts(&problem.advice),
        "topics": Vec::from_iter(problem.topics.iter().map(|topic| printable(topic))),
    })
}

fn describe_part(part: &Part) -> Value {
    let place = part.place.as_ref().map(|place| match place {
        Place::Jobs { topic, state, group } => {
            json!({ "topic": printable(topic), "state": state, "group": group.as_deref().map(printable) })
        }
        Place::Job(topic, id) => json!({ "topic": printable(topic), "job": id.to_string() }),
        Place::Table(section, row) => json!({ "section": section, "row": row.as_deref().map(printable) }),
    });
    let text = if part.is_name { printable(&part.text) } else { printable_lines(&part.text) };
    json!({ "text": text, "is_name": part.is_name, "place": place })
}

/// Describes the workers whose name or one of whose topics matches.
pub(super) fn describe_workers(workers: &Workers, pattern: &[u8], rows_max: usize) -> Value {
    if let Some(failure) = &workers.failure {
        return to_json(&Reply::Error(failure.clone().into()), 0);
    }
    let job = |job: &LeasedJob| json!({ "topic": printable(&job.topic), "id": job.id.to_string() });
    let row = |worker: &Worker| {
        json!({
            "worker": worker.name.as_deref().map(printable),
            "node": worker.node,
            "client": worker.client,
            "slots": worker.slots,
            "leased": worker.leased,
            "age": worker.age_ms(),
            "topic_count": worker.topics.len(),
            "topics": Vec::from_iter(worker.topics.iter().take(TOPICS_MAX).map(|topic| printable(topic))),
            "jobs": Vec::from_iter(worker.jobs.iter().take(JOBS_MAX).map(job)),
        })
    };
    let mut work = MATCH_WORK;
    let mut matching = workers.all.iter().filter(|worker| {
        let mut names = worker.name.iter().chain(&worker.topics);
        pattern == b"*" || names.any(|name| matches_pattern(pattern, name, &mut work))
    });
    let rows = Vec::from_iter(matching.by_ref().take(rows_max).map(row));
    let has_more = matching.next().is_some() || workers.has_more || work == 0;
    json!({ "rows": rows, "has_more": has_more })
}
