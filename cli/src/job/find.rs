//! `quorate job find`: one search among the jobs, dead letters and events of many topics.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::{Found, Hit, NOT_IN_HISTORY, STATES, Search, first_line};
use serde_json::{Value, json};

use super::children::parent_cell;
use super::events::suggest_history;
use super::values::result_cell;
use crate::cells::{self, name_in};
use crate::error::{CliError, REFUSED};
use crate::fields::bytes_in;
use crate::hints::Hints;
use crate::job_arguments::JobSearch;
use crate::output::{Screen, drop_empty_columns, heading, json};
use crate::progress::Progress;
use crate::timed_reader::{TimedReader, now_ms};
use crate::typed_time::exact_text;

const BODY_BYTES_MAX: usize = 1024;
const BODY_COLUMNS: usize = 32;
const REASON_COLUMNS: usize = 60;
/// A note names this many topics. Only JSON has all.
const NAMED_TOPICS_MAX: usize = 3;

pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    args: &JobSearch,
) -> Result<(), CliError> {
    if args.since.zip(args.until).is_some_and(|(since, until)| since >= until) {
        return Err(CliError::usage(
            "--until must be after --since; a day means its start, as in --since yesterday --until today",
        ));
    }
    let found = search(client, args).await?;
    if screen.is_json() {
        screen.value(&to_json(&found));
    } else {
        print(screen, hints, args, &found);
    }
    // A script would conclude that no such job exists.
    if found.hits.is_empty() && is_incomplete(&found) {
        return Err(CliError::new(
            REFUSED,
            "the search is incomplete, so a matching job may exist all the same",
        ));
    }
    Ok(())
}

fn is_incomplete(found: &Found) -> bool {
    found.has_more || found.has_more_topics || !found.unfinished.is_empty()
}

fn print(screen: &Screen, hints: &Hints<'_>, args: &JobSearch, found: &Found) {
    let names = heading(&[
        "time", "topic", "id", "state", "parent", "name", "tenant", "key", "body", "result", "reason",
    ]);
    let mut table = Vec::from_iter([names].into_iter().chain(found.hits.iter().map(row)));
    drop_empty_columns(&mut table, &["parent", "name", "tenant", "key", "result", "reason"]);
    screen.table(&table);
    if args.since > Some(now_ms()) {
        screen.note(&format!("--since is in the future: {}", cells::time(args.since)));
    }
    if let Some(cursor) = next_cursor(found) {
        suggest_next_page(hints, args, &cursor);
    }
    note_limits(screen, found);
    if let Some(first) = found.without_history.first() {
        let topics = listed(Vec::from_iter(&found.without_history));
        suggest_history(hints, &format!("finished jobs are not recorded in {topics}"), first);
    }
    if let Some(hit) = found.hits.first() {
        hints.suggest("to see one job", "job show", &[&hit.topic, hit.first_id.to_string().as_bytes()], &[]);
    } else if let Some(pattern) = args.pattern.as_ref().filter(|_| found.topics == 0) {
        let name = cells::name(pattern);
        screen.note(&format!("no topic matches {name}; a topic needs a history to show finished jobs"));
        if args.name.is_none() {
            hints.suggest("if that is the name of a job", "job find", &[], &[("name", pattern)]);
        }
    }
}

async fn search(client: &Client, args: &JobSearch) -> Result<Found, Error> {
    let is_wanted = |state: &&str| args.state.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(state));
    let search = Search {
        topics: args.pattern.clone().unwrap_or("*".into()),
        name: args.name.clone(),
        tenant: args.tenant.clone(),
        key: args.key.clone(),
        text: args.contains.clone(),
        state: STATES.into_iter().find(is_wanted),
        since_ms: args.since,
        until_ms: args.until,
        after: args.cursor.clone(),
        count: args.count.into(),
        max_body: BODY_BYTES_MAX,
        now_ms: now_ms(),
    };
    let progress = Progress::start();
    progress.wait("searching".into());
    let reader = TimedReader::new(client, Duration::from_millis(args.timeout));
    let found = search.run(&reader).await;
    reader.finish()?;
    found.map_err(Error::Refused)
}

