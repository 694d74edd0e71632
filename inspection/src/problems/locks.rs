//! The problems of locks for which others have waited too long.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use super::backlogs::LateTopic;
use super::facts::Facts;
use super::lock_returns;
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::text::{LATE_MS, Place, Text, over, plural, topic_of};
use crate::reader::{Reader, bytes_in, field, number_in, rows_of, words};
use crate::workers::{LockUser, Worker, job_in_owner};

/// A shorter wait for a lock does not explain why jobs are late.
const BLOCKING_MS: u64 = 3000;

#[derive(Default)]
struct Waiters<'a> {
    /// Rows of LOCKWAITS.
    requests: Vec<&'a Reply>,
    longest_ms: u64,
    /// The topics with jobs that have given up their wait.
    delayed: Vec<Place>,
}

impl Waiters<'_> {
    fn has_job(&self) -> bool {
        !self.delayed.is_empty() || self.requests.iter().any(|wait| job_in_owner(wait).is_some())
    }

    fn users<'a>(&self, facts: &Facts<'a>) -> Vec<LockUser<'a>> {
        self.requests.iter().map(|wait| facts.workers.lock_user(wait)).collect()
    }

    /// Returns true if they have waited too long, under any holder: for `LATE_MS`, or with
    /// at least half of the running jobs of a late topic.
    fn are_late(&self, facts: &Facts<'_>, late: &[LateTopic<'_>]) -> bool {
        if self.longest_ms < BLOCKING_MS || self.longest_ms >= LATE_MS || late.is_empty() {
            return self.longest_ms >= LATE_MS;
        }
        let users = self.users(facts);
        late.iter().any(|topic| {
            let name = topic_of(&topic.place);
            2 * users.iter().filter(|user| user.topic == Some(&name)).count() as u64 >= topic.leased.max(1)
        })
    }
}

pub(super) async fn check<'a>(
    reader: &impl Reader,
    facts: &Facts<'a>,
    late: &mut Vec<LateTopic<'a>>,
    limits: &mut Vec<String>,
) -> Vec<Problem> {
    let (mut locks, mut problems) = (BTreeMap::<Bytes, Waiters<'_>>::new(), Vec::new());
    for wait in facts.lock_waits.rows.iter().filter(|wait| number_in(wait, "standby") != Some(1)) {
        let waiters = locks.entry(Bytes::copy_from_slice(bytes_in(wait, "name"))).or_default();
        waiters.requests.push(wait);
        waiters.longest_ms = waiters.longest_ms.max(number_in(wait, "waited").unwrap_or(0));
    }
    let old = facts.locks.rows.iter().filter(|holder| number_in(holder, "held") >= Some(LATE_MS));
    let old = BTreeSet::from_iter(old.map(|holder| bytes_in(holder, "name")));
    let may_have_old = !old.is_empty() || facts.locks.has_more;
    let returns = if may_have_old { lock_returns::find(reader, facts).await } else { Some(Vec::new()) };
    let unnamed = if returns.is_none() { lock_returns::without_locks(facts, limits) } else { None };
    for (lock, place) in returns.unwrap_or_default() {
        locks.entry(lock).or_default().delayed.push(place);
    }
    let mut locks = Vec::from_iter(locks.into_iter().map(|(name, it)| (it.are_late(facts, late), name, it)));
    locks.retain(|(are_late, name, _)| *are_late || old.contains(&name[..]) || facts.locks.has_more);
    locks.sort_by_key(|(are_late, name, it)| {
        Reverse((*are_late, old.contains(&name[..]), it.has_job(), it.requests.len() + it.delayed.len()))
    });

    let mut stuck = Vec::new();
    for (are_late, name, waiters) in locks.iter().take(2 * SEPARATE_MAX) {
        let info = reader.read(words(&[b"LOCKINFO", name])).await;
        let holder = rows_of(field(&info, "holders")).iter().max_by_key(|it| number_in(it, "held")).cloned();
        // Waiters with a time limit never wait long. Without a job, they may be spare leaders.
        let is_held_long = holder.as_ref().is_some_and(|it| {
            number_in(it, "held") >= Some(LATE_MS) && (waiters.has_job() || job_in_owner(it).is_some())
        });
        if *are_late || is_held_long {
            stuck.push((name, waiters, holder));
        }
    }
    // A holder that waits for another lock is a victim of that one.
    stuck.sort_by_key(|(.., holder)| {
        holder.as_ref().is_some_and(|holder| awaited_by(facts, holder).is_some())
    });
    let long = locks.iter().filter(|(are_late, ..)| *are_late).count();
    let unlisted = long.max(stuck.len()).saturating_sub(SEPARATE_MAX) as u64;
    for (name, waiters, holder) in stuck.into_iter().take(SEPARATE_MAX) {
        let mut problem = describe(facts, name, waiters, holder.as_ref());
        add_victims(&mut problem, &waiters.users(facts), late);
        problems.push(problem);
    }
    if let Some(last) = problems.last_mut().filter(|_| unlisted > 0) {
        let text = std::mem::take(&mut last.text).words(" Requests also wait for ");
        last.text = text.link(plural(unlisted, "more lock"), Place::Table("waits", None)).words(".");
    }
    problems.extend(unnamed.map(|mut problem| {
        add_victims(&mut problem, &[], late);
        problem
    }));
    problems
}

/// Takes the late topics that the problem concerns, or whose jobs or full workers wait.
fn add_victims(problem: &mut Problem, waiters: &[LockUser<'_>], late: &mut Vec<LateTopic<'_>>) {
    let blocked =
        BTreeSet::from_iter(waiters.iter().filter_map(|it| it.worker).map(|it| (it.node, it.client)));
    let is_blocked = |worker: &&Worker| blocked.contains(&(worker.node, worker.client));
    let topics = BTreeSet::from_iter(waiters.iter().filter_map(|it| it.topic).chain(&problem.topics));
    let victims = late
        .extract_if(.., |it| topics.contains(&topic_of(&it.place)) || it.full_workers.iter().any(is_blocked));
    let victims = Vec::from_iter(victims.map(|victim| victim.place));
    if !victims.is_empty() {
        problem.text =
            std::mem::take(&mut problem.text).words(" So jobs are late in ").topics(&victims).words(".");
    }
    for topic in victims.iter().map(topic_of) {
        if !problem.topics.contains(&topic) {
            problem.topics.push(topic);
        }
    }
}

/// The lock for which the holder of another one waits.
fn awaited_by<'a>(facts: &Facts<'a>, holder: &Reply) -> Option<&'a [u8]> {
    let mut waits = facts.lock_waits.rows.iter();
    waits
        .find(|wait| bytes_in(wait, "waiter") == bytes_in(holder, "owner"))
        .map(|wait| bytes_in(wait, "name"))
}

