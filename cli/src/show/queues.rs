//! `quorate show queues`: the topics with the most messages.
//!
//! The cluster has only counters, so the rates come from two samples.

use std::cmp::Reverse;
use std::ops::ControlFlow;
use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error};
use quorate_protocol::limits::TOPICS_COUNT_MAX;
use quorate_protocol::op::DEAD_LETTERS;
use quorate_protocol::rights::offered_patterns;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use super::requests::{self, Selection};
use super::schedules::{Finder, Schedule};
use crate::cells;
use crate::fields::{bytes_in, field, items, number_in};
use crate::hints::Hints;
use crate::output::{Screen, heading, json};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const COUNTERS: [&str; 6] =
    ["published", "acknowledged", "redelivered", "dead_letters", "failures", "crashes"];
/// The fields of QSTATS, which the JSON has also if their values are unknown.
const OPTIONAL_FIELDS: [&str; 5] = ["age", "dead", "is_dlq", "run_times", "run_time_sum"];
/// At most this many topics get a hint of each kind.
const HINTS_MAX: usize = 3;

struct Topic {
    /// A row of QSTATS, or the reply to QINFO.
    row: Reply,
    /// The messages in the topic for dead letters.
    dead: Option<u64>,
    /// How much each of `COUNTERS` rises in a second.
    rates: [Option<f64>; COUNTERS.len()],
    /// The schedule whose ticks the topic holds.
    schedule: Option<Schedule>,
}

/// Returns true if there are further topics.
pub(super) async fn show(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    selection: &Selection,
) -> Result<bool, Error> {
    let count = selection.count;
    let mut topics = match sample(client, selection, count + 1).await {
        // The user lacks this command.
        Err(Error::Refused(failure))
            if failure.code == Code::NoPerm && offered_patterns(&failure).is_none() =>
        {
            let topics = describe(client, selection, count + 1).await?;
            if !screen.is_json() {
                screen.note("the rates are unknown; they need permission for QSTATS");
            }
            topics
        }
        topics => topics?,
    };
    let has_more = topics.len() > count || selection.is_partial();
    topics.truncate(count);
    let mut schedules = Finder::new(client);
    // A backlog must stay visible, whatever its name is.
    for topic in
        topics.iter_mut().filter(|topic| sum(topic.groups(), "ready") <= 1 && !topic.has_dead_letters())
    {
        topic.schedule = schedules.find(topic.name()).await;
    }
    if screen.is_json() {
        screen.value(
            &json!({ "topics": topics.iter().map(Topic::json).collect::<Vec<_>>(), "more": has_more }),
        );
    } else {
        print_tables(screen, &topics);
        suggest(hints, &topics);
    }
    Ok(has_more)
}

fn print_tables(screen: &Screen, topics: &[Topic]) {
    let names = ["topic", "messages", "ready", "delayed", "leased", "consumers", "age"];
    let mut queues = vec![heading(&[&names[..], &["in/s", "out/s", "retry/s", "dead"]].concat())];
    let mut schedules = vec![heading(&["schedule", "topic", "rule", "due in", "workers"])];
    for topic in topics {
        if let Some(schedule) = &topic.schedule {
            let end = [sum(topic.groups(), "consumers").to_string(), pause(topic.groups())];
            schedules.push([&schedule.cells()[..], &end].concat());
        } else {
            queues.extend(topic.rows());
        }
    }
    screen.table(&queues);
    if schedules.len() > 1 {
        screen.line("");
        screen.table(&schedules);
    }
}

