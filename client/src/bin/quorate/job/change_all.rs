//! `quorate job retry --all` and `quorate job remove --all`.
//!
//! Invariant: only the jobs that were counted are changed. So a retried job that dies again at
//! once does not keep the command running.

use std::io::{self, IsTerminal as _, Write as _};

use quorate_client::Client;
use quorate_protocol::limits::MANY_MAX;
use serde_json::json;

use super::change::Action;
use super::search::Search;
use crate::cells;
use crate::error::{CliError, REFUSED, USAGE};
use crate::fields::number_in;
use crate::job_arguments::JobSelection;
use crate::output::Screen;
use crate::pages::unknown_topic;
use crate::progress::Progress;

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
    let mut ids = Vec::new();
    Search::new(client, &args.topic, &args.filter, 0)
        .for_each(|job| ids.extend(number_in(job, "id")))
        .await?;
    let found = format!("found {} in {}", jobs(ids.len() as u64), cells::name(&args.topic));
    if !ids.is_empty() && !args.yes {
        confirm(&found, action)?;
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
        screen.value(&json!({ "found": ids.len(), "changed": changed }));
        return Ok(());
    }
    screen.line(&format!("{} {}", action.done(), jobs(changed)));
    if let rest @ 1.. = (ids.len() as u64).saturating_sub(changed) {
        screen.note(&format!("{} had changed meanwhile, or cannot be {}", jobs(rest), action.done()));
    }
    Ok(())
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
