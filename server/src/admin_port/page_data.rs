//! The JSON that the status page polls. `page/data.d.ts` describes it.
//!
//! Most of it is the replies of ordinary commands. A part whose command has failed is an object
//! with the field `error`, so that the page can show all other parts.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_inspection::problems::{ClusterState, Facts, Kind, LateSchedule, Problem};
use quorate_inspection::{List, Scope, Topics, Workers};
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::history::History;
use super::json::{identity, to_json};
use super::node::Node;
use super::query::{Query, bytes_of, field, is_held, number_of};
use super::timed_reader::{POLLED_TIME_MAX_US, TimedReader};
use super::{problems, schedules};
use crate::os::clock;

/// The page gets at most this many topics, dead-letter queues, workers, locks and waiting requests.
const ROWS_MAX: usize = 200;
/// It gets at most this many groups of a topic, and holders and waiters of a lock.
const INNER_ROWS_MAX: usize = 10;
/// The number of locks with waiters for which it gets LOCKINFO.
const DETAILED_LOCKS_MAX: usize = 20;
/// Each of them takes a round trip, so far from the leader the page gets fewer.
const DETAILS_TIME_MAX_US: u64 = 1_000_000;
/// The same holds for the lists of many shards, or under the many prefixes of a user.
const LISTS_TIME_MAX_US: u64 = 3_000_000;

/// The topics and locks of one scope.
struct Lists {
    /// Without the topics of schedules.
    topics: Topics,
    schedules: Vec<Value>,
    late_schedules: Vec<LateSchedule>,
    locks: List,
    waits: List,
}

impl Lists {
    async fn read(query: &Query<'_>, reader: &TimedReader<'_>, scope: &Scope) -> Self {
        let (mut topics, locks, waits) = tokio::join!(
            scope.topics(reader),
            scope.first_rows(reader, b"LOCKS", "name", ROWS_MAX),
            scope.lock_waits(reader),
        );
        let (schedules, late_schedules) = schedules::take(query, &mut topics.list.rows, ROWS_MAX).await;
        Self { topics, schedules, late_schedules, locks, waits }
    }

    /// Adds the rows that these lists lack, because they have ended at their limit.
    fn complete(&mut self, other: &Self) {
        for (own, other, name) in [
            (&mut self.topics.list, &other.topics.list, "topic"),
            (&mut self.locks, &other.locks, "name"),
            (&mut self.waits, &other.waits, "name"),
        ] {
            let known = BTreeSet::from_iter(own.rows.iter().map(|row| bytes_of(field(row, name))));
            let missing = other.rows.iter().filter(|row| !known.contains(bytes_of(field(row, name))));
            let missing = Vec::from_iter(missing.cloned());
            own.rows.extend(missing);
        }
    }
}

/// The pattern chooses the rows of the tables. The problems come from everything that the viewer
/// may read, because a cause and its victims need not have similar names.
pub(super) async fn json(query: &Query<'_>, pattern: &[u8], node: &Node, history: &History) -> String {
    let (reader, scope) = (TimedReader::new(query, LISTS_TIME_MAX_US), query.scope(b"*"));
    let read_matching = async {
        if pattern == b"*" { None } else { Some(Lists::read(query, &reader, &query.scope(pattern)).await) }
    };
    let (mut all, matching, workers) =
        tokio::join!(Lists::read(query, &reader, &scope), read_matching, Workers::read(&reader, &scope));
    if let Some(matching) = &matching {
        all.complete(matching);
    }
    let cluster = cluster_state(query, node).await;
    let facts = Facts {
        cluster: &cluster,
        topics: &all.topics,
        workers: &workers,
        locks: &all.locks,
        lock_waits: &all.waits,
        late_schedules: &all.late_schedules,
        may_show_reasons: node.has_full_access,
    };
    let findings = facts.check(&TimedReader::new(query, POLLED_TIME_MAX_US)).await;

    let Lists { mut topics, schedules, mut locks, mut waits, .. } = matching.unwrap_or(all);
    topics.list.has_more |= keep_urgent_topics(&mut topics.list.rows, &findings.problems);
    topics.list.rows.iter_mut().for_each(put_oldest_groups_first);
    locks.rows.sort_by(|a, b| name_of(a).cmp(name_of(b)));
    waits
        .rows
        .sort_by_key(|wait| (number_of(field(wait, "standby")), Reverse(number_of(field(wait, "waited")))));
    let others = if waits.has_more { &locks.rows[..] } else { &[] };
    let mut details = lock_details(query, waits.rows.iter().chain(others)).await;
    for row in
        locks.rows.iter_mut().take(ROWS_MAX).chain(waits.rows.iter_mut().take(ROWS_MAX)).chain(&mut details)
    {
        workers.add_lock_users(row);
    }
    let data = json!({
        "node": node.own.0.0,
        "identity": identity(query, node),
        "status": to_json(&cluster.status, usize::MAX),
        "members": to_json(&cluster.members, usize::MAX),
        "shards": to_json(&cluster.shards, usize::MAX),
        "largest_topics": to_json(&Reply::Array(cluster.largest_topics.clone()), usize::MAX),
        "history": history.points(),
        "problems": Vec::from_iter(findings.problems.iter().map(problems::describe)),
        "limits": findings.limits,
        "topics": first_rows(&topics.list, 2 * ROWS_MAX),
        "workers": problems::describe_workers(&workers, pattern, ROWS_MAX),
        "schedules": schedules,
        "locks": first_rows(&locks, ROWS_MAX),
        "waits": first_rows(&waits, ROWS_MAX),
        "has_all_waits": !waits.has_more,
        "lock_details": Vec::from_iter(details.iter().map(|info| to_json(info, INNER_ROWS_MAX))),
    });
    data.to_string()
}

