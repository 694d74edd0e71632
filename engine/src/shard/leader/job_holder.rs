//! Watches the jobs while room is short, and logs the limits of `capacity/delivery.rs` as a
//! `JobHold`.
//!
//! Invariant: at most one change of the hold is proposed and not applied.

use alloc::collections::BTreeMap;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;
use quorate_protocol::resources::{JobHold, ReserveShare};
use quorate_protocol::wire::Added;

use super::context::Context;
use super::favored_jobs::FavoredJobs;
use super::proposals::Proposals;
use super::request::LeaderConn;
use super::stuck_topic::StuckTopic;
use crate::capacity::delivery::{JobLimits, JobRoom, Jobs};
use crate::deliberate_bugs::Bug;
use crate::state::queues::{JobActivity, UNDER_WAY_MAX};

/// A group without consumers and leases has workers for this time after a FETCH.
const POLLED_US: u64 = 10_000_000;

#[derive(Debug, Default)]
pub(super) struct JobHolder {
    /// The hold that this leader has proposed, until it is applied.
    proposed: Option<Option<JobHold>>,
    /// `None` while the nodes are far from their limits.
    shortage: Option<JobShortage>,
    stuck: StuckTopic,
}

#[derive(Debug, Default)]
struct JobShortage {
    favored: FavoredJobs,
    /// True if a job that has begun waits for a worker, or for its turn.
    has_ready: bool,
    /// The group with which the next search for such jobs begins.
    next_group: u64,
    /// The time of the last FETCH of each group.
    polled_us: BTreeMap<u64, u64>,
    /// `Queues::step_bytes`, and the time of its last change.
    step_bytes: u64,
    moved_us: u64,
    /// The size of the largest recent command of a job.
    command_bytes: u64,
    is_oldest_refused: bool,
}

impl JobHolder {
    #[inline]
    pub(super) fn note_accepted(&mut self, cx: &Context<'_>, op: &Op) {
        let Some(shortage) = &mut self.shortage else { return };
        self.stuck.note_accepted(op);
        if op.advances_job() {
            let ends_oldest = |op: &Op| matches!(op, Op::Ack(_)) && is_of_oldest(cx, op);
            shortage.is_oldest_refused &= !op.commands().iter().any(ends_oldest);
            shortage.command_bytes = shortage.command_bytes.max(op.weight() as u64);
        } else if let Op::Fetch(fetch) = op
            && let Some(group) = cx.applied.state.queues.view().group_with_begun_jobs(&fetch.topic)
        {
            shortage.polled_us.insert(group, cx.now);
        }
    }

    pub(super) fn note_refused(&mut self, cx: &Context<'_>, op: &Op) {
        self.stuck.note_refused(cx.now, op);
        if let Some(shortage) = &mut self.shortage
            && cx.applied.state.level().has(LevelChange::BystandersGoOn)
            && !cx.config.bug.is(Bug::StuckJobStopsOthers)
        {
            shortage.is_oldest_refused |= op.commands().iter().any(|op| is_of_oldest(cx, op));
        }
    }

    /// Returns true if each entry may change the hold.
    pub(super) fn is_short(&self) -> bool {
        self.shortage.is_some()
    }

    /// Proposes a new hold, if the present one does not suit the room any more.
    pub(super) fn update(&mut self, cx: &mut Context<'_>, is_tick: bool, proposals: &mut Proposals) {
        let state = &cx.applied.state;
        if !(is_tick || self.shortage.is_some()) || cx.config.bug.is(Bug::JobsNeverHeld) {
            return;
        }
        let logged = state.queues.view().job_hold.get();
        let room = JobRoom::of(&cx.usage(proposals.growth()));
        if is_tick {
            self.examine(cx, room, logged);
        }
        if self.proposed.as_ref().is_some_and(|proposed| proposed.as_ref() == logged) {
            self.proposed = None;
        }
        if self.proposed.is_some() {
            return;
        }
        let hold = self
            .shortage
            .as_mut()
            .map(|shortage| JobHold { stuck_topic: self.stuck.topic(), ..shortage.hold(cx, room) });
        if hold.as_ref() != logged {
            self.proposed = Some(hold.clone());
            proposals.push(LeaderConn::JobHold.write(cx.me(), Work::HoldJobs(hold.map(Into::into))));
        }
    }

