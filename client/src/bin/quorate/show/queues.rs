//! `quorate show queues`: the topics with the most messages.
//!
//! The cluster has only counters, so the rates come from two samples.

use std::cmp::Reverse;
use std::ops::ControlFlow;
use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error};
use quorate_protocol::limits::TOPICS_COUNT_MAX;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use super::{cells, requests};
use crate::arguments::Selection;
use crate::fields::{bytes_in, field, items, number_in};
use crate::output::{Screen, heading, json};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const COUNTERS: [&str; 4] = ["published", "acknowledged", "redelivered", "dead_letters"];
/// The fields of QSTATS, which the JSON has also if their values are unknown.
const OPTIONAL_FIELDS: [&str; 3] = ["age", "dead", "is_dlq"];

struct Topic {
    /// A row of QSTATS, or the reply to QINFO.
    row: Reply,
    /// The messages in the topic for dead letters.
    dead: Option<u64>,
    /// How much each of `COUNTERS` rises in a second.
    rates: [Option<f64>; 4],
}

/// Returns true if there are further topics.
pub(super) async fn show(client: &Client, screen: &Screen, selection: &Selection) -> Result<bool, Error> {
    let count = usize::from(selection.count);
    let mut topics = match sample(client, selection, count + 1).await {
        // The nodes are older, the cluster is at feature level 1, or the user lacks this command.
        Err(Error::Refused(failure)) if matches!(failure.code, Code::Err | Code::NoPerm) => {
            let topics = describe(client, selection, count + 1).await?;
            if !screen.is_json() {
                screen.note("the rates are unknown; they need feature level 2, and the right to QSTATS");
            }
            topics
        }
        topics => topics?,
    };
    let has_more = topics.len() > count;
    topics.truncate(count);
    if screen.is_json() {
        screen.value(
            &json!({ "topics": topics.iter().map(Topic::json).collect::<Vec<_>>(), "more": has_more }),
        );
    } else {
        let names = ["topic", "messages", "ready", "delayed", "leased", "consumers", "age"];
        let mut rows = vec![heading(&[&names[..], &["in/s", "out/s", "retry/s", "dead"]].concat())];
        rows.extend(topics.iter().flat_map(Topic::rows));
        screen.table(&rows);
    }
    Ok(has_more)
}

/// Adds `more` to `rows`, and keeps the `count` topics with the most messages.
fn keep_deepest(rows: &mut Vec<Reply>, more: Vec<Reply>, count: usize) {
    rows.extend(more);
    rows.sort_by_cached_key(|row| (Reverse(number_in(row, "messages")), bytes_in(row, "topic").to_vec()));
    rows.truncate(count);
}

/// Requests `requested` rows from each shard, or else all pages of the list. Returns the `count`
/// topics with the most messages.
async fn deepest(
    client: &Client,
    command: &'static str,
    selection: &Selection,
    requested: usize,
    count: usize,
) -> Result<Vec<Reply>, Error> {
    let add = |rows: &mut Vec<Reply>, page| {
        keep_deepest(rows, page, count);
        ControlFlow::Continue(())
    };
    let mut rows = Vec::new();
    keep_deepest(&mut rows, requests::list(client, command, selection, requested, add).await?, count);
    Ok(rows)
}

async fn sample(client: &Client, selection: &Selection, count: usize) -> Result<Vec<Topic>, Error> {
    let now = || Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    // The first sample keeps more topics, because their order may change until the second one.
    let (before, start) =
        (deepest(client, "QSTATS", selection, count, TOPICS_COUNT_MAX as usize).await?, now());
    tokio::time::sleep(SAMPLE_INTERVAL).await;
    let after = deepest(client, "QSTATS", selection, count, count).await?;
    let seconds = now().saturating_sub(start).max(SAMPLE_INTERVAL).as_secs_f64();
    let topic = |row: Reply| {
        let before = before.iter().find(|old| bytes_in(old, "topic") == bytes_in(&row, "topic"));
        let rates = COUNTERS.map(|counter| {
            // A counter may begin again at 0.
            let rise = number_in(&row, counter)?.checked_sub(number_in(before?, counter)?)?;
            Some((10.0 * rise as f64 / seconds).round() / 10.0)
        });
        Topic { dead: number_in(&row, "dead"), rates, row }
    };
    Ok(after.into_iter().map(topic).collect())
}

async fn describe(client: &Client, selection: &Selection, count: usize) -> Result<Vec<Topic>, Error> {
    let names = deepest(client, "QLIST", selection, TOPICS_COUNT_MAX as usize, count).await?;
    let rows = requests::describe(client, "QINFO", names.iter().map(|row| bytes_in(row, "topic"))).await;
    let mut rows = rows.into_iter().collect::<Result<Vec<_>, _>>()?;
    rows.retain(|row| *row != Reply::Nil);
    let dlqs = rows.iter().map(|row| bytes_in(row, "dlq")).filter(|dlq| !dlq.is_empty());
    let mut dlqs = requests::describe(client, "QINFO", dlqs).await.into_iter();
    let topic = |row: Reply| {
        let dlq = if bytes_in(&row, "dlq").is_empty() { Some(Ok(Reply::Nil)) } else { dlqs.next() };
        // The user may lack the right to the other topic.
        let dead = dlq.and_then(Result::ok).map(|dlq| number_in(&dlq, "messages").unwrap_or(0));
        Topic { row, dead, rates: [None; 4] }
    };
    Ok(rows.into_iter().map(topic).collect())
}

impl Topic {
    fn json(&self) -> Value {
        let value = |name| field(&self.row, name).map_or(Value::Null, json);
        let names = ["topic", "messages", "groups"].into_iter().chain(OPTIONAL_FIELDS).chain(COUNTERS);
        let mut topic: Value = names.map(|name| (name, value(name))).collect();
        topic["dead"] = json!(self.dead);
        for (counter, rate) in COUNTERS.iter().zip(self.rates) {
            topic[format!("{counter}_per_second")] = json!(rate);
        }
        topic
    }

    /// Returns the row of the topic, and one for each group unless there is only the default one.
    fn rows(&self) -> Vec<Vec<String>> {
        let groups = items(field(&self.row, "groups"));
        let [published, acknowledged, redelivered, _] =
            self.rates.map(|rate| rate.map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}")));
        let start =
            [cells::name(bytes_in(&self.row, "topic")), cells::number(number_in(&self.row, "messages"))];
        let end = [published, acknowledged, redelivered, cells::number(self.dead)];
        let mut rows = vec![[&start[..], &work(&self.row, groups), &end].concat()];
        if groups.iter().any(|group| bytes_in(group, "group") != b"default") {
            rows.extend(groups.iter().map(|group| {
                let start = [format!("  group {}", cells::name(bytes_in(group, "group"))), String::new()];
                [&start[..], &work(group, std::slice::from_ref(group))].concat()
            }));
        }
        rows
    }
}

/// Returns the cells from `ready` to `age` for a topic or a group.
fn work(row: &Reply, groups: &[Reply]) -> [String; 5] {
    let sum = |name| groups.iter().filter_map(|group| number_in(group, name)).sum::<u64>();
    let counts = [sum("ready"), sum("delayed"), sum("unacknowledged"), sum("subscriptions") + sum("waiting")];
    let [ready, delayed, leased, consumers] = counts.map(|count| count.to_string());
    [ready, delayed, leased, consumers, cells::duration(number_in(row, "age").filter(|_| sum("ready") > 0))]
}
