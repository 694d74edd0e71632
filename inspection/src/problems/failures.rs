//! The problems of tasks whose jobs keep failing.

use std::cmp::Reverse;

use bytes::Bytes;

use super::backlogs::of_topics;
use super::facts::Facts;
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::recent::Recent;
use super::text::{Place, Text};
use crate::reader::{Reader, bytes_in, number_in, page, words};
use crate::reasons::ReasonCounts;

/// A topic is failing with this many recent failures, if they are this share of its deliveries.
const FAILURES_MIN: u64 = 8;
const FAILED_PERCENT_MIN: u64 = 30;
const REASON_CHARACTERS_MAX: usize = 200;

fn failed_percent(recent: &Recent<'_>) -> u64 {
    recent.failures.saturating_mul(100) / recent.failures.saturating_add(recent.acknowledged).max(1)
}

pub(super) async fn check(
    reader: &impl Reader,
    facts: &Facts<'_>,
    all: &[Recent<'_>],
    has_crashes: bool,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut failing = Vec::from_iter(all.iter().filter(|it| {
        let is_explained = has_crashes && 2 * it.crashes >= it.failures;
        it.failures >= FAILURES_MIN && failed_percent(it) >= FAILED_PERCENT_MIN && !is_explained
    }));
    failing.sort_by_key(|it| Reverse((it.failures, failed_percent(it))));
    let others = failing.split_off(failing.len().min(SEPARATE_MAX));
    for recent in failing {
        let reason = if facts.may_show_reasons { commonest_reason(reader, recent.topic).await } else { None };
        problems.push(failures(recent, reason));
    }
    let others = Vec::from_iter(others.iter().map(|it| Place::jobs(it.topic, "delayed")));
    let advice = "Look for a cause that they share, such as a database or the last deploy.";
    problems.extend(of_topics(Kind::Failures, "Jobs also keep failing in ", &others, advice));
    problems
}

fn failures(recent: &Recent<'_>, reason: Option<Vec<u8>>) -> Problem {
    let (percent, attempts) = (failed_percent(recent), recent.failures.saturating_add(recent.acknowledged));
    let mut text = Text::of("Jobs of ").topic(recent.topic, "delayed");
    text =
        text.words(format!(" keep failing: {percent} % of the last {attempts} attempts, including retries."));
    let first_step = match reason {
        Some(reason) => {
            text = text.words(" The commonest reason is ").name(&reason, None).words(".");
            "Repair that."
        }
        None => "Read the reasons of its delayed jobs, or the workers' log.",
    };
    let pause = if recent.is_paused {
        "Then resume the topic, which is paused."
    } else {
        "To keep the jobs from using up their attempts meanwhile, pause the topic."
    };
    Problem {
        topics: vec![Bytes::copy_from_slice(recent.topic)],
        advises_pause: !recent.is_paused,
        ..Problem::new(Kind::Failures, recent.add_age(text, "failure"), &format!("{first_step} {pause}"))
    }
}

/// Reads the newest failures in the history, or else the jobs that wait after one.
async fn commonest_reason(reader: &impl Reader, topic: &[u8]) -> Option<Vec<u8>> {
    let sources: [&[&[u8]]; 4] = [
        &[b"QHISTORY", topic, b"OUTCOME", b"failed"],
        &[b"PEEK", topic, b"STATE", b"delayed"],
        &[b"PEEK", topic, b"STATE", b"ready"],
        &[b"PEEK", topic, b"STATE", b"dead"],
    ];
    for source in sources {
        let request = words(&[source, &[b"CURSOR", b"0", b"COUNT", b"100", b"MAXBODY", b"0"]].concat());
        let mut counts = ReasonCounts::default();
        for row in page(reader.read(request).await).map(|(rows, _)| rows).unwrap_or_default() {
            // The reason of a job without failures is that of a wait.
            if !bytes_in(&row, "reason").is_empty() && number_in(&row, "failures") != Some(0) {
                counts.add(bytes_in(&row, "reason"));
            }
        }
        if let Some((line, _)) = counts.groups().into_iter().next() {
            return Some(
                String::from_iter(String::from_utf8_lossy(&line).chars().take(REASON_CHARACTERS_MAX)).into(),
            );
        }
    }
    None
}
