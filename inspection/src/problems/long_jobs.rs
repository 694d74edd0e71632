//! The problems of jobs that have run for long, while others are late behind them.
//!
//! A handler can have a lower concurrency than its worker, which then does not look full.

use std::collections::BTreeMap;

use super::backlogs::LateTopic;
use super::facts::Facts;
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::text::{LATE_MS, Text, over, topic_of};
use crate::workers::{LeasedJob, Worker};

const ADVICE: &str = "If that job hangs, restart its worker, and give the task a time limit. If such jobs only \
                      take long, let more of them run at once.";

/// Returns the oldest job that is in the way of a topic, if all such jobs are old.
fn oldest_in_the_way<'a>(facts: &Facts<'a>, late: &LateTopic<'a>) -> Option<(&'a Worker, &'a LeasedJob)> {
    let topic = topic_of(&late.place);
    let jobs_of = |worker: &'a Worker| worker.jobs.iter().map(move |job| (worker, job));
    let jobs = if late.full_workers.is_empty() {
        Vec::from_iter(facts.workers.all.iter().flat_map(jobs_of).filter(|(_, job)| job.topic == topic))
    } else {
        Vec::from_iter(late.full_workers.iter().copied().flat_map(jobs_of))
    };
    let are_old = jobs.iter().all(|(_, job)| job.age_ms >= Some(LATE_MS));
    jobs.into_iter().max_by_key(|(_, job)| job.age_ms).filter(|_| are_old && late.has_consumer)
}

/// Takes the topics that such jobs explain.
pub(super) fn check<'a>(facts: &Facts<'a>, late: &mut Vec<LateTopic<'a>>) -> Vec<Problem> {
    let mut by_job = BTreeMap::new();
    late.retain(|topic| {
        let Some((worker, job)) = oldest_in_the_way(facts, topic) else { return true };
        let key = (&job.topic, job.id);
        if by_job.len() == SEPARATE_MAX && !by_job.contains_key(&key) {
            return true;
        }
        by_job.entry(key).or_insert_with(|| (worker, job, Vec::new())).2.push(topic.place.clone());
        false
    });
    let problems = by_job.into_values().map(|(worker, job, places)| {
        let mut text =
            Text::of("Jobs are late in ").topics(&places).words(" behind ").job(&job.topic, job.id);
        if places.iter().any(|place| topic_of(place) != job.topic) {
            text = text.words(" of ").topic(&job.topic, "leased");
        }
        text = text.words(format!(", which has run for {} on the worker ", over(job.age_ms.unwrap_or(0))));
        let others = places.iter().map(topic_of).filter(|topic| *topic != job.topic);
        let kind = if worker.is_full() { Kind::FullWorkers } else { Kind::LateJobs };
        Problem {
            topics: [job.topic.clone()].into_iter().chain(others).collect(),
            ..Problem::new(kind, text.worker(worker).words("."), ADVICE)
        }
    });
    problems.collect()
}
