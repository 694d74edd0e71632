//! Seeded runs of workers that crash, with default settings unless a test chooses others. They
//! check the rules from both sides: no healthy job dies, and each guilty one does.

mod fleet;
mod jobs;
mod link;
mod worker;

use quorate_engine::deliberate_bugs::Bug;
use quorate_protocol::reply::Reply;

use crate::fields::field;
use crate::seeded::seeds;
use fleet::{Fleet, Verdict};
use jobs::Job;
use worker::{Options, now_ms};

const PROCESSES_MAX: u64 = 4;
/// For a job that is postponed between its crashes, and so is cleared a few times.
const PROCESSES_MAX_IF_POSTPONED: u64 = 16;

type Scenario = fn(&mut Fleet) -> Verdict;

fn check(scenario: Scenario, usual_seeds: u64) {
    for seed in seeds(usual_seeds) {
        assert_eq!(scenario(&mut Fleet::new(seed, None)), Ok(()), "seed {seed}");
    }
}

/// A few guilty jobs arrive among healthy ones. Of both kinds, some are long, some are postponed,
/// and some need the lock that a crashed worker still holds.
fn mix_jobs(fleet: &mut Fleet) -> Verdict {
    let setting = fleet.rng.pick(&["", "", "", " MAXDELIVER 3", " MAXCRASHES 3"]);
    for topic in fleet.topics.clone().iter().filter(|_| !setting.is_empty()) {
        fleet.ask(&format!("QSET {topic}{setting}"));
    }
    let (guilty_jobs, locking_permille) = (fleet.rng.between(1..4), fleet.rng.pick(&[0, 0, 400]));
    for number in 0..guilty_jobs + fleet.rng.between(4..12) {
        let (rng, is_guilty) = (&mut fleet.rng, number < guilty_jobs);
        let job = Job {
            time_ms: if is_guilty {
                rng.pick(&[0, 0, 300, 12_000])
            } else {
                rng.pick(&[100, 600, 2000, 15_000])
            },
            is_guilty,
            postponements: if is_guilty { rng.pick(&[0, 0, 1]) } else { rng.pick(&[0, 0, 2]) },
            locks: rng.chance(locking_permille),
            ..Job::default()
        };
        let (topic, delay_ms) = (rng.index(2), rng.pick(&[0, 0, 0, 1000, 8000]));
        fleet.publish(topic, job, delay_ms);
    }
    for _ in 0..fleet.rng.pick(&[1, 1, 2, 3]) {
        let options = Options::random(&mut fleet.rng);
        fleet.add_worker(options);
    }
    let crashes_too_often = |job: &&Job| {
        job.crashes > if job.postponements > 0 { PROCESSES_MAX_IF_POSTPONED } else { PROCESSES_MAX }
    };
    let has_ended =
        |fleet: &mut Fleet| fleet.shared.jobs.iter().any(|job| crashes_too_often(&job)) || fleet.is_empty();
    fleet.run_until("the end of all jobs", 1_800_000, has_ended)?;
    match fleet.shared.jobs.iter().find(crashes_too_often) {
        Some(job) => Err(format!("a job kills too many processes: {job:?}")),
        None => Ok(()),
    }
}

#[test]
fn each_guilty_job_dies_after_few_crashes_and_no_healthy_one() {
    check(mix_jobs, 12);
}

/// Each deploy announces the stop, and kills the workers before their long jobs have ended.
fn deploy_often(fleet: &mut Fleet) -> Verdict {
    for _ in 0..fleet.rng.between(1..6) {
        let topic = fleet.rng.index(2);
        fleet.publish(topic, Job { time_ms: 8000, ..Job::default() }, 0);
    }
    let options = Options { restart_ms: 200, ..Options::random(&mut fleet.rng) };
    fleet.add_worker(options);
    for _ in 0..6 {
        fleet.run_for(1000)?;
        fleet.workers[0].announce_stop(&mut fleet.cluster);
        fleet.workers[0].kill(&mut fleet.cluster, &mut fleet.shared);
    }
    fleet.run_until("the end of all jobs", 100_000, Fleet::is_empty)
}

#[test]
fn no_job_dies_of_announced_stops() {
    check(deploy_often, 4);
}

/// Each job of one topic crashes its worker, which also has healthy jobs. Then it is repaired.
fn break_task(fleet: &mut Fleet) -> Verdict {
    let crash_ms = fleet.rng.pick(&[0, 100]);
    for number in 0..130 {
        let is_guilty = number >= 10;
        let time_ms = if is_guilty { crash_ms } else { fleet.rng.between(200..1000) };
        fleet.publish(usize::from(is_guilty), Job { time_ms, is_guilty, ..Job::default() }, 0);
    }
    let (isolates, restart_ms) = (fleet.rng.chance(600), fleet.rng.pick(&[200, 3000, 25_000]));
    let options = Options { slots: 4, isolates, restart_ms, ..Options::random(&mut fleet.rng) };
    fleet.add_worker(options);
    let are_healthy_done = |fleet: &Fleet| fleet.shared.jobs[..10].iter().all(|job| job.is_done);
    fleet
        .run_until("the healthy jobs", 1_800_000, |fleet| are_healthy_done(fleet) || fleet.crashes() > 20)?;
    if !are_healthy_done(fleet) {
        return Err("the healthy jobs are not done after 20 crashes".into());
    }

    for job in &mut fleet.shared.jobs[10..] {
        (job.is_guilty, job.time_ms) = (false, 300);
    }
    fleet.run_until("a repaired job", 120_000, |fleet| {
        fleet.shared.jobs[10..].iter().any(|job| job.is_done)
    })?;
    // One at a time, they would need 40 s.
    fleet.run_until("full speed after the repair", 30_000, Fleet::is_empty)
}

