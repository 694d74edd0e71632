//! Recognizes the schedules of the client libraries among the topics.
//!
//! A schedule has the topic `BASE:ticks:NAME` and the key `BASE:schedule:NAME`. BASE is the topic
//! of its jobs, followed by `{TOPIC}` if that has no tag. Keys cannot be listed cheaply, so the
//! search starts at the topics.
//!
//! Invariant: of a value, only the fields of a schedule leave the node.

use bytes::Bytes;
use quorate_inspection::problems::{LATE_MS, LateSchedule};
use quorate_protocol::reply::Reply;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::names::printable;
use super::query::{Query, bytes_of, consumers_of, field, number_of, rows_of};
use crate::os::clock;

const TICKS: &[u8] = b":ticks:";
const VALUE_BYTES_MAX: usize = 4096;
/// A topic of ticks has the next one, and perhaps that of an earlier rule. They expire when they
/// have been ready for 20 s.
const TICKS_MAX: u64 = 2;
const TICK_AGE_MAX_MS: u64 = 25_000;

#[derive(Deserialize)]
struct Stored {
    rule: Rule,
    next: i64,
}

#[derive(Deserialize, Serialize)]
struct Rule {
    every: Option<u64>,
    cron: Option<String>,
    timezone: Option<String>,
}

/// Describes up to `max` schedules, and removes their topics from the rows of QSTATS. Also
/// returns the late ones.
pub(super) async fn take(
    query: &Query<'_>,
    topics: &mut Vec<Reply>,
    max: usize,
) -> (Vec<Value>, Vec<LateSchedule>) {
    let keys = topics.iter().filter_map(base_and_name).take(max);
    let keys: Vec<Vec<u8>> = keys.map(|(base, name)| [base, b":schedule:", name].concat()).collect();
    if keys.is_empty() {
        return (Vec::new(), Vec::new());
    }
    let words: Vec<&[u8]> = [&b"MGET"[..]].into_iter().chain(keys.iter().map(Vec::as_slice)).collect();
    let reply = query.ask(&words).await;
    let (mut values, mut schedules) = ((0..keys.len()).map(|at| rows_of(&reply).get(at)), Vec::new());
    topics.retain(|row| {
        let schedule = base_and_name(row).and_then(|names| describe(row, names, values.next()?));
        schedule.map(|schedule| schedules.push(schedule)).is_none()
    });
    let (described, late): (Vec<_>, Vec<_>) = schedules.into_iter().unzip();
    (described, late.into_iter().flatten().collect())
}

/// `value` is `None` if the viewer cannot read the key. Then the topic must look like one of ticks.
fn describe(
    row: &Reply,
    (base, name): (&[u8], &[u8]),
    value: Option<&Reply>,
) -> Option<(Value, Option<LateSchedule>)> {
    let number = |name| number_of(field(row, name));
    let stored: Option<Stored> = match value.map(bytes_of) {
        Some(value) if value.len() <= VALUE_BYTES_MAX => Some(serde_json::from_slice(value).ok()?),
        None if (1..=TICKS_MAX).contains(&number("messages")) && number("age") <= TICK_AGE_MAX_MS => None,
        _ => return None,
    };
    let (seconds, micros) = clock::wall();
    let now_ms = i64::try_from(seconds * 1000 + micros / 1000).unwrap_or(0);
    let half = &base[..base.len().saturating_sub(2) / 2];
    let has_added_tag = base == [half, b"{", half, b"}"].concat();
    let topic = if has_added_tag { half } else { base };
    let due_in_ms = stored.as_ref().map(|stored| stored.next.saturating_sub(now_ms));
    let is_late = due_in_ms.is_some_and(|ms| ms < 0 && ms.unsigned_abs() >= LATE_MS);
    let late = is_late
        .then(|| LateSchedule { name: Bytes::copy_from_slice(name), topic: Bytes::copy_from_slice(topic) });
    let described = json!({
        "topic": printable(topic),
        "name": printable(name),
        "workers": rows_of(field(row, "groups")).iter().map(consumers_of).sum::<u64>(),
        "due_in": due_in_ms,
        "rule": stored.map(|stored| stored.rule),
    });
    Some((described, late))
}

fn base_and_name(row: &Reply) -> Option<(&[u8], &[u8])> {
    let topic = bytes_of(field(row, "topic"));
    let tag_end = topic.iter().position(|&byte| byte == b'}')?;
    let at = tag_end + topic[tag_end..].windows(TICKS.len()).position(|part| part == TICKS)?;
    (number_of(field(row, "is_dlq")) == 0).then(|| (&topic[..at], &topic[at + TICKS.len()..]))
}
