//! `quorate job retry` and `quorate job remove`.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use serde_json::json;

use super::children;
use super::get::{get, no_job};
use crate::error::{CliError, REFUSED};
use crate::fields::{bytes_in, number};
use crate::job_arguments::JobSelection;
use crate::output::Screen;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Action {
    Retry { children: bool },
    Remove { forget_id: bool, children: bool, dead_children: bool },
}

impl Action {
    pub(super) fn is_retry(self) -> bool {
        matches!(self, Self::Retry { .. })
    }

    pub(super) fn has_children(self) -> bool {
        let (Self::Retry { children } | Self::Remove { children, .. }) = self;
        children
    }

    pub(super) fn done(self) -> &'static str {
        if self.is_retry() { "retried" } else { "removed" }
    }

    /// Returns the number of jobs that it has changed, with their children.
    pub(super) async fn apply(self, client: &Client, topic: &Bytes, ids: &[u64]) -> Result<u64, Error> {
        let mut words = vec![Bytes::from(if self.is_retry() { "QRETRY" } else { "QREMOVE" }), topic.clone()];
        words.extend(ids.iter().map(|id| Bytes::from(id.to_string())));
        if matches!(self, Self::Remove { dead_children: true, .. }) {
            words.push("DEADCHILDREN".into());
        } else if self.has_children() {
            words.push("CHILDREN".into());
        }
        if matches!(self, Self::Remove { forget_id: true, .. }) {
            words.push("FORGET".into());
        }
        let reply = client.call(words).await?;
        number(&reply).ok_or_else(|| Error::Unexpected(Box::new(reply)))
    }
}

enum Outcome {
    /// With the number of jobs, which includes the children.
    Changed(u64),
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
    let done = action.done();
    let (mut changed, mut unchanged, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    let (mut seen, mut errors, mut stop) = (BTreeSet::new(), Vec::new(), None);
    for id in args.ids.iter().copied().filter(|id| seen.insert(*id)) {
        if action.is_retry()
            && !screen.is_json()
            && get(client, &args.topic, id, Some(0)).await.is_ok_and(|job| children::is_parent_gone(&job))
        {
            children::warn_of_gone_parent(screen, &format!("job {id}"));
        }
        match change(client, action, &args.topic, id).await {
            Ok(Outcome::Changed(_)) if screen.is_json() => changed.push(id),
            Ok(Outcome::Changed(jobs)) => {
                let all = if jobs > 1 && action.has_children() {
                    format!("; with its children, {jobs} jobs")
                } else {
                    String::new()
                };
                screen.line(&format!("{done} job {id}{all}"));
                if action == (Action::Retry { children: false }) {
                    children::warn_of_plain_retry(client, screen, &args.topic, id).await;
                }
            }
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

async fn change(client: &Client, action: Action, topic: &Bytes, id: u64) -> Result<Outcome, Error> {
    if let jobs @ 1.. = action.apply(client, topic, &[id]).await? {
        return Ok(Outcome::Changed(jobs));
    }
    let job = if action.is_retry() { get(client, topic, id, Some(0)).await? } else { Reply::Nil };
    Ok(Outcome::Unchanged(match bytes_in(&job, "state") {
        b"" => return Ok(Outcome::Unknown),
        b"dead" if children::holds_unread(&job) => {
            "it holds unread messages, and is no job; read it, and remove it"
        }
        b"dead" => "the dead letter is leased, or its group was deleted; try later, or use GROUPADD",
        b"delayed" => "it waits until an earlier job with the same UNIQUE text has finished",
        _ => "it is already ready or leased",
    }))
}
