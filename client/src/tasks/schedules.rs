//! Schedules: their options, their stored form, and the calls that list and remove them.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::TaskClient;
use super::cron;
use super::error::TaskError;
use super::format::beside;
use crate::arguments::millis;
use crate::client::Client;
use crate::clock::wall_time;
use crate::decode::{boolean, bytes, list};
use crate::error::Error;
use crate::jobs::pair;
use crate::keys::versioned;
use crate::transport::{Request, RetryPolicy};

const UTC: &str = "UTC";
/// How far the time-zone data of two workers can disagree.
const ZONES_DIFFER_MS: u64 = 3 * 3_600_000;
/// The last day of the year 9999.
const LATEST_MS: u64 = 253_402_214_400_000;

/// The times at which [`App::schedule`](super::App::schedule) submits a job.
#[derive(Debug, Clone)]
#[must_use]
pub struct Schedule {
    pub(super) name: String,
    pub(super) allows_overlap: bool,
    times: Times,
    time_zone: String,
}

#[derive(Debug, Clone)]
enum Times {
    Every(Duration),
    Cron(String),
}

impl Schedule {
    /// Runs at the multiples of `period` since 1970.
    pub fn every(name: impl Into<String>, period: Duration) -> Self {
        Self::new(name.into(), Times::Every(period))
    }

    /// Runs by a cron expression, which has five fields, or is a word such as `@daily`.
    pub fn cron(name: impl Into<String>, expression: impl Into<String>) -> Self {
        Self::new(name.into(), Times::Cron(expression.into()))
    }

    fn new(name: String, times: Times) -> Self {
        Self { name, allows_overlap: true, times, time_zone: UTC.into() }
    }

    /// Sets the time zone of a cron expression, such as `Europe/Berlin`. Default: UTC.
    ///
    /// A fixed time that daylight saving time skips runs at the end of the gap, and one that it
    /// repeats runs once. If the system lacks the zone, the library uses its own copy.
    pub fn time_zone(self, name: impl Into<String>) -> Self {
        Self { time_zone: name.into(), ..self }
    }

    /// Lets one job of this schedule run at a time, and at most one wait.
    pub fn without_overlap(self) -> Self {
        Self { allows_overlap: false, ..self }
    }

    pub(super) fn rule(&self) -> Result<Rule, Error> {
        let usage = |problem: &str| Error::Usage(format!("the schedule {:?} {problem}", self.name));
        match &self.times {
            _ if self.name.is_empty() => Err(usage("needs a name")),
            Times::Every(_) if self.time_zone != UTC => Err(usage(
                "has a period, which has no time zone; for a local time of day, use Schedule::cron",
            )),
            Times::Every(period) if !(1..=LATEST_MS.into()).contains(&period.as_millis()) => {
                Err(usage("needs a period of at least 1 ms that ends before the year 10000"))
            }
            Times::Every(period) => {
                Ok(Rule { every: NonZeroU64::new(millis(*period)), cron: None, timezone: None })
            }
            Times::Cron(expression) => {
                let cron = cron::portable(expression).map_err(Error::Usage)?;
                let rule = Rule { every: None, cron: Some(cron), timezone: Some(self.time_zone.clone()) };
                rule.next_ms(own_time_ms())?;
                Ok(rule)
            }
        }
    }
}

/// A [`Schedule`] as the cluster stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// Its name, which is unique in its task.
    pub name: String,
    /// The period of [`Schedule::every`].
    pub every: Option<Duration>,
    /// The expression of [`Schedule::cron`], in the form that all libraries read.
    pub cron: Option<String>,
    /// The time zone of `cron`, and otherwise `UTC`.
    pub time_zone: String,
    /// When the next job is due. This can be in the past if no worker has the schedule.
    pub next: SystemTime,
}

impl<B, R, M> TaskClient<B, R, M> {
    /// Lists the schedules of the task by name. This scans all keys.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::{TaskClient, TaskError};
    /// # async fn example(reports: TaskClient<String>) -> Result<(), TaskError> {
    /// for schedule in reports.schedules().await? {
    ///     if schedule.name.starts_with("old ") {
    ///         reports.remove_schedule(&schedule.name).await?;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If a request fails, or the key of a schedule has a value of another kind.
    pub async fn schedules(&self) -> Result<Vec<ScheduleInfo>, TaskError> {
        let prefix = beside(&self.setup.task.topic, "schedule", "");
        let mut schedules = Vec::new();
        for key in keys_with_prefix(&self.client, &prefix).await? {
            let Some((Stored { rule, next_ms }, _)) = Stored::read(&self.client, &key).await? else {
                continue;
            };
            schedules.push(ScheduleInfo {
                name: String::from_utf8_lossy(&key[prefix.len()..]).into_owned(),
                every: rule.every.map(|ms| Duration::from_millis(ms.get())),
                cron: rule.cron,
                time_zone: rule.timezone.unwrap_or_else(|| UTC.into()),
                next: UNIX_EPOCH + Duration::from_millis(next_ms.min(LATEST_MS)),
            });
        }
        Ok(schedules)
    }

