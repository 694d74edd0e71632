//! The supply of one task in an app. It reports to `Turns`, and fetches only when it is told to.

use std::time::Duration;

use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::reply::Reply;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::decode::Fields;
use crate::error::Error;
use crate::message::Message;
use crate::polling::started;
use crate::tasks::consumer::{Consumer, idle_block};
use crate::tasks::lease::Fetched;
use crate::tasks::ready::{ReadyJobs, Requeue};
use crate::worker::answer::Answer;
use crate::worker::rules::prefetch::Limits;
use crate::worker::rules::turns::{Fetch, Turns, rate_interval_in};

/// Without BLOCK, a FETCH whose reply is in doubt would count a failure.
const BLOCK_IN_TURN: Duration = Duration::from_millis(1);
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

pub(super) struct TaskSupply {
    number: usize,
    ready: ReadyJobs,
    is_set_up: bool,
    is_fetching: bool,
    rate_interval: Duration,
    fetched_at: Instant,
    ask_limits_at: Instant,
    /// For the ready jobs of a task with a rate.
    renew_at: Instant,
    is_renewing: bool,
}

impl TaskSupply {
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

    pub(super) fn is_fetching(&self) -> bool {
        self.is_fetching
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

    pub(super) fn send(&mut self, host: &mut Host, fetch: Fetch, now: Instant) {
        if !self.is_set_up {
            return;
        }
        if fetch.may_prefetch && self.ready.prefetch.should_ask_limits(now) {
            self.ask_limits(host);
        }
        let ahead = if fetch.may_prefetch { self.ready.prefetch.count(now) } else { 0 };
        let count = self.ready.plan_fetch(fetch.slots, ahead);
        if count == 0 {
            return;
        }
        self.is_fetching = true;
        host.turns.note_request(self.number, now);
        self.ready.consumer.stop = CancellationToken::new();
        let consumer = self.ready.consumer.clone();
        let has_running_jobs = !self.ready.prefetch.running.is_empty();
        self.request(host, async move {
            Event::Fetched(match (fetch.listens, has_running_jobs) {
                (false, _) => consumer.fetch(count, BLOCK_IN_TURN).await,
                (true, false) => consumer.fetch(count, idle_block()).await,
                (true, true) => consumer.fetch_beside_slow_jobs(count, idle_block()).await,
            })
        });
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
                let limits = Limits::of(Fields::of(info.clone()).unwrap_or_default(), DEFAULT_GROUP);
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
        let keeps_jobs = now - self.fetched_at < self.rate_interval;
        let requeue = if keeps_jobs { Requeue::Prefetched } else { Requeue::All };
        if self.ready.discard_stale(requeue, now) {
            host.turns.note_requeue(self.number);
        }
        if keeps_jobs && self.has_jobs() && now >= self.renew_at && !self.is_renewing {
            self.renew(host, now);
        }
        host.turns.note_ready(self.number, self.ready.startable(now));
    }

    /// At the stop, returns the jobs that have not started.
    pub(super) fn release_ready(&self, releases: &mut JoinSet<Result<(), Error>>) {
        self.release(self.ready.deliveries(), releases);
    }

    pub(super) fn release(&self, deliveries: Vec<Message>, releases: &mut JoinSet<Result<(), Error>>) {
        for delivery in deliveries {
            let client = self.ready.consumer.client.clone();
            releases.spawn(async move { Answer::new(&client, &delivery).release().await });
        }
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
            self.renew_at = now + self.ready.consumer.lease / 3;
        }
        self.ready.admit(jobs, now);
    }

    fn ask_limits(&self, host: &mut Host) {
        let consumer = self.ready.consumer.clone();
        self.request(host, async move { Event::Info(consumer.info().await) });
    }

    fn renew(&mut self, host: &mut Host, now: Instant) {
        let Consumer { client, lease, .. } = self.ready.consumer.clone();
        let deliveries = self.ready.deliveries();
        self.renew_at = now + lease / 3;
        self.is_renewing = true;
        self.request(host, async move {
            let mut is_lost = false;
            for delivery in deliveries {
                is_lost |= client.extend(&delivery, lease).await == Ok(false);
            }
            Event::Renewed { is_lost }
        });
    }

    fn request(&self, host: &mut Host, request: impl Future<Output = Event> + Send + 'static) {
        let number = self.number;
        host.requests.spawn(started(async move { (number, request.await) }));
    }
}
