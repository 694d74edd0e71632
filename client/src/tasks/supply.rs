//! Fetches a job for each free slot, and as many ahead as the rule `Prefetch` allows.
//!
//! A job that finds no slot soon goes back, so that it does not wait behind a slow job while other
//! workers are idle. A subscription cannot do this, because its window is fixed.

use std::collections::VecDeque;
use std::future::pending;
use std::pin::Pin;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::limits::WORKER_NAME_MAX;
use quorate_protocol::op::{DEFAULT_GROUP, cut_text};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::lease::Fetched;
use crate::arguments::{flag, millis, option, option_bytes};
use crate::client::Client;
use crate::clock::{now, wall_time};
use crate::decode::{Fields, list, optional};
use crate::error::Error;
use crate::topic_setup::is_full;
use crate::transport::{Delivery, Request, RetryPolicy};
use crate::worker::answer::Answer;
use crate::worker::rules::prefetch::{Limits, Prefetch, RunningJob, fetch_count};
use crate::worker::supply::Supply;

const READY_BYTES_MAX: usize = 16 << 20;
const READY_FOR_MAX: Duration = Duration::from_secs(1);
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A FETCH for jobs ahead ends soon, because later jobs may be slow or have a limit.
const AHEAD_BLOCK: Duration = Duration::from_secs(1);
/// After the runtime was blocked, late commits get this time before the next FETCH.
const LATE_COMMIT_PAUSE: Duration = Duration::from_millis(100);
const FULL_NODE_PAUSE: Duration = Duration::from_secs(1);

/// A request that stays under way if the future of `next` is dropped.
type UnderWay<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;

async fn reply_to<T>(request: &mut UnderWay<T>) -> T {
    let Some(future) = request else { return pending().await };
    let reply = future.await;
    *request = None;
    reply
}

/// Sends the FETCHes of one worker.
#[derive(Clone)]
pub(super) struct Consumer {
    client: Client,
    topic: Bytes,
    lease: Duration,
    is_detached: bool,
    /// What leases and events show of this process.
    name: Bytes,
    stop: CancellationToken,
}

impl Consumer {
    pub(super) fn new(client: Client, topic: Bytes, lease: Duration, is_detached: bool) -> Self {
        let pid = format!(":{}", std::process::id());
        let host = Bytes::from(gethostname::gethostname().to_string_lossy().into_owned());
        let name = [&cut_text(&host, WORKER_NAME_MAX - pid.len())[..], pid.as_bytes()].concat().into();
        Self { client, topic, lease, is_detached, name, stop: CancellationToken::new() }
    }

    /// Returns no jobs after an error that may pass.
    async fn fetch(
        self,
        count: usize,
        block: Duration,
        is_new_connection: bool,
    ) -> Result<Vec<Fetched>, Error> {
        let Self { client, topic, stop, .. } = &self;
        if is_new_connection {
            // After an error, the worker learns of a removal at its next renewal.
            let removals = client.send("CLIENT", vec!["REMOVALS".into(), "ON".into()], RetryPolicy::Never);
            stop.run_until_cancelled(removals).await;
        }
        if stop.is_cancelled() {
            return Ok(Vec::new());
        }
        let mut args = vec![topic.clone(), "FULL".into()];
        option(&mut args, "COUNT", Some(count));
        option(&mut args, "BLOCK", Some(millis(block)));
        option(&mut args, "LEASE", Some(millis(self.lease)));
        option_bytes(&mut args, "WORKER", Some(self.name.clone()));
        flag(&mut args, "DETACHED", self.is_detached);
        // Detached jobs stay leased if their reply is lost, so only a session gets them back.
        let policy = if self.is_detached { RetryPolicy::InSession } else { RetryPolicy::Never };
        match client
            .send_until(Request { wait: block, ..Request::new("FETCH", args, policy) }, stop.cancelled())
            .await
        {
            Ok(reply) => {
                let jobs = optional(reply, |rows| list(rows, |row| Fetched::decode(topic.clone(), row)))?;
                return Ok(jobs.unwrap_or_default());
            }
            Err(_) if stop.is_cancelled() => {}
            Err(error) if is_full(&error) => _ = stop.run_until_cancelled(sleep(FULL_NODE_PAUSE)).await,
            Err(error) => client.transport().outlast(error).await?,
        }
        Ok(Vec::new())
    }

