//! Decides which task of an app gets a free slot, and which tasks ask for jobs.
//!
//! A task has at most one FETCH. Without a known backlog it *listens*: it waits long for one job.
//! With a backlog it fetches only in its turn, and waits only briefly.
//!
//! The *line* has the tasks with a backlog or with fetched jobs. The task with the fewest running
//! jobs is first, and among equals the one whose last start is the oldest. Strict rotation would
//! not do, because a slow task would soon have all slots.
//!
//! A task is given by its position in the app.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_protocol::reply::Reply;
use tokio::time::Instant;

use super::prefetch::Limits;
use crate::decode::Fields;

/// Well before a waiting job is requeued, or the next busy process would keep it as long again.
const WITHDRAW_AFTER: Duration = Duration::from_millis(500);
/// Not 0, or each quick job that takes the last slot would cost a CANCEL and a FETCH.
const WITHDRAW_LIMITED_AFTER: Duration = Duration::from_millis(50);
/// Slots wait no longer for a FETCH, whose shard may be down.
const TURN_EXPIRES_AFTER: Duration = Duration::from_secs(1);
const BRIEF_JOB: Duration = Duration::from_millis(250);
const PACE_PERIOD: Duration = Duration::from_secs(1);
const ENDS_PER_PACE: usize = 10;
/// QINFO does not show the rates of single tenants.
const UNKNOWN_RATE_INTERVAL: Duration = Duration::from_secs(10);

