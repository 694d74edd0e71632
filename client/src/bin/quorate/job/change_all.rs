//! `quorate job retry --all` and `quorate job remove --all`.
//!
//! Invariant: only the jobs that were counted are changed. So a retried job that dies again at
//! once does not keep the command running.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write as _};

use quorate_client::Client;
use quorate_protocol::limits::MANY_MAX;
use serde_json::json;

use super::change::Action;
use super::list::has_dead_letters_elsewhere;
use super::search::Search;
use crate::cells;
use crate::error::{CliError, REFUSED, USAGE};
use crate::fields::number_in;
use crate::job_arguments::JobSelection;
use crate::output::Screen;
use crate::pages::unknown_topic;
use crate::progress::Progress;
use crate::shell_words::flag;

pub(super) async fn run(
    client: &Client,
    screen: &Screen,
    action: Action,
    args: &JobSelection,
) -> Result<(), CliError> {
    if action == Action::Retry && !args.filter.has_state("dead") && !args.filter.has_state("delayed") {
        return Err(CliError::new(
            USAGE,
            "only some jobs can be retried; add --state dead or --state delayed",
        ));
    }
    if args.filter.reason.as_ref().is_some_and(|reason| reason.is_empty()) {
        return Err(CliError::new(
            USAGE,
            "--reason is empty, and would match each healthy job; leave it out",
        ));
    }
    let mut ids = find(client, args).await?;
    let (count, flags) = (ids.len() as u64, args.filter.flags());
    let flags = String::from_iter(flags.iter().map(|(name, value)| flag(name, value)));
    let with = if flags.is_empty() { "" } else { " with" };
    let found = format!("found {} in {}{with}{flags}", jobs(count), cells::name(&args.topic));
    if count > 0 && !args.yes {
        confirm(&found, action)?;
        // During the question, a job may have begun to run.
        let still_found = BTreeSet::from_iter(find(client, args).await?);
        ids.retain(|id| still_found.contains(id));
    } else if !screen.is_json() {
        let unknown = if ids.is_empty() { unknown_topic(client, &args.topic).await } else { None };
        screen.note(&unknown.unwrap_or(found));
    }
    let (progress, mut changed) = (Progress::start(), 0);
    progress.count(action.done().into(), "jobs", Some(ids.len() as u64));
    for batch in ids.chunks(MANY_MAX) {
        changed +=
            action.apply(client, &args.topic, batch).await.map_err(CliError::from).map_err(|error| {
                let text = format!("{} ({} {} of {} before)", error.text, action.done(), changed, ids.len());
                CliError { text, ..error }
            })?;
        progress.advance(batch.len());
    }
    drop(progress);
    if screen.is_json() {
        screen.value(&json!({ "found": count, "changed": changed }));
        return Ok(());
    }
    screen.line(&format!("{} {}", action.done(), jobs(changed)));
    if let rest @ 1.. = count.saturating_sub(changed) {
        screen.note(&format!("{} had changed meanwhile, or cannot be {}", jobs(rest), action.done()));
    }
    if args.filter.state.is_none() && has_dead_letters_elsewhere(client, &args.topic).await {
        screen.note("the dead letters of the topic stay; to remove them, add --state dead");
    }
    Ok(())
}

async fn find(client: &Client, args: &JobSelection) -> Result<Vec<u64>, CliError> {
    let (mut ids, search) = (Vec::new(), Search::new(client, &args.topic, &args.filter, 0));
    search.for_each(|job| ids.extend(number_in(job, "id"))).await?;
    Ok(ids)
}

fn jobs(count: u64) -> String {
    format!("{count} job{}", if count == 1 { "" } else { "s" })
}

fn confirm(found: &str, action: Action) -> Result<(), CliError> {
    let deed = if action == Action::Retry { "retry them" } else { "remove them for good, from all groups" };
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(CliError::new(USAGE, format!("{found}; nothing was changed; add --yes to {deed}")));
    }
    let mut answer = String::new();
    let asked =
        write!(io::stderr(), "{found}; {deed}? [y/N] ").and_then(|()| io::stdin().read_line(&mut answer));
    if asked.is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(CliError::new(REFUSED, "nothing was changed"))
}
