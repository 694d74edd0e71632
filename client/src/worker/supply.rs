//! The supply of one handler in an app. It reports to `Turns`, and fetches only when it is told to.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::reply::Reply;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::consumer::{Consumer, Fetched, idle_block};
use super::ready::ReadyJobs;
use super::rules::prefetch::Limits;
use super::rules::turns::{Fetch, Turns, rate_interval_in};
use crate::decode::Fields;
use crate::error::Error;
use crate::polling::{started, try_join_all};

/// Without BLOCK, a FETCH whose reply is in doubt would count a failure.
const BLOCK_IN_TURN: Duration = Duration::from_millis(1);
/// A FETCH for jobs ahead ends soon, because later jobs may be slow or have a limit.
const BLOCK_AHEAD: Duration = Duration::from_secs(1);
const ASK_LIMITS_AFTER: Duration = Duration::from_secs(10);

/// The result of a request.
pub(super) enum Event {
    SetUp(Result<(), Error>),
    Fetched(Result<Vec<Fetched>, Error>),
    Info(Option<Reply>),
    Renewed { is_lost: bool },
}

/// What the supplies of an app share.
pub(super) struct Host {
    pub(super) turns: Turns,
    /// Each request returns the number of its task.
    pub(super) requests: JoinSet<(usize, Event)>,
}

pub(super) struct Supply {
    number: usize,
    pub(super) ready: ReadyJobs,
    is_set_up: bool,
    pub(super) is_fetching: bool,
    rate_interval: Duration,
    fetched_at: Instant,
    ask_limits_at: Instant,
    /// For the ready jobs that are not requeued.
    renew_at: Instant,
    is_renewing: bool,
}

impl Supply {
    pub(super) fn new(number: usize, consumer: Consumer, now: Instant) -> Self {
        Self {
            number,
            ready: ReadyJobs::new(consumer),
            is_set_up: false,
            is_fetching: false,
            rate_interval: Duration::ZERO,
            fetched_at: now,
            ask_limits_at: now,
            renew_at: now,
            is_renewing: false,
        }
    }

