//! The metrics of each topic and group (`/metrics/topics`).
//!
//! A node reports the topics of the shards that it leads, so a sum over all nodes is right.

use std::cmp::Reverse;

use hyper::StatusCode;
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::RUN_TIME_BOUNDS_MS;
use quorate_protocol::reply::{Code, Reply};

use super::query::{Query, bytes_of, consumers_of, field, is_held, number_of, rows_of};
use super::response::{Response, ok, text};
use crate::metrics::{self, Family, Value};
use crate::shared_state::Shared;

/// A node reports at most this many topics, and this many groups of all of them.
const ROWS_MAX: usize = 1000;

pub(super) async fn respond(query: &Query<'_>, pattern: &[u8], shared: &Shared) -> Response {
    // Only the leader of a shard has its lag.
    let shards = shared.health.lock().shards.clone();
    let led: Vec<_> =
        shards.iter().filter(|shard| shard.lag_entries.is_some()).map(|led| led.shard).collect();
    let reply = longest_topics(query, pattern, &led).await;
    if let Some(failure) = reply.failure() {
        return match failure.code {
            Code::NoPerm => {
                text(StatusCode::FORBIDDEN, format!("{failure}; the parameter match takes a pattern"))
            }
            _ => text(StatusCode::SERVICE_UNAVAILABLE, failure.to_string()),
        };
    }
    let topics = rows_of(&reply);
    let families = of_topics(topics).into_iter().chain([run_times(topics)]).chain(of_groups(topics));
    let families = families.chain(of_largest(&query.largest_topics(pattern).await));
    ok(metrics::CONTENT_TYPE, metrics::encode(families))
}

/// Returns the rows of QSTATS for the longest `ROWS_MAX` topics, in whichever shards they are. Only
/// a shard that has more than its share of them is asked for more.
async fn longest_topics(query: &Query<'_>, pattern: &[u8], shards: &[ShardId]) -> Reply {
    let read = async |shard, count: usize| {
        query.list(&[b"QSTATS", b"MATCH", pattern, b"COUNT", count.to_string().as_bytes()], shard).await
    };
    // Without a shard, this only checks the rights.
    if let refusal @ Reply::Error(_) = read(&[], 1).await {
        return refusal;
    }
    let (share, mut lists) = (ROWS_MAX.div_ceil(shards.len().max(1)), Vec::new());
    for shard in shards.chunks(1) {
        match read(shard, share).await {
            Reply::Array(rows) => lists.push(rows),
            error => return error,
        }
    }
    let length = |topic: &Reply| number_of(field(topic, "messages"));
    for (at, shard) in shards.chunks(1).enumerate().filter(|_| share < ROWS_MAX) {
        let Some(shortest) = lists[at].get(share - 1).map(length) else { continue };
        let better = lists.iter().flatten().filter(|topic| length(topic) >= shortest).count();
        if better < ROWS_MAX
            && let Reply::Array(rows) = read(shard, share + ROWS_MAX - better).await
        {
            lists[at] = rows;
        }
    }
    let mut topics = lists.concat();
    topics.sort_by_cached_key(|topic| Reverse(length(topic)));
    topics.truncate(ROWS_MAX);
    Reply::Array(topics)
}

fn of_topics(topics: &[Reply]) -> [Family; 8] {
    [
        ("messages", Family::gauge("topic_messages", "Messages that some group has not settled")),
        ("is_dlq", Family::gauge("topic_is_dlq", "1 if the topic holds dead letters")),
        ("published", Family::counter("topic_published", "Published messages")),
        ("acknowledged", Family::counter("topic_acknowledged", "Acknowledgements of all groups")),
        ("redelivered", Family::counter("topic_redelivered", "Deliveries after the first one of a message")),
        ("dead_letters", Family::counter("topic_dead_letters", "Messages that have become dead letters")),
        ("failures", Family::counter("topic_failures", "Deliveries that count as a failure of their job")),
        ("crashes", Family::counter("topic_crashes", "Deliveries whose consumer has vanished")),
    ]
    .map(|(name, family)| {
        family.by(
            "topic",
            topics.iter().map(|topic| (bytes_of(field(topic, "topic")), number_of(field(topic, name)))),
        )
    })
}

/// Unlike the other families, these describe the replicas on this node.
fn of_largest(topics: &[Reply]) -> [Family; 2] {
    [
        ("memory_usage", Family::gauge("topic_memory_bytes", "Memory of the largest topics on this node")),
        ("disk_usage", Family::gauge("topic_disk_bytes", "Disk space of the largest topics on this node")),
    ]
    .map(|(name, mut family)| {
        for topic in topics {
            let Reply::Map(parts) = field(topic, name) else { continue };
            for (kind, bytes) in parts {
                family.add(
                    &[("topic", bytes_of(field(topic, "topic"))), ("kind", bytes_of(kind))],
                    number_of(bytes),
                );
            }
        }
        family
    })
}

fn run_times(topics: &[Reply]) -> Family {
    let samples = topics.iter().filter_map(|topic| {
        let counts: Vec<u64> = rows_of(field(topic, "run_times")).iter().map(number_of).collect();
        let times =
            Value::durations(&RUN_TIME_BOUNDS_MS, &counts, number_of(field(topic, "run_time_sum")), 1e3);
        (!counts.is_empty()).then(|| (bytes_of(field(topic, "topic")), times))
    });
    Family::histogram("topic_run_seconds", "The time from a delivery to its ACK, NACK or QWAIT")
        .by("topic", samples)
}

fn of_groups(topics: &[Reply]) -> [Family; 4] {
    let mut messages = Family::gauge("group_messages", "Messages that the group has not settled, by state");
    let mut age = Family::gauge("group_oldest_ready_seconds", "How long the oldest ready message has waited");
    let mut consumers =
        Family::gauge("group_consumers", "Connections that serve, subscribe, wait or hold a lease");
    let mut acknowledged = Family::counter("group_acknowledged", "Acknowledged messages");
    let groups = topics
        .iter()
        .flat_map(|topic| rows_of(field(topic, "groups")).iter().map(move |group| (topic, group)));
    for (topic, group) in groups.take(ROWS_MAX) {
        let labels = [("topic", bytes_of(field(topic, "topic"))), ("group", bytes_of(field(group, "group")))];
        let number = |name| number_of(field(group, name));
        for (state, name) in [("ready", "ready"), ("delayed", "delayed"), ("leased", "unacknowledged")] {
            messages.add(&[labels[0], labels[1], ("state", state.as_bytes())], number(name));
        }
        // No alert may take a group that waits on purpose for a stalled one.
        age.add(&labels, Value::from_ms(if is_held(group) { 0 } else { number("age") }));
        consumers.add(&labels, consumers_of(group));
        acknowledged.add(&labels, number("acknowledged"));
    }
    [messages, age, consumers, acknowledged]
}