fn row(hit: &Hit) -> Vec<String> {
    let fields = hit.fields();
    vec![
        cells::time(hit.time_ms),
        cells::name(&hit.topic),
        hit.first_id.to_string(),
        cells::text(hit.state()),
        parent_cell(fields),
        name_in(fields, "name"),
        name_in(fields, "tenant"),
        name_in(fields, "key"),
        cells::start(bytes_in(fields, "body"), BODY_COLUMNS),
        result_cell(fields),
        cells::start(first_line(bytes_in(fields, "reason")), REASON_COLUMNS),
    ]
}

fn next_cursor(found: &Found) -> Option<Bytes> {
    found.hits.last().filter(|_| found.has_more).map(|hit| hit.cursor().to_bytes().into())
}

/// The hint has exact times, so that a range such as `--since 2h` does not move between pages.
fn suggest_next_page(hints: &Hints<'_>, args: &JobSearch, cursor: &Bytes) {
    let all: [(&str, Option<Bytes>); 10] = [
        ("name", args.name.clone()),
        ("tenant", args.tenant.clone()),
        ("key", args.key.clone()),
        ("contains", args.contains.clone()),
        ("state", args.state.clone().map(Bytes::from)),
        ("since", args.since.map(|ms| exact_text(ms).into())),
        ("until", args.until.map(|ms| exact_text(ms).into())),
        ("timeout", Some(args.timeout.to_string().into())),
        ("count", Some(args.count.to_string().into())),
        ("cursor", Some(cursor.clone())),
    ];
    let flags = Vec::from_iter(all.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?))));
    hints.screen.note("more jobs match; narrow the search, for example with --since and --until");
    hints.suggest("the next jobs", "job find", args.pattern.as_deref().as_slice(), &flags);
}

fn note_limits(screen: &Screen, found: &Found) {
    if found.has_searched_history {
        screen.note(NOT_IN_HISTORY);
    }
    if found.has_more_topics {
        screen.note(&format!("the search covered only {} topics; give a narrower pattern", found.topics));
    }
    let mut by_cause = BTreeMap::<&str, Vec<&Bytes>>::new();
    for (topic, why) in &found.unfinished {
        by_cause.entry(why).or_default().push(topic);
    }
    let unnamed: usize = by_cause.values().skip(NAMED_TOPICS_MAX).map(Vec::len).sum();
    for (why, topics) in by_cause.into_iter().take(NAMED_TOPICS_MAX) {
        screen.note(&format!(
            "the search stopped early in {}: {}",
            listed(topics),
            cells::text(why.as_bytes())
        ));
    }
    if unnamed > 0 {
        screen.note(&format!("it also stopped early in {unnamed} more; --output json says why"));
    }
}

fn listed(topics: Vec<&Bytes>) -> String {
    let first =
        Vec::from_iter(topics.iter().take(NAMED_TOPICS_MAX).map(|topic| cells::name(topic))).join(", ");
    match topics.len().saturating_sub(NAMED_TOPICS_MAX) {
        0 => first,
        rest => format!("{first} and {rest} more"),
    }
}

fn to_json(found: &Found) -> Value {
    let name = |topic: &Bytes| json(&Reply::Bulk(topic.clone()));
    let hit = |hit: &Hit| {
        let [job, event] = [&hit.job, &hit.event].map(|map| map.as_ref().map(json));
        json!({ "topic": name(&hit.topic), "first_id": hit.first_id, "time": hit.time_ms, "job": job, "event": event })
    };
    let unfinished = found.unfinished.iter().map(|(topic, why)| json!({ "topic": name(topic), "why": why }));
    json!({
        "jobs": Vec::from_iter(found.hits.iter().map(hit)),
        "more": is_incomplete(found),
        "cursor": next_cursor(found).as_ref().map(name),
        "topics": found.topics,
        "unfinished": Vec::from_iter(unfinished),
        "not_searched": found.has_searched_history.then_some(NOT_IN_HISTORY),
        "without_history": Vec::from_iter(found.without_history.iter().map(name)),
    })
}
