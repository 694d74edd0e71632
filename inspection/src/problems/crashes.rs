//! The problems of jobs that crash their workers.
//!
//! A crash counts against each job that the worker had. A shard repeats a suspect alone before it
//! makes a dead letter of it, so a dead one is known to be guilty. But a shard does not see the
//! jobs of other shards, unless the worker declares that a job runs alone.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_protocol::op::shard_of_topic;

use super::backlogs::LateTopic;
use super::facts::Facts;
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::recent::Recent;
use super::text::{LATE_MS, Place, Text, plural, topic_of};

/// A job that a worker has survived can have been in two crashes of other jobs.
const CRASHES_MIN: u64 = 3;
/// Nearly all jobs of a task must fail for so many to die of crashes within minutes.
const DEAD_OF_TASK_MIN: usize = 3;
/// The topics of one crash may note it this much apart.
const SAME_CRASH_MS: u64 = 5000;

fn dead(recent: &Recent<'_>) -> usize {
    recent.suspects.iter().filter(|suspect| suspect.is_dead).count()
}

fn is_crashing(recent: &Recent<'_>) -> bool {
    recent.crash_streak.is_some() || recent.suspects.iter().any(|it| it.is_dead || it.crashes >= CRASHES_MIN)
}

/// Returns true if the task is to blame, not one of its jobs.
fn crashes_with_each_job(recent: &Recent<'_>) -> bool {
    let repeated = recent.suspects.iter().filter(|it| it.is_dead || it.crashes >= CRASHES_MIN).count();
    let of_one_job = recent.suspects.iter().map(|it| it.crashes).max();
    dead(recent) >= DEAD_OF_TASK_MIN
        || (repeated > 1 && recent.acknowledged == 0)
        || recent.crash_streak > of_one_job
}

/// Returns true if the topic still has jobs that crash their workers.
fn has_guilty_jobs(recent: &Recent<'_>) -> bool {
    let has_live_suspect = recent.suspects.iter().any(|it| !it.is_dead);
    has_live_suspect || recent.crash_streak.is_some() || (crashes_with_each_job(recent) && !recent.is_over())
}

/// Returns true if the next worker will crash too.
fn lasts(recent: &Recent<'_>) -> bool {
    !recent.is_paused && has_guilty_jobs(recent)
}

fn is_over(recent: &Recent<'_>) -> bool {
    recent.age_ms >= LATE_MS && !has_guilty_jobs(recent)
}

pub(super) fn check(facts: &Facts<'_>, all: &[Recent<'_>], late: &mut Vec<LateTopic<'_>>) -> Vec<Problem> {
    // A topic whose crashes have ended cannot explain later ones.
    let ended_ms = all.iter().filter(|it| is_crashing(it) && !lasts(it)).map(|it| it.age_ms).min();
    let (later, earlier) = all
        .iter()
        .filter(|it| it.crashes > 0 || is_crashing(it))
        .partition(|it| Some(it.age_ms + SAME_CRASH_MS) < ended_ms);
    [later, earlier].into_iter().flat_map(|topics| check_incident(facts, topics, late)).collect()
}

fn check_incident(facts: &Facts<'_>, all: Vec<&Recent<'_>>, late: &mut Vec<LateTopic<'_>>) -> Vec<Problem> {
    if in_one_shard(facts, all.iter().map(|it| it.topic)) {
        return check_topics(all, true, late);
    }
    // An app with one tag has its own verdict, whatever other apps do.
    let (isolated, others): (_, Vec<_>) =
        all.into_iter().partition(|it| has_workers_of_one_shard(facts, it.topic));
    let mut problems = check_topics(isolated, true, late);
    let share_a_shard = in_one_shard(facts, others.iter().map(|it| it.topic));
    problems.extend(check_topics(others, share_a_shard, late));
    problems
}

fn in_one_shard<'a>(facts: &Facts<'_>, topics: impl Iterator<Item = &'a [u8]>) -> bool {
    let shards = u16::try_from(facts.cluster.leaders().len()).unwrap_or(1).max(1);
    let mut shards = topics.map(|topic| shard_of_topic(topic, shards));
    let first = shards.next();
    shards.all(|shard| Some(shard) == first)
}

fn has_workers_of_one_shard(facts: &Facts<'_>, topic: &[u8]) -> bool {
    let workers = Vec::from_iter(facts.workers.all.iter().filter(|worker| worker.serves(topic)));
    let topics = workers.iter().flat_map(|worker| &worker.topics).map(|topic| &topic[..]);
    !workers.is_empty() && in_one_shard(facts, topics)
}

/// `is_isolated` says that no worker of these topics has had jobs of two shards.
fn check_topics(
    mut interrupted: Vec<&Recent<'_>>,
    is_isolated: bool,
    late: &mut Vec<LateTopic<'_>>,
) -> Vec<Problem> {
    let mut guilty = Vec::from_iter(interrupted.iter().copied().filter(|it| is_crashing(it)));
    interrupted.retain(|it| it.crashes > 0 || it.crash_streak.is_some());
    let is_proven = |recent: &&Recent<'_>| recent.suspects.iter().any(|it| it.ran_alone);
    let has_proof = guilty.iter().any(is_proven);
    if has_proof && !is_isolated {
        guilty.retain(is_proven);
    }
    let mut problems = if guilty.len() > 1 && !is_isolated && !has_proof {
        vec![undecided(interrupted, guilty.iter().any(|it| lasts(it)))]
    } else {
        guilty.sort_by_key(|it| {
            let most_crashes = it.suspects.first().map(|it| it.crashes);
            Reverse((dead(it), is_proven(it), it.crash_streak, it.acknowledged == 0, most_crashes))
        });
        // Without a dead job, the others may only have run beside the first one.
        guilty.truncate(guilty.iter().filter(|it| dead(it) > 0).count().clamp(1, SEPARATE_MAX));
        decided(&guilty, &interrupted)
    };
    if let Some(first) = problems.first_mut().filter(|_| guilty.iter().any(|it| lasts(it))) {
        let victims = late.extract_if(.., |topic| first.topics.contains(&topic_of(&topic.place)));
        let victims = Vec::from_iter(victims.map(|victim| victim.place));
        if !victims.is_empty() {
            first.text =
                std::mem::take(&mut first.text).words(" Jobs are late in ").topics(&victims).words(".");
        }
    }
    problems
}

