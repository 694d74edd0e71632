//! Runs one schedule in one worker, by the rules of docs/coding/writing-a-library.md.
//!
//! A *tick* is a message that becomes ready at the schedule's next time. Each transaction watches
//! the schedule's key, so a repetition or a second tick does nothing. Only workers with the stored
//! rule wait for ticks, so the consumers of the ticks show whether that rule still has workers.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::command::ExecArgs;
use quorate_protocol::reply::Reply;
use tokio::time::sleep;
use tracing::warn;

use super::format::{SCHEDULED_HEADER, beside, check_beside};
use super::options::Submit;
use super::schedules::{Rule, Schedule, Stored, own_time_ms};
use crate::client::Client;
use crate::decode::{Fields, list, number, text, unexpected};
use crate::error::Error;
use crate::jobs::pair;
use crate::keys::Set;
use crate::message::Message;
use crate::queues::{Fetch, Publish};
use crate::topic_setup::{TopicSetup, is_full};
use crate::transaction::Transaction;
use crate::transport::{Request, RetryPolicy, is_temporary};

const CLOCKS_DIFFER_MS: u64 = 5000;
const MISSING_AFTER_MS: u64 = 2000;
const WAIT_MAX_MS: u64 = 120_000;
const LAST_LOOK_MS: u64 = 1000;
const TICK_LEASE: Duration = Duration::from_secs(5);
const TICK_TTL: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(1);
/// A worker that commits or connects again is no consumer for a moment.
const IDLE_CHECKS_MAX: u32 = 3;

pub(super) struct Ticker {
    pub(super) client: Client,
    setup: Arc<TopicSetup>,
    name: String,
    key: Bytes,
    ticks: Bytes,
    rule: Rule,
    body: Bytes,
    options: Submit,
    /// The version of the key at the beginning of this step.
    version: u64,
    is_installed: bool,
    tick: Option<Message>,
    /// While another rule is stored: later times of the own rule have had no job.
    covered_until_ms: Option<u64>,
    idle_checks: u32,
}

impl Ticker {
    pub(super) fn new(
        client: Client,
        setup: Arc<TopicSetup>,
        schedule: &Schedule,
        body: Bytes,
    ) -> Result<Self, Error> {
        let name = &schedule.name;
        let topic = &setup.task.topic;
        // This is the longest name that the schedule needs.
        check_beside(topic, "ticks", format_args!("{name}.dlq"))?;
        let mut options = Submit::default();
        if !schedule.allows_overlap {
            options = options.unique(format!("schedule:{name}"));
        }
        Ok(Self {
            name: name.clone(),
            key: beside(topic, "schedule", name),
            ticks: beside(topic, "ticks", name),
            rule: schedule.rule()?,
            body,
            options,
            version: 0,
            is_installed: false,
            tick: None,
            covered_until_ms: None,
            idle_checks: 0,
            client,
            setup,
        })
    }

    /// Returns only if the schedule cannot begin, or the client is closed.
    pub(super) async fn run(mut self) -> Error {
        loop {
            let Err(error) = self.step().await else { continue };
            // A schedule that has begun must not end its worker, whose other jobs may be fine.
            // Nor must a full node, which only workers can drain.
            let goes_on = self.is_installed || is_temporary(&error) || is_full(&error);
            if error == Error::Closed || !goes_on {
                return error;
            }
            self.give_back_tick();
            self.idle_checks = 0;
            let topic = self.setup.task.topic.escape_ascii();
            warn!(cause = ?error.to_string(), "the schedule {:?} of \"{topic}\" is delayed", self.name);
            sleep(PAUSE).await;
        }
    }

    async fn step(&mut self) -> Result<(), Error> {
        let (stored, version) = Stored::read(&self.client, &self.key).await?.unzip();
        self.version = version.unwrap_or(0);
        let now_ms = self.node_time_ms().await?;
        let Some(stored) = stored else { return self.advance(&self.rule, now_ms).await };
        if stored.rule != self.rule && !self.is_installed {
            return self.install(stored.next_ms, now_ms, now_ms).await;
        }
        let latest_ms = now_ms.max(own_time_ms());
        if stored.next_ms > stored.rule.latest_next_ms(latest_ms + CLOCKS_DIFFER_MS)? {
            // A fast clock has set this time. Two clocks must agree, or jobs could repeat.
            return self.advance(&stored.rule, latest_ms).await;
        }
        if stored.rule != self.rule {
            self.give_back_tick();
            return self.stand_by(&stored, now_ms).await;
        }
        self.covered_until_ms = None;
        let Some(tick) = &self.tick else { return self.wait_for_tick(stored.next_ms, now_ms).await };
        if tick.body != stored.next_ms.to_string() {
            self.client.send("ACK", tick.args(), RetryPolicy::Repeatable).await?;
            self.tick = None;
            return Ok(());
        }
        self.setup.ensure(self.client.transport()).await?;
        let transaction = self.client.transaction().ack(tick).command(self.job_command(stored.next_ms));
        if self.store(transaction, &self.rule, self.rule.next_after_run_ms(stored.next_ms, now_ms)?).await? {
            self.tick = None;
        }
        Ok(())
    }

