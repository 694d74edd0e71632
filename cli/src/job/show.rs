//! `quorate job show`: all that the cluster knows about one job, also after its end.

use bytes::Bytes;
use quorate_client::Client;
use quorate_client::reply::Reply;
use quorate_inspection::{
    JobEvents, JobOutput, JobValue, RetryPlan, Scope, awaited_lock, events_of_job, final_outcome, plan_retry,
    present_entries,
};
use quorate_protocol::limits::VALUE_MAX;
use quorate_protocol::op::DEFAULT_GROUP;
use serde_json::json;

use super::get::{get, no_job};
use super::values::{add_output, print_block, print_body, print_output};
use super::{children, events, steps};
use crate::cells::{self, name_in};
use crate::error::{CliError, NO_JOB};
use crate::fields::{bytes_in, field, items, number_in};
use crate::hints::Hints;
use crate::job_arguments::JobId;
use crate::output::{Screen, drop_empty_columns, heading, json};
use crate::timed_reader::{DETAILS_TIME_MAX, TimedReader, now_ms};

/// Only JSON has more of a body.
const BODY_BYTES_MAX: u16 = 4096;
const GROUP_COLUMNS: [&str; 12] = [
    "group",
    "id",
    "state",
    "attempt",
    "failures",
    "due in",
    "ttl",
    "node",
    "client",
    "worker",
    "dlq",
    "waits for",
];

pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    args: &JobId,
) -> Result<(), CliError> {
    let job = get(client, &args.topic, args.id, (!screen.is_json()).then_some(BODY_BYTES_MAX.into())).await?;
    let entries = match field(&job, "steps") {
        Some(_) => steps::read(client, args, screen.is_json()).await?,
        None => Reply::Nil,
    };
    let reader = TimedReader::new(client, DETAILS_TIME_MAX);
    let max_body = if screen.is_json() { VALUE_MAX } else { BODY_BYTES_MAX.into() };
    let first_id = number_in(&job, "first_id").unwrap_or(args.id);
    let history = events_of_job(&reader, &args.topic, first_id, max_body).await;
    let output = JobOutput::read(&reader, &args.topic, first_id, &history.events, max_body).await;
    if job == Reply::Nil {
        return Err(show_ended(client, hints, args, &history, &output).await);
    }
    let lock = find_lock(&reader, &job).await;
    if screen.is_json() {
        let mut value = json(&job);
        if let Some(lock) = lock {
            value["awaited_lock"] = json(&Reply::Bulk(lock));
        }
        if entries != Reply::Nil {
            value["entries"] = json(&entries);
        }
        if !history.events.is_empty() {
            value["events"] = history.events.iter().map(json).collect();
        }
        add_output(&mut value, &output);
        screen.value(&value);
        return Ok(());
    }
    let plan = plan_retry(&reader, &args.topic, &job).await;
    let (groups, entries) = (items(field(&job, "groups")), items(Some(&entries)));
    screen.table(&properties(&job));
    let mut table = vec![heading(&GROUP_COLUMNS)];
    table.extend(groups.iter().map(group_row));
    drop_empty_columns(&mut table, &["worker"]);
    screen.line("");
    screen.table(&table);
    if let Some(lock) = &lock {
        screen.line(&format!("\nit waits for the lock {}", cells::name(lock)));
    }
    events::print(screen, &history);
    print_entries(screen, entries, &job);
    children::print_plan(screen, &plan);
    print_body(screen, &job);
    print_output(screen, &output);
    for group in groups.iter().filter(|group| !bytes_in(group, "reason").is_empty()) {
        let (name, age) =
            (cells::name(bytes_in(group, "group")), cells::duration(number_in(group, "reason_age")));
        print_block(screen, &format!("reason in group {name}, {age} ago"), bytes_in(group, "reason"));
    }
    events::explain(hints, &args.topic, &history);
    suggest(hints, args, &job, entries, &plan);
    Ok(())
}

