//! `quorate job retry --all` and `quorate job remove --all`.
//!
//! Invariant: only the jobs that were counted are changed. So a retried job that dies again at
//! once does not keep the command running.

use quorate_client::reply::Reply;
use quorate_client::{Client, Code};
use quorate_inspection::{JobScope, Target};
use quorate_protocol::limits::MANY_MAX;
use serde_json::json;

use super::children;
use super::list::has_dead_letters_elsewhere;
use super::scope::{Action, check_level, jobs};
use super::search::Search;
use crate::cells;
use crate::confirmation::confirm;
use crate::error::{CliError, REFUSED, USAGE};
use crate::job_arguments::JobSelection;
use crate::output::Screen;
use crate::pages::unknown_topic;
use crate::progress::Progress;
use crate::shell_words::flag;
use crate::timed_reader::{DETAILS_TIME_MAX, TimedReader};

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
    let scope = find(client, action, args).await?;
    check_level(client, &scope).await?;
    if !screen.is_json() {
        warn(client, screen, action, args, &scope).await;
    }
    let mut targets = Vec::from_iter(scope.targets.iter().cloned());
    let (count, flags) = (targets.len() as u64, args.filter.flags());
    let flags = String::from_iter(flags.iter().map(|(name, value)| flag(name, value)));
    let with = if flags.is_empty() { "" } else { " with" };
    let found = format!("found {} in {}{with}{flags}", jobs(count), cells::name(&args.topic));
    if count > 0 && !args.yes {
        confirm(&found, &question(action, &scope))?;
        // During the question, a job may have begun to run.
        let still_found = find(client, action, args).await?.targets;
        targets.retain(|target| still_found.contains(target));
    } else if !screen.is_json() {
        let unknown = if targets.is_empty() { unknown_topic(client, &args.topic).await } else { None };
        screen.note(&unknown.unwrap_or(found));
    }
    let changed = apply(client, action, args, &targets).await?;
    // Children count too, and could hide a dead letter that has stayed.
    let may_hide = action.has_children() && scope.possible_parent.is_some() && args.filter.has_state("dead");
    let result = if changed < targets.len() as u64 || may_hide {
        check_none_left(client, action, args, &targets).await
    } else {
        Ok(())
    };
    if screen.is_json() {
        let mut counts = json!({ "found": count, "changed": changed });
        if !scope.skipped.is_empty() {
            counts["skipped"] = scope.skipped.len().into();
        }
        screen.value(&counts);
        return result;
    }
    let children = if action.has_children() { ", including children" } else { "" };
    screen.line(&format!("{} {}{}{children}", action.done(), jobs(changed), action.place(&scope)));
    if let (rest @ 1.., Ok(())) = (count.saturating_sub(changed), &result) {
        screen.note(&format!("{} changed in the meantime", jobs(rest)));
    }
    if args.filter.state.is_none() && has_dead_letters_elsewhere(client, &args.topic).await {
        screen.note("other dead letters of the topic stay; to remove them, add --state dead");
    }
    result
}

async fn warn(client: &Client, screen: &Screen, action: Action, args: &JobSelection, scope: &JobScope) {
    if let Some(id) = scope.skipped.first() {
        screen.note(&format!(
            "skipping {} that REDRIVE skips too, such as the child of a cancelled job; `job show` with the id {id} says why",
            jobs(scope.skipped.len() as u64)
        ));
    }
    if scope.without_parent > 0 {
        children::warn_of_gone_parent(screen, &jobs(scope.without_parent));
    }
    if let Some(id) = scope.possible_parent.filter(|_| action == Action::Retry { children: false }) {
        children::warn_of_plain_retry(client, screen, &args.topic, id).await;
    }
    action.remarks(scope).iter().for_each(|remark| screen.note(remark));
}

/// Fails if some of these jobs still match. The others have run or become ready by themselves.
async fn check_none_left(
    client: &Client,
    action: Action,
    args: &JobSelection,
    targets: &[Target],
) -> Result<(), CliError> {
    let still_found = find(client, action, args).await?.targets;
    let left = Vec::from_iter(targets.iter().filter(|target| still_found.contains(target)));
    let Some(Target { id, group }) = left.first() else { return Ok(()) };
    let (count, done) = (jobs(left.len() as u64), action.done());
    let group = group.as_ref().map(|name| flag("group", name)).unwrap_or_default();
    Err(CliError::new(
        REFUSED,
        format!("{count} cannot be {done}; to see why, give the id {id}{group} instead of --all"),
    ))
}

/// Returns the number of changed jobs, with their children.
async fn apply(
    client: &Client,
    action: Action,
    args: &JobSelection,
    targets: &[Target],
) -> Result<u64, CliError> {
    let progress = Progress::start();
    progress.count(action.done().into(), "jobs", Some(targets.len() as u64));
    let (mut rest, mut batch_max, mut changed) = (targets, MANY_MAX, 0);
    while let Some(first) = rest.first() {
        let size = rest.iter().take(batch_max).take_while(|target| target.group == first.group).count();
        let (batch, later) = rest.split_at(size);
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
                let text =
                    format!("{} ({} {changed} of {} before)", error.text, action.done(), targets.len());
                return Err(CliError { text, ..error });
            }
        }
    }
    Ok(changed)
}

async fn find(client: &Client, action: Action, args: &JobSelection) -> Result<JobScope, CliError> {
    let reader = TimedReader::new(client, DETAILS_TIME_MAX);
    let mut scope = JobScope::new(&reader, &args.topic, action.change()).await;
    reader.finish()?;
    let add = |job: &Reply| scope.add_listed(job, args.filter.reason.as_deref());
    Search::new(client, &args.topic, &args.filter, 0).for_each(add).await?;
    Ok(scope)
}

fn question(action: Action, scope: &JobScope) -> String {
    let children = match action {
        Action::Retry { children: true } => ", with their failed children",
        Action::Remove { dead_children: true, .. } => ", with their unfinished and dead children",
        Action::Remove { children: true, .. } => ", with their unfinished children",
        _ => "",
    };
    let verb = if action.is_retry() { "retry" } else { "permanently remove" };
    format!("{verb} them{}{children}", action.place(scope))
}
