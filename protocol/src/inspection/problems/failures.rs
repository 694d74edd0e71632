//! The problems of jobs that fail, or that crash their workers.
//!
//! A crash counts against each job that the worker had. The cluster repeats a suspect alone before
//! it makes a dead letter of it, so only a dead one is known to be guilty.

use std::cmp::Reverse;

use bytes::Bytes;

use super::backlogs::of_topics;
use super::facts::Facts;
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::text::{Place, Text, plural, topic_of};
use crate::inspection::reader::{Reader, bytes_in, field, number_in, page, rows_of, words};
use crate::inspection::reasons::ReasonCounts;
use crate::reply::Reply;

/// A topic is failing with this many recent failures, if they are this share of its deliveries.
const FAILURES_MIN: u64 = 8;
const FAILED_PERCENT_MIN: u64 = 30;
/// A job that a worker has survived can have been in two crashes of other jobs.
const CRASHES_MIN: u64 = 3;
/// Nearly all jobs of a task must fail for so many to die of crashes within minutes.
const DEAD_OF_TASK_MIN: usize = 3;
const REASON_CHARACTERS_MAX: usize = 200;

/// The field `recent` of a topic in QSTATS.
struct Recent<'a> {
    topic: &'a [u8],
    failures: u64,
    crashes: u64,
    acknowledged: u64,
    /// The most suspect first.
    suspects: Vec<Suspect>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Suspect {
    is_dead: bool,
    crashes: u64,
    id: u64,
}

impl<'a> Recent<'a> {
    fn of(row: &'a Reply) -> Option<Self> {
        let recent = field(row, "recent");
        let suspect = |it: &Reply| {
            let is_dead = number_in(it, "is_dead") == Some(1);
            let suspect = Suspect { is_dead, crashes: number_in(it, "crashes")?, id: number_in(it, "id")? };
            // Somebody has dealt with it.
            (!is_dead || number_in(row, "dead") > Some(0)).then_some(suspect)
        };
        let mut suspects = Vec::from_iter(rows_of(field(recent, "suspects")).iter().filter_map(suspect));
        suspects.sort_by_key(|suspect| Reverse(*suspect));
        Some(Self {
            topic: bytes_in(row, "topic"),
            failures: number_in(recent, "failures")?,
            crashes: number_in(recent, "crashes")?,
            acknowledged: number_in(recent, "acknowledged")?,
            suspects,
        })
    }

    fn dead(&self) -> usize {
        self.suspects.iter().filter(|suspect| suspect.is_dead).count()
    }

    fn is_crashing(&self) -> bool {
        self.suspects.iter().any(|suspect| suspect.is_dead || suspect.crashes >= CRASHES_MIN)
    }

    /// Returns true if the task is to blame, not one of its jobs.
    fn crashes_with_each_job(&self) -> bool {
        self.dead() >= DEAD_OF_TASK_MIN || (self.suspects.len() > 1 && self.acknowledged == 0)
    }

    fn failed_percent(&self) -> u64 {
        self.failures.saturating_mul(100) / self.failures.saturating_add(self.acknowledged).max(1)
    }
}

pub(super) async fn check(reader: &impl Reader, facts: &Facts<'_>) -> Vec<Problem> {
    let all = Vec::from_iter(facts.topics.list.rows.iter().filter_map(Recent::of));
    let mut problems = crashes(&all);
    let has_crashes = !problems.is_empty();
    let mut failing = Vec::from_iter(all.iter().filter(|it| {
        let is_explained = has_crashes && 2 * it.crashes >= it.failures;
        it.failures >= FAILURES_MIN && it.failed_percent() >= FAILED_PERCENT_MIN && !is_explained
    }));
    failing.sort_by_key(|it| Reverse((it.failures, it.failed_percent())));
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
    let counts = format!("{} of its last {}", recent.failures, recent.failures + recent.acknowledged);
    let mut text = Text::of("Jobs of ").topic(recent.topic, "delayed");
    text = text.words(format!(" keep failing: {} % of the attempts, {counts}.", recent.failed_percent()));
    let advice = match reason {
        Some(reason) => {
            text = text.words(" The commonest reason is ").name(&reason, None).words(".");
            "Repair that. To keep the jobs from using up their attempts meanwhile, pause the topic."
        }
        None => {
            "Read the reasons of its delayed jobs, or the workers' log. A pause of the topic saves their attempts."
        }
    };
    Problem {
        topics: vec![Bytes::copy_from_slice(recent.topic)],
        ..Problem::new(Kind::Failures, text, advice)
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

fn crashes(all: &[Recent<'_>]) -> Vec<Problem> {
    let mut guilty = Vec::from_iter(all.iter().filter(|it| it.is_crashing()));
    guilty.sort_by_key(|it| {
        Reverse((it.dead(), it.acknowledged == 0, it.suspects.first().map(|it| it.crashes)))
    });
    // Without a dead job, the others may only have run beside the first one.
    guilty.truncate(guilty.iter().filter(|it| it.dead() > 0).count().clamp(1, SEPARATE_MAX));
    let is_bystander = |it: &&Recent<'_>| it.crashes > 0 && !guilty.iter().any(|own| own.topic == it.topic);
    let bystanders = Vec::from_iter(all.iter().filter(is_bystander).map(|it| Place::jobs(it.topic, "ready")));
    let mut problems = Vec::from_iter(guilty.iter().filter_map(|recent| crash(recent)));
    if let Some(first) = problems.first_mut().filter(|_| !bystanders.is_empty()) {
        let text = std::mem::take(&mut first.text);
        first.text = text.words(" Crashes have also interrupted jobs of ").topics(&bystanders).words(".");
        first.topics.extend(bystanders.iter().map(topic_of));
    }
    problems
}

fn crash(recent: &Recent<'_>) -> Option<Problem> {
    let (topic, worst) = (recent.topic, recent.suspects.first()?);
    let workers = plural(worst.crashes, "worker");
    let (text, advice) = if recent.crashes_with_each_job() {
        let certainty = if worst.is_dead { "" } else { "probably " };
        let text = Text::of("The jobs of ").topic(topic, if worst.is_dead { "dead" } else { "ready" });
        let text = text.words(format!(" {certainty}crash their workers, one after the other. For example, "));
        let advice = "Pause this topic, so that the other tasks can run. Then repair its handler, or give it more memory.";
        (text.job(topic, worst.id).words(format!(" has ended {workers}.")), advice)
    } else if worst.is_dead {
        let text = Text::of("The ").job(topic, worst.id).words(" of ").topic(topic, "dead");
        let advice = "Find out why, before you retry it. The workers' last output or exit code may tell.";
        (text.words(format!(" has crashed {workers}, and is now a dead letter.")), advice)
    } else {
        let text = Text::of("The ").job(topic, worst.id).words(" of ").topic(topic, "ready");
        let advice =
            "Remove the job. With MAXCRASHES 3 on the topic, the cluster makes a dead letter of such a job.";
        (text.words(format!(" probably crashes its worker: {workers} have vanished with it.")), advice)
    };
    Some(Problem { topics: vec![Bytes::copy_from_slice(topic)], ..Problem::new(Kind::Crashes, text, advice) })
}