    fn job_command(&self, due_ms: u64) -> Vec<Bytes> {
        let mut options = self.options.clone();
        options.publish = options.publish.header(SCHEDULED_HEADER, due_ms.to_string());
        [vec!["PUB".into()], options.args(&self.setup.task, self.body.clone())].concat()
    }

    /// Watches another rule, and replaces it when its workers have left.
    async fn stand_by(&mut self, stored: &Stored, now_ms: u64) -> Result<(), Error> {
        let covered_until_ms = match self.covered_until_ms {
            Some(time_ms) if stored.rule.next_ms(time_ms)? >= stored.next_ms => time_ms,
            // That rule is new, or has given a job since the last look.
            _ => {
                self.idle_checks = 0;
                now_ms
            }
        };
        self.covered_until_ms = Some(covered_until_ms);
        self.idle_checks = if self.has_consumers().await? { 0 } else { self.idle_checks + 1 };
        if self.idle_checks >= IDLE_CHECKS_MAX {
            return self.install(stored.next_ms, now_ms, covered_until_ms).await;
        }
        sleep(PAUSE).await;
        Ok(())
    }

    async fn has_consumers(&self) -> Result<bool, Error> {
        let info = self.client.send("QINFO", vec![self.ticks.clone()], RetryPolicy::Read).await?;
        let groups = Fields::of(info).unwrap_or_default().take("groups");
        for mut group in list(groups, Fields::of).unwrap_or_default() {
            if number(group.take("waiting"))? + number(group.take("unacknowledged"))? > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn wait_for_tick(&mut self, due_ms: u64, now_ms: u64) -> Result<(), Error> {
        if !self.is_installed || now_ms.saturating_sub(due_ms) >= MISSING_AFTER_MS {
            self.commit_with_tick(self.client.transaction(), due_ms).await?;
        }
        self.is_installed = true;
        let left_ms = due_ms.saturating_sub(now_ms);
        // The last look finds a new rule before the own time has passed, so that this is not lost.
        let block_ms =
            if left_ms > 2 * LAST_LOOK_MS { left_ms - LAST_LOOK_MS } else { left_ms + MISSING_AFTER_MS };
        let options =
            Fetch::default().block(Duration::from_millis(block_ms.min(WAIT_MAX_MS))).lease(TICK_LEASE);
        self.tick = self.client.fetch(self.ticks.clone(), options).await?.pop();
        Ok(())
    }

    /// Stores the own rule. A job that the stored rule owes stays due.
    async fn install(&self, due_ms: u64, now_ms: u64, after_ms: u64) -> Result<(), Error> {
        let next_ms = if (1..=now_ms).contains(&due_ms) { due_ms } else { self.rule.next_ms(after_ms)? };
        self.store(self.client.transaction(), &self.rule, next_ms).await.map(drop)
    }

    async fn advance(&self, rule: &Rule, after_ms: u64) -> Result<(), Error> {
        self.store(self.client.transaction(), rule, rule.next_ms(after_ms)?).await.map(drop)
    }

    async fn store(&self, transaction: Transaction, rule: &Rule, next_ms: u64) -> Result<bool, Error> {
        let value =
            serde_json::to_vec(&Stored { rule: rule.clone(), next_ms }).expect("JSON can hold a rule");
        self.commit_with_tick(transaction.set(self.key.clone(), value, Set::default()), next_ms).await
    }

    /// Returns false if the key has changed. That makes a repetition safe without a session.
    async fn commit_with_tick(&self, transaction: Transaction, due_ms: u64) -> Result<bool, Error> {
        let due = UNIX_EPOCH + Duration::from_millis(due_ms);
        let options = Publish::default().at(due).unique(due_ms.to_string()).ttl(TICK_TTL);
        let transaction =
            transaction.publish(self.ticks.clone(), due_ms.to_string(), options).command(["STRICT"]);
        let commands = transaction.commands.iter().map(Vec::as_slice).collect();
        let args = ExecArgs { watched: vec![(self.key.clone(), self.version)], commands }.encode();
        let reply =
            self.client.send_in_database_0(Request::new("EXEC", args, RetryPolicy::Repeatable)).await?;
        Ok(reply != Reply::Nil)
    }

    /// The clock of this machine may be wrong.
    async fn node_time_ms(&self) -> Result<u64, Error> {
        let parse = |part: Reply| text(part.clone())?.parse::<u64>().map_err(|_| unexpected(part));
        let [seconds, micros] = pair(self.client.send("TIME", Vec::new(), RetryPolicy::Read).await?)?;
        Ok(parse(seconds)? * 1000 + parse(micros)? / 1000)
    }

    /// Otherwise the other workers would wait for the end of the tick's lease.
    fn give_back_tick(&mut self) {
        if let Some(tick) = self.tick.take() {
            let client = self.client.clone();
            self.client.transport().clean_up(async move { _ = client.release(&tick, Duration::ZERO).await });
        }
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.give_back_tick();
    }
}