    /// A handler that blocks the runtime lets its lease end. Its late commit counts only if no
    /// FETCH has taken the job again. So this one ends before the lease, or follows the commit.
    async fn fetch_beside_slow_jobs(
        self,
        count: usize,
        block: Duration,
        is_new_connection: bool,
    ) -> Result<Vec<Fetched>, Error> {
        let renewal_interval = self.lease / 3;
        let called_at = now();
        tokio::task::yield_now().await;
        if now() - called_at > renewal_interval {
            sleep(LATE_COMMIT_PAUSE).await;
        }
        self.fetch(count, block.min(renewal_interval), is_new_connection).await
    }

    async fn limits(self) -> Option<Limits> {
        let info = self.client.send("QINFO", vec![self.topic], RetryPolicy::Read).await.ok()?;
        Some(Limits::of(Fields::of(info).unwrap_or_default(), DEFAULT_GROUP))
    }

    fn give_back(&self, delivery: Delivery) {
        let client = self.client.clone();
        // After an error, the job returns at the end of its lease.
        self.client.transport().clean_up(async move { _ = Answer::new(&client, &delivery).release().await });
    }
}

/// Each FETCH that times out costs the cluster writes to its disks. So it waits for about ten
/// minutes, and ends at a whole minute, where those of all workers share these writes.
fn idle_block() -> Duration {
    let time = wall_time().duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_secs(600) - Duration::new(time.as_secs() % 60, time.subsec_nanos())
}

/// The room for one running job. Dropping it frees the room.
pub(super) struct Slot {
    number: u64,
    freed: UnboundedSender<u64>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        _ = self.freed.send(self.number);
    }
}

/// A job that waits for a slot.
struct Ready {
    job: Fetched,
    received_at: Instant,
    connection: u64,
    /// No slot was free for the job when the worker asked.
    is_ahead: bool,
}

pub(super) struct Fetching {
    consumer: Consumer,
    concurrency: usize,
    prefetch: Prefetch,
    ready: VecDeque<Ready>,
    ready_bytes: usize,
    ready_check: Interval,
    begun_jobs: u64,
    free_slot: UnboundedSender<u64>,
    freed_slots: UnboundedReceiver<u64>,
    fetch: UnderWay<Result<Vec<Fetched>, Error>>,
    /// So many jobs of that FETCH are for free slots.
    fetched_for_slots: usize,
    /// The connection that has got CLIENT REMOVALS.
    connection: u64,
    limits: UnderWay<Option<Limits>>,
}

