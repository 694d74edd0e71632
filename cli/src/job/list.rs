//! `quorate job list`: the jobs of a topic, oldest first.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error, JobState, ListJobs};
use quorate_inspection::first_line;
use serde_json::json;

use super::children::parent_cell;
use super::search::Search;
use crate::cells;
use crate::fields::{bytes_in, field, items, number_in};
use crate::hints::Hints;
use crate::job_arguments::JobList;
use crate::output::{Screen, drop_empty_columns, heading, json};
use crate::pages::unknown_topic;

const BODY_BYTES_MAX: usize = 1024;
const BODY_COLUMNS: usize = 32;
const REASON_COLUMNS: usize = 60;
const COLUMNS: [&str; 15] = [
    "id",
    "first id",
    "group",
    "state",
    "failures",
    "age",
    "waits for",
    "parent",
    "unread",
    "worker",
    "name",
    "tenant",
    "key",
    "body",
    "reason",
];
/// These columns appear only if a job has something in them.
const OPTIONAL_COLUMNS: [&str; 7] = ["waits for", "parent", "unread", "worker", "name", "tenant", "key"];

pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    args: &JobList,
) -> Result<(), Error> {
    let (jobs, cursor) = read(client, args).await?;
    if screen.is_json() {
        let jobs: Vec<_> = jobs.iter().map(json).collect();
        let cursor = cursor.as_deref().map(String::from_utf8_lossy);
        screen.value(&json!({ "jobs": jobs, "more": cursor.is_some(), "cursor": cursor }));
        return Ok(());
    }
    screen.table(&table(&jobs));
    let (topic, flags) = (&args.topic[..], args.filter.flags());
    if let Some(cursor) = &cursor {
        let count = args.count.to_string();
        let place = [("count", count.as_bytes()), ("cursor", cursor)];
        hints.suggest("the next jobs", "job list", &[topic], &[&flags[..], &place].concat());
        if args.filter.has_state("dead") && args.filter.reason.is_none() {
            hints.suggest("to count them by reason", "job reasons", &[topic], &flags);
        }
    }
    if let Some(job) = jobs.iter().find(|job| number_in(job, "failures") > Some(0)).or(jobs.first()) {
        let id = cells::number(number_in(job, "id"));
        hints.suggest("to see one job", "job show", &[topic, id.as_bytes()], &[]);
    }
    if args.filter.state.is_none() && has_dead_letters_elsewhere(client, &args.topic).await {
        let dead = args.filter.for_dead_letters();
        hints.suggest("the topic also has dead letters", "job list", &[topic], &dead.flags());
    } else if jobs.is_empty() {
        unknown_topic(client, &args.topic).await.inspect(|text| screen.note(text));
    }
    Ok(())
}

/// Returns the jobs, and the cursor of the next ones.
async fn read(client: &Client, args: &JobList) -> Result<(Vec<Reply>, Option<Bytes>), Error> {
    let (mut jobs, mut search) =
        (Vec::new(), Search::for_list(client, &args.topic, &args.filter, BODY_BYTES_MAX));
    if let Some(cursor) = &args.cursor {
        search.continue_at(cursor);
    }
    while let Some(page) = search.next(usize::from(args.count).saturating_sub(jobs.len())).await? {
        jobs.extend(page);
    }
    Ok((jobs, search.cursor()))
}

pub(super) async fn has_dead_letters_elsewhere(client: &Client, topic: &Bytes) -> bool {
    let first = ListJobs::default().state(JobState::Dead).count(1).max_body(0);
    let Ok(page) = client.jobs(topic.clone(), first).await else { return false };
    page.jobs.iter().flat_map(|job| &job.groups).any(|group| group.dead_letters.as_ref() != Some(topic))
}

fn table(jobs: &[Reply]) -> Vec<Vec<String>> {
    let mut table = Vec::from_iter([heading(&COLUMNS)].into_iter().chain(jobs.iter().flat_map(rows)));
    drop_empty_columns(&mut table, &OPTIONAL_COLUMNS);
    table
}

/// Returns a row for each group of a job.
fn rows(job: &Reply) -> impl Iterator<Item = Vec<String>> {
    items(field(job, "groups")).iter().map(move |group| {
        vec![
            cells::number(number_in(group, "id")),
            cells::number(number_in(job, "first_id")),
            cells::name(bytes_in(group, "group")),
            cells::name(bytes_in(group, "state")),
            cells::number(number_in(group, "failures")),
            cells::duration(number_in(job, "age")),
            cells::name_in(group, "waits_for"),
            parent_cell(job),
            cells::number(number_in(job, "unread")),
            cells::name_in(group, "worker"),
            cells::name_in(job, "name"),
            cells::name_in(job, "tenant"),
            cells::name_in(job, "key"),
            cells::start(bytes_in(job, "body"), BODY_COLUMNS),
            cells::start(first_line(bytes_in(group, "reason")), REASON_COLUMNS),
        ]
    })
}