    /// Removes a schedule, and returns whether it existed. A running worker that has the schedule
    /// creates it again.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn remove_schedule(&self, name: &str) -> Result<bool, TaskError> {
        let topic = &self.setup.task.topic;
        self.client.purge(beside(topic, "ticks", name)).await?;
        let args = vec![beside(topic, "schedule", name)];
        Ok(boolean(self.client.send_in_database_0(Request::new("DEL", args, RetryPolicy::InSession)).await?)?)
    }
}

async fn keys_with_prefix(client: &Client, prefix: &[u8]) -> Result<BTreeSet<Bytes>, Error> {
    let mut pattern = Vec::new();
    for &byte in prefix {
        pattern.extend(br"[]\*?".contains(&byte).then_some(b'\\'));
        pattern.push(byte);
    }
    pattern.push(b'*');
    let mut keys = BTreeSet::new();
    let mut cursor = Bytes::from("0");
    loop {
        let args = vec![cursor, "MATCH".into(), pattern.clone().into(), "COUNT".into(), "1000".into()];
        let [next, page] =
            pair(client.send_in_database_0(Request::new("SCAN", args, RetryPolicy::Read)).await?)?;
        keys.extend(list(page, bytes)?);
        cursor = bytes(next)?;
        if cursor == "0" {
            return Ok(keys);
        }
    }
}

pub(super) fn own_time_ms() -> u64 {
    millis(wall_time().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// All fields are optional, because a newer library may store another kind of rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rule {
    #[serde(skip_serializing_if = "Option::is_none")]
    every: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cron: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timezone: Option<String>,
}

impl Rule {
    /// Returns the first time of the rule that is later than `after_ms`.
    pub(super) fn next_ms(&self, after_ms: u64) -> Result<u64, Error> {
        match (self.every, &self.cron) {
            (Some(period_ms), _) => Ok((after_ms / period_ms + 1) * period_ms.get()),
            (None, Some(expression)) => {
                cron::next_ms(expression, self.timezone.as_deref().unwrap_or(UTC), after_ms)
                    .map_err(Error::Usage)
            }
            (None, None) => {
                Err(Error::Usage("another worker has set a rule that needs a newer client".into()))
            }
        }
    }

    /// Returns the time that follows the run at `due_ms`. A worker with other time-zone data may
    /// have planned that run, and then the nearest own time is the same run.
    pub(super) fn next_after_run_ms(&self, due_ms: u64, now_ms: u64) -> Result<u64, Error> {
        let next_ms = self.next_ms(now_ms.max(due_ms))?;
        let gap_ms = next_ms - due_ms;
        let may_be_same_run = self.has_time_zone() && gap_ms <= ZONES_DIFFER_MS;
        if may_be_same_run && self.next_ms(due_ms.saturating_sub(gap_ms + 1))? == next_ms {
            return self.next_ms(next_ms);
        }
        Ok(next_ms)
    }

    /// Returns the latest time that any worker can have planned by `now_ms`.
    pub(super) fn latest_next_ms(&self, now_ms: u64) -> Result<u64, Error> {
        let next_ms = self.next_ms(now_ms)?;
        if self.has_time_zone() { self.next_ms(next_ms) } else { Ok(next_ms) }
    }

    fn has_time_zone(&self) -> bool {
        self.timezone.as_ref().is_some_and(|zone| zone != UTC)
    }
}

/// The value of a schedule's key.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) rule: Rule,
    #[serde(rename = "next")]
    pub(super) next_ms: u64,
}

impl Stored {
    /// Also returns the version of the key.
    pub(super) async fn read(client: &Client, key: &Bytes) -> Result<Option<(Self, u64)>, Error> {
        let reply =
            client.send_in_database_0(Request::new("GETV", vec![key.clone()], RetryPolicy::Read)).await?;
        let (Some(value), version, _) = versioned(reply)? else { return Ok(None) };
        let stored = serde_json::from_slice(&value).map_err(|_| {
            Error::Usage(format!(
                "the key \"{}\" holds something other than a schedule; delete it with DEL",
                key.escape_ascii()
            ))
        })?;
        Ok(Some((stored, version)))
    }
}