/// Returns the lock that a job waits for. Only for a leased job does this need requests.
async fn find_lock(reader: &TimedReader<'_>, job: &Reply) -> Option<Bytes> {
    let scope = match bytes_in(job, "state") {
        b"leased" => Scope::find(reader, b"*", Vec::new()).await,
        _ => Scope::default(),
    };
    awaited_lock(reader, &scope, job).await
}

/// Prints what the history knows. Scripts tell by the exit code that the job is gone, so the result
/// is an error all the same.
async fn show_ended(
    client: &Client,
    hints: &Hints<'_>,
    args: &JobId,
    history: &JobEvents,
    output: &JobOutput,
) -> CliError {
    let screen = hints.screen;
    let has_output = [&output.result, &output.progress].iter().any(|it| matches!(it, JobValue::Found { .. }));
    if screen.is_json() && (has_output || !history.events.is_empty()) {
        let mut value =
            json!({ "first_id": args.id, "events": Vec::from_iter(history.events.iter().map(json)) });
        add_output(&mut value, output);
        screen.value(&value);
    }
    let Some(newest) = history.events.first() else {
        if has_output && !screen.is_json() {
            print_output(screen, output);
        }
        events::explain(hints, &args.topic, history);
        return no_job(client, &args.topic, &[args.id]).await;
    };
    if !screen.is_json() {
        let end = history.events.iter().find(|event| field(event, "size").is_some());
        screen.table(&properties(end.unwrap_or(newest)));
        events::print(screen, history);
        if let Some(end) = end {
            let entries = present_entries(&TimedReader::new(client, DETAILS_TIME_MAX), end).await;
            print_entries(screen, &entries, end);
            if let missing @ 1.. = number_in(end, "steps").unwrap_or(0).saturating_sub(entries.len() as u64) {
                screen.note(&format!(
                    "{missing} of its steps were not kept, or need permission to read its dead letter"
                ));
            }
            print_body(screen, end);
        }
        print_output(screen, output);
        if output.result == JobValue::Missing && bytes_in(newest, "outcome") == b"done" {
            screen.line("\nresult: not stored, or expired");
        }
        if let Some(event) = history.events.iter().find(|event| !bytes_in(event, "reason").is_empty()) {
            print_block(screen, "last reason", bytes_in(event, "reason"));
        }
    }
    events::explain(hints, &args.topic, history);
    let (outcome, time) = (name_in(newest, "outcome"), cells::time(number_in(newest, "ended_at")));
    let is_removed = outcome != "removed" && final_outcome(&args.topic, newest) == b"removed";
    let since = if is_removed { "; it was removed later" } else { "" };
    CliError::new(
        NO_JOB,
        format!("job {} has left the topic; its last event is `{outcome}`, at {time}{since}", args.id),
    )
}

fn suggest(hints: &Hints<'_>, args: &JobId, job: &Reply, entries: &[Reply], plan: &RetryPlan) {
    let id = args.id.to_string();
    let operands = [&args.topic[..], id.as_bytes()];
    if number_in(job, "size") > Some(BODY_BYTES_MAX.into()) {
        hints.suggest("the whole body", "job show", &operands, &[("output", b"json")]);
    }
    steps::suggest(hints, args, entries);
    let parent = field(job, "parent").filter(|parent| **parent != Reply::Nil);
    if let Some(parent) = parent.filter(|_| bytes_in(job, "state") == b"dead") {
        let id = cells::number(number_in(parent, "id"));
        let purpose = "a retry of this job does not revive a dead parent; to see the parent";
        hints.suggest(purpose, "job show", &[bytes_in(parent, "topic"), id.as_bytes()], &[]);
    }
    let is_waiting = entries.iter().any(|entry| number_in(entry, "awaited") == Some(1));
    let can_run = |group: &Reply| bytes_in(group, "state") == b"dead" || number_in(group, "due_in").is_some();
    let groups = items(field(job, "groups"));
    let is_default = |group: &Reply| bytes_in(group, "group") == DEFAULT_GROUP;
    let may_retry = |group: &&Reply| can_run(group) && !(is_waiting && is_default(group));
    if !children::holds_unread(job) && groups.iter().any(|group| may_retry(&group)) {
        if children::is_parent_gone(job) {
            children::warn_of_gone_parent(hints.screen, &format!("job {id}"));
            hints.suggest("to drop it", "job remove --dead-children", &operands, &[]);
        }
        for group in groups.iter().filter(may_retry) {
            let has_children = plan.runs_children() && is_default(group);
            let verb = if has_children { "job retry --children" } else { "job retry" };
            let only = (groups.len() > 1).then(|| ("group", bytes_in(group, "group")));
            hints.suggest("to run it now", verb, &operands, only.as_slice());
        }
    }
}

