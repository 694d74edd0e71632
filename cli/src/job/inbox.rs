//! `quorate job send`: appends a message to the inbox of a job.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_security::random_hex;
use serde_json::json;

use super::get::{get, no_job};
use crate::cells;
use crate::error::{CliError, IN_DOUBT, NO_JOB};
use crate::fields::number_in;
use crate::job_arguments::JobId;
use crate::output::{Screen, json};
use crate::shell_words::flag;

pub(super) async fn send(
    client: &Client,
    screen: &Screen,
    job: &JobId,
    message_id: Option<Bytes>,
    value: &str,
) -> Result<(), CliError> {
    let message_id = message_id.unwrap_or_else(|| random_hex(16).into());
    let mut words = vec!["QSIGNAL".into(), job.topic.clone(), job.id.to_string().into()];
    words.extend([message_id.clone(), format!("json:{value}").into(), "INBOX".into()]);
    let is_stored = match client.call(words).await.map_err(|error| explain(error, &message_id))? {
        Reply::Nil => return Err(no_inbox(client, job).await),
        reply => reply == Reply::Int(1),
    };
    let shown = cells::name(&message_id);
    if screen.is_json() {
        screen.value(&json!({ "stored": is_stored, "message_id": json(&Reply::Bulk(message_id)) }));
    } else if is_stored {
        screen.line(&format!("sent the message {shown} to job {}", job.id));
    } else {
        screen.line(&format!("job {} already got the message {shown}; nothing was added", job.id));
    }
    Ok(())
}

/// A closed inbox has the exit code of a finished job.
async fn no_inbox(client: &Client, job: &JobId) -> CliError {
    let found = get(client, &job.topic, job.id, Some(0)).await;
    if !found.is_ok_and(|found| number_in(&found, "inbox_closed").is_some()) {
        return no_job(client, &job.topic, &[job.id]).await;
    }
    let topic = cells::name(&job.topic);
    let why = "its inbox is closed, so send the message to the job that continues its work";
    CliError::new(NO_JOB, format!("the topic {topic} has no job {} that takes messages; {why}", job.id))
}

fn explain(error: Error, message_id: &[u8]) -> CliError {
    let mut error = CliError::from(error);
    if error.exit == IN_DOUBT {
        error.text += &format!("; it is safe to repeat the command with{}", flag("message-id", message_id));
    }
    error
}