impl Fetching {
    pub(super) fn new(consumer: Consumer, concurrency: usize) -> Self {
        let (free_slot, freed_slots) = unbounded_channel();
        let mut ready_check = interval(READY_CHECK_INTERVAL);
        ready_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            consumer,
            concurrency,
            prefetch: Prefetch::default(),
            ready: VecDeque::new(),
            ready_bytes: 0,
            ready_check,
            begun_jobs: 0,
            free_slot,
            freed_slots,
            fetch: None,
            fetched_for_slots: 0,
            connection: 0,
            limits: None,
        }
    }

    fn free_slots(&self) -> usize {
        self.concurrency - self.prefetch.running.len()
    }

    fn note_end(&mut self, slot: u64, now: Instant) {
        if let Some(job) = self.prefetch.running.remove(&slot) {
            self.prefetch.note_end(&job, now);
        }
    }

    /// Returns a job that may begin now. Gives back those that have waited too long.
    fn take_ready(&mut self, now: Instant) -> Option<Fetched> {
        let Consumer { client, lease, is_detached, .. } = &self.consumer;
        loop {
            let next = self.ready.front()?;
            let held_until =
                self.prefetch.held_until(next.job.full.tenant.as_deref(), now).filter(|_| next.is_ahead);
            let is_late = next.is_ahead && now - next.received_at > READY_FOR_MAX.min(*lease / 3);
            let is_lost = !is_detached && next.connection != client.connections();
            let goes_back = is_late || is_lost || held_until.is_some_and(|until| until <= now);
            if !goes_back && (self.free_slots() == 0 || held_until.is_some()) {
                return None;
            }
            let job = self.ready.pop_front()?.job;
            self.ready_bytes -= job.full.body.len();
            if goes_back {
                self.consumer.give_back(job.delivery());
            } else if !client.transport().subscribers.removals.contains(&job.full) {
                return Some(job);
            }
        }
    }

    fn fill(&mut self, now: Instant) {
        if self.prefetch.should_ask_limits(now) {
            self.limits = Some(Box::pin(self.consumer.clone().limits()));
        }
        if self.fetch.is_some() || self.ready_bytes >= READY_BYTES_MAX {
            return;
        }
        let ahead = self.prefetch.count(now);
        let count = fetch_count(self.free_slots(), self.ready.len(), ahead);
        if count == 0 {
            return;
        }
        let block = if ahead > 0 { AHEAD_BLOCK } else { idle_block() };
        let earlier = std::mem::replace(&mut self.connection, self.consumer.client.connections());
        self.fetched_for_slots = self.free_slots().saturating_sub(self.ready.len());
        let consumer = self.consumer.clone();
        let is_new_connection = earlier != self.connection;
        self.fetch = Some(if self.prefetch.running.is_empty() || ahead > 0 {
            Box::pin(consumer.fetch(count, block, is_new_connection))
        } else {
            Box::pin(consumer.fetch_beside_slow_jobs(count, block, is_new_connection))
        });
    }

    fn admit(&mut self, jobs: Vec<Fetched>) {
        let received_at = now();
        let connection = self.consumer.client.connections();
        if jobs.is_empty() {
            // The FETCH may have ended with its connection, before the next one has a number.
            self.connection = 0;
        }
        for (at, job) in jobs.into_iter().enumerate() {
            self.ready_bytes += job.full.body.len();
            // QINFO shows no tenants if it comes between their jobs.
            self.prefetch.has_tenants |= job.full.tenant.is_some();
            self.ready.push_back(Ready {
                job,
                received_at,
                connection,
                is_ahead: at >= self.fetched_for_slots,
            });
        }
    }
}

impl Supply for Fetching {
    type Job = (Fetched, Slot);

    async fn next(&mut self) -> Result<Self::Job, Error> {
        loop {
            let begun_at = now();
            while let Ok(slot) = self.freed_slots.try_recv() {
                self.note_end(slot, begun_at);
            }
            if let Some(job) = self.take_ready(begun_at) {
                self.begun_jobs += 1;
                self.prefetch
                    .running
                    .insert(self.begun_jobs, RunningJob { tenant: job.full.tenant.clone(), begun_at });
                return Ok((job, Slot { number: self.begun_jobs, freed: self.free_slot.clone() }));
            }
            self.fill(begun_at);
            tokio::select! {
                biased;
                limits = reply_to(&mut self.limits) => self.prefetch.note_limits(limits, now()),
                jobs = reply_to(&mut self.fetch) => self.admit(jobs?),
                Some(slot) = self.freed_slots.recv() => self.note_end(slot, now()),
                _ = self.ready_check.tick(), if !self.ready.is_empty() => {}
            }
        }
    }

    fn may_have_jobs(&self) -> bool {
        !self.ready.is_empty()
    }

    async fn end(mut self) -> (Result<(), Error>, Vec<Delivery>) {
        self.consumer.stop.cancel();
        let result = match self.fetch.take() {
            Some(fetch) => fetch.await.map(|jobs| self.admit(jobs)),
            None => Ok(()),
        };
        (result, self.ready.iter().map(|ready| ready.job.delivery()).collect())
    }
}
