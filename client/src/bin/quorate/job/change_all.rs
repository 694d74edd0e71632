//! `quorate job retry --all` and `quorate job remove --all`.
//!
//! Invariant: only the jobs that were counted are changed. So a retried job that dies again at
//! once does not keep the command running.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write as _};

use quorate_client::reply::Reply;
use quorate_client::{Client, Code};
use quorate_protocol::limits::MANY_MAX;
use serde_json::json;

use super::change::Action;
use super::children;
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
    if action.is_retry() && !args.filter.has_state("dead") && !args.filter.has_state("delayed") {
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
    let (mut ids, with_steps) = find(client, args).await?;
    if let Some(id) = with_steps.filter(|_| action == Action::Retry { children: false }) {
        children::warn_of_plain_retry(client, screen, &args.topic, id).await;
    }
    let (count, flags) = (ids.len() as u64, args.filter.flags());
    let flags = String::from_iter(flags.iter().map(|(name, value)| flag(name, value)));
    let with = if flags.is_empty() { "" } else { " with" };
    let found = format!("found {} in {}{with}{flags}", jobs(count), cells::name(&args.topic));
    if count > 0 && !args.yes {
        confirm(&found, action)?;
        // During the question, a job may have begun to run.
        let still_found = BTreeSet::from_iter(find(client, args).await?.0);
        ids.retain(|id| still_found.contains(id));
    } else if !screen.is_json() {
        let unknown = if ids.is_empty() { unknown_topic(client, &args.topic).await } else { None };
        screen.note(&unknown.unwrap_or(found));
    }
    let changed = apply(client, action, args, &ids).await?;
    if screen.is_json() {
        screen.value(&json!({ "found": count, "changed": changed }));
        return Ok(());
    }
    let children = if action.has_children() { ", including children" } else { "" };
    screen.line(&format!("{} {}{children}", action.done(), jobs(changed)));
    if let rest @ 1.. = count.saturating_sub(changed) {
        screen.note(&format!("{} had changed meanwhile, or cannot be {}", jobs(rest), action.done()));
    }
    if args.filter.state.is_none() && has_dead_letters_elsewhere(client, &args.topic).await {
        screen.note("the dead letters of the topic stay; to remove them, add --state dead");
    }
    Ok(())
}

/// Returns the number of changed jobs, with their children.
async fn apply(client: &Client, action: Action, args: &JobSelection, ids: &[u64]) -> Result<u64, CliError> {
    let progress = Progress::start();
    progress.count(action.done().into(), "jobs", Some(ids.len() as u64));
    let (mut rest, mut batch_max, mut changed) = (ids, MANY_MAX, 0);
    while !rest.is_empty() {
        let (batch, later) = rest.split_at(rest.len().min(batch_max));
        match action.apply(client, &args.topic, batch).await {
            Ok(jobs) => {
                changed += jobs;
                rest = later;
                progress.advance(batch.len());
            }
            // Together, these jobs have too many children for one request.
            Err(error) if error.code() == Some(Code::TooBig) && batch.len() > 1 => {
                batch_max = batch.len() / 2
            }
            Err(error) => {
                let error = CliError::from(error);
                let text = format!("{} ({} {} of {} before)", error.text, action.done(), changed, ids.len());
                return Err(CliError { text, ..error });
            }
        }
    }
    Ok(changed)
}

/// Returns the ids of the jobs, and that of the first one that has steps or children.
async fn find(client: &Client, args: &JobSelection) -> Result<(Vec<u64>, Option<u64>), CliError> {
    let (mut ids, mut with_steps) = (Vec::new(), None);
    let add = |job: &Reply| {
        ids.extend(number_in(job, "id"));
        with_steps = with_steps.or(number_in(job, "steps").and(number_in(job, "first_id")));
    };
    Search::new(client, &args.topic, &args.filter, 0).for_each(add).await?;
    Ok((ids, with_steps))
}

fn jobs(count: u64) -> String {
    format!("{count} job{}", if count == 1 { "" } else { "s" })
}

fn confirm(found: &str, action: Action) -> Result<(), CliError> {
    let them = if action.has_children() { "them and their children" } else { "them" };
    let deed = if action.is_retry() {
        format!("retry {them}")
    } else {
        format!("remove {them} for good, from all groups")
    };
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
