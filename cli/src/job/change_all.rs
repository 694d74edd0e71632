//! `quorate job retry --all` and `quorate job remove --all`.
//!
//! Invariant: only the jobs that were counted are changed. So a retried job that dies again at
//! once does not keep the command running.

use std::collections::BTreeSet;

use quorate_client::reply::Reply;
use quorate_client::{Client, Code};
use quorate_protocol::limits::MANY_MAX;
use serde_json::json;

use super::change::Action;
use super::children;
use super::list::has_dead_letters_elsewhere;
use super::search::Search;
use crate::cells;
use crate::confirmation::confirm;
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
        return Err(CliError::new(USAGE, "--reason is empty, and would match every healthy job; omit it"));
    }
    let Selected { mut ids, with_steps, without_parent, skipped } = find(client, action, args).await?;
    if let Some(id) = skipped.first().filter(|_| !screen.is_json()) {
        screen.note(&format!(
            "skipping {} that REDRIVE skips too, such as the child of a cancelled job; `job show` with the id {id} says why",
            jobs(skipped.len() as u64)
        ));
    }
    if action.is_retry() && without_parent > 0 {
        children::warn_of_gone_parent(screen, &jobs(without_parent));
    }
    if let Some(id) = with_steps.filter(|_| action == Action::Retry { children: false }) {
        children::warn_of_plain_retry(client, screen, &args.topic, id).await;
    }
    let (count, flags) = (ids.len() as u64, args.filter.flags());
    let flags = String::from_iter(flags.iter().map(|(name, value)| flag(name, value)));
    let with = if flags.is_empty() { "" } else { " with" };
    let found = format!("found {} in {}{with}{flags}", jobs(count), cells::name(&args.topic));
    if count > 0 && !args.yes {
        confirm(&found, &question(action))?;
        // During the question, a job may have begun to run.
        let still_found = BTreeSet::from_iter(find(client, action, args).await?.ids);
        ids.retain(|id| still_found.contains(id));
    } else if !screen.is_json() {
        let unknown = if ids.is_empty() { unknown_topic(client, &args.topic).await } else { None };
        screen.note(&unknown.unwrap_or(found));
    }
    let changed = apply(client, action, args, &ids).await?;
    let result =
        if changed < ids.len() as u64 { check_none_left(client, action, args, &ids).await } else { Ok(()) };
    if screen.is_json() {
        let mut counts = json!({ "found": count, "changed": changed });
        if !skipped.is_empty() {
            counts["skipped"] = skipped.len().into();
        }
        screen.value(&counts);
        return result;
    }
    let children = if action.has_children() { ", including children" } else { "" };
    screen.line(&format!("{} {}{children}", action.done(), jobs(changed)));
    if let (rest @ 1.., Ok(())) = (count.saturating_sub(changed), &result) {
        screen.note(&format!("{} changed in the meantime", jobs(rest)));
    }
    if args.filter.state.is_none() && has_dead_letters_elsewhere(client, &args.topic).await {
        screen.note("the dead letters of the topic stay; to remove them, add --state dead");
    }
    result
}

/// Fails if some of these jobs still match. The others have run or become ready by themselves.
async fn check_none_left(
    client: &Client,
    action: Action,
    args: &JobSelection,
    ids: &[u64],
) -> Result<(), CliError> {
    let still_found = BTreeSet::from_iter(find(client, action, args).await?.ids);
    let left = Vec::from_iter(ids.iter().filter(|id| still_found.contains(id)));
    let Some(first) = left.first() else { return Ok(()) };
    let (count, done) = (jobs(left.len() as u64), action.done());
    Err(CliError::new(
        REFUSED,
        format!("{count} cannot be {done}; to see why, give the id {first} instead of --all"),
    ))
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

#[derive(Default)]
struct Selected {
    ids: Vec<u64>,
    /// The first job that has steps or children.
    with_steps: Option<u64>,
    /// The number of children whose parent is gone.
    without_parent: u64,
    /// The dead letters that a retry of all leaves. They are not in `ids`.
    skipped: Vec<u64>,
}

async fn find(client: &Client, action: Action, args: &JobSelection) -> Result<Selected, CliError> {
    let mut found = Selected::default();
    let add = |job: &Reply| {
        if action.is_retry() && children::no_redrive(job).is_some() {
            return found.skipped.extend(number_in(job, "id"));
        }
        found.ids.extend(number_in(job, "id"));
        found.with_steps = found.with_steps.or(number_in(job, "steps").and(number_in(job, "first_id")));
        found.without_parent += u64::from(children::is_parent_gone(job));
    };
    Search::new(client, &args.topic, &args.filter, 0).for_each(add).await?;
    Ok(found)
}

fn jobs(count: u64) -> String {
    format!("{count} job{}", if count == 1 { "" } else { "s" })
}

fn question(action: Action) -> String {
    let them = if action.has_children() { "them and their children" } else { "them" };
    if action.is_retry() {
        format!("retry {them}")
    } else {
        format!("permanently remove {them} from all groups")
    }
}
