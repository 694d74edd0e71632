//! Finds the locks for which delayed jobs wait.
//!
//! A job that has used up its `lock_wait` waits as a delayed job, whose reason names the lock.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_protocol::reply::{Code, Failure, Reply};

use super::backlogs::of_topics;
use super::facts::Facts;
use super::problem::{Kind, Problem};
use super::text::{LATE_MS, Place};
use crate::reader::{Reader, bytes_in, field, number_in, page, rows_of, words};
use crate::workers::lock_in_reason;

/// The search reads this many topics.
const SEARCHED_TOPICS_MAX: usize = 10;

/// The libraries delay a job for as long as the holder has had the lock.
fn longest_delay_ms(topic: &Reply) -> Option<u64> {
    number_in(field(topic, "lock_return"), "delay")
}

fn delayed(topic: &Reply) -> u64 {
    rows_of(field(topic, "groups")).iter().filter_map(|it| number_in(it, "delayed")).sum()
}

/// Returns each lock with the topic of its jobs, or `None` if the user may not read jobs.
pub(super) async fn find(reader: &impl Reader, facts: &Facts<'_>) -> Option<Vec<(Bytes, Place)>> {
    let mut topics = Vec::from_iter(facts.topics.list.rows.iter().filter(|row| delayed(row) > 0));
    topics.sort_by_cached_key(|row| {
        Reverse((longest_delay_ms(row), number_in(row, "redelivered"), delayed(row)))
    });
    let mut found = Vec::new();
    for row in topics.into_iter().take(SEARCHED_TOPICS_MAX) {
        let jobs = match some_delayed_jobs(reader, row).await {
            Err(failure) if failure.code == Code::NoPerm => return None,
            jobs => jobs.unwrap_or_default(),
        };
        let mut locks = Vec::from_iter(jobs.iter().filter_map(|job| lock_in_reason(bytes_in(job, "reason"))));
        locks.sort();
        locks.dedup();
        found.extend(locks.into_iter().map(|lock| (lock, Place::jobs(bytes_in(row, "topic"), "delayed"))));
    }
    Some(found)
}

/// The oldest ones may be delayed for other reasons, so this adds the job that QSTATS names.
async fn some_delayed_jobs(reader: &impl Reader, row: &Reply) -> Result<Vec<Reply>, Failure> {
    let topic = bytes_in(row, "topic");
    let request = [b"PEEK", topic, b"STATE", b"delayed", b"CURSOR", b"0", b"COUNT", b"20", b"MAXBODY", b"0"];
    let (mut jobs, _) = page(reader.read(words(&request)).await)?;
    if let Some(id) = number_in(field(row, "lock_return"), "id") {
        let job = reader.read(words(&[b"QGET", topic, id.to_string().as_bytes(), b"MAXBODY", b"0"])).await;
        jobs.extend(
            rows_of(field(&job, "groups")).iter().filter(|it| bytes_in(it, "state") == b"delayed").cloned(),
        );
    }
    Ok(jobs)
}

/// For a user who may not read jobs, QSTATS shows that they wait, but not for which lock.
pub(super) fn without_locks(facts: &Facts<'_>, limits: &mut Vec<String>) -> Option<Problem> {
    if number_in(&facts.cluster.status, "level") < Some(9) {
        limits.push("Whether delayed jobs wait for a lock was not checked, because that needs PEEK.".into());
    }
    let topics = facts.topics.list.rows.iter();
    let topics = topics.filter(|row| delayed(row) > 0 && longest_delay_ms(row) >= Some(LATE_MS));
    let places = Vec::from_iter(topics.map(|row| Place::jobs(bytes_in(row, "topic"), "delayed")));
    let advice =
        "Look at the locks that have been held longest. A user with PEEK also sees which lock it is.";
    of_topics(Kind::StuckLock, "A lock that has been held for long delays jobs of ", &places, advice)
}