#[test]
fn a_topic_whose_jobs_only_crash_lets_the_others_work() {
    check(break_task, 8);
}

/// The program that the slowdown could hurt: no job of it ends for a long time, and its workers are
/// killed without notice, at once or one after the other.
fn kill_long_jobs(fleet: &mut Fleet) -> Verdict {
    const WORKERS: usize = 8;
    let interval_ms = fleet.rng.pick(&[0, 1000]);
    for _ in 0..2 * WORKERS {
        fleet.publish(0, Job { time_ms: 86_400_000, ..Job::default() }, 0);
    }
    for _ in 0..WORKERS {
        fleet.add_worker(Options { slots: 2, isolates: false, subscribes: false, restart_ms: 500 });
    }
    fleet.run_for(1000)?;
    for at in 0..WORKERS {
        fleet.workers[at].kill(&mut fleet.cluster, &mut fleet.shared);
        fleet.run_for(interval_ms)?;
    }
    fleet.run_for(1000)?;
    let line = format!("QLEASES {} COUNT 100", fleet.topics[0]);
    let all_run =
        |fleet: &mut Fleet| matches!(fleet.ask(&line), Reply::Array(leases) if leases.len() == 2 * WORKERS);
    // A connection gets its second suspect 10 s after the first.
    fleet.run_until("all jobs run again", if interval_ms == 0 { 12_000 } else { 80_000 }, all_run)
}

#[test]
fn long_jobs_of_killed_workers_soon_run_side_by_side_again() {
    check(kill_long_jobs, 4);
}

/// A consumer sends a plain NACK for each job while its database is away.
fn lose_database(fleet: &mut Fleet) -> Verdict {
    for _ in 0..5 {
        fleet.publish(0, Job::default(), 0);
    }
    let (topic, outage_ms) = (fleet.topics[0].clone(), fleet.rng.between(3000..20_000));
    let back_at_ms = now_ms(&fleet.cluster) + outage_ms;
    while now_ms(&fleet.cluster) < back_at_ms + 2 * outage_ms && !fleet.is_empty() {
        let Reply::Array(jobs) = fleet.ask(&format!("FETCH {topic} COUNT 5 BLOCK 1000 FULL")) else {
            continue;
        };
        let answer = if now_ms(&fleet.cluster) < back_at_ms { "NACK" } else { "ACK" };
        for job in jobs {
            fleet.ask(&format!("{answer} {topic} {}", field(&job, "id")));
        }
    }
    fleet.run_until("the end of all jobs", 0, Fleet::is_empty)
}

#[test]
fn plain_nacks_outlast_an_outage() {
    check(lose_database, 2);
}

#[test]
fn deliberate_bugs_are_found() {
    let cases: [(Bug, Scenario, &str, u64); 10] = [
        (Bug::SharedCrashKills, mix_jobs, "a healthy job is dead", 4),
        (Bug::SharedIgnored, mix_jobs, "a healthy job is dead", 5),
        (Bug::CrashesUnlimitedByDefault, mix_jobs, "kills too many", 4),
        (Bug::SurvivorStaysSuspect, mix_jobs, "still a suspect", 1),
        (Bug::PostponingAlwaysClears, mix_jobs, "kills too many", 1),
        (Bug::AnnouncedStopCounts, deploy_often, "a healthy job is dead", 1),
        (Bug::CrashingGroupNotSlowed, break_task, "after 20 crashes", 3),
        (Bug::CrashPauseBeginsEarly, break_task, "after 20 crashes", 13),
        (Bug::AckKeepsCrashStreak, break_task, "full speed", 1),
        (Bug::PlainNackNeverWaits, lose_database, "a healthy job is dead", 1),
    ];
    for (bug, scenario, text, first_seed) in cases {
        let finds =
            |seed: &u64| scenario(&mut Fleet::new(*seed, Some(bug))).is_err_and(|why| why.contains(text));
        // The first seed only saves time.
        let seed = (first_seed..100).find(finds).unwrap_or_else(|| panic!("no seed finds {bug:?}"));
        println!("seed {seed} finds {bug:?}");
        assert_eq!(scenario(&mut Fleet::new(seed, None)), Ok(()), "seed {seed} without {bug:?}");
    }
}
