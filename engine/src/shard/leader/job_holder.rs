//! Decides which jobs run while memory or disk space is short, and logs that as a `JobHold`.
//!
//! A job with steps keeps its memory until it ends, and nobody knows how much more it will need. So
//! near the limit, jobs that have begun come before new ones, and a group gets only as many at a
//! time as there is room for. When there is none, only a few run (`favored_jobs.rs`).
//!
//! Invariants:
//! - At most one change of the hold is proposed and not applied.
//! - No job is held back for ever: when no job has moved for `STALL_US`, each group gets one.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;
use quorate_protocol::resources::{JobHold, ReserveShare};

use super::context::Context;
use super::favored_jobs::FavoredJobs;
use super::growth::Growth;
use super::proposals::Proposals;
use super::request::LeaderConn;
use super::stuck_topic::StuckTopic;
use crate::deliberate_bugs::Bug;
use crate::shard::room::{Room, margin_bytes, signed};
use crate::state::queues::{JobActivity, UNDER_WAY_MAX};

const STALL_US: u64 = 2_000_000;
/// A group without consumers and leases has workers for this time after a FETCH.
const POLLED_US: u64 = 10_000_000;
/// The new jobs that a group gets at a time after a stall.
const AFTER_STALL_MAX: u32 = 4;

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
}

impl JobHolder {
    #[inline]
    pub(super) fn note_accepted(&mut self, cx: &Context<'_>, op: &Op) {
        let Some(shortage) = &mut self.shortage else { return };
        self.stuck.note_accepted(op);
        if op.advances_job() {
            shortage.command_bytes = shortage.command_bytes.max(op.weight() as u64);
        } else if let Op::Fetch(fetch) = op
            && let Some(group) = cx.applied.state.queues.view().group_with_begun_jobs(&fetch.topic)
        {
            shortage.polled_us.insert(group, cx.now);
        }
    }

    pub(super) fn note_refused(&mut self, now: u64, op: &Op) {
        self.stuck.note_refused(now, op);
    }

    /// Returns true if each entry may change the hold.
    pub(super) fn is_short(&self) -> bool {
        self.shortage.is_some()
    }

    /// Proposes a new hold, if the present one does not suit the room any more.
    pub(super) fn update(&mut self, cx: &mut Context<'_>, is_tick: bool, proposals: &mut Proposals) {
        let state = &cx.applied.state;
        if !(is_tick || self.shortage.is_some())
            || !state.level().has(LevelChange::JobsWaitForRoom)
            || cx.config.bug.is(Bug::JobsNeverHeld)
        {
            return;
        }
        let (logged, room) = (state.queues.view().job_hold.get(), JobRoom::of(cx, proposals.growth()));
        if is_tick {
            self.examine(cx, room, logged);
        }
        if self.proposed.take_if(|proposed| proposed.as_ref() == logged).is_none() && self.proposed.is_some()
        {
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
        // The limit is near when the jobs could not double, so a few small ones are held only on a
        // full node. With the fifth quarter, the hold does not end with each job.
        let near_bytes = signed(cx.resources.node_step_bytes.min(cx.resources.memory.capacity_bytes / 4));
        let near_bytes = if logged.is_some() { near_bytes / 4 * 5 } else { near_bytes };
        let has_jobs =
            logged.is_some() || cx.applied.state.queues.step_bytes() > 0 || self.stuck.has_refused();
        if !has_jobs || room.bytes_for(ReserveShare::None) > near_bytes {
            self.shortage = None;
            self.stuck = StuckTopic::default();
            return;
        }
        let begin = || JobShortage {
            favored: FavoredJobs::of(cx, logged),
            moved_us: cx.now,
            ..JobShortage::default()
        };
        let shortage = self.shortage.get_or_insert_with(begin);
        shortage.examine(cx, room);
        self.stuck.examine(cx, shortage.favored.has_due_job(cx));
    }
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
        if self.jobs_for(cx, room.bytes_for(ReserveShare::BegunJob)) > 0 {
            self.favored = FavoredJobs::default();
        } else {
            self.favored.update(cx, jobs, room.bytes_for(ReserveShare::FavoredJob) > 0);
        }
    }

    /// The number of jobs that may run at a time in this room. It is a power of two, so that the
    /// hold seldom changes.
    fn jobs_for(&self, cx: &Context<'_>, room_bytes: i64) -> u32 {
        let job_bytes = cx.applied.state.queues.view().steps.mean_job_bytes().max(self.command_bytes);
        let jobs = u32::try_from(room_bytes.unsigned_abs() / (2 * job_bytes).max(1)).unwrap_or(u32::MAX);
        jobs.checked_ilog2().map_or(0, |bits| 1 << bits.min(16))
    }

    fn hold(&mut self, cx: &Context<'_>, room: JobRoom) -> JobHold {
        let queues = &cx.applied.state.queues;
        if core::mem::replace(&mut self.step_bytes, queues.step_bytes()) != self.step_bytes {
            self.moved_us = cx.now;
        }
        let is_stalled = cx.now >= self.moved_us + STALL_US && !self.favored.has_due_job(cx);
        let begun_max = self.jobs_for(cx, room.bytes_for(ReserveShare::BegunJob)).max(is_stalled.into());
        let new_room = self.jobs_for(cx, room.bytes_for(ReserveShare::NewJob));
        let running = u32::try_from(queues.view().deliveries.leased_begun_jobs()).unwrap_or(u32::MAX);
        // A new job may need no room at all, or send the signal for which the others wait.
        let new_max = match (self.has_ready, is_stalled) {
            _ if cx.config.bug.is(Bug::NewJobsAlwaysHeld) => 0,
            (true, false) => 0,
            (true, true) => new_room.clamp(1, AFTER_STALL_MAX),
            (false, _) if running < new_room / 2 => new_room,
            (false, _) => u32::from(is_stalled || running == 0 || running < new_room),
        };
        let under_way_max =
            if cx.config.bug.is(Bug::NewJobsAlwaysHeld) { 0 } else { new_room.min(UNDER_WAY_MAX) };
        let favored: Vec<_> = self.favored.keys().collect();
        JobHold { begun_max, new_max, under_way_max, favored, stuck_topic: None }
    }
}

/// The room for the steps of jobs, which need both memory and disk space.
#[derive(Clone, Copy)]
struct JobRoom {
    memory: Room,
    disk: Room,
}

impl JobRoom {
    fn of(cx: &Context<'_>, pending: Growth) -> Self {
        // Events make way for steps, and a refused step makes the leaders evict keys.
        let history_bytes =
            cx.resources.history_memory_bytes.saturating_sub(margin_bytes(cx.resources.memory));
        let evictable_bytes = if cx.resources.can_evict() { signed(cx.resources.evictable_bytes) } else { 0 };
        Self {
            memory: cx.memory_room(pending).after(-evictable_bytes - signed(history_bytes)),
            disk: cx.disk_room(pending),
        }
    }

    /// A step takes disk space twice: in the log, and in the next snapshot.
    fn bytes_for(self, share: ReserveShare) -> i64 {
        self.memory.bytes_for(share).min(self.disk.bytes_for(share) / 2)
    }
}
