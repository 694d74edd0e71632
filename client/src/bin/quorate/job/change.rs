//! `quorate job retry` and `quorate job remove`.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error, RemoveJobs};
use serde_json::json;

use super::get::{get, no_job};
use crate::error::{CliError, REFUSED};
use crate::fields::bytes_in;
use crate::job_arguments::JobSelection;
use crate::output::Screen;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Action {
    Retry,
    Remove { forget_id: bool },
}

impl Action {
    pub(super) fn done(self) -> &'static str {
        if self == Self::Retry { "retried" } else { "removed" }
    }

    /// Returns the number of jobs that it has changed.
    pub(super) async fn apply(self, client: &Client, topic: &Bytes, ids: &[u64]) -> Result<u64, Error> {
        match self {
            Self::Retry => client.retry_jobs(topic.clone(), ids).await,
            Self::Remove { forget_id: true } => {
                client.remove_jobs_with(topic.clone(), ids, RemoveJobs::default().forget_id()).await
            }
            Self::Remove { forget_id: false } => client.remove_jobs(topic.clone(), ids).await,
        }
    }
}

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
    let done = action.done();
    let (mut changed, mut unchanged, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    let (mut seen, mut errors, mut stop) = (BTreeSet::new(), Vec::new(), None);
    for id in args.ids.iter().copied().filter(|id| seen.insert(*id)) {
        match change(client, action, &args.topic, id).await {
            Ok(Outcome::Changed) if screen.is_json() => changed.push(id),
            Ok(Outcome::Changed) => screen.line(&format!("{done} job {id}")),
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
        errors.push(no_job(client, &args.topic, &unknown).await);
    }
    errors.extend(stop);
    let last = errors.pop();
    errors.iter().filter(|_| !screen.is_json()).for_each(|error| screen.note(&error.text));
    last.map_or(Ok(()), Err)
}

async fn change(client: &Client, action: Action, topic: &Bytes, id: u64) -> Result<Outcome, Error> {
    if action.apply(client, topic, &[id]).await? > 0 {
        return Ok(Outcome::Changed);
    }
    let job = if action == Action::Retry { get(client, topic, id, Some(0)).await? } else { Reply::Nil };
    Ok(Outcome::Unchanged(match bytes_in(&job, "state") {
        b"" => return Ok(Outcome::Unknown),
        b"dead" => "a consumer has the dead letter, or its group is deleted; try later, or use GROUPADD",
        b"delayed" => "it waits until an earlier job with the same UNIQUE text has ended",
        _ => "it is ready or leased already",
    }))
}
