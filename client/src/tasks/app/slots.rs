//! Feeds the slots of an app from the supplies of its tasks, as `Turns` decides.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::health::Status;
use super::supply::{Event, Host, TaskSupply};
use crate::clock::now;
use crate::error::Error;
use crate::message::Message;
use crate::tasks::lease::Fetched;
use crate::tasks::supply::Slot;
use crate::tasks::worker::Settings;
use crate::worker::rules::turns::Turns;
use crate::worker::supply::Supply;

const READY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct SharedSlots {
    supplies: Vec<TaskSupply>,
    host: Host,
    last_slot: u64,
    task_by_slot: HashMap<u64, usize>,
    free_slot: UnboundedSender<u64>,
    freed_slots: UnboundedReceiver<u64>,
    /// `None` while no job waits for a slot.
    check_ready_at: Option<Instant>,
}

impl SharedSlots {
    /// Each task fetches when its own topic is set up, because another one's shard may be down.
    pub(super) fn new(tasks: &[Settings], concurrency: u32, status: &Arc<Status>) -> Self {
        let mut supplies = Vec::new();
        let mut requests = JoinSet::new();
        for (number, task) in tasks.iter().cloned().enumerate() {
            supplies.push(TaskSupply::new(number, task.consumer(), now()));
            let status = Arc::clone(status);
            requests.spawn(async move {
                let result = task.wait_for_set_up().await;
                (number, Event::SetUp(result.map(|()| status.note_set_up(&task.setup.task.topic))))
            });
        }
        let turns = Turns::new(concurrency as usize, tasks.iter().map(|task| task.concurrency as usize));
        let (free_slot, freed_slots) = unbounded_channel();
        Self {
            supplies,
            host: Host { turns, requests },
            last_slot: 0,
            task_by_slot: HashMap::new(),
            free_slot,
            freed_slots,
            check_ready_at: None,
        }
    }

    fn note_free_slot(&mut self, slot: u64) {
        if let Some(task) = self.task_by_slot.remove(&slot) {
            self.supplies[task].free_slot(&mut self.host, slot, now());
        }
    }

    fn note_event(&mut self, ended: Result<(usize, Event), JoinError>) -> Result<(), Error> {
        let (task, event) = ended.map_err(|_| Error::Closed)?;
        let now = now();
        self.supplies[task].note(&mut self.host, event, now)?;
        if self.supplies[task].has_jobs() {
            self.check_ready_at.get_or_insert(now + READY_CHECK_INTERVAL);
        }
        Ok(())
    }

    fn check_timers(&mut self, now: Instant) {
        if self.host.turns.check_at().is_some_and(|time| time <= now) {
            for task in self.host.turns.withdrawals(now) {
                self.supplies[task].withdraw();
            }
        }
        if self.check_ready_at.is_some_and(|time| time <= now) {
            self.check_ready_at = None;
            for supply in self.supplies.iter_mut().filter(|supply| supply.has_jobs()) {
                supply.check_ready(&mut self.host, now);
                self.check_ready_at = Some(now + READY_CHECK_INTERVAL);
            }
        }
    }
}

impl Supply for SharedSlots {
    /// It starts with the number of the job's task.
    type Job = (usize, Fetched, Slot);

    async fn next(&mut self) -> Result<Self::Job, Error> {
        loop {
            // With quick jobs, this loop may never wait. The caller must still see its stop.
            tokio::task::coop::consume_budget().await;
            while let Ok(slot) = self.freed_slots.try_recv() {
                self.note_free_slot(slot);
            }
            while let Some(ended) = self.host.requests.try_join_next() {
                self.note_event(ended)?;
            }
            let now = now();
            self.check_timers(now);
            for fetch in self.host.turns.fetches(now) {
                self.supplies[fetch.task].send(&mut self.host, fetch, now);
            }
            if let Some(task) = self.host.turns.next_task() {
                self.last_slot += 1;
                let number = self.last_slot;
                let Some(job) = self.supplies[task].take_in_turn(&mut self.host, number, now) else {
                    continue;
                };
                self.task_by_slot.insert(number, task);
                return Ok((task, job, Slot { number, freed: self.free_slot.clone() }));
            }
            let wake_at = self.host.turns.check_at().into_iter().chain(self.check_ready_at).min();
            tokio::select! {
                biased;
                Some(slot) = self.freed_slots.recv() => self.note_free_slot(slot),
                Some(ended) = self.host.requests.join_next() => self.note_event(ended)?,
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
            }
        }
    }

    fn may_have_jobs(&self) -> bool {
        self.supplies.iter().any(TaskSupply::has_jobs)
    }

    /// Each task returns its own jobs when its FETCH has ended, and waits for no other shard.
    async fn end(mut self) -> (Result<(), Error>, Vec<Message>) {
        let mut releases = JoinSet::new();
        let mut open_fetches = 0;
        for supply in &self.supplies {
            if supply.is_fetching() {
                supply.withdraw();
                open_fetches += 1;
            } else {
                supply.release_ready(&mut releases);
            }
        }
        let mut result = Ok(());
        while open_fetches > 0
            && let Some(ended) = self.host.requests.join_next().await
        {
            let Ok((task, Event::Fetched(jobs))) = ended else { continue };
            open_fetches -= 1;
            let supply = &self.supplies[task];
            supply.release_ready(&mut releases);
            match jobs {
                Ok(jobs) => {
                    supply.release(jobs.iter().map(|job| job.message.clone()).collect(), &mut releases)
                }
                Err(error) => result = Err(error),
            }
        }
        while let Some(released) = releases.join_next().await {
            result = result.and(released.unwrap_or(Err(Error::Closed)));
        }
        (result, Vec::new())
    }
}
