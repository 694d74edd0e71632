//! The JSON that the status page polls. `page/data.d.ts` describes it.
//!
//! Most of it is the replies of ordinary commands. A part whose command has failed is an object
//! with the field `error`, so that the page can show all other parts.

use std::cmp::Reverse;

use quorate_protocol::id::ShardId;
use quorate_protocol::limits::{LOCKINFO_MAX, MATCH_WORK};
use quorate_protocol::pattern::matches_pattern;
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::history::History;
use super::json::{identity, to_json};
use super::node::Node;
use super::query::{Query, bytes_of, field, is_held, number_of, rows_of};
use super::schedules;
use crate::os::clock;

/// The page gets at most this many topics, dead-letter queues, held locks and waiting requests.
const ROWS_MAX: usize = 200;
/// It gets at most this many groups of a topic, and holders and waiters of a lock.
const INNER_ROWS_MAX: usize = 10;
/// The number of locks with waiters for which it gets LOCKINFO.
const DETAILED_LOCKS_MAX: usize = 20;
/// Each of them takes a round trip, so far from the leader the page gets fewer.
const DETAILS_TIME_MAX_US: u64 = 1_000_000;
/// The same holds for the prefixes of a user.
const PREFIXES_TIME_MAX_US: u64 = 2_000_000;
/// The search for late jobs reads the longest topics: this many of a shard, and of all shards.
const CHECKED_TOPICS_PER_SHARD_MAX: usize = 1000;
const CHECKED_TOPICS_MAX: usize = 16_000;
/// A ready job is late after this time. `page/attention.js` has the same value.
const LATE_MS: u64 = 30_000;

pub(super) async fn json(query: &Query<'_>, pattern: &[u8], node: &Node, history: &History) -> String {
    // The verdict names the shards without a leader. If there is no other, the lists show why.
    let mut all = node.shared.health.lock().shards.clone();
    if all.iter().any(|shard| shard.has_leader) {
        all.retain(|shard| shard.has_leader);
    }
    let all: Vec<ShardId> = all.iter().map(|shard| shard.shard).collect();
    let ((mut topics, lacks_topics, has_unchecked_topics), (mut locks, lacks_locks), mut waits) = tokio::join!(
        read_topics(query, pattern, &all),
        matching(query, b"LOCKS", "name", pattern, &all, ROWS_MAX),
        query.list(&[b"LOCKWAITS"], &all),
    );
    let mut schedules = Vec::new();
    if let Reply::Array(topics) = &mut topics {
        schedules = schedules::take(query, topics, ROWS_MAX).await;
        for topic in topics.iter_mut() {
            put_oldest_groups_first(topic);
        }
        keep_urgent_topics(topics);
    }
    if let Reply::Array(locks) = &mut locks {
        locks.sort_by(|a, b| name_of(a).cmp(name_of(b)));
    }
    // LOCKWAITS takes no pattern, so the wanted rows may be behind its limit.
    let has_all_waits = waits.failure().is_none() && rows_of(&waits).len() < LOCKINFO_MAX;
    if let Reply::Array(waits) = &mut waits {
        let mut work = MATCH_WORK;
        waits.retain(|wait| matches_pattern(pattern, name_of(wait), &mut work));
        waits.sort_by_key(|wait| {
            (number_of(field(wait, "standby")), Reverse(number_of(field(wait, "waited"))))
        });
    }
    let others = if has_all_waits { &[] } else { rows_of(&locks) };
    let details = lock_details(query, rows_of(&waits).iter().chain(others)).await;
    let (status, members, shards) =
        tokio::join!(query.ask(&[b"STATUS"]), query.ask(&[b"MEMBERS"]), query.ask(&[b"SHARDS"]));
    let largest_topics = Reply::Array(query.largest_topics(b"*").await);
    let data = json!({
        "node": node.own.0.0,
        "identity": identity(query, node),
        "not_ready": node.shared.why_not_ready(node.own),
        "status": to_json(&status, usize::MAX),
        "members": to_json(&members, usize::MAX),
        "shards": to_json(&shards, usize::MAX),
        "largest_topics": to_json(&largest_topics, usize::MAX),
        "history": history.points(),
        "topics": first_rows(&topics, lacks_topics, 2 * ROWS_MAX),
        "has_unchecked_topics": has_unchecked_topics,
        "schedules": schedules,
        "locks": first_rows(&locks, lacks_locks, ROWS_MAX),
        "waits": first_rows(&waits, false, ROWS_MAX),
        "has_all_waits": has_all_waits,
        "lock_details": details,
    });
    data.to_string()
}

