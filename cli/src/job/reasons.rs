//! `quorate job reasons`: counts dead letters by the first line of their reason, without its ids.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::ReasonCounts;
use serde_json::json;

use super::search::Search;
use crate::cells;
use crate::fields::bytes_in;
use crate::hints::Hints;
use crate::job_arguments::JobFilter;
use crate::output::{Screen, heading, json};
use crate::pages::unknown_topic;

/// Only JSON has more.
const ROWS_MAX: usize = 50;

pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    topic: &Bytes,
    filter: &JobFilter,
) -> Result<(), Error> {
    let filter = if filter.state.is_some() { filter.clone() } else { filter.for_dead_letters() };
    let mut counts = ReasonCounts::default();
    let count = |job: &Reply| counts.add(bytes_in(job, "reason"));
    Search::new(client, topic, &filter, 0).for_each(count).await?;
    let counts = counts.groups();
    if screen.is_json() {
        let rows = counts
            .into_iter()
            .map(|(line, jobs)| json!({ "reason": json(&Reply::Bulk(line.into())), "jobs": jobs }));
        screen.value(&json!({ "reasons": Vec::from_iter(rows) }));
        return Ok(());
    }
    // `--reason` needs the whole line.
    let cell = |line: &[u8]| if line.is_empty() { "-".to_owned() } else { cells::text(line) };
    let rows = counts.iter().map(|(line, jobs)| vec![jobs.to_string(), cell(line)]);
    screen.table(&Vec::from_iter([heading(&["jobs", "reason"])].into_iter().chain(rows.take(ROWS_MAX))));
    if counts.len() > ROWS_MAX {
        screen.note(&format!("{} rarer reasons are omitted; --output json has all", counts.len() - ROWS_MAX));
    }
    if let Some((line, _)) = counts.first() {
        let filter = JobFilter { reason: Some(line.clone().into()), ..filter };
        hints.suggest("to list the jobs with the first reason", "job list", &[topic], &filter.flags());
    } else if let Some(text) = unknown_topic(client, topic).await {
        screen.note(&text);
    }
    Ok(())
}
