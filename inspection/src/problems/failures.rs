//! The problems of tasks whose jobs keep failing.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use super::backlogs::of_topics;
use super::facts::Facts;
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::recent::Recent;
use super::text::{Place, Text};
use crate::reader::{Reader, bytes_in, field, number_in, page, read_all, rows_of, words};
use crate::reasons::ReasonCounts;

/// A topic is failing with this many recent failures, if they are this share of its deliveries.
const FAILURES_MIN: u64 = 8;
const FAILED_PERCENT_MIN: u64 = 30;
const REASON_CHARACTERS_MAX: usize = 200;
/// A failure that came this much before the last one may belong to an earlier incident.
const LATEST_MS: u64 = 10_000;

fn failed_percent(recent: &Recent<'_>) -> u64 {
    recent.failures.saturating_mul(100) / recent.failures.saturating_add(recent.acknowledged).max(1)
}

fn is_failing(recent: &Recent<'_>) -> bool {
    // The counts cover all groups, and healthy ones must not hide one that fails.
    let percent = failed_percent(recent).saturating_mul(recent.groups().len().max(1) as u64);
    recent.failures >= FAILURES_MIN
        && percent >= FAILED_PERCENT_MIN
        && recent.succeeded_since < recent.failures
}

pub(super) async fn check(
    reader: &impl Reader,
    facts: &Facts<'_>,
    all: &[Recent<'_>],
    has_crashes: bool,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let is_explained = |it: &Recent<'_>| has_crashes && 2 * it.crashes >= it.failures;
    let mut failing = Vec::from_iter(all.iter().filter(|it| is_failing(it) && !is_explained(it)));
    failing.sort_by_key(|it| (it.is_over(), Reverse((it.failures, failed_percent(it)))));
    let others = failing.split_off(failing.len().min(SEPARATE_MAX));
    for recent in failing {
        let jobs = latest_jobs(reader, recent).await;
        let reason =
            if facts.may_show_reasons { commonest_reason(reader, recent, &jobs).await } else { None };
        problems.push(failures(recent, place_of(recent, &jobs), reason));
    }
    let others = Vec::from_iter(others.iter().filter(|it| !it.is_over()).map(|it| place_of(it, &[])));
    let advice = "Look for a cause that they share, such as a database or the last deploy.";
    problems.extend(of_topics(Kind::Failures, "Jobs have also failed in ", &others, advice));
    problems
}

fn failures(recent: &Recent<'_>, place: Place, reason: Option<Vec<u8>>) -> Problem {
    let (percent, attempts) = (failed_percent(recent), recent.failures.saturating_add(recent.acknowledged));
    let verb = if recent.is_quiet() { "have failed" } else { "keep failing" };
    let mut text = Text::of("Jobs of ").name(recent.topic, Some(place));
    text = text.words(format!(" {verb}: {percent} % of the last {attempts} attempts, including retries."));
    let first_step = match reason {
        Some(reason) => {
            text = text
                .words(" In the latest failures, the commonest reason is ")
                .name(&reason, None)
                .words(".");
            "Repair that."
        }
        None => "Read the reasons of these jobs, or the workers' log.",
    };
    let advice = if recent.is_over() {
        "If the cause is repaired, retry the jobs that have become dead letters.".to_owned()
    } else if recent.is_paused {
        format!("{first_step} Then resume the topic, which is paused.")
    } else {
        format!("{first_step} To keep the jobs from using up their attempts meanwhile, pause the topic.")
    };
    Problem {
        topics: vec![Bytes::copy_from_slice(recent.topic)],
        advises_pause: !recent.is_paused && !recent.is_over(),
        is_over: recent.is_over(),
        ..Problem::new(Kind::Failures, recent.add_age(text, "failure"), &advice)
    }
}

/// Reads the jobs of the latest failures, as far as they still exist. Each is a row of the field
/// `groups` of QGET, and the newest comes first.
async fn latest_jobs(reader: &impl Reader, recent: &Recent<'_>) -> Vec<Reply> {
    let request = |id: &u64| words(&[b"QGET", recent.topic, id.to_string().as_bytes(), b"MAXBODY", b"0"]);
    let replies = read_all(reader, recent.failed_jobs.iter().map(request).collect()).await;
    let age_ms = |job: &Reply| number_in(job, "reason_age").unwrap_or(u64::MAX);
    let mut jobs = Vec::from_iter(replies.iter().filter_map(|reply| {
        // The reason of a job without failures is that of a wait.
        let failed = rows_of(field(reply, "groups")).iter().filter(|it| number_in(it, "failures") != Some(0));
        failed.min_by_key(|it| age_ms(it)).cloned()
    }));
    jobs.retain(|job| number_in(job, "reason_age").is_none_or(|ms| ms <= recent.age_ms + LATEST_MS));
    jobs
}

/// The list that has the failed jobs. Without any of them, the counts of the topic decide.
fn place_of(recent: &Recent<'_>, jobs: &[Reply]) -> Place {
    let jobs_in = |state: &str| jobs.iter().filter(|job| bytes_in(job, "state") == state.as_bytes()).count();
    let has_delayed = recent.groups().iter().any(|group| number_in(group, "delayed") > Some(0));
    let states = [("ready", true), ("dead", recent.count("dead") > 0), ("delayed", has_delayed)];
    let best = states.into_iter().max_by_key(|(state, has_any)| (jobs_in(state), *has_any));
    let group = jobs.first().filter(|_| recent.groups().len() > 1).map(|job| bytes_in(job, "group"));
    Place::Jobs {
        topic: Bytes::copy_from_slice(recent.topic),
        state: best.map_or("ready", |(state, _)| state),
        group: group.map(Bytes::copy_from_slice),
    }
}

async fn commonest_reason(reader: &impl Reader, recent: &Recent<'_>, jobs: &[Reply]) -> Option<Vec<u8>> {
    let event = if jobs.is_empty() { last_failure_in_history(reader, recent).await } else { None };
    let mut counts = ReasonCounts::default();
    for reason in jobs.iter().chain(&event).map(|it| bytes_in(it, "reason")).filter(|it| !it.is_empty()) {
        counts.add(reason);
    }
    let (line, _) = counts.groups().into_iter().next()?;
    Some(String::from_iter(String::from_utf8_lossy(&line).chars().take(REASON_CHARACTERS_MAX)).into())
}

async fn last_failure_in_history(reader: &impl Reader, recent: &Recent<'_>) -> Option<Reply> {
    let id = recent.failed_jobs.first()?.to_string();
    let mut request = words(&[b"QHISTORY", recent.topic, b"JOB", id.as_bytes()]);
    request.extend(words(&[b"CURSOR", b"0", b"COUNT", b"10", b"MAXBODY", b"0"]));
    let (events, _) = page(reader.read(request).await).ok()?;
    events.into_iter().find(|event| matches!(bytes_in(event, "outcome"), b"failed" | b"dead"))
}