/// Returns rows of QSTATS, true if the page may lack topics, and true if topics with messages may
/// be unread. QSTATS lists the longest topics first, but a topic with one job can be stuck too.
async fn read_topics(query: &Query<'_>, pattern: &[u8], shards: &[ShardId]) -> (Reply, bool, bool) {
    let (first, lacks_rows) = matching(query, b"QSTATS", "topic", pattern, shards, ROWS_MAX).await;
    let lacks_rows = lacks_rows || rows_of(&first).len() > ROWS_MAX;
    // The page also needs the topic of a dead-letter queue, even if that topic is empty.
    let has_dlq = rows_of(&first).iter().any(is_dlq);
    let needs_more = count_with_messages(&first) > ROWS_MAX || (lacks_rows && has_dlq);
    if !needs_more {
        return (first, lacks_rows, false);
    }
    let rows_max = CHECKED_TOPICS_PER_SHARD_MAX.min(CHECKED_TOPICS_MAX / shards.len().max(1));
    let (more, _) = matching(query, b"QSTATS", "topic", pattern, shards, rows_max).await;
    // For example, the longer reply was too large.
    if more.failure().is_some() {
        return (first, true, true);
    }
    let has_unchecked = count_with_messages(&more) > rows_max;
    (more, true, has_unchecked)
}

fn is_dlq(topic: &Reply) -> bool {
    number_of(field(topic, "is_dlq")) > 0
}

fn count_with_messages(topics: &Reply) -> usize {
    rows_of(topics).iter().filter(|topic| number_of(field(topic, "messages")) > 0).count()
}

/// Keeps the topics with late jobs, then those with dead letters, then the longest. Dead-letter
/// queues have their own limit, because the page shows them in the rows of their topics.
fn keep_urgent_topics(topics: &mut Vec<Reply>) {
    topics.sort_by_cached_key(|topic| {
        let groups = rows_of(field(topic, "groups"));
        let is_late = groups.iter().any(|group| !is_held(group) && number_of(field(group, "age")) >= LATE_MS);
        Reverse((is_late, ["dead", "messages", "published"].map(|name| number_of(field(topic, name)))))
    });
    let mut ordinary: usize = 0;
    let mut dlqs: usize = 0;
    topics.retain(|topic| {
        let count = if is_dlq(topic) { &mut dlqs } else { &mut ordinary };
        *count += 1;
        *count <= ROWS_MAX
    });
}

/// Returns the rows of a list that the viewer may read and whose field `name` matches the pattern,
/// and true if there may be more.
async fn matching(
    query: &Query<'_>,
    command: &[u8],
    name: &str,
    pattern: &[u8],
    shards: &[ShardId],
    rows_max: usize,
) -> (Reply, bool) {
    // One row more shows whether the list is complete.
    let count = (rows_max + 1).to_string();
    let (mut all, mut lacks_rows, mut work) = (Vec::new(), false, MATCH_WORK);
    let until_us = clock::mono() + PREFIXES_TIME_MAX_US;
    for own in query.readable_patterns(pattern) {
        if clock::mono() > until_us {
            return (Reply::Array(all), true);
        }
        let mut rows = match query.list(&[command, b"MATCH", &own, b"COUNT", count.as_bytes()], shards).await
        {
            Reply::Array(rows) => rows,
            error => return (error, true),
        };
        lacks_rows |= rows.len() > rows_max;
        if own != pattern {
            rows.retain(|row| work > 0 && matches_pattern(pattern, bytes_of(field(row, name)), &mut work));
        }
        all.extend(rows);
    }
    (Reply::Array(all), lacks_rows || work == 0)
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
async fn lock_details(query: &Query<'_>, rows: impl Iterator<Item = &Reply>) -> Vec<Value> {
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
            info => details.push(to_json(&info, INNER_ROWS_MAX)),
        }
    }
    details
}

fn first_rows(list: &Reply, lacks_rows: bool, rows_max: usize) -> Value {
    let Reply::Array(rows) = list else { return to_json(list, 0) };
    let first: Vec<Value> = rows.iter().take(rows_max).map(|row| to_json(row, INNER_ROWS_MAX)).collect();
    json!({ "rows": first, "has_more": lacks_rows || rows.len() > rows_max })
}
