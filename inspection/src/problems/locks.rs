//! The problems of locks for which others have waited too long.
//!
//! A job with `lock_wait` waits as a delayed job, whose reason names the lock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::reply::{Code, Reply};

use super::backlogs::LateTopic;
use super::facts::Facts;
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::text::{LATE_MS, Place, Text, over, plural, topic_of};
use crate::reader::{Reader, bytes_in, field, number_in, page, rows_of, words};
use crate::workers::{Worker, lock_in_reason};

/// The search for jobs that have given up their wait reads this many topics.
const SEARCHED_TOPICS_MAX: usize = 10;

#[derive(Default)]
struct Waiters<'a> {
    /// Rows of LOCKWAITS.
    requests: Vec<&'a Reply>,
    longest_ms: u64,
    /// The topics with jobs that have given up their wait.
    delayed: Vec<Place>,
}

pub(super) async fn check<'a>(
    reader: &impl Reader,
    facts: &Facts<'a>,
    late: &mut Vec<LateTopic<'a>>,
    limits: &mut Vec<String>,
) -> Vec<Problem> {
    let mut locks = BTreeMap::<Bytes, Waiters<'_>>::new();
    for wait in facts.lock_waits.rows.iter().filter(|wait| number_in(wait, "standby") != Some(1)) {
        let waiters = locks.entry(Bytes::copy_from_slice(bytes_in(wait, "name"))).or_default();
        waiters.requests.push(wait);
        waiters.longest_ms = waiters.longest_ms.max(number_in(wait, "waited").unwrap_or(0));
    }
    // A handler that hangs with a lock is an old job of its worker.
    let has_old_job = facts.workers.all.iter().any(|worker| worker.age_ms() >= Some(LATE_MS));
    if has_old_job {
        for (lock, place) in delayed_by_locks(reader, facts, limits).await {
            locks.entry(lock).or_default().delayed.push(place);
        }
    }
    let is_suspect = |it: &Waiters<'_>| it.longest_ms >= LATE_MS || !it.delayed.is_empty() || has_old_job;
    let mut locks = Vec::from_iter(locks.into_iter().filter(|(_, waiters)| is_suspect(waiters)));
    locks.sort_by_key(|(_, it)| Reverse((it.longest_ms >= LATE_MS, it.requests.len() + it.delayed.len())));

    let mut stuck = Vec::new();
    for (name, waiters) in locks.iter().take(2 * SEPARATE_MAX) {
        let info = reader.read(words(&[b"LOCKINFO", name])).await;
        let holder = rows_of(field(&info, "holders")).iter().max_by_key(|it| number_in(it, "held")).cloned();
        let is_of_job = holder.as_ref().is_some_and(|it| facts.workers.lock_user(it).job_id.is_some());
        let held_ms = holder.as_ref().and_then(|it| number_in(it, "held")).unwrap_or(0);
        // Waiters with a time limit never wait long, even behind a job that hangs.
        if waiters.longest_ms >= LATE_MS || (held_ms >= LATE_MS && (is_of_job || !waiters.delayed.is_empty()))
        {
            stuck.push((name, waiters, holder));
        }
    }
    // A holder that waits for another lock is a victim of that one.
    stuck.sort_by_key(|(.., holder)| {
        holder.as_ref().is_some_and(|holder| awaited_by(facts, holder).is_some())
    });
    let long = locks.iter().filter(|(_, waiters)| waiters.longest_ms >= LATE_MS).count();
    let unlisted = long.max(stuck.len()).saturating_sub(SEPARATE_MAX) as u64;
    let mut problems = Vec::new();
    for (name, waiters, holder) in stuck.into_iter().take(SEPARATE_MAX) {
        let blocked = waiters.requests.iter().filter_map(|wait| facts.workers.lock_user(wait).worker);
        let blocked = BTreeSet::from_iter(blocked.map(|worker| (worker.node, worker.client)));
        let is_blocked = |worker: &&Worker| blocked.contains(&(worker.node, worker.client));
        let victims = late.extract_if(.., |topic| topic.full_workers.iter().any(is_blocked));
        let victims = Vec::from_iter(victims.map(|victim| victim.place));
        problems.push(describe(facts, name, waiters, holder.as_ref(), &victims));
    }
    if let Some(last) = problems.last_mut().filter(|_| unlisted > 0) {
        let text = std::mem::take(&mut last.text).words(" Requests also wait for ");
        last.text = text.link(plural(unlisted, "more lock"), Place::Table("waits", None)).words(".");
    }
    problems
}