/// Reads the mean time between two deliveries from the reply to QINFO, or 0 without a rate.
pub(crate) fn rate_interval_in(mut info: Fields) -> Duration {
    let has_unknown_rate = matches!(info.take("tenants_with_rate"), Reply::Int(1..));
    let mut interval = if has_unknown_rate { UNKNOWN_RATE_INTERVAL } else { Duration::ZERO };
    for name in ["rate", "tenant_rate"] {
        if let Reply::Array(rate) = info.take(name)
            && let [Reply::Int(count @ 1..), Reply::Int(period_ms)] = rate[..]
        {
            let interval_ms = period_ms.unsigned_abs().div_ceil(count.unsigned_abs());
            interval = interval.max(Duration::from_millis(interval_ms));
        }
    }
    interval
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fetch {
    pub(crate) task: usize,
    /// The task should have so many fetched jobs, including those that it has already.
    pub(crate) slots: usize,
    pub(crate) listens: bool,
    pub(crate) may_prefetch: bool,
}

#[derive(Default)]
struct TaskState {
    limit: usize,
    /// Counts the starts in the whole app.
    last_start: u64,
    started_at: Option<Instant>,
    running: usize,
    ready: usize,
    has_backlog: bool,
    was_brief: bool,
    is_in_line: bool,
    requested_at: Option<Instant>,
    is_listening: bool,
    has_limit: bool,
    has_rate: bool,
    may_look_ahead: bool,
}

impl TaskState {
    fn place_in_line(&self) -> (usize, u64) {
        (self.running, self.last_start)
    }

    fn is_below_limit(&self) -> bool {
        self.running < self.limit
    }

    fn awaits_turn(&self) -> bool {
        self.has_backlog && self.requested_at.is_none()
    }
}

#[derive(Default)]
pub(crate) struct Turns {
    /// It includes the slots that are lent, and is 0 while a suspect holds the others up.
    pub(crate) concurrency: usize,
    check_at: Option<Instant>,
    tasks: Vec<TaskState>,
    line: Vec<usize>,
    is_sorted: bool,
    /// The tasks that are not in the line, and have no FETCH.
    silent: BTreeSet<usize>,
    /// The tasks with a rate that have fetched jobs.
    rated: BTreeSet<usize>,
    running: usize,
    starts: u64,
    started_at: Option<Instant>,
    brief_ends: VecDeque<Instant>,
}

impl Turns {
    pub(crate) fn new(concurrency: usize, limits: impl IntoIterator<Item = usize>) -> Self {
        let tasks: Vec<_> = (0..)
            .zip(limits)
            .map(|(last_start, limit)| TaskState { limit, last_start, ..TaskState::default() })
            .collect();
        let silent = (0..tasks.len()).collect();
        Self { concurrency, silent, starts: tasks.len() as u64, tasks, ..Self::default() }
    }

    pub(crate) fn note_limits(&mut self, task: usize, limits: Limits, has_rate: bool) {
        let it = &mut self.tasks[task];
        it.has_limit = limits.has_limit || has_rate;
        it.has_rate = has_rate;
        it.may_look_ahead = !it.has_limit && !limits.has_tenants;
        self.update(task);
    }

    /// The task has so many fetched jobs that could start now.
    pub(crate) fn note_ready(&mut self, task: usize, count: usize) {
        self.tasks[task].ready = count;
        self.update(task);
    }

    /// The caller has sent the FETCH that `fetches` has asked for.
    pub(crate) fn note_request(&mut self, task: usize, now: Instant) {
        let it = &mut self.tasks[task];
        it.requested_at = Some(now);
        it.is_listening = !it.has_backlog;
        if it.has_backlog {
            self.check_by(now + TURN_EXPIRES_AFTER);
        }
        self.update(task);
    }

    /// `age` is that of the first job, or `None` after an empty reply or an error.
    pub(crate) fn note_reply(&mut self, task: usize, age: Option<Duration>, now: Instant) {
        let it = &mut self.tasks[task];
        match (age, it.requested_at.take()) {
            (None, _) => it.has_backlog = false,
            // The job is older than the request, so others may wait behind it.
            (Some(age), Some(requested_at)) if age >= now - requested_at => it.has_backlog = true,
            _ => {}
        }
        it.is_listening = false;
        self.update(task);
    }

    /// A fetched job has got no slot in time.
    pub(crate) fn note_requeue(&mut self, task: usize) {
        let it = &mut self.tasks[task];
        it.has_backlog = !it.is_listening;
        it.was_brief = false;
        self.update(task);
    }

    pub(crate) fn note_start(&mut self, task: usize, now: Instant) {
        let it = &mut self.tasks[task];
        it.running += 1;
        it.last_start = self.starts;
        it.started_at = Some(now);
        self.running += 1;
        self.starts += 1;
        self.started_at = Some(now);
        self.is_sorted = false;
        if !it.is_below_limit() || self.free_slots() == 0 {
            self.check_by(now + WITHDRAW_LIMITED_AFTER);
        }
    }

    /// The caller must call `fetches` before the next start, or a task might never listen.
    pub(crate) fn note_end(&mut self, task: usize, begun_at: Instant, now: Instant) {
        let it = &mut self.tasks[task];
        it.running -= 1;
        it.was_brief = now - begun_at < BRIEF_JOB;
        self.running -= 1;
        self.is_sorted = false;
        if it.was_brief {
            if self.pace(now) >= self.concurrency.max(self.tasks.len()) {
                self.brief_ends.pop_front();
            }
            self.brief_ends.push_back(now);
        }
    }

    /// Returns when the caller must call `withdrawals`, and then `fetches`.
    pub(crate) fn check_at(&self) -> Option<Instant> {
        self.check_at
    }

    /// Returns the task that may start a job. Each earlier one keeps a slot for its FETCH.
    pub(crate) fn next_task(&mut self) -> Option<usize> {
        let free = self.free_slots();
        if free == 0 {
            return None;
        }
        self.sort_line();
        let may_start = |&task: &usize| self.tasks[task].is_below_limit();
        // A later start would come too close to the next job of this rate.
        let rated = self.rated.iter().copied().filter(may_start);
        rated.min_by_key(|&task| self.tasks[task].place_in_line()).or_else(|| {
            self.line.iter().copied().filter(may_start).take(free).find(|&task| self.tasks[task].ready > 0)
        })
    }

    /// Returns what to send, in this order. The caller may leave any out, and ask again.
    pub(crate) fn fetches(&mut self, now: Instant) -> Vec<Fetch> {
        let mut fetches = Vec::new();
        if self.free_slots() > 0 {
            for &task in self.silent.iter().filter(|&&task| self.tasks[task].is_below_limit()) {
                fetches.push(Fetch { task, slots: 1, listens: true, may_prefetch: false });
            }
        }
        if !self.line.iter().any(|&task| self.tasks[task].awaits_turn()) {
            return fetches;
        }
        self.sort_line();
        let pace = self.pace(now);
        // Prefetched jobs would be requeued if each waited long for its task's next turn.
        let may_prefetch = self.line.len() <= pace.max(1);
        let shares = self.shares();
        let line = self.line.iter().copied().zip(shares);
        let mut chosen: Vec<_> = line.clone().filter(|&(_, slots)| slots > 0).collect();
        // While slots become free often, the next tasks fetch one job, so that no slot must wait.
        for (task, slots) in line.take(chosen.len() + pace.min(self.concurrency)) {
            let it = &self.tasks[task];
            if slots == 0 && it.may_look_ahead && (it.was_brief || it.running == 0) {
                chosen.push((task, 1));
            }
        }
        for (task, slots) in chosen {
            if self.tasks[task].awaits_turn() {
                fetches.push(Fetch { task, slots, listens: false, may_prefetch });
            }
        }
        fetches
    }

    /// Returns the tasks whose FETCH the caller must cancel, because they have no slot.
    pub(crate) fn withdrawals(&mut self, now: Instant) -> Vec<usize> {
        self.check_at = None;
        let mut withdrawn = Vec::new();
        for task in 0..self.tasks.len() {
            let Some(due_at) = self.due_at(&self.tasks[task]) else { continue };
            if now < due_at {
                self.check_by(due_at);
                continue;
            }
            let it = &mut self.tasks[task];
            if it.is_listening {
                withdrawn.push(task);
            }
            it.is_listening = false;
            it.has_backlog = false;
            self.update(task);
        }
        withdrawn
    }

    fn due_at(&self, it: &TaskState) -> Option<Instant> {
        let requested_at = it.requested_at?;
        if !it.is_listening {
            return it.has_backlog.then(|| requested_at + TURN_EXPIRES_AFTER);
        }
        let patience = if it.has_limit { WITHDRAW_LIMITED_AFTER } else { WITHDRAW_AFTER };
        if !it.is_below_limit() {
            return Some(it.started_at? + patience);
        }
        if self.free_slots() == 0 { Some(self.started_at? + patience) } else { None }
    }

    fn check_by(&mut self, time: Instant) {
        self.check_at = Some(self.check_at.map_or(time, |earlier| earlier.min(time)));
    }

    fn free_slots(&self) -> usize {
        self.concurrency.saturating_sub(self.running)
    }

    /// Returns how many slots are likely to become free in the next 100 ms.
    fn pace(&mut self, now: Instant) -> usize {
        while self.brief_ends.front().is_some_and(|&end| now - end > PACE_PERIOD) {
            self.brief_ends.pop_front();
        }
        self.brief_ends.len() / ENDS_PER_PACE
    }

    fn sort_line(&mut self) {
        if !self.is_sorted {
            self.line.sort_by_key(|&task| self.tasks[task].place_in_line());
            self.is_sorted = true;
        }
    }

    fn update(&mut self, task: usize) {
        let it = &mut self.tasks[task];
        let has_work = it.has_backlog || it.ready > 0;
        if has_work && !it.is_in_line {
            self.line.push(task);
            self.is_sorted = false;
        } else if it.is_in_line && !has_work {
            self.line.retain(|&other| other != task);
        }
        it.is_in_line = has_work;
        if has_work || it.requested_at.is_some() {
            self.silent.remove(&task);
        } else {
            self.silent.insert(task);
        }
        if it.has_rate && it.ready > 0 {
            self.rated.insert(task);
        } else {
            self.rated.remove(&task);
        }
    }

    /// Gives each free slot to the first task that then has the fewest, and can use another.
    /// Returns a number of slots for each place in the line.
    fn shares(&self) -> Vec<usize> {
        let mut shares = vec![0; self.line.len()];
        let mut wanting: Vec<usize> = (0..self.line.len()).collect();
        let mut free = self.free_slots();
        let mut level = 0;
        while !wanting.is_empty() && free > 0 {
            // A large step only saves time: it is one that all tasks could take.
            level += (free / wanting.len()).max(1);
            for place in std::mem::take(&mut wanting) {
                let it = &self.tasks[self.line[place]];
                let wanted = if it.has_backlog { it.limit } else { it.limit.min(it.running + it.ready) };
                let share = level.min(wanted).saturating_sub(it.running);
                free -= share - shares[place];
                shares[place] = share;
                if free == 0 {
                    break;
                }
                if level < wanted {
                    wanting.push(place);
                }
            }
        }
        shares
    }
}
