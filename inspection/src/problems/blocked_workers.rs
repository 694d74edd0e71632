//! The problem of workers that are connected, but neither have jobs nor ask for them.
//!
//! A handler that blocks its process causes this: the leases end, and the connection stays. So do
//! many handlers that hang past their time limit, because the libraries then give up their slots.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use super::backlogs::LateTopic;
use super::facts::Facts;
use super::problem::{Kind, Problem, SEPARATE_MAX};
use super::text::{Place, Text, topic_of};
use crate::reader::{Reader, bytes_in, field, number_in, page, words};

/// The reason of a job whose worker has not renewed its lease.
const LEASE_ENDED: &[u8] = b"the lease has ended without an answer";
/// Each library's reason for a handler that has run too long has these words.
const TIME_LIMIT: &[u8] = b"time limit of ";
/// The search for such jobs reads this many topics.
const SEARCHED_TOPICS_MAX: usize = 3 * SEPARATE_MAX;

/// How the last delivery of a job has ended. A later variant explains more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    TimeLimit,
    Unanswered,
}

impl End {
    fn of(reason: &[u8]) -> Option<Self> {
        if reason.starts_with(LEASE_ENDED) {
            return Some(Self::Unanswered);
        }
        let summary = reason.split(|byte| *byte == b'\n').next()?;
        summary.windows(TIME_LIMIT.len()).any(|part| part == TIME_LIMIT).then_some(Self::TimeLimit)
    }
}

pub(super) async fn check(
    reader: &impl Reader,
    facts: &Facts<'_>,
    late: &mut Vec<LateTopic<'_>>,
) -> Option<Problem> {
    let all = late.iter().flat_map(|topic| &topic.idle_workers);
    let workers =
        BTreeMap::from_iter(all.map(|worker| ((&worker.name, worker.node, worker.client), *worker)));
    let workers = Vec::from_iter(workers.into_values());
    // The failure of the job may be long ago, or under another leader.
    let served = facts.topics.list.rows.iter().filter(|row| {
        number_in(row, "messages") > Some(0)
            && workers.iter().any(|worker| worker.serves(bytes_in(row, "topic")))
    });
    // Without such a job, the workers may only be between two deliveries.
    let (end, topic, id) = hung_job(reader, served.collect()).await?;
    let (subject, predicate) = match workers.len() {
        1 => ("The worker ", " is connected, but takes no jobs."),
        _ => ("The workers ", " are connected, but take no jobs."),
    };
    let mut text = Text::of(subject)
        .list(&workers, "worker", |text, worker| text.worker(worker), |_| Place::Table("workers", None))
        .words(predicate);
    let (subject, predicate, advice) = match end {
        End::Unanswered => (
            " The lease of ",
            " has ended without an answer.",
            "A handler may block its whole process, for example the event loop. Remove its job or pause its \
             topic, and restart the workers.",
        ),
        End::TimeLimit => (
            " The ",
            " has reached its time limit.",
            "Handlers that hang past their time limit may have taken all slots. Pause their topic, and restart \
             the workers.",
        ),
    };
    text = text.words(subject).job(topic, id).words(" of ").topic(topic, "ready").words(predicate);
    let victims = late.extract_if(.., |topic| !topic.idle_workers.is_empty());
    let places = Vec::from_iter(victims.map(|victim| victim.place));
    let others = places.iter().map(topic_of).filter(|other| other != topic);
    let topics = [Bytes::copy_from_slice(topic)].into_iter().chain(others).collect();
    let text = text.words(" Jobs are late in ").topics(&places).words(".");
    Some(Problem { topics, ..Problem::new(Kind::BlockedWorkers, text, advice) })
}

/// Finds the job with the most failures among those whose last delivery had such an end.
async fn hung_job<'a>(reader: &impl Reader, mut topics: Vec<&'a Reply>) -> Option<(End, &'a [u8], u64)> {
    topics.sort_by_key(|row| {
        std::cmp::Reverse((number_in(field(row, "recent"), "failures"), number_in(row, "failures")))
    });
    let mut found = Vec::new();
    for topic in topics.iter().take(SEARCHED_TOPICS_MAX).map(|row| bytes_in(row, "topic")) {
        let request = words(&[b"PEEK", topic, b"CURSOR", b"0", b"COUNT", b"20", b"MAXBODY", b"0"]);
        let (jobs, _) = page(reader.read(request).await).unwrap_or_default();
        found.extend(jobs.iter().filter_map(|job| {
            Some((
                End::of(bytes_in(job, "reason"))?,
                number_in(job, "failures")?,
                topic,
                number_in(job, "id")?,
            ))
        }));
    }
    found.into_iter().max().map(|(end, _, topic, id)| (end, topic, id))
}