/// If the job of a holder waits for its own lock in a later delivery, returns the holder. The
/// worker of that delivery is not to blame.
fn earlier_delivery<'a>(facts: &Facts<'a>, waiters: &Waiters<'_>, holder: &Reply) -> Option<LockUser<'a>> {
    let id = job_in_owner(holder)?;
    let is_later = |wait: &&&Reply| {
        job_in_owner(wait) == Some(id) && bytes_in(wait, "waiter") != bytes_in(holder, "owner")
    };
    let later = facts.workers.lock_user(waiters.requests.iter().find(is_later)?);
    Some(LockUser { worker: facts.workers.all.iter().find(|it| it.has_connection_of(holder)), ..later })
}

fn describe(facts: &Facts<'_>, name: &[u8], waiters: &Waiters<'_>, holder: Option<&Reply>) -> Problem {
    let mut text = match waiters.requests.len() {
        0 => Text::of("Jobs of ").topics(&waiters.delayed).words(" wait"),
        1 => Text::of("A request waits"),
        count => Text::of(format!("{count} requests wait")),
    };
    let row = |table, name| Some(Place::Table(table, Some(Bytes::copy_from_slice(name))));
    let table = if waiters.requests.is_empty() { "locks" } else { "waits" };
    text = text.words(" for the lock ").name(name, row(table, name));
    let earlier = holder.and_then(|holder| earlier_delivery(facts, waiters, holder));
    let user = earlier.or_else(|| holder.map(|holder| facts.workers.lock_user(holder))).unwrap_or_default();
    let held_ms = holder.and_then(|holder| number_in(holder, "held")).filter(|held_ms| *held_ms >= LATE_MS);
    let has_kept_it = holder.and_then(|holder| number_in(holder, "held")) >= Some(waiters.longest_ms);
    let is_to_blame = held_ms.is_some() || earlier.is_some() || has_kept_it;
    let advice = if let Some(holder) = holder.filter(|_| is_to_blame) {
        text = text.words(", which ").lock_user(user, bytes_in(holder, "owner"));
        text =
            text.words(held_ms.map_or_else(|| " holds.".into(), |ms| format!(" has held for {}.", over(ms))));
        if earlier.is_some() {
            text = text.words(" The job took it in an earlier delivery.");
        }
        if let Some(other) = awaited_by(facts, holder) {
            text = text.words(" The holder waits for the lock ").name(other, row("locks", other)).words(".");
        }
        advice_for(user)
    } else {
        if waiters.longest_ms >= LATE_MS {
            text = text.words(format!(", the first for {}", over(waiters.longest_ms)));
        }
        text = text.words(".");
        "The lock changes hands too slowly. Hold it for less time, or divide it into several locks."
    };
    let mut topics = Vec::from_iter(user.topic.cloned());
    topics.extend(waiters.delayed.iter().map(topic_of).filter(|topic| Some(topic) != user.topic));
    Problem { topics, ..Problem::new(Kind::StuckLock, text, advice) }
}

fn advice_for(holder: LockUser<'_>) -> &'static str {
    match (holder.job_id, holder.worker) {
        (Some(_), Some(_)) => {
            "If that job hangs, restart its worker. Removing the job keeps it from hanging again, but does not \
             free the lock. A time limit for the task prevents this."
        }
        // The user may lack the right to see the worker, and that of a removed job may be unknown.
        (Some(_), None) => {
            "If the lock's TTL is still renewed, the handler runs: restart its worker. Otherwise the lock is free \
             after its TTL, or at once with LOCKFORCE."
        }
        (None, _) => {
            "If the holder hangs, restart it. LOCKFORCE frees the lock, but does not stop the holder."
        }
    }
}
