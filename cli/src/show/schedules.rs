//! Recognizes the schedules of the client libraries among the topics.
//!
//! A schedule has the topic `BASE:ticks:NAME` and the key `BASE:schedule:NAME`. BASE is the topic
//! of its jobs if that has a tag, and otherwise `TOPIC{TOPIC}`.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Code};
use quorate_protocol::op::DEAD_LETTERS;
use serde_json::{Value, json};

use crate::cells;
use crate::fields::unix_ms;
use crate::output::json;

const TICKS: &[u8] = b":ticks:";

pub(super) struct Schedule {
    pub(super) topic: Bytes,
    pub(super) name: Bytes,
    /// Null if the user may not read the key.
    rule: Value,
    due_in_ms: Option<u64>,
    pub(super) overdue_ms: u64,
}

pub(super) struct Finder<'a> {
    client: &'a Client,
    /// False after the first refusal, because each one is an entry of ACL LOG.
    may_read: bool,
}

impl<'a> Finder<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self { client, may_read: true }
    }

    /// Returns the schedule whose ticks are in this topic.
    pub(super) async fn find(&mut self, ticks: &[u8]) -> Option<Schedule> {
        let [base, topic, name] = split(ticks)?;
        let key = [base, b":schedule:", name].concat();
        let [topic, name] = [topic, name].map(Bytes::copy_from_slice);
        let mut schedule = Schedule { topic, name, rule: Value::Null, due_in_ms: None, overdue_ms: 0 };
        if self.may_read {
            match self.client.get(key).await {
                Err(error) if error.code() == Some(Code::NoPerm) => self.may_read = false,
                value => {
                    let stored: Value = serde_json::from_slice(&value.ok()??).ok()?;
                    let next = stored["next"].as_u64()?;
                    schedule.rule = stored.get("rule")?.clone();
                    let now_ms = self.unix_ms().await;
                    schedule.due_in_ms = now_ms.map(|now| next.saturating_sub(now));
                    schedule.overdue_ms = now_ms.map_or(0, |now| now.saturating_sub(next));
                }
            }
        }
        Some(schedule)
    }

    async fn unix_ms(&self) -> Option<u64> {
        unix_ms(&self.client.call(["TIME"]).await.ok()?)
    }
}

/// Returns BASE, TOPIC and NAME.
fn split(ticks: &[u8]) -> Option<[&[u8]; 3]> {
    let find =
        |from: usize, text: &[u8]| Some(from + ticks[from..].windows(text.len()).position(|at| at == text)?);
    let open = find(0, b"{")?;
    let close = find(open, b"}").filter(|close| *close > open + 1)?;
    let end = find(close, TICKS)?;
    let (base, before, tag) = (&ticks[..end], &ticks[..open], &ticks[open + 1..close]);
    let has_added_tag = end == close + 1 && before.strip_suffix(DEAD_LETTERS).unwrap_or(before) == tag;
    Some([base, if has_added_tag { before } else { base }, &ticks[end + TICKS.len()..]])
}

impl Schedule {
    pub(super) fn json(&self) -> Value {
        let [topic, name] = [&self.topic, &self.name].map(|name| json(&Reply::Bulk(name.clone())));
        json!({ "topic": topic, "name": name, "rule": self.rule, "due_in": self.due_in_ms })
    }

    /// Returns the cells `schedule`, `topic`, `rule` and `due in`.
    pub(super) fn cells(&self) -> [String; 4] {
        let rule =
            match (self.rule["every"].as_u64(), self.rule["cron"].as_str(), self.rule["timezone"].as_str()) {
                (every @ Some(_), ..) => format!("every {}", cells::duration(every)),
                (_, Some(cron), Some(zone)) => cells::start(format!("{cron} {zone}").as_bytes(), 80),
                _ => "-".to_owned(),
            };
        [cells::name(&self.name), cells::name(&self.topic), rule, cells::duration(self.due_in_ms)]
    }
}
