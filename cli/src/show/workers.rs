//! `quorate show workers`: the workers, with their topics and their oldest jobs.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::{LeasedJob, Scope, Worker, Workers};
use serde_json::{Value, json};

use super::requests::Selection;
use crate::cells;
use crate::hints::Hints;
use crate::output::{heading, json};
use crate::timed_reader::{LISTS_TIME_MAX, TimedReader};

/// A cell names this many topics or jobs.
const NAMED_MAX: usize = 3;

/// Reads the workers of the topics that match, and that the user may read.
pub(super) async fn read(client: &Client, pattern: &[u8], selection: &Selection) -> Workers {
    let reader = TimedReader::new(client, LISTS_TIME_MAX).with_leaders(&selection.has_leader);
    Workers::read(&reader, &Scope::find(&reader, pattern, selection.has_leader.clone()).await).await
}

/// Returns true if there are further workers.
pub(super) async fn show(
    client: &Client,
    hints: &Hints<'_>,
    pattern: &[u8],
    selection: &Selection,
) -> Result<bool, Error> {
    let Workers { mut all, has_more, failure } = read(client, pattern, selection).await;
    if let Some(failure) = failure {
        return Err(Error::Refused(failure));
    }
    let has_more = has_more || all.len() > selection.count || selection.is_partial();
    all.truncate(selection.count);
    if hints.screen.is_json() {
        hints.screen.value(&json!({ "workers": Vec::from_iter(all.iter().map(describe)), "more": has_more }));
        return Ok(has_more);
    }
    let mut rows =
        vec![heading(&["worker", "node", "client", "slots", "leased", "oldest", "jobs", "topics"])];
    rows.extend(all.iter().map(row));
    hints.screen.table(&rows);
    if let Some(job) = all.iter().filter_map(|worker| worker.jobs.first()).max_by_key(|job| job.age_ms) {
        hints.suggest("to see the oldest job", "job show", &[&job.topic, job.id.to_string().as_bytes()], &[]);
    }
    Ok(has_more)
}

fn describe(worker: &Worker) -> Value {
    let name = |name: &Bytes| json(&Reply::Bulk(name.clone()));
    let job = |job: &LeasedJob| json!({ "topic": name(&job.topic), "id": job.id, "age": job.age_ms });
    json!({
        "worker": worker.name.as_ref().map(name),
        "node": worker.node,
        "client": worker.client,
        "slots": worker.slots,
        "leased": worker.leased,
        "age": worker.age_ms(),
        "topics": Vec::from_iter(worker.topics.iter().map(name)),
        "jobs": Vec::from_iter(worker.jobs.iter().map(job)),
    })
}

fn row(worker: &Worker) -> Vec<String> {
    let name = worker.name.as_deref().map_or_else(|| "-".to_owned(), cells::name);
    let numbers = [worker.node, worker.client, worker.slots, Some(worker.leased)].map(cells::number);
    let jobs = worker.jobs.iter().map(|job| format!("{} {}", cells::name(&job.topic), job.id));
    let topics = worker.topics.iter().map(|topic| cells::name(topic));
    let rest = [
        cells::duration(worker.age_ms()),
        first(jobs, worker.leased),
        first(topics, worker.topics.len() as u64),
    ];
    [&[name][..], &numbers, &rest].concat()
}

fn first(items: impl Iterator<Item = String>, total: u64) -> String {
    let mut named = Vec::from_iter(items.take(NAMED_MAX));
    if let more @ 1.. = total.saturating_sub(named.len() as u64) {
        named.push(format!("({more} more)"));
    }
    if named.is_empty() { "-".to_owned() } else { named.join(", ") }
}