    pub(super) fn has_jobs(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns `None` if the job may not start after all.
    pub(super) fn take_in_turn(&mut self, host: &mut Host, slot: u64, now: Instant) -> Option<Fetched> {
        self.check_ready(host, now);
        let job = self.ready.start(slot, now)?;
        host.turns.note_start(self.number, now);
        self.check_ready(host, now);
        Some(job)
    }

    pub(super) fn free_slot(&mut self, host: &mut Host, slot: u64, now: Instant) {
        if let Some(begun_at) = self.ready.note_end(slot, now) {
            host.turns.note_end(self.number, begun_at, now);
        }
        self.check_ready(host, now);
    }

    pub(super) fn fetch_in_turn(&mut self, host: &mut Host, fetch: Fetch, now: Instant) {
        let ahead = if fetch.may_prefetch { self.count_ahead(host, now) } else { 0 };
        let block = if fetch.listens { None } else { Some(BLOCK_IN_TURN) };
        if self.fetch(host, fetch.slots, ahead, block) {
            host.turns.note_request(self.number, now);
        }
    }

    /// The only handler of an app takes no turns, so its FETCH can always wait for all its slots.
    pub(super) fn fill(&mut self, host: &mut Host, concurrency: usize, now: Instant) {
        if !self.is_fetching {
            let ahead = self.count_ahead(host, now);
            // A ready job starts first, or its handler could block the runtime beside this FETCH.
            if ahead == 0 && host.turns.next_task().is_some() {
                return;
            }
            let block = (ahead > 0 && self.ready.fixed_ahead.is_none()).then_some(BLOCK_AHEAD);
            self.fetch(host, concurrency - self.ready.prefetch.running.len(), ahead, block);
        }
    }

    fn count_ahead(&mut self, host: &mut Host, now: Instant) -> usize {
        if self.ready.prefetch.should_ask_limits(now) {
            self.ask_limits(host);
        }
        self.ready.fixed_ahead.unwrap_or_else(|| self.ready.prefetch.count(now))
    }

    /// Without `block`, the FETCH waits long. Returns whether it was needed.
    fn fetch(&mut self, host: &mut Host, slots: usize, ahead: usize, block: Option<Duration>) -> bool {
        let count = self.ready.plan_fetch(slots, ahead);
        if count == 0 || !self.is_set_up {
            return false;
        }
        self.is_fetching = true;
        self.ready.consumer.stop = CancellationToken::new();
        let consumer = self.ready.consumer.clone();
        let has_running_jobs = !self.ready.prefetch.running.is_empty();
        self.request(host, async move {
            Event::Fetched(match block {
                None if has_running_jobs => consumer.fetch_beside_slow_jobs(count, idle_block()).await,
                block => consumer.fetch(count, block.unwrap_or_else(idle_block)).await,
            })
        });
        true
    }

    pub(super) fn withdraw(&self) {
        self.ready.consumer.stop.cancel();
    }

    /// An error ends the app.
    pub(super) fn note(&mut self, host: &mut Host, event: Event, now: Instant) -> Result<(), Error> {
        match event {
            Event::SetUp(result) => {
                result?;
                self.is_set_up = true;
                self.ask_limits(host);
            }
            Event::Fetched(jobs) => {
                self.is_fetching = false;
                self.admit(host, jobs?, now);
            }
            Event::Info(None) => self.ready.prefetch.note_limits(None, now),
            Event::Info(Some(info)) => {
                let group = self.ready.consumer.settings.group();
                let limits = Limits::of(Fields::of(info.clone()).unwrap_or_default(), group);
                self.rate_interval = rate_interval_in(Fields::of(info).unwrap_or_default());
                self.ready.prefetch.note_limits(Some(limits), now);
                host.turns.note_limits(self.number, limits, !self.rate_interval.is_zero());
            }
            Event::Renewed { is_lost } => {
                self.is_renewing = false;
                if is_lost {
                    self.ready.requeue_all();
                }
            }
        }
        self.check_ready(host, now);
        Ok(())
    }

    /// Requeues or renews the jobs that have waited long, and reports the others.
    pub(super) fn check_ready(&mut self, host: &mut Host, now: Instant) {
        // A requeue costs a job one interval of its rate. So the job stays for as long.
        let keeps_jobs = now - self.fetched_at < self.rate_interval || self.ready.fixed_ahead.is_some();
        if self.ready.discard_stale(keeps_jobs, now) {
            host.turns.note_requeue(self.number);
        }
        if keeps_jobs && self.has_jobs() && now >= self.renew_at && !self.is_renewing {
            self.renew(host, now);
        }
        host.turns.note_ready(self.number, self.ready.startable(now));
    }

    fn admit(&mut self, host: &mut Host, jobs: Vec<Fetched>, now: Instant) {
        host.turns.note_reply(self.number, jobs.first().and_then(|job| job.message.age), now);
        if !jobs.is_empty() {
            self.fetched_at = now;
        }
        if !jobs.is_empty() && now >= self.ask_limits_at {
            self.ask_limits_at = now + ASK_LIMITS_AFTER;
            self.ask_limits(host);
        }
        if !self.has_jobs() {
            self.renew_at = now + self.ready.consumer.settings.lease() / 3;
        }
        self.ready.admit(jobs, now);
    }

    fn ask_limits(&self, host: &mut Host) {
        let consumer = self.ready.consumer.clone();
        self.request(host, async move { Event::Info(consumer.info().await) });
    }

    fn renew(&mut self, host: &mut Host, now: Instant) {
        let (settings, deliveries) = (Arc::clone(&self.ready.consumer.settings), self.ready.deliveries());
        let lease = settings.lease();
        self.renew_at = now + lease / 3;
        self.is_renewing = true;
        self.request(host, async move {
            let client = &settings.client;
            let renew = |job| async move {
                if client.extend(job, lease).await == Ok(false) { Err(()) } else { Ok(()) }
            };
            let renewals = deliveries.iter().map(renew).collect();
            Event::Renewed { is_lost: try_join_all(renewals).await.is_err() }
        });
    }

    fn request(&self, host: &mut Host, request: impl Future<Output = Event> + Send + 'static) {
        let number = self.number;
        host.requests.spawn(started(async move { (number, request.await) }));
    }
}
