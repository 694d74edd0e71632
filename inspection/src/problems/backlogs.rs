//! The problems of jobs that wait: late ones, and overdue schedules.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use super::facts::{Facts, LateSchedule};
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::text::{LATE_MS, Place, Text, over, topic_of};
use crate::reader::{bytes_in, field, number_in, rows_of};
use crate::workers::Worker;

/// A task fills its workers if it has this share of their jobs.
const FILLED_PERCENT_MIN: usize = 40;

/// A topic with a job that has been ready for `LATE_MS`, and that nothing holds back on purpose.
pub(super) struct LateTopic<'a> {
    pub(super) place: Place,
    pub(super) has_consumer: bool,
    /// The number of its running jobs.
    pub(super) leased: u64,
    /// Its workers that have declared their slots, if they are all full.
    pub(super) full_workers: Vec<&'a Worker>,
    /// The same workers, if none has a job or asks for one.
    pub(super) idle_workers: Vec<&'a Worker>,
}

pub(super) fn count(row: &Reply, name: &str) -> u64 {
    number_in(row, name).unwrap_or(0)
}

pub(super) fn has_consumer(group: &Reply) -> bool {
    ["consumers", "subscriptions", "waiting", "unacknowledged"].iter().any(|name| count(group, name) > 0)
}

pub(super) fn is_late(group: &Reply) -> bool {
    // Nobody has chosen the hold by crashes.
    let is_held = count(group, "paused") > 0 || !matches!(bytes_in(group, "held_by"), b"" | b"crashes");
    count(group, "ready") > 0 && count(group, "age") >= LATE_MS && !is_held
}

pub(super) fn groups(topic: &Reply) -> &[Reply] {
    rows_of(field(topic, "groups"))
}

/// The oldest come first.
pub(super) fn late_topics<'a>(facts: &Facts<'a>) -> Vec<LateTopic<'a>> {
    let mut late = Vec::new();
    for row in facts.topics.list.rows.iter().filter(|row| count(row, "is_dlq") == 0) {
        let Some(group) = groups(row).iter().filter(|group| is_late(group)).min_by_key(|it| has_consumer(it))
        else {
            continue;
        };
        let topic = Bytes::copy_from_slice(bytes_in(row, "topic"));
        let workers =
            facts.workers.all.iter().filter(|worker| worker.slots.is_some() && worker.serves(&topic));
        let has_consumer = has_consumer(group);
        let are_full = has_consumer && workers.clone().all(Worker::is_full);
        let are_idle = count(group, "waiting") == 0 && workers.clone().all(|worker| worker.leased == 0);
        let idle_workers = workers.clone().filter(|_| are_idle).collect();
        let full_workers = workers.filter(|_| are_full).collect();
        let name = (groups(row).len() > 1).then(|| Bytes::copy_from_slice(bytes_in(group, "group")));
        let place = Place::Jobs { topic, state: "ready", group: name };
        let leased = count(group, "unacknowledged");
        late.push((
            count(group, "age"),
            LateTopic { place, has_consumer, leased, full_workers, idle_workers },
        ));
    }
    late.sort_by_key(|(age_ms, _)| Reverse(*age_ms));
    late.into_iter().map(|(_, topic)| topic).collect()
}

pub(super) fn check(facts: &Facts<'_>, late: Vec<LateTopic<'_>>) -> Vec<Problem> {
    let mut by_filler = BTreeMap::<Bytes, Vec<LateTopic<'_>>>::new();
    let (mut unserved, mut others) = (Vec::new(), Vec::new());
    for topic in late {
        match filler(&topic.full_workers) {
            Some(filler) => by_filler.entry(filler).or_default().push(topic),
            None if topic.has_consumer => others.push(topic.place),
            None => unserved.push(topic.place),
        }
    }
    let mut by_filler = Vec::from_iter(by_filler);
    by_filler.sort_by_key(|(_, victims)| Reverse(victims.len()));
    let rest = by_filler.split_off(by_filler.len().min(SEPARATE_MAX));
    others.extend(rest.into_iter().flat_map(|(_, victims)| victims).map(|victim| victim.place));

    let mut problems =
        Vec::from_iter(by_filler.iter().map(|(filler, victims)| full_workers(filler, victims)));
    let advice = match facts.workers.failure {
        None => "Start a worker, and check that the last deploy still has this handler.",
        Some(_) => "The workers are stopped, or busy with other tasks.",
    };
    problems.extend(of_topics(Kind::NoWorker, "Ready jobs have no worker in ", &unserved, advice));
    let advice = "Their workers are behind. If the backlog does not shrink, add workers, or look at the jobs that they have.";
    problems.extend(of_topics(Kind::LateJobs, "Jobs are late in ", &others, advice));
    problems.extend(late_schedules(facts.late_schedules));
    problems
}