    /// Does what would cost too much in each turn.
    fn examine(&mut self, cx: &mut Context<'_>, room: JobRoom, logged: Option<&JobHold>) {
        let has_jobs =
            logged.is_some() || cx.applied.state.queues.step_bytes() > 0 || self.stuck.has_refused();
        if !has_jobs || !room.needs_hold(logged.is_some()) {
            self.shortage = None;
            self.stuck = StuckTopic::default();
            return;
        }
        let begin = || JobShortage {
            favored: FavoredJobs::of(cx, logged),
            moved_us: cx.now,
            is_oldest_refused: logged.is_some_and(|hold| hold.is_oldest_refused.is_some()),
            ..JobShortage::default()
        };
        let shortage = self.shortage.get_or_insert_with(begin);
        shortage.examine(cx, room);
        self.stuck.examine(cx, shortage.favored.has_due_job(cx));
    }
}

/// Returns true for a command that the handler of the first favored job has sent.
fn is_of_oldest(cx: &Context<'_>, op: &Op) -> bool {
    matches!(op, Op::Step(_) | Op::Spawn(_) | Op::AwaitEntries(_) | Op::Ack(_))
        && cx.applied.state.queues.view().reserve_share(op) == Some(ReserveShare::OldestJob)
}

impl JobShortage {
    fn examine(&mut self, cx: &Context<'_>, room: JobRoom) {
        self.command_bytes -= self.command_bytes.div_ceil(256);
        self.polled_us.retain(|_, at_us| cx.now < *at_us + POLLED_US);
        let queues = cx.applied.state.queues.view();
        let jobs = queues.oldest_active_jobs(&mut self.next_group, cx.applied.state.keys.clock(), |group| {
            self.polled_us.contains_key(&group)
        });
        self.has_ready = jobs.iter().any(|job| job.activity == JobActivity::Ready);
        if room.fitting_jobs(ReserveShare::BegunJob, self.job_bytes(cx)) > 0 {
            self.favored = FavoredJobs::default();
        } else {
            self.favored.update(cx, jobs, room.bytes_for(ReserveShare::FavoredJob) > 0);
        }
    }

    fn job_bytes(&self, cx: &Context<'_>) -> u64 {
        cx.applied.state.queues.view().steps.mean_job_bytes().max(self.command_bytes)
    }

    fn hold(&mut self, cx: &Context<'_>, room: JobRoom) -> JobHold {
        let queues = &cx.applied.state.queues;
        if core::mem::replace(&mut self.step_bytes, queues.step_bytes()) != self.step_bytes {
            self.moved_us = cx.now;
        }
        let JobLimits { begun_max, new_max, fitting_new } = room.limits(Jobs {
            job_bytes: self.job_bytes(cx),
            running: u32::try_from(queues.view().deliveries.leased_begun_jobs()).unwrap_or(u32::MAX),
            has_ready: self.has_ready,
            has_due: self.favored.has_due_job(cx),
            unmoved_us: cx.now.saturating_sub(self.moved_us),
        });
        let is_oldest_refused = Added(self.is_oldest_refused.then_some(()));
        let hold = JobHold {
            begun_max,
            favored: self.favored.keys().collect(),
            is_oldest_refused,
            ..JobHold::default()
        };
        if cx.config.bug.is(Bug::NewJobsAlwaysHeld) {
            return hold;
        }
        JobHold { new_max, under_way_max: fitting_new.min(UNDER_WAY_MAX), ..hold }
    }
}