/// Finds the locks that the reasons of delayed jobs name, each with the topic of these jobs.
async fn delayed_by_locks(
    reader: &impl Reader,
    facts: &Facts<'_>,
    limits: &mut Vec<String>,
) -> Vec<(Bytes, Place)> {
    let delayed = |row: &Reply| {
        rows_of(field(row, "groups")).iter().filter_map(|it| number_in(it, "delayed")).sum::<u64>()
    };
    let has_old_job = |topic: &[u8]| {
        let mut jobs = facts.workers.all.iter().flat_map(|worker| &worker.jobs);
        jobs.any(|job| job.age_ms >= Some(LATE_MS) && job.topic == topic)
    };
    let mut topics = Vec::from_iter(facts.topics.list.rows.iter().filter(|row| delayed(row) > 0));
    topics.sort_by_cached_key(|row| Reverse((has_old_job(bytes_in(row, "topic")), delayed(row))));
    let mut found = Vec::new();
    for topic in topics.into_iter().take(SEARCHED_TOPICS_MAX).map(|row| bytes_in(row, "topic")) {
        let request =
            [b"PEEK", topic, b"STATE", b"delayed", b"CURSOR", b"0", b"COUNT", b"50", b"MAXBODY", b"0"];
        match page(reader.read(words(&request)).await) {
            Ok((jobs, _)) => {
                let mut locks =
                    Vec::from_iter(jobs.iter().filter_map(|job| lock_in_reason(bytes_in(job, "reason"))));
                locks.sort();
                locks.dedup();
                found.extend(locks.into_iter().map(|lock| (lock, Place::jobs(topic, "delayed"))));
            }
            Err(failure) if failure.code == Code::NoPerm => {
                limits.push(
                    "Whether delayed jobs wait for a lock was not checked, because that needs PEEK.".into(),
                );
                break;
            }
            Err(_) => {}
        }
    }
    found
}

/// The lock for which the holder of another one waits.
fn awaited_by<'a>(facts: &Facts<'a>, holder: &Reply) -> Option<&'a [u8]> {
    let mut waits = facts.lock_waits.rows.iter();
    waits
        .find(|wait| bytes_in(wait, "waiter") == bytes_in(holder, "owner"))
        .map(|wait| bytes_in(wait, "name"))
}

fn describe(
    facts: &Facts<'_>,
    name: &[u8],
    waiters: &Waiters<'_>,
    holder: Option<&Reply>,
    victims: &[Place],
) -> Problem {
    let mut text = match waiters.requests.len() {
        0 => Text::of("Jobs of ").topics(&waiters.delayed).words(" wait"),
        1 => Text::of("A request waits"),
        count => Text::of(format!("{count} requests wait")),
    };
    let table = if waiters.requests.is_empty() { "locks" } else { "waits" };
    text = text.words(" for the lock ").name(name, Some(Place::Table(table, None)));
    let user = holder.map(|holder| facts.workers.lock_user(holder)).unwrap_or_default();
    let held_ms = holder.and_then(|holder| number_in(holder, "held")).filter(|held_ms| *held_ms >= LATE_MS);
    let advice = match (holder, held_ms) {
        (Some(holder), Some(held_ms)) => {
            text = text.words(", which ").lock_user(user, bytes_in(holder, "owner"));
            text = text.words(format!(" has held for {}.", over(held_ms)));
            if let Some(other) = awaited_by(facts, holder) {
                text = text.words(" The holder waits for the lock ").name(other, None).words(".");
            }
            match (user.job_id, user.worker) {
                (Some(_), Some(_)) => {
                    "If that job hangs, restart its worker. Removing the job keeps it from hanging again, but does not free the lock. A time limit for the task prevents this."
                }
                (Some(_), None) if facts.workers.failure.is_none() => {
                    "If its worker is gone, the lock is free after its TTL. LOCKFORCE frees it now."
                }
                _ => {
                    "If the holder hangs, restart it. LOCKFORCE frees the lock, but does not stop the holder."
                }
            }
        }
        _ => {
            text = text.words(format!(", the first for {}.", over(waiters.longest_ms)));
            "The lock changes hands, but too slowly. Hold it for less time, or divide it into several locks."
        }
    };
    let mut problem = Problem::new(Kind::StuckLock, text, advice);
    if !victims.is_empty() {
        problem.text = problem
            .text
            .words(" The waiting jobs fill their workers, so jobs are late in ")
            .topics(victims)
            .words(".");
        problem.advice = problem.advice.words(" With lock_wait, a waiting job gives its slot to others.");
    }
    let concerned =
        user.topic.cloned().into_iter().chain(waiters.delayed.iter().chain(victims).map(topic_of));
    for topic in concerned {
        if !problem.topics.contains(&topic) {
            problem.topics.push(topic);
        }
    }
    problem
}
