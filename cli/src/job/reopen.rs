//! `quorate job reopen`: discards a message or a signal that a job cannot read.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_protocol::op::DEFAULT_GROUP;
use serde_json::json;

use super::get::{get, no_job};
use crate::cells;
use crate::error::{CliError, IN_DOUBT};
use crate::fields::{bytes_in, field, items};
use crate::hints::Hints;
use crate::job_arguments::JobId;
use crate::output::Screen;

pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    job: &JobId,
    name: Bytes,
) -> Result<(), CliError> {
    let id = job.id.to_string();
    let shown = cells::name(&name);
    let words = ["QREOPEN".into(), job.topic.clone(), id.clone().into(), name];
    let is_reopened = match client.call::<Bytes>(words).await.map_err(explain)? {
        Reply::Nil => return Err(no_job(client, &job.topic, &[job.id]).await),
        reply => reply == Reply::Int(1),
    };
    if screen.is_json() {
        screen.value(&json!({ "reopened": is_reopened }));
    } else if is_reopened {
        screen.line(&format!("reopened {shown} of job {id}, and discarded its value"));
        let found = get(client, &job.topic, job.id, Some(0)).await.unwrap_or(Reply::Nil);
        let groups = items(field(&found, "groups"));
        let own = groups.iter().find(|group| bytes_in(group, "group") == DEFAULT_GROUP);
        if own.is_some_and(|group| matches!(bytes_in(group, "state"), b"dead" | b"delayed")) {
            let only = (groups.len() > 1).then_some(("group", DEFAULT_GROUP));
            hints.suggest("to run the job now", "job retry", &[&job.topic, id.as_bytes()], only.as_slice());
        }
    } else {
        screen.line(&format!("{shown} of job {id} is already open; nothing was discarded"));
    }
    Ok(())
}

fn explain(error: Error) -> CliError {
    let mut error = CliError::from(error);
    if error.exit == IN_DOUBT {
        error.text +=
            "; see `quorate job show` first, because repeating the command may discard the next message";
    }
    error
}