/// The topic of which these workers have the most jobs, unless they have a mixture.
fn filler(workers: &[&Worker]) -> Option<Bytes> {
    let mut counts = BTreeMap::<&Bytes, usize>::new();
    for job in workers.iter().flat_map(|worker| &worker.jobs) {
        *counts.entry(&job.topic).or_default() += 1;
    }
    let all: usize = counts.values().sum();
    let (topic, jobs) = counts.into_iter().max_by_key(|(_, jobs)| *jobs)?;
    (100 * jobs >= FILLED_PERCENT_MIN * all).then(|| topic.clone())
}

fn full_workers(filler: &Bytes, victims: &[LateTopic<'_>]) -> Problem {
    let all = victims.iter().flat_map(|victim| &victim.full_workers);
    let workers =
        BTreeMap::from_iter(all.map(|worker| ((&worker.name, worker.node, worker.client), *worker)));
    let workers = Vec::from_iter(workers.into_values());
    let jobs = Vec::from_iter(workers.iter().flat_map(|worker| &worker.jobs));
    let own = Vec::from_iter(jobs.iter().filter(|job| job.topic == filler));
    let share =
        if own.len() == jobs.len() { "all" } else { &format!("{} % of", 100 * own.len() / jobs.len()) };
    let mut text =
        Text::of("Jobs of ").topic(filler, "leased").words(format!(" fill {share} the slots of the "));
    text = text.words(if workers.len() == 1 { "worker " } else { "workers " });
    text =
        text.list(&workers, "worker", |text, worker| text.worker(worker), |_| Place::Table("workers", None));
    text = text.words(if workers.len() == 1 { ", which is full." } else { ", which are full." });
    let oldest = own.iter().filter_map(|job| Some((job.age_ms?, job.id))).max();
    if let Some((age_ms, id)) = oldest.filter(|(age_ms, _)| *age_ms >= LATE_MS) {
        text = text.words(" Its ").job(filler, id).words(format!(" has run for {}.", over(age_ms)));
    }
    let places = Vec::from_iter(victims.iter().map(|victim| victim.place.clone()));
    let text = text.words(" Jobs are late in ").topics(&places).words(".");
    let advice = "Add workers, or limit the concurrency of this handler, so that slots stay free. If its jobs hang, give it a time limit.";
    let others = places.iter().map(topic_of).filter(|topic| topic != filler);
    Problem {
        topics: [filler.clone()].into_iter().chain(others).collect(),
        ..Problem::new(Kind::FullWorkers, text, advice)
    }
}

pub(super) fn of_topics(kind: Kind, start: &str, places: &[Place], advice: &str) -> Option<Problem> {
    places.first()?;
    let text = Text::of(start).topics(places).words(".");
    Some(Problem { topics: places.iter().map(topic_of).collect(), ..Problem::new(kind, text, advice) })
}

fn late_schedules(late: &[LateSchedule]) -> Option<Problem> {
    late.first()?;
    let table = || Place::Table("schedules", None);
    let text = Text::of(if late.len() == 1 { "Schedule " } else { "The schedules " });
    let text =
        text.list(late, "schedule", |text, schedule| text.name(&schedule.name, Some(table())), |_| table());
    let text = text.words(if late.len() == 1 { " is late." } else { " are late." });
    Some(Problem::new(
        Kind::LateSchedule,
        text,
        "A schedule runs only while a worker that declares it does. Start one.",
    ))
}