/// The guilty task has a job in each crash, and finishes few.
fn undecided(mut topics: Vec<&Recent<'_>>, lasts: bool) -> Problem {
    let crashed_percent =
        |it: &Recent<'_>| it.crashes.saturating_mul(100) / it.crashes.saturating_add(it.acknowledged).max(1);
    topics.sort_by_key(|it| Reverse((it.crashes.saturating_mul(crashed_percent(it)), it.crashes)));
    let places = Vec::from_iter(topics.iter().map(|it| Place::jobs(it.topic, "ready")));
    let text = Text::of(if lasts { "Workers keep crashing" } else { "Workers have crashed" });
    let text = text
        .words(" with jobs of ")
        .topics(&places)
        .words(". The cluster cannot tell which is guilty: that needs one {tag} for all these topics.");
    let advice = if lasts {
        "Remove no job yet. Pause the first of these topics; if the crashes go on, pause the next one. \
         The workers' last output may also tell."
    } else {
        "Healthy jobs may have become dead letters too. Retry the dead letters one at a time. \
         The workers' last output may tell which is guilty."
    };
    Problem {
        topics: places.iter().map(topic_of).collect(),
        is_over: topics.iter().all(|it| is_over(it)),
        advises_pause: lasts && topics.first().is_some_and(|it| !it.is_paused),
        ..Problem::new(Kind::Crashes, text, advice)
    }
}

fn decided(guilty: &[&Recent<'_>], interrupted: &[&Recent<'_>]) -> Vec<Problem> {
    let bystanders = interrupted.iter().filter(|it| !guilty.iter().any(|own| own.topic == it.topic));
    let bystanders = Vec::from_iter(bystanders.map(|it| Place::jobs(it.topic, "ready")));
    let mut problems = Vec::from_iter(guilty.iter().map(|recent| crash(recent)));
    if let Some(first) = problems.first_mut().filter(|_| !bystanders.is_empty()) {
        let text = std::mem::take(&mut first.text);
        first.text = text
            .words(" In the last ten minutes, crashes have also interrupted jobs of ")
            .topics(&bystanders)
            .words(".");
        first.topics.extend(bystanders.iter().map(topic_of));
    }
    problems
}

fn crash(recent: &Recent<'_>) -> Problem {
    let topic = recent.topic;
    let (mut text, advice) = match recent.suspects.first().filter(|_| !crashes_with_each_job(recent)) {
        None => crashing_task(recent),
        Some(job) if job.is_dead => {
            let text = Text::of("The ").job(topic, job.id).words(" of ").topic(topic, "dead");
            let advice = "Find out why, before you retry it. The workers' last output or exit code may tell.";
            let workers = plural(job.crashes, "worker");
            (text.words(format!(" has crashed {workers}, and is now a dead letter.")), advice)
        }
        Some(job) => {
            let text = Text::of("The ").job(topic, job.id).words(" of ").topic(topic, "ready");
            let advice = "Remove the job, unless it soon becomes a dead letter. Workers without Quorate's libraries \
                          need MAXCRASHES 3 on the topic for that.";
            let workers = plural(job.crashes, "worker");
            (text.words(format!(" probably crashes its worker: {workers} have vanished with it.")), advice)
        }
    };
    if let Some(crashes) = recent.crash_streak.filter(|_| !recent.is_paused) {
        text = text
            .words(format!(" After {crashes} crashes in a row, the topic is slowed until a job succeeds."));
    }
    Problem {
        topics: vec![Bytes::copy_from_slice(topic)],
        advises_pause: lasts(recent) && crashes_with_each_job(recent),
        is_over: is_over(recent),
        ..Problem::new(Kind::Crashes, recent.add_age(text, "crash"), advice)
    }
}

fn crashing_task(recent: &Recent<'_>) -> (Text, &'static str) {
    let (topic, worst) = (recent.topic, recent.suspects.first());
    let is_proven = worst.is_some_and(|it| it.is_dead);
    let (verb, advice) = match (has_guilty_jobs(recent), recent.is_paused) {
        (false, _) => ("have crashed", "If the handler is repaired, retry its dead letters."),
        (true, true) => {
            ("crash", "Repair its handler, or give it more memory. Then resume the topic, which is paused.")
        }
        (true, false) => (
            "crash",
            "Repair its handler, or give it more memory. To stop the restarts meanwhile, pause the topic.",
        ),
    };
    let certainty = if is_proven { "" } else { "probably " };
    let mut text = Text::of("The jobs of ").topic(topic, if is_proven { "dead" } else { "ready" });
    text = text.words(format!(" {certainty}{verb} their workers, one after the other."));
    if let Some(job) = worst {
        let workers = plural(job.crashes, "worker");
        text = text.words(" For example, ").job(topic, job.id).words(format!(" has ended {workers}."));
    }
    (text, advice)
}
