//! Feeds the slots of an app from the supplies of its handlers, as `Turns` decides. A handler is a
//! task for that rule.

use std::collections::{HashMap, HashSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::answer::Answer;
use super::consumer::{Consumer, Fetched};
use super::context::RunContext;
use super::rules::turns::Turns;
use super::settings::Settings;
use super::slot::{Change, PROCESS, Pass, Slot};
use super::supply::{Event, Host, Supply};
use crate::clock::now;
use crate::error::Error;

const READY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct SharedSlots {
    context: Arc<RunContext>,
    concurrency: usize,
    supplies: Vec<Supply>,
    host: Host,
    last_slot: u64,
    task_by_slot: HashMap<u64, usize>,
    lent: HashSet<u64>,
    /// The jobs that wait to get their slots back, which they do before any new job starts.
    returning: VecDeque<(u64, oneshot::Sender<()>)>,
    change: UnboundedSender<(u64, Change)>,
    changes: UnboundedReceiver<(u64, Change)>,
    /// `None` while no job waits for a slot.
    check_ready_at: Option<Instant>,
}

impl SharedSlots {
    /// Each task fetches when its own topic is set up, because another one's shard may be down.
    pub(super) fn new(
        tasks: &[Settings],
        worker_of: impl Fn(usize) -> Bytes,
        concurrency: u32,
        context: &Arc<RunContext>,
    ) -> Self {
        let mut supplies = Vec::new();
        let mut requests = JoinSet::new();
        for (number, task) in tasks.iter().cloned().enumerate() {
            supplies.push(Supply::new(number, Consumer::new(task.clone(), worker_of(number)), now()));
            let status = Arc::clone(&context.status);
            requests.spawn(async move {
                let result = task.wait_for_set_up().await;
                (number, Event::SetUp(result.map(|()| status.note_set_up(&task.topic))))
            });
        }
        // A job that lends its slot still counts for its task, so these limits bound the waiters.
        let limit =
            |task: &Settings| task.options.concurrency.unwrap_or(concurrency).min(concurrency) as usize;
        let concurrency = if let [only] = tasks { limit(only) } else { concurrency as usize };
        let (change, changes) = unbounded_channel();
        Self {
            context: Arc::clone(context),
            concurrency,
            supplies,
            host: Host { turns: Turns::new(concurrency, tasks.iter().map(limit)), requests },
            last_slot: 0,
            task_by_slot: HashMap::new(),
            lent: HashSet::new(),
            returning: VecDeque::new(),
            change,
            changes,
            check_ready_at: None,
        }
    }

    fn note_change(&mut self, (slot, change): (u64, Change)) {
        match change {
            Change::Freed => {
                self.lent.remove(&slot);
                self.returning.retain(|(returning, _)| *returning != slot);
                if let Some(task) = self.task_by_slot.remove(&slot) {
                    self.supplies[task].free_slot(&mut self.host, slot, now());
                }
            }
            Change::Lent => _ = self.lent.insert(slot),
            Change::Wanted(grant) => self.returning.extend(self.lent.remove(&slot).then_some((slot, grant))),
        }
        let free = self.concurrency + self.lent.len() + self.returning.len() - self.task_by_slot.len();
        self.returning.drain(..free.min(self.returning.len()));
        let is_wanted = !self.returning.is_empty();
        self.context
            .is_slot_wanted
            .send_if_modified(|was_wanted| std::mem::replace(was_wanted, is_wanted) != is_wanted);
    }

    /// During the grace, lets the jobs that have lent their slots go on.
    pub(super) async fn return_lent_slots(&mut self) -> Infallible {
        while let Some(change) = self.changes.recv().await {
            self.note_change(change);
        }
        std::future::pending().await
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

    /// Waits for a job with a slot, and also returns its task. If the future is dropped, no job is
    /// lost.
    pub(super) async fn next(&mut self) -> Result<(usize, Fetched, Slot), Error> {
        loop {
            // With quick jobs, this loop may never wait. The caller must still see its stop.
            tokio::task::coop::consume_budget().await;
            while let Ok(change) = self.changes.try_recv() {
                self.note_change(change);
            }
            while let Some(ended) = self.host.requests.try_join_next() {
                self.note_event(ended)?;
            }
            let now = now();
            self.check_timers(now);
            let pass = PROCESS.try_read().ok().map(Pass::Shared);
            let is_held_up = pass.is_none();
            self.host.turns.concurrency = if is_held_up { 0 } else { self.concurrency + self.lent.len() };
            match &mut self.supplies[..] {
                // Other processes can run the jobs meanwhile.
                all if is_held_up => all.iter().for_each(Supply::withdraw),
                [only] => only.fill(&mut self.host, self.concurrency, now),
                all => {
                    for fetch in self.host.turns.fetches(now) {
                        all[fetch.task].fetch_in_turn(&mut self.host, fetch, now);
                    }
                }
            }
            if let Some(task) = self.host.turns.next_task() {
                self.last_slot += 1;
                let number = self.last_slot;
                let Some(job) = self.supplies[task].take_in_turn(&mut self.host, number, now) else {
                    continue;
                };
                self.task_by_slot.insert(number, task);
                return Ok((task, job, Slot { number, changes: Some(self.change.clone()), pass }));
            }
            drop(pass);
            let wake_at = self.host.turns.check_at().into_iter().chain(self.check_ready_at).min();
            tokio::select! {
                biased;
                Some(change) = self.changes.recv() => self.note_change(change),
                Some(ended) = self.host.requests.join_next() => self.note_event(ended)?,
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
                _ = PROCESS.read(), if is_held_up => {}
            }
        }
    }

    /// Returns whether a run that stops should wait for `end`, even if the cluster is slow.
    pub(super) fn may_have_jobs(&self) -> bool {
        self.supplies.iter().any(Supply::has_jobs)
    }

    /// Each task returns its own jobs when its FETCH has ended, and waits for no other shard.
    pub(super) async fn end(&mut self) -> Result<(), Error> {
        let mut releases = JoinSet::new();
        let mut result = Ok(());
        self.supplies.iter().for_each(Supply::withdraw);
        loop {
            for supply in self.supplies.iter_mut().filter(|supply| !supply.is_fetching) {
                while let Some(job) = supply.ready.pop() {
                    let client = supply.ready.consumer.settings.client.clone();
                    releases.spawn(async move { Answer::new(&client, &job.message).release().await });
                }
            }
            if !self.supplies.iter().any(|supply| supply.is_fetching) {
                break;
            }
            let Some(ended) = self.host.requests.join_next().await else { break };
            if let Ok((_, Event::Fetched(_))) = ended {
                result = result.and(self.note_event(ended));
            }
        }
        while let Some(released) = releases.join_next().await {
            result = result.and(released.unwrap_or(Err(Error::Closed)));
        }
        result
    }
}
