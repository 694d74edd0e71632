//! The problems of dead letters that nobody handles: failed jobs, and messages that no job has
//! received.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::op::DEAD_LETTERS;
use quorate_protocol::reply::Reply;

use super::backlogs::{count, groups, has_consumer, is_late, of_topics};
use super::facts::Facts;
use super::problem::{Kind, Problem};
use super::text::{Place, plural};
use crate::reader::{Reader, bytes_in, page, read_all, words};

/// The search for unread messages reads the oldest dead letters of this many topics.
const SEARCHED_TOPICS_MAX: usize = 10;

pub(super) async fn check(reader: &impl Reader, facts: &Facts<'_>) -> Vec<Problem> {
    let mut jobs = unhandled(&facts.topics.list.rows);
    let requests = jobs.iter().take(SEARCHED_TOPICS_MAX).map(|(topic, _)| {
        words(&[b"PEEK", topic, b"STATE", b"dead", b"CURSOR", b"0", b"COUNT", b"30", b"MAXBODY", b"0"])
    });
    let (replies, mut unread) = (read_all(reader, requests.collect()).await, Vec::new());
    for ((topic, dead), reply) in jobs.iter_mut().zip(replies) {
        let (letters, next) = page(reply).unwrap_or_default();
        let found = letters.iter().filter(|letter| bytes_in(letter, "no_redrive") == b"unread").count();
        // The letters that were not read are most probably like the others.
        let found = if next.is_some() && found > 0 && found == letters.len() { *dead } else { found as u64 };
        unread.push((*topic, found));
        *dead = dead.saturating_sub(found);
    }
    let advice = "The body of each lists the messages. Act on them, and remove it; a retry does not deliver them. A \
                  handler that closes its inbox with its last receive leaves none.";
    let unread =
        describe(Kind::UnreadMessages, unread, " with messages that no job has received, in ", advice);
    let jobs = describe(Kind::DeadLetters, jobs, " in ", "Read their reasons, and retry or remove them.");
    unread.into_iter().chain(jobs).collect()
}

fn describe(kind: Kind, found: Vec<(&[u8], u64)>, middle: &str, advice: &str) -> Option<Problem> {
    let found = largest_first(found);
    let start = plural(found.iter().map(|(_, dead)| dead).sum(), "dead letter") + middle;
    of_topics(
        kind,
        &start,
        &Vec::from_iter(found.iter().map(|(topic, _)| Place::jobs(topic, "dead"))),
        advice,
    )
}

fn largest_first(mut found: Vec<(&[u8], u64)>) -> Vec<(&[u8], u64)> {
    found.retain(|(_, dead)| *dead > 0);
    found.sort_by_key(|(topic, dead)| (Reverse(*dead), *topic));
    found
}

/// A topic stands for its queue `TOPIC.dlq`. Another dead-letter queue stands for itself, because
/// several topics may share it, and QSTATS gives only its length.
fn unhandled(rows: &[Reply]) -> Vec<(&[u8], u64)> {
    let (dlqs, topics): (Vec<&Reply>, Vec<&Reply>) = rows.iter().partition(|row| count(row, "is_dlq") > 0);
    let mut dlqs = BTreeMap::from_iter(dlqs.into_iter().map(|dlq| (bytes_in(dlq, "topic"), dlq)));
    let lengths = BTreeSet::from_iter(dlqs.values().map(|dlq| count(dlq, "messages")));
    let is_handled = |dlq: &Reply| {
        !groups(dlq).is_empty() && groups(dlq).iter().all(|it| has_consumer(it) && !is_late(it))
    };
    let mut found = Vec::new();
    for row in topics.into_iter().filter(|row| count(row, "dead") > 0) {
        let (topic, dead) = (bytes_in(row, "topic"), count(row, "dead"));
        let name = [topic, DEAD_LETTERS].concat();
        let is_own = dlqs.get(&name[..]).is_some_and(|dlq| count(dlq, "messages") == dead);
        let own = if is_own { dlqs.remove(&name[..]) } else { None };
        if !own.map_or(lengths.contains(&dead), is_handled) {
            found.push((topic, dead));
        }
    }
    found.extend(
        dlqs.iter().filter(|(_, dlq)| !is_handled(dlq)).map(|(name, dlq)| (*name, count(dlq, "messages"))),
    );
    largest_first(found)
}