fn suggest(hints: &Hints<'_>, topics: &[Topic]) {
    // A node that does not know pauses cannot list jobs either.
    let topics =
        topics.iter().filter(|topic| topic.groups().iter().any(|group| field(group, "paused").is_some()));
    // A topic whose jobs have all died may exist only as its topic for dead letters.
    let failed: Vec<_> = topics.clone().filter(|topic| topic.has_dead_letters()).map(Topic::name).collect();
    let is_repeated =
        |name: &[u8]| name.strip_suffix(DEAD_LETTERS).is_some_and(|name| failed.contains(&name));
    for name in failed.iter().filter(|name| !is_repeated(name)).take(HINTS_MAX) {
        hints.suggest("to see why jobs were dead-lettered", "job list", &[name], &[("state", b"dead")]);
    }
    let mut queues = topics.clone().filter(|topic| topic.schedule.is_none());
    if let Some(topic) = queues.clone().find(|topic| sum(topic.groups(), "delayed") > 0) {
        hints.suggest("to see why jobs are delayed", "job list", &[topic.name()], &[("state", b"delayed")]);
    } else if let Some(topic) =
        queues.find(|topic| failed.is_empty() && number_in(&topic.row, "messages") > Some(0))
    {
        hints.suggest("to see jobs", "job list", &[topic.name()], &[]);
    }
    for topic in topics.clone().filter(|topic| field(&topic.row, "paused_tenants").is_some()).take(HINTS_MAX)
    {
        hints.suggest("to see the paused tenants", "queue tenants", &[topic.name()], &[]);
    }
    for topic in topics.filter(|topic| sum(topic.groups(), "paused") > 0).take(HINTS_MAX) {
        hints.suggest("to resume", "queue resume", &[topic.name()], &[]);
    }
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
        Topic { dead: number_in(&row, "dead"), rates, row, schedule: None }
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
        Topic { row, dead, rates: [None; COUNTERS.len()], schedule: None }
    };
    Ok(rows.into_iter().map(topic).collect())
}

impl Topic {
    fn name(&self) -> &[u8] {
        bytes_in(&self.row, "topic")
    }

    fn groups(&self) -> &[Reply] {
        items(field(&self.row, "groups"))
    }

    fn has_dead_letters(&self) -> bool {
        let has = |name| number_in(&self.row, name) > Some(0);
        self.dead > Some(0) || (has("is_dlq") && has("messages"))
    }

    fn json(&self) -> Value {
        let value = |name| field(&self.row, name).map_or(Value::Null, json);
        let names = ["topic", "messages", "groups"].into_iter().chain(OPTIONAL_FIELDS).chain(COUNTERS);
        let mut topic: Value = names.map(|name| (name, value(name))).collect();
        topic["dead"] = json!(self.dead);
        topic["schedule"] = self.schedule.as_ref().map_or(Value::Null, Schedule::json);
        for (counter, rate) in COUNTERS.iter().zip(self.rates) {
            topic[format!("{counter}_per_second")] = json!(rate);
        }
        topic
    }

    /// Returns the row of the topic, and one for each group unless there is only the default one.
    fn pause(&self) -> String {
        match (pause(self.groups()), number_in(&self.row, "paused_tenants")) {
            (text, Some(1)) if text.is_empty() => "1 tenant paused".to_owned(),
            (text, Some(count)) if text.is_empty() => format!("{count} tenants paused"),
            (text, _) => text,
        }
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let groups = self.groups();
        let [published, acknowledged, redelivered, ..] =
            self.rates.map(|rate| rate.map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}")));
        let start = [cells::name(self.name()), cells::number(number_in(&self.row, "messages"))];
        let end = [published, acknowledged, redelivered, cells::number(self.dead), self.pause()];
        let mut rows = vec![[&start[..], &work(&self.row, groups), &end].concat()];
        if groups.iter().any(|group| bytes_in(group, "group") != b"default") {
            rows.extend(groups.iter().map(|group| {
                let start = [format!("  group {}", cells::name(bytes_in(group, "group"))), String::new()];
                let (alone, no_rates) = (std::slice::from_ref(group), [const { String::new() }; 4]);
                [&start[..], &work(group, alone), &no_rates, &[pause(alone)]].concat()
            }));
        }
        rows
    }
}

/// Returns the cells from `ready` to `age` for a topic or a group.
fn work(row: &Reply, groups: &[Reply]) -> [String; 5] {
    let sum = |name| sum(groups, name);
    let counts = [sum("ready"), sum("delayed"), sum("unacknowledged"), sum("consumers")];
    let [ready, delayed, leased, consumers] = counts.map(|count| count.to_string());
    [ready, delayed, leased, consumers, cells::duration(number_in(row, "age").filter(|_| sum("ready") > 0))]
}

fn sum(groups: &[Reply], name: &str) -> u64 {
    groups.iter().filter_map(|group| number_in(group, name)).sum()
}

/// Returns the last cell of a row, which has no heading.
fn pause(groups: &[Reply]) -> String {
    match sum(groups, "paused") {
        0 => String::new(),
        paused if paused == groups.len() as u64 => "paused".to_owned(),
        _ => "partly paused".to_owned(),
    }
}
