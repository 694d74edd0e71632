//! `quorate job show`: all that the cluster knows about one job.

use quorate_client::Client;
use quorate_client::reply::Reply;

use super::get::{get, no_job};
use super::steps;
use crate::cells::{self, name_in};
use crate::error::CliError;
use crate::fields::{bytes_in, field, items, number_in};
use crate::hints::Hints;
use crate::job_arguments::JobId;
use crate::output::{Screen, heading};

/// Only JSON has more of a body.
const BODY_BYTES_MAX: u64 = 4096;
const GROUP_COLUMNS: [&str; 11] =
    ["group", "id", "state", "attempt", "failures", "due in", "ttl", "node", "client", "dlq", "waits for"];

pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    args: &JobId,
) -> Result<(), CliError> {
    let mut job = get(client, &args.topic, args.id, (!screen.is_json()).then_some(BODY_BYTES_MAX)).await?;
    if job == Reply::Nil {
        return Err(no_job(client, &args.topic, &[args.id]).await);
    }
    let entries = match field(&job, "steps") {
        Some(_) => steps::read(client, args, screen.is_json()).await?,
        None => Reply::Nil,
    };
    if screen.is_json() {
        if let (Reply::Map(fields), Reply::Array(_)) = (&mut job, &entries) {
            fields.push((Reply::text("entries"), entries));
        }
        screen.reply(&job);
        return Ok(());
    }
    screen.table(&properties(&job));
    let (groups, size) = (items(field(&job, "groups")), number_in(&job, "size").unwrap_or(0));
    let mut table = vec![heading(&GROUP_COLUMNS)];
    table.extend(groups.iter().map(group_row));
    screen.line("");
    screen.table(&table);
    let entries = items(Some(&entries));
    if !entries.is_empty() {
        screen.line("");
        screen.table(&steps::table(entries));
    }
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
    steps::suggest(hints, args, entries);
    let is_waiting = entries.iter().any(|entry| number_in(entry, "awaited") == Some(1));
    let can_run = |group: &Reply| bytes_in(group, "state") == b"dead" || number_in(group, "due_in").is_some();
    if !is_waiting && groups.iter().any(can_run) {
        hints.suggest("to run it now", "job retry", &operands, &[]);
    }
    Ok(())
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
    rows.extend(field(job, "parent").map(|parent| {
        let (topic, id) = (name_in(parent, "topic"), cells::number(number_in(parent, "id")));
        ("parent", format!("{topic} {id}, as {}", name_in(parent, "name")))
    }));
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