/// Takes a map of QGET, or an event.
fn properties(job: &Reply) -> Vec<Vec<String>> {
    let age = number_in(job, "age");
    let published = number_in(job, "published_at").or(age.map(|age| now_ms().saturating_sub(age)));
    let mut rows = vec![("first id", cells::number(number_in(job, "first_id")))];
    let optional =
        |name| matches!(field(job, name), Some(Reply::Bulk(_))).then(|| (name, name_in(job, name)));
    rows.extend(optional("name"));
    rows.extend(optional("state"));
    rows.extend(field(job, "age").map(|_| ("age", cells::duration(age))));
    rows.push(("sent at", cells::time(published)));
    rows.push(("key", name_in(job, "key")));
    rows.extend(number_in(job, "priority").map(|priority| ("priority", priority.to_string())));
    rows.extend(optional("tenant"));
    rows.extend(field(job, "parent").filter(|parent| **parent != Reply::Nil).map(|parent| {
        let (topic, id) = (name_in(parent, "topic"), cells::number(number_in(parent, "id")));
        ("parent", format!("{topic} {id}, as {}", name_in(parent, "name")))
    }));
    rows.extend(children::is_parent_gone(job).then(|| ("parent", "gone".to_owned())));
    rows.extend(children::no_redrive(job).map(|why| ("redrive", format!("skips it: {why}"))));
    rows.extend(number_in(job, "unread").map(|messages| ("inbox", format!("{messages} unread"))));
    rows.extend(number_in(job, "inbox_closed").map(|_| ("inbox", "closed".to_owned())));
    if let Some(Reply::Map(headers)) = field(job, "headers") {
        for header in headers {
            if let (Reply::Bulk(name), Reply::Bulk(value)) = header {
                rows.push(("header", format!("{}: {}", cells::text(name), cells::text(value))));
            }
        }
    }
    rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect()
}

fn print_entries(screen: &Screen, entries: &[Reply], job: &Reply) {
    if !entries.is_empty() {
        screen.line("");
        screen.table(&steps::table(entries, job, now_ms()));
    }
    let has_waits = entries.iter().any(|entry| !matches!(bytes_in(entry, "kind"), b"step" | b"message"));
    let mut deliveries = items(field(job, "groups")).iter().chain([job]);
    if has_waits && deliveries.any(|delivery| number_in(delivery, "attempt") > Some(1)) {
        screen.note("`attempt` also counts the delivery after each wait, which is not a failure");
    }
}

fn group_row(group: &Reply) -> Vec<String> {
    let [name, state, worker, dlq, awaited] =
        ["group", "state", "worker", "dlq", "waits_for"].map(|name| name_in(group, name));
    let [id, attempt, failures, node, client] =
        ["id", "attempt", "failures", "node", "client"].map(|name| cells::number(number_in(group, name)));
    let [due_in, ttl] = ["due_in", "ttl"].map(|name| cells::duration(number_in(group, name)));
    vec![name, id, state, attempt, failures, due_in, ttl, node, client, worker, dlq, awaited]
}
