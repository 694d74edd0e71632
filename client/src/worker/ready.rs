//! The fetched jobs of one handler that wait for a slot.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::consumer::{Consumer, Fetched};
use super::rules::prefetch::{Prefetch, RunningJob, fetch_count};
use super::settings::Settings;
use crate::message::Message;

const READY_BYTES_MAX: usize = 16 << 20;
const READY_FOR_MAX: Duration = Duration::from_secs(1);

struct Ready {
    job: Fetched,
    received_at: Instant,
    connection: u64,
    /// No slot was free for the job when the worker asked.
    is_ahead: bool,
}

pub(super) struct ReadyJobs {
    pub(super) consumer: Consumer,
    pub(super) prefetch: Prefetch,
    /// The program has chosen how many jobs to fetch ahead. These wait for as long as they must.
    pub(super) fixed_ahead: Option<usize>,
    jobs: VecDeque<Ready>,
    size_bytes: usize,
    /// So many jobs of the last FETCH are for free slots.
    fetched_for_slots: usize,
}

impl ReadyJobs {
    pub(super) fn new(consumer: Consumer) -> Self {
        Self {
            fixed_ahead: consumer.settings.options.prefetch.map(|jobs| jobs as usize),
            consumer,
            prefetch: Prefetch::default(),
            jobs: VecDeque::new(),
            size_bytes: 0,
            fetched_for_slots: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(super) fn deliveries(&self) -> Vec<Message> {
        self.jobs.iter().map(|ready| ready.job.message.clone()).collect()
    }

    /// Returns the COUNT of the FETCH that the caller must send now, or 0.
    pub(super) fn plan_fetch(&mut self, slots: usize, ahead: usize) -> usize {
        self.fetched_for_slots = slots.saturating_sub(self.jobs.len());
        if self.size_bytes >= READY_BYTES_MAX { 0 } else { fetch_count(slots, self.jobs.len(), ahead) }
    }

    pub(super) fn admit(&mut self, jobs: Vec<Fetched>, received_at: Instant) {
        let connection = self.consumer.settings.client.connections();
        for (at, job) in jobs.into_iter().enumerate() {
            self.size_bytes += job.message.body.len();
            // QINFO shows no tenants if it comes between their jobs.
            self.prefetch.has_tenants |= job.message.tenant.is_some();
            let is_suspect = job.row.suspect > 0;
            let is_ahead = at >= self.fetched_for_slots && self.fixed_ahead.is_none();
            // A suspect would have to wait for each job that starts before it.
            let place = if is_suspect { 0 } else { self.jobs.len() };
            self.jobs
                .insert(place, Ready { job, received_at, connection, is_ahead: is_ahead && !is_suspect });
        }
    }

    /// Discards the first jobs while they must not start. Returns whether it has requeued any. With
    /// `keeps_jobs`, only a prefetched job goes back for lack of a slot.
    pub(super) fn discard_stale(&mut self, keeps_jobs: bool, now: Instant) -> bool {
        let mut has_requeued = false;
        while let Some(next) = self.jobs.front() {
            let settings @ Settings { client, options, .. } = &*self.consumer.settings;
            let has_deadline = next.is_ahead || !keeps_jobs;
            let is_late = has_deadline && now - next.received_at > READY_FOR_MAX.min(settings.lease() / 3);
            let is_lost = !options.is_detached && next.connection != client.connections();
            if is_late || is_lost || self.held_until(now).is_some_and(|until| until <= now) {
                self.consumer.give_back(next.job.message.clone());
                has_requeued = true;
            } else if !client.transport().subscribers.removals.contains(&next.job.message) {
                break;
            }
            self.pop();
        }
        has_requeued
    }

    pub(super) fn requeue_all(&mut self) {
        while let Some(job) = self.pop() {
            self.consumer.give_back(job.message);
        }
    }

    /// Returns the number of jobs, or 0 while the first waits for another job of its tenant.
    pub(super) fn startable(&self, now: Instant) -> usize {
        if self.held_until(now).is_some() { 0 } else { self.jobs.len() }
    }

    /// Follows `discard_stale`. The numbers of the slots must rise.
    pub(super) fn start(&mut self, slot: u64, begun_at: Instant) -> Option<Fetched> {
        if self.startable(begun_at) == 0 {
            return None;
        }
        let job = self.pop()?;
        self.prefetch.running.insert(slot, RunningJob { tenant: job.message.tenant.clone(), begun_at });
        Some(job)
    }

    /// Returns when the job in this slot has started.
    pub(super) fn note_end(&mut self, slot: u64, now: Instant) -> Option<Instant> {
        let job = self.prefetch.running.remove(&slot)?;
        self.prefetch.note_end(&job, now);
        Some(job.begun_at)
    }

    fn held_until(&self, now: Instant) -> Option<Instant> {
        let next = self.jobs.front().filter(|next| next.is_ahead)?;
        self.prefetch.held_until(next.job.message.tenant.as_deref(), now)
    }

    pub(super) fn pop(&mut self) -> Option<Fetched> {
        let job = self.jobs.pop_front()?.job;
        self.size_bytes -= job.message.body.len();
        Some(job)
    }
}
