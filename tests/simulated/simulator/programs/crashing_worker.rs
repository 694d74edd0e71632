//! A worker of two topics dies whenever it gets a certain job. No other job may become a dead
//! letter, and no FETCH may return two suspects.

use quorate_protocol::limits::SUSPECT_HOLD;
use quorate_protocol::reply::Reply;

use crate::clock::ClockRates;
use crate::parts::programs::{Host, Stop};
use crate::replies::{elements, field, number};

const JOBS: u64 = 6;
const STARTS_MAX: usize = 30;
const DETACHED_LEASE_MS: u64 = 250;

pub(crate) async fn run(host: Host) -> Result<(), Stop> {
    let topics = ["a", "b"].map(|name| format!("{{crash{}}}{name}", host.time_us()));
    let mut publisher = host.connect()?;
    for topic in &topics {
        publisher.ask(&format!("QSET {topic} MAXDELIVER 3")).await?;
    }
    let (guilty, is_detached) = (host.random_below(JOBS), host.random_below(2) == 0);
    for (job, topic) in (0..JOBS).zip(topics.iter().cycle()) {
        publisher.ask(&format!("PUB {topic} {}", if job == guilty { "guilty" } else { "healthy" })).await?;
    }
    let mut done = 0;
    for _ in 0..STARTS_MAX {
        done += work(&host, &topics, is_detached).await?;
        let mut dead = Vec::new();
        for topic in &topics {
            dead.extend_from_slice(elements(
                &publisher.ask(&format!("PEEK {topic}.dlq COUNT {JOBS}")).await?,
            ));
        }
        if !dead.iter().all(is_guilty) {
            return Err(Stop::Violation(format!("a healthy job is a dead letter: {dead:?}")));
        }
        if done + dead.len() as u64 == JOBS {
            return Ok(());
        }
        host.sleep(host.random_below(100_000)).await;
    }
    Err(Stop::Fault)
}

fn is_guilty(job: &Reply) -> bool {
    *field(job, "body") == Reply::text("guilty")
}

/// Runs the worker once, and returns the number of jobs that it has done.
async fn work(host: &Host, topics: &[String], is_detached: bool) -> Result<u64, Stop> {
    let (lease_ms, option) = if is_detached { (DETACHED_LEASE_MS, "DETACHED") } else { (600_000, "") };
    let (mut worker, start_us, mut jobs) = (host.connect()?, host.time_us(), Vec::new());
    for topic in topics {
        let reply = worker.ask(&format!("FETCH {topic} COUNT {JOBS} FULL LEASE {lease_ms} {option}")).await?;
        if elements(&reply).iter().filter(|job| number(field(job, "failures")) >= 2).count() > 1 {
            return Err(Stop::Violation(format!("a connection holds several suspects: {reply:?}")));
        }
        jobs.extend(elements(&reply).iter().map(|job| (topic, job.clone())));
    }
    if jobs.iter().any(|(_, job)| is_guilty(job)) {
        jobs.clear();
    }
    let mut done = 0;
    for (topic, job) in &jobs {
        done += number(&worker.ask(&format!("ACK {topic} {}", number(field(job, "id")))).await?);
    }
    // If the cluster was so slow that a lease or the hold of a suspect has ended, then any job may
    // fail.
    let certain_us = ClockRates::ANY.shortest_us(lease_ms.min(SUSPECT_HOLD) * 1000);
    if host.time_us() - start_us > certain_us { Err(Stop::Fault) } else { Ok(done) }
}
