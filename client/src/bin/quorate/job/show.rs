//! `quorate job show`: all that the cluster knows about one job.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};

use crate::cells::{self, name_in};
use crate::error::{CliError, NO_JOB};
use crate::fields::{bytes_in, field, items, number_in};
use crate::hints::Hints;
use crate::job_arguments::JobId;
use crate::output::{Screen, heading};
use crate::pages::unknown_topic;

/// Only JSON has more of a body.
const BODY_BYTES_MAX: u64 = 4096;

pub(super) async fn get(
    client: &Client,
    topic: &Bytes,
    id: u64,
    max_body: Option<u64>,
) -> Result<Reply, Error> {
    let limit = max_body.into_iter().flat_map(|max| ["MAXBODY".into(), Bytes::from(max.to_string())]);
    client.call(["QGET".into(), topic.clone(), id.to_string().into()].into_iter().chain(limit)).await
}

pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    args: &JobId,
) -> Result<(), CliError> {
    let job = get(client, &args.topic, args.id, (!screen.is_json()).then_some(BODY_BYTES_MAX)).await?;
    if job == Reply::Nil {
        return Err(no_job(client, &args.topic, &[args.id]).await);
    }
    if screen.is_json() {
        screen.reply(&job);
        return Ok(());
    }
    screen.table(&properties(&job));
    let (groups, size) = (items(field(&job, "groups")), number_in(&job, "size").unwrap_or(0));
    let mut table = vec![heading(&[
        "group",
        "id",
        "state",
        "attempt",
        "failures",
        "due in",
        "ttl",
        "node",
        "client",
        "dlq",
        "waits for",
    ])];
    table.extend(groups.iter().map(group_row));
    screen.line("");
    screen.table(&table);
    let part = if size > BODY_BYTES_MAX { format!("the first {BODY_BYTES_MAX} of ") } else { String::new() };
    print_block(screen, &format!("body, {part}{size} bytes"), bytes_in(&job, "body"));
    for group in groups.iter().filter(|group| !bytes_in(group, "reason").is_empty()) {
        let (name, age) =
            (cells::name(bytes_in(group, "group")), cells::duration(number_in(group, "reason_age")));
        print_block(screen, &format!("reason in group {name}, {age} ago"), bytes_in(group, "reason"));
    }
    let id = args.id.to_string();
    let operands = [&args.topic[..], id.as_bytes()];
    if size > BODY_BYTES_MAX {
        hints.suggest("the whole body", "job show", &operands, &[("output", b"json")]);
    }
    if groups.iter().any(|group| bytes_in(group, "state") == b"dead" || number_in(group, "due_in").is_some())
    {
        hints.suggest("to run it now", "job retry", &operands, &[]);
    }
    Ok(())
}

pub(super) async fn no_job(client: &Client, topic: &Bytes, ids: &[u64]) -> CliError {
    let usual = "a job is gone once it is done, removed or expired, and a retried one keeps only its first id; \
                 see `quorate job list`";
    let why = match unknown_topic(client, topic).await {
        Some(unknown) => format!("it may be done, removed or expired; {unknown}"),
        None => usual.to_owned(),
    };
    let ids = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    CliError::new(NO_JOB, format!("the topic {} has no job {ids}; {why}", cells::name(topic)))
}

fn properties(job: &Reply) -> Vec<Vec<String>> {
    let mut rows = vec![
        ("first id", cells::number(number_in(job, "first_id"))),
        ("state", name_in(job, "state")),
        ("age", cells::duration(number_in(job, "age"))),
        ("key", name_in(job, "key")),
        ("priority", cells::number(number_in(job, "priority"))),
    ];
    rows.extend(field(job, "tenant").map(|_| ("tenant", name_in(job, "tenant"))));
    if let Some(Reply::Map(headers)) = field(job, "headers") {
        for header in headers {
            if let (Reply::Bulk(name), Reply::Bulk(value)) = header {
                rows.push(("header", format!("{}: {}", cells::text(name), cells::text(value))));
            }
        }
    }
    rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect()
}

fn group_row(group: &Reply) -> Vec<String> {
    let [name, state, dlq, awaited] = ["group", "state", "dlq", "waits_for"].map(|name| name_in(group, name));
    let [id, attempt, failures, node, client] =
        ["id", "attempt", "failures", "node", "client"].map(|name| cells::number(number_in(group, name)));
    let [due_in, ttl] = ["due_in", "ttl"].map(|name| cells::duration(number_in(group, name)));
    vec![name, id, state, attempt, failures, due_in, ttl, node, client, dlq, awaited]
}

/// The lines are indented, so that none looks like a hint of this program.
fn print_block(screen: &Screen, title: &str, text: &[u8]) {
    screen.line(&format!("\n{title}:"));
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let line = line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n")).unwrap_or(line);
        let parts: Vec<_> = line.split(|byte| *byte == b'\t').map(cells::text).collect();
        screen.line(&format!("  {}", parts.join("\t")));
    }
}
