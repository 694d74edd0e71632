//! `quorate job retry` and `quorate job remove`.

use std::collections::BTreeSet;

use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::JobScope;
use serde_json::json;

use super::children;
use super::get::{get, no_job};
use super::scope::{Action, check_level};
use crate::error::{CliError, REFUSED, USAGE};
use crate::fields::{bytes_in, field, items};
use crate::job_arguments::JobSelection;
use crate::output::Screen;
use crate::timed_reader::{DETAILS_TIME_MAX, TimedReader};

enum Outcome {
    Changed,
    /// With the cause.
    Unchanged(&'static str),
    Unknown,
}

/// Each id has its own request, because a reply only counts the jobs.
pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    action: Action,
    args: &JobSelection,
) -> Result<(), CliError> {
    if !action.is_retry() && args.filter.group.is_some() {
        let text = "--group cannot be used with an id or a name here; to remove the dead letter of one group, \
                    give the id that `job list --state dead` shows";
        return Err(CliError::new(USAGE, text));
    }
    let (mut changed, mut unchanged, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    let (mut seen, mut errors, mut stop) = (BTreeSet::new(), Vec::new(), None);
    for id in args.ids.iter().copied().filter(|id| seen.insert(*id)) {
        match change(client, screen, action, args, id).await {
            Ok(Outcome::Changed) => changed.push(id),
            Ok(Outcome::Unchanged(why)) => {
                unchanged.push(id);
                errors.push(CliError::new(REFUSED, format!("job {id} was not retried: {why}")));
            }
            Ok(Outcome::Unknown) => unknown.push(id),
            Err(error) => {
                let error = CliError::from(error);
                stop = Some(CliError { text: format!("{} (stopped at job {id})", error.text), ..error });
                break;
            }
        }
    }
    if screen.is_json() {
        screen.value(&json!({ "changed": changed, "unchanged": unchanged, "unknown": unknown }));
    }
    if !unknown.is_empty() {
        let mut error = no_job(client, &args.topic, &unknown).await;
        if matches!(action, Action::Remove { forget_id: true, .. }) {
            error.text +=
                ". --forget-id still freed its ID or name, so publishing it again creates a new job";
        }
        errors.push(error);
    }
    errors.extend(stop);
    let last = errors.pop();
    errors.iter().filter(|_| !screen.is_json()).for_each(|error| screen.note(&error.text));
    last.map_or(Ok(()), Err)
}

async fn change(
    client: &Client,
    screen: &Screen,
    action: Action,
    args: &JobSelection,
    id: u64,
) -> Result<Outcome, Error> {
    let (topic, group) = (&args.topic, args.filter.group.as_deref());
    let reader = TimedReader::new(client, DETAILS_TIME_MAX);
    let (scope, _) = JobScope::of_job(&reader, topic, action.change(), id, group).await;
    reader.finish()?;
    check_level(client, &scope).await?;
    if scope.without_parent > 0 {
        children::warn_of_gone_parent(screen, &format!("job {id}"));
    }
    let jobs = action.apply(client, topic, &Vec::from_iter(scope.targets.iter().cloned())).await?;
    if jobs == 0 {
        let job = if action.is_retry() { get(client, topic, id, Some(0)).await? } else { Reply::Nil };
        return Ok(why_unchanged(&job, group));
    }
    if screen.is_json() {
        return Ok(Outcome::Changed);
    }
    let all = if jobs > 1 { format!("; with its children, {jobs} jobs") } else { String::new() };
    screen.line(&format!("{} job {id}{}{all}", action.done(), action.place(&scope)));
    action.remarks(&scope).iter().for_each(|remark| screen.note(remark));
    if let Some(id) = scope.possible_parent.filter(|_| action == Action::Retry { children: false }) {
        children::warn_of_plain_retry(client, screen, topic, id).await;
    }
    Ok(Outcome::Changed)
}

/// Takes the reply to QGET.
fn why_unchanged(job: &Reply, group: Option<&[u8]>) -> Outcome {
    if *job == Reply::Nil {
        return Outcome::Unknown;
    }
    let rows = items(field(job, "groups")).iter();
    let rows = rows.filter(|row| group.is_none_or(|name| bytes_in(row, "group") == name));
    let states = Vec::from_iter(rows.map(|row| bytes_in(row, "state")));
    Outcome::Unchanged(if states.is_empty() {
        "this group does not have it"
    } else if children::holds_unread(job) {
        "it holds unread messages, and is no job; read it, and remove it"
    } else if states.contains(&&b"dead"[..]) {
        "the dead letter is leased, or its group was deleted; try later, or use GROUPADD"
    } else if states.contains(&&b"delayed"[..]) {
        "it waits until an earlier job with the same UNIQUE text has finished"
    } else {
        "it is already ready or leased"
    })
}
