//! Fetches a job for each free slot, and as many ahead as the rule `Prefetch` allows.
//!
//! A job that finds no slot soon goes back, so that it does not wait behind a slow job while other
//! workers are idle. A subscription cannot do this, because its window is fixed.

use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::consumer::{Consumer, idle_block};
use super::lease::Fetched;
use super::ready::{ReadyJobs, Requeue};
use crate::clock::now;
use crate::error::Error;
use crate::message::Message;
use crate::worker::rules::prefetch::Limits;
use crate::worker::supply::Supply;

const READY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A FETCH for jobs ahead ends soon, because later jobs may be slow or have a limit.
const AHEAD_BLOCK: Duration = Duration::from_secs(1);

/// A request that stays under way if the future of `next` is dropped.
type UnderWay<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;

async fn reply_to<T>(request: &mut UnderWay<T>) -> T {
    let Some(future) = request else { return pending().await };
    let reply = future.await;
    *request = None;
    reply
}

/// The room for one running job. Dropping it frees the room.
pub(super) struct Slot {
    pub(super) number: u64,
    pub(super) freed: UnboundedSender<u64>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        _ = self.freed.send(self.number);
    }
}

pub(super) struct Fetching {
    concurrency: usize,
    ready: ReadyJobs,
    ready_check: Interval,
    begun_jobs: u64,
    free_slot: UnboundedSender<u64>,
    freed_slots: UnboundedReceiver<u64>,
    fetch: UnderWay<Result<Vec<Fetched>, Error>>,
    limits: UnderWay<Option<Limits>>,
}

impl Fetching {
    pub(super) fn new(consumer: Consumer, concurrency: usize) -> Self {
        let (free_slot, freed_slots) = unbounded_channel();
        let mut ready_check = interval(READY_CHECK_INTERVAL);
        ready_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            concurrency,
            ready: ReadyJobs::new(consumer),
            ready_check,
            begun_jobs: 0,
            free_slot,
            freed_slots,
            fetch: None,
            limits: None,
        }
    }

    fn free_slots(&self) -> usize {
        self.concurrency - self.ready.prefetch.running.len()
    }

    fn fill(&mut self, now: Instant) {
        if self.ready.prefetch.should_ask_limits(now) {
            self.limits = Some(Box::pin(self.ready.consumer.clone().limits()));
        }
        if self.fetch.is_some() {
            return;
        }
        let ahead = self.ready.prefetch.count(now);
        let count = self.ready.plan_fetch(self.free_slots(), ahead);
        if count == 0 {
            return;
        }
        let block = if ahead > 0 { AHEAD_BLOCK } else { idle_block() };
        let consumer = self.ready.consumer.clone();
        self.fetch = Some(if self.ready.prefetch.running.is_empty() || ahead > 0 {
            Box::pin(consumer.fetch(count, block))
        } else {
            Box::pin(consumer.fetch_beside_slow_jobs(count, block))
        });
    }
}

impl Supply for Fetching {
    type Job = (Fetched, Slot);

    async fn next(&mut self) -> Result<Self::Job, Error> {
        loop {
            let begun_at = now();
            while let Ok(slot) = self.freed_slots.try_recv() {
                self.ready.note_end(slot, begun_at);
            }
            self.ready.discard_stale(Requeue::Prefetched, begun_at);
            if self.free_slots() > 0
                && let Some(job) = self.ready.start(self.begun_jobs + 1, begun_at)
            {
                self.begun_jobs += 1;
                return Ok((job, Slot { number: self.begun_jobs, freed: self.free_slot.clone() }));
            }
            self.fill(begun_at);
            tokio::select! {
                biased;
                limits = reply_to(&mut self.limits) => self.ready.prefetch.note_limits(limits, now()),
                jobs = reply_to(&mut self.fetch) => self.ready.admit(jobs?, now()),
                Some(slot) = self.freed_slots.recv() => { self.ready.note_end(slot, now()); }
                _ = self.ready_check.tick(), if !self.ready.is_empty() => {}
            }
        }
    }

    fn may_have_jobs(&self) -> bool {
        !self.ready.is_empty()
    }

    async fn end(mut self) -> (Result<(), Error>, Vec<Message>) {
        self.ready.consumer.stop.cancel();
        let result = match self.fetch.take() {
            Some(fetch) => fetch.await.map(|jobs| self.ready.admit(jobs, now())),
            None => Ok(()),
        };
        (result, self.ready.deliveries())
    }
}
