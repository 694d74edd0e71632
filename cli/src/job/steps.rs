//! The steps, signals and children of a job, and `quorate job signal`.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::{entry_name, entry_time_ms};
use serde_json::json;

use super::get::no_job;
use crate::cells::{self, name_in};
use crate::error::{CliError, REFUSED};
use crate::fields::{bytes_in, items, number_in};
use crate::hints::Hints;
use crate::job_arguments::JobId;
use crate::output::{Screen, heading};

const VALUE_COLUMNS: usize = 60;

/// With `is_whole`, no value is cut.
pub(super) async fn read(client: &Client, job: &JobId, is_whole: bool) -> Result<Reply, Error> {
    let limit = (!is_whole).then(|| ["MAXBODY".into(), Bytes::from((4 * VALUE_COLUMNS + 16).to_string())]);
    let words = ["QSTEPS".into(), job.topic.clone(), job.id.to_string().into()];
    client.call(words.into_iter().chain(limit.into_iter().flatten())).await
}

/// `job` is a map of QGET, or the event that has the entries.
pub(super) fn table(entries: &[Reply], job: &Reply, now_ms: u64) -> Vec<Vec<String>> {
    let row = |entry: &Reply| {
        let kind = name_in(entry, "kind");
        let name = cells::name(entry_name(entry));
        let time_ms = entry_time_ms(entry, job, now_ms);
        let age = cells::duration(Some(now_ms.saturating_sub(time_ms)));
        let due_in = cells::duration(number_in(entry, "due_in"));
        let stored = bytes_in(entry, "value");
        let (state, value) = match stored.strip_prefix(b"error:") {
            Some(reason) if kind == "step" => ("failed".to_owned(), reason),
            _ if number_in(entry, "awaited") == Some(1) => ("awaited".to_owned(), stored),
            _ => (state_of(entry), stored.strip_prefix(b"json:").unwrap_or(stored)),
        };
        let child =
            number_in(entry, "id").map_or("-".into(), |id| format!("{} {id}", name_in(entry, "topic")));
        let time = cells::time(Some(time_ms));
        vec![kind, name, state, time, age, due_in, child, cells::start(value, VALUE_COLUMNS)]
    };
    let names = heading(&["kind", "name", "state", "time", "since", "due in", "child", "value"]);
    [names].into_iter().chain(entries.iter().map(row)).collect()
}

fn state_of(entry: &Reply) -> String {
    match (bytes_in(entry, "kind"), bytes_in(entry, "state")) {
        (b"message", b"open") => "unread".to_owned(),
        (b"message", _) => "read".to_owned(),
        _ if number_in(entry, "closed").is_some() => "closed".to_owned(),
        (_, state) => cells::text(state),
    }
}

pub(super) fn suggest(hints: &Hints<'_>, job: &JobId, entries: &[Reply]) {
    let is_child = |entry: &&Reply| bytes_in(entry, "kind") == b"child";
    let awaited = entries.iter().find(|entry| number_in(entry, "awaited") == Some(1));
    let failed = entries.iter().filter(is_child).find(|entry| bytes_in(entry, "state") == b"failed");
    if let Some(child) = awaited.or(failed).filter(is_child) {
        let id = cells::number(number_in(child, "id"));
        hints.suggest("to see the child", "job show", &[bytes_in(child, "topic"), id.as_bytes()], &[]);
    } else if awaited.is_some_and(|wait| bytes_in(wait, "kind") == b"receive") {
        let id = job.id.to_string();
        hints.suggest("to send it a message", "job send", &[&job.topic, id.as_bytes(), b"JSON"], &[]);
    } else if let Some(wait) = awaited {
        let id = job.id.to_string();
        hints.suggest(
            "to end the wait",
            "job signal",
            &[&job.topic, id.as_bytes(), bytes_in(wait, "name")],
            &[],
        );
    }
}

pub(super) async fn signal(
    client: &Client,
    screen: &Screen,
    job: &JobId,
    name: Bytes,
    value: &str,
) -> Result<(), CliError> {
    let is_wait = |entry: &Reply| bytes_in(entry, "name") == name && bytes_in(entry, "state") == b"open";
    let entries = read(client, job, false).await;
    let is_receive = |entry: &Reply| bytes_in(entry, "kind") == b"receive";
    let has_inbox = entries.as_ref().is_ok_and(|entries| items(Some(entries)).iter().any(is_receive));
    let is_known = entries.map_or(true, |entries| items(Some(&entries)).iter().any(is_wait));
    let (id, shown) = (job.id, cells::name(&name));
    let words =
        ["QSIGNAL".into(), job.topic.clone(), id.to_string().into(), name, format!("json:{value}").into()];
    match client.call::<Bytes>(words).await? {
        Reply::Nil => return Err(no_job(client, &job.topic, &[id]).await),
        Reply::Int(0) => {
            let text = format!(
                "job {id} already has the signal {shown}, or the wait has timed out; see `quorate job show`"
            );
            return Err(CliError::new(REFUSED, text));
        }
        _ if screen.is_json() => screen.value(&json!({ "stored": true })),
        _ => screen.line(&format!("sent the signal {shown} to job {id}")),
    }
    if !is_known && !screen.is_json() {
        screen.note("the job is not waiting for this name yet; the signal is stored until then");
        if has_inbox {
            screen.note("a receive does not accept signals; for the inbox, use `quorate job send`");
        }
    }
    Ok(())
}