async fn cluster_state(query: &Query<'_>, node: &Node) -> ClusterState {
    let with_clients = [&b"STATUS"[..], b"CLIENTS"];
    let status = if query.may_send(&with_clients) { &with_clients[..] } else { &with_clients[..1] };
    let (status, members, shards) =
        tokio::join!(query.ask(status), query.ask(&[b"MEMBERS"]), query.ask(&[b"SHARDS"]));
    let state =
        ClusterState::new(status, members, shards, node.shared.why_not_ready(node.own).map(Into::into));
    ClusterState { largest_topics: query.largest_topics(b"*").await, ..state }
}

/// Keeps the topics with problems, then those with dead letters, then the longest. Dead-letter
/// queues have their own limit, because the page shows them in the rows of their topics. Returns
/// true if it has removed a topic.
fn keep_urgent_topics(topics: &mut Vec<Reply>, problems: &[Problem]) -> bool {
    let problems = problems.iter().filter(|problem| problem.kind != Kind::DeadLetters);
    let sick = BTreeSet::from_iter(problems.flat_map(|problem| &problem.topics).map(|topic| &topic[..]));
    topics.sort_by_cached_key(|topic| {
        let is_sick = sick.contains(bytes_of(field(topic, "topic")));
        Reverse((is_sick, ["dead", "messages", "published"].map(|name| number_of(field(topic, name)))))
    });
    let mut ordinary: usize = 0;
    let mut dlqs: usize = 0;
    topics.retain(|topic| {
        let count = if number_of(field(topic, "is_dlq")) > 0 { &mut dlqs } else { &mut ordinary };
        *count += 1;
        *count <= ROWS_MAX
    });
    ordinary.max(dlqs) > ROWS_MAX
}

/// Only the first groups reach the page, and a stalled one must be among them.
fn put_oldest_groups_first(topic: &mut Reply) {
    let Reply::Map(fields) = topic else { return };
    let Some((_, Reply::Array(groups))) = fields.iter_mut().find(|(name, _)| bytes_of(name) == b"groups")
    else {
        return;
    };
    let count = groups.len();
    if count > INNER_ROWS_MAX {
        groups.sort_by_key(|group| (is_held(group), Reverse(number_of(field(group, "age")))));
    }
    fields.push((Reply::text("group_count"), Reply::int(count as u64)));
}

fn name_of(lock: &Reply) -> &[u8] {
    bytes_of(field(lock, "name"))
}

/// Returns LOCKINFO of the first locks that the rows name.
async fn lock_details(query: &Query<'_>, rows: impl Iterator<Item = &Reply>) -> Vec<Reply> {
    let (mut names, mut details) = (Vec::new(), Vec::new());
    for name in rows.map(name_of) {
        if names.len() < DETAILED_LOCKS_MAX && !names.contains(&name) {
            names.push(name);
        }
    }
    // One after the other, because each reply may have 2,000 rows.
    let until_us = clock::mono() + DETAILS_TIME_MAX_US;
    for name in names.into_iter().take_while(|_| clock::mono() < until_us) {
        match query.ask(&[b"LOCKINFO", name]).await {
            Reply::Error(_) => break,
            info => details.push(info),
        }
    }
    details
}

fn first_rows(list: &List, rows_max: usize) -> Value {
    if let Some(failure) = &list.failure {
        return to_json(&Reply::Error(failure.clone().into()), 0);
    }
    let first: Vec<Value> = list.rows.iter().take(rows_max).map(|row| to_json(row, INNER_ROWS_MAX)).collect();
    json!({ "rows": first, "has_more": list.has_more || list.rows.len() > rows_max })
}
