//! What only the leader of a shard has. A `Leader` is created for one term, and ends with it.
//!
//! A request passes `Admission`. A write then waits in `Proposals` for the end of the turn, and is
//! answered when its entry is applied (`shard/apply.rs`). A read waits in `Reads`, and is answered
//! here, or goes on to `WaitingReads`. Only requests for keys also meet `Invalidations` and
//! `Fills`.
//!
//! Invariant: when the term ends, each request that is neither proposed nor answered gets `Moved`.
//! The node of its client then sends it to the next leader.

mod admission;
mod backfills;
mod blocked;
mod cleanup;
mod context;
mod deleted_topics;
mod downtime;
mod eviction;
mod favored_jobs;
mod getv_fill;
mod histories;
mod invalidation;
mod job_holder;
mod long_waits;
mod memory;
mod needs;
mod prefixes;
mod proposals;
mod rate_limits;
mod reads;
mod request;
mod reservations;
mod spare_keys;
mod stuck_topic;
mod time_entries;
mod transfer;
mod unchanged;
mod unreached;
mod waiting_reads;
mod weights;

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::cache::{CacheMessage, Grant};
use quorate_protocol::database::Database;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{ConnId, Index, NodeId, Replica, Term};
use quorate_protocol::op::Op;
use quorate_protocol::peer::{CancelledRequest, CountedDowntime, ForwardedRequest, Response, Work};
use quorate_protocol::reply::Reply;

use super::applied_state::AppliedState;
use super::config::ReplicaConfig;
use super::metrics::ShardCounters;
use super::output::PendingOutput;
use crate::cache::directory::Directory;
use crate::capacity::usage::{Growth, ShardResources};
use crate::collections::deferred_drop::DeferredDrop;
use crate::consensus::Consensus;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard_time::{ClockRange, RENEWAL_LEAD_US, ShardClock, TICK};
use crate::state::command_batch::{Batch, Logged};
use crate::state::outcome::Requester;
use crate::state::queues::JobChange;
use crate::turn_budget::TurnBudget;
use admission::{Admission, Downstream};
use cleanup::Cleanup;
pub(super) use context::Context;
use downtime::{DowntimeMeter, LATEST_TOLERANCE_MS};
use getv_fill::{Fills, Turn};
pub(super) use histories::history_warning;
use invalidation::{GrantTime, Invalidations};
use long_waits::LongWaits;
use proposals::Proposals;
use quorate_protocol::cache::CacheClaim;
use rate_limits::RateLimits;
use reads::{Reads, try_read};
pub(super) use request::ConnKey;
use request::{LeaderConn, Read, Request, RequestKey, Write};
pub(super) use stuck_topic::describe_stuck_topic;
use transfer::LeadershipTransfer;
pub(crate) use unreached::ReachedNodes;
use unreached::Unreached;
use waiting_reads::WaitingReads;

/// The leader logs its wall clock again if the logged value is wrong by more than this.
const CLOCK_TOLERANCE_MS: u64 = 10;
/// A larger reply to a read waits while the link to its node is full.
const SMALL_REPLY_BYTES: usize = 4 << 10;

pub(super) struct Leader {
    term: Term,
    clock: ShardClock,
    /// The Unix time at which shard time was 0, as this leader has logged it last.
    logged_origin_ms: Option<i64>,
    /// See `Downtime::latest_origin_ms`.
    logged_latest_ms: Option<i64>,
    downtime: DowntimeMeter,
    /// True if the last `flush` has proposed nothing, because it could not count the downtime.
    awaits_downtime: bool,
    has_wall_clock: bool,
    /// The state has the wall clock of this leader when this entry is applied.
    wall_clock_index: Option<Index>,
    /// No other node can become leader before this time.
    lease_until: u64,
    /// `State::next_deadline` after the entry with this index. Each turn needs it several times.
    next_deadline: (Index, Option<u64>),
    /// The time of the next regular entry, if it is near.
    regular_alarm_us: Option<u64>,
    cleanup: Cleanup,
    admission: Admission,
    proposals: Proposals,
    reads: Reads,
    /// The weight of the direct reads since the last turn. They must not delay the next one.
    direct_weight: usize,
    waiting_reads: WaitingReads,
    rate_limits: RateLimits,
    fills: Fills,
    invalidations: Invalidations,
    /// The grant that goes with the reply to the write that was applied last.
    written_grant: Option<(Requester, Grant)>,
    transfer: LeadershipTransfer,
    long_waits: LongWaits,
    unreached: Unreached,
}

impl Leader {
    pub(super) fn new(
        now: u64,
        config: &ReplicaConfig,
        consensus: &Consensus,
        applied: &AppliedState,
    ) -> Self {
        let term = consensus.term();
        // Shard time continues from the newest entry, which may not be applied yet.
        let newest_ms = consensus.data_after(applied.index).find_map(Batch::stamp_of).unwrap_or(0);
        let start_ms = applied.time_ms.max(newest_ms);
        Self {
            term,
            clock: ShardClock::new(now, start_ms),
            logged_origin_ms: None,
            logged_latest_ms: None,
            downtime: DowntimeMeter::new(now),
            awaits_downtime: false,
            has_wall_clock: false,
            wall_clock_index: None,
            lease_until: 0,
            next_deadline: (applied.index, applied.state.next_deadline()),
            regular_alarm_us: None,
            cleanup: Cleanup::default(),
            admission: Admission::new(config, term, start_ms),
            proposals: Proposals::default(),
            reads: Reads::default(),
            direct_weight: 0,
            waiting_reads: WaitingReads::new(config.bug),
            rate_limits: RateLimits::default(),
            fills: Fills::new(config.bug),
            invalidations: Invalidations::new(config, term),
            written_grant: None,
            transfer: LeadershipTransfer::new(now),
            long_waits: LongWaits::default(),
            unreached: Unreached::default(),
        }
    }

    pub(super) fn end(
        self,
        output: &mut PendingOutput,
        counters: &mut ShardCounters,
        deferred: &mut DeferredDrop,
    ) {
        let directory = self.invalidations.into_directory();
        counters.invalidations += directory.invalidations();
        directory.discard(deferred);
        self.admission.redirect_all(output);
        self.fills.redirect_all(output);
        self.waiting_reads.end(output, deferred);
        self.rate_limits.redirect_all(output);
        self.proposals.redirect_all(output);
        self.reads.redirect_all(output);
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    pub(super) fn shard_time_ms(&self, now: u64) -> u64 {
        self.clock.read(now)
    }

    pub(super) fn warn_of_long_waits(
        &mut self,
        now: u64,
        applied: &AppliedState,
        output: &mut PendingOutput,
    ) {
        self.long_waits.warn(self.clock.read(now), &applied.state, output);
    }

    pub(super) fn log_unreached(&mut self, cx: &Context<'_>, reached: &ReachedNodes) {
        self.unreached.update(cx, reached, &mut self.proposals);
    }

    fn fills_with_turn<'a>(
        &'a mut self,
        now: u64,
        applied: &'a AppliedState,
        output: &'a mut PendingOutput,
    ) -> (&'a mut Fills, Turn<'a>) {
        let Self { fills, lease_until, invalidations, reads, .. } = self;
        (fills, Turn { now, leader_lease_until: *lease_until, applied, invalidations, reads, output })
    }

    fn admission(&mut self, cx: &Context<'_>) -> (&mut Admission, Downstream<'_>) {
        let time_ms = self.clock.read(cx.now).max(cx.applied.time_ms);
        let is_current =
            self.has_lease(cx.now) && !cx.config.quorum_reads && !self.awaits_wall_clock(cx.applied);
        let Self { admission, reads, invalidations, proposals, fills, rate_limits, .. } = self;
        (admission, Downstream { reads, invalidations, proposals, fills, rate_limits, time_ms, is_current })
    }

    pub(super) fn accept(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        rejection_epoch: u64,
        request: ForwardedRequest,
    ) {
        let requester = Requester { conn, request: request.request, client: request.client };
        let (admission, mut down) = self.admission(cx);
        if let Err(reply) = admission.check(cx, &mut down, (conn.into(), rejection_epoch), &request) {
            return cx.output.reject(&requester, request.attempt, Response::Reply(reply));
        }
        let ForwardedRequest { attempt, principal, is_logged, cache, work, .. } = request;
        if work.op().is_some() {
            self.cleanup.note_request(cx.now);
        }
        if let Some(closed) = work.ended_conn() {
            self.admission.forget_conn(closed.into());
            self.close_reads(cx.now, closed, cx.applied, cx.output);
        }
        let followed = work.followed_conn().filter(|_| !cx.config.bug.is(Bug::CloseOvertakesRequests));
        let ordered_with = followed.unwrap_or(conn);
        let request = if work.is_read() && !is_logged {
            let lease_claim = if let CacheClaim::Lease(claim) = cache { Some(claim) } else { None };
            let read = Read { requester, attempt, lease_claim, work, loads: 0 };
            if !self.waiting_reads.accept(cx, &read) {
                return;
            }
            Request::Read(read)
        } else {
            let logged = Logged { requester, principal, work };
            let released_grant =
                if let CacheClaim::ReleasedGrant(grant) = cache { Some(grant) } else { None };
            Request::Write(Write { attempt, logged, released_grant, growth: Growth::default(), weight: 0 })
        };
        let (admission, mut down) = self.admission(cx);
        admission.admit(cx, &mut down, ordered_with.into(), request);
    }

    /// Proposes the commands of this turn, and answers the reads. Without `cluster_level`, the
    /// feature level for new entries, the commands stay queued.
    pub(super) fn flush(
        &mut self,
        cx: &mut Context<'_>,
        cluster_level: Option<FeatureLevel>,
        wall_offset_ms: Option<i64>,
    ) {
        self.has_wall_clock = wall_offset_ms.is_some();
        self.answer_reads(cx);
        // A new leader knows how much memory the keys use only after it has applied all entries of
        // former leaders.
        let knows_memory = cx.applied.term == self.term;
        let (admission, mut down) = self.admission(cx);
        admission.resume_ready(cx, &mut down);
        if knows_memory {
            admission.find_memory(cx, &mut down);
            admission.make_room(cx, &mut down);
        }
        let Some(cluster_level) = cluster_level else { return };
        self.propose(cx, cluster_level, wall_offset_ms);
        if self.cleanup.caught_up_index() > cx.applied.index {
            self.reads.await_cleanup(self.cleanup.caught_up_index());
        }
        // A backup must not have what has expired, also if the entry that removes it is on its way.
        if self.reads.has_new_for_snapshot()
            && cx.applied.state.next_deadline().is_some_and(|deadline| deadline <= self.clock.read(cx.now))
        {
            self.reads.await_cleanup(cx.consensus.last_index());
        }
        self.reads.confirm(cx, self.lease_until);
        self.answer_reads(cx);
    }

    fn propose(&mut self, cx: &mut Context<'_>, cluster_level: FeatureLevel, wall_offset_ms: Option<i64>) {
        let log_level = cx.applied.log_level(cx.consensus);
        let level = cluster_level.max(log_level);
        if level.has(LevelChange::DowntimeCounted) && !self.downtime.is_counted() {
            self.count_downtime(cx, level, wall_offset_ms);
            self.awaits_downtime = !self.downtime.is_counted();
            if self.awaits_downtime {
                return;
            }
        }
        let is_time_due = self.is_time_due(cx);
        self.proposals.update_delay(is_time_due);
        if let Some(wall_offset_ms) = wall_offset_ms {
            self.clock.set_wall_offset(wall_offset_ms);
            self.log_wall_clock(cx, wall_offset_ms);
        }
        let is_near = |at_us: &u64| (cx.now + 1..=cx.now + RENEWAL_LEAD_US + TICK).contains(at_us);
        self.regular_alarm_us = Some(self.clock.regular_us()).filter(is_near);
        self.proposals.hold_renewals(self.regular_alarm_us.is_some());
        if is_time_due && level == log_level && self.puts_off_cleanup(cx) {
            return;
        }
        if is_time_due {
            self.proposals.hold_renewals(false);
        }
        // A shard without commands needs an entry to reach a new level.
        let needs_entry = level > log_level || (is_time_due && !self.proposals.has_waiting());
        let entries = self.cleanup.catch_up(cx, self.clock.read(cx.now)).max(needs_entry.into());
        for _ in 0..self.proposals.entries_for_overdue(cx, self.next_deadline.1).max(entries) {
            self.proposals.propose_time(cx, level, self.clock.stamp(cx.now));
        }
        if self.proposals.can_propose(cx.consensus, cx.applied) {
            self.proposals.propose(cx, level, self.clock.stamp(cx.now));
            if self.logged_origin_ms.is_some() {
                self.wall_clock_index.get_or_insert_with(|| cx.consensus.last_index());
            }
        }
    }

    pub(super) fn compare_clocks(&mut self, range: impl FnOnce() -> Option<ClockRange>) {
        self.downtime.compare_clocks(range);
    }

    /// Advances shard time by the downtime and logs that, as soon as the downtime is known.
    fn count_downtime(&mut self, cx: &mut Context<'_>, level: FeatureLevel, wall_offset_ms: Option<i64>) {
        let applied = cx.applied;
        if applied.term != self.term {
            return;
        }
        if !applied.state.awaits_downtime() {
            return self.downtime.note_counted(0, None);
        }
        let Some(length_ms) = self.downtime.measure(cx.now, applied) else { return };
        let length_ms = if cx.config.bug.is(Bug::DowntimeIgnored) { 0 } else { length_ms };
        self.clock = ShardClock::new(cx.now, applied.time_ms + length_ms);
        let unix_ms = wall_offset_ms.map_or(0, |offset_ms| (cx.now / 1000).saturating_add_signed(offset_ms));
        let work = Work::CountDowntime(CountedDowntime { length_ms, unix_ms });
        self.proposals.propose_alone(
            cx,
            level,
            self.clock.stamp(cx.now),
            LeaderConn::WallClock.write(cx.me(), work),
        );
        let logged_ms =
            applied.state.downtime().latest_origin_ms.map(|ms| ms.saturating_sub(self.clock.origin()));
        self.downtime.note_counted(cx.consensus.last_index(), logged_ms);
    }

    /// Returns true if a deadline needs an entry with the present time.
    fn is_time_due(&mut self, cx: &Context<'_>) -> bool {
        if self.next_deadline.0 != cx.applied.index {
            self.next_deadline = (cx.applied.index, cx.applied.state.next_deadline());
        }
        debug_assert_eq!(self.next_deadline.1, cx.applied.state.next_deadline(), "only entries change it");
        self.clock.is_due(cx.now, self.next_deadline.1)
    }

    /// Returns true if the entries that were applied since `flush` give it nothing more to do. In
    /// doubt it returns false, which costs only a round of the engine.
    pub(super) fn is_settled(&mut self, cx: &Context<'_>) -> bool {
        !self.proposals.has_waiting()
            && self.reads.is_empty()
            && self.admission.is_idle()
            && !self.transfer.is_pending()
            && !self.directory().has_ready()
            && self.logged_origin_ms.is_some()
            && cx.has_ample_memory()
            && !self.is_time_due(cx)
            && self.next_deadline.1.is_none_or(|deadline| deadline > cx.applied.time_ms)
    }

    /// Returns true if the deadlines that have passed can wait for the regular entry.
    fn puts_off_cleanup(&mut self, cx: &Context<'_>) -> bool {
        cx.now < self.clock.regular_us()
            && !self.proposals.can_propose(cx.consensus, cx.applied)
            && !self.reads.need_present_time(cx.consensus.last_index())
            && !self.waiting_reads.awaits_expiry()
            && !self.directory().has_watchers()
            && self.cleanup.try_put_off(cx, self.clock.read(cx.now))
    }

    /// Logs the Unix time at which shard time was 0, so that all replicas convert absolute
    /// deadlines in the same way, and the next leader can measure its downtime. It changes when an
    /// operator sets the clocks. Only a shard without commands and deadlines does not need it.
    fn log_wall_clock(&mut self, cx: &Context<'_>, wall_offset_ms: i64) {
        let origin = |offset_ms: i64| offset_ms.saturating_add(self.clock.origin());
        let (origin_ms, latest_ms) = (origin(wall_offset_ms), self.downtime.latest_offset_ms().map(origin));
        let differs =
            |logged: Option<i64>, ms, tolerance_ms| logged.is_none_or(|it| it.abs_diff(ms) > tolerance_ms);
        if (differs(self.logged_origin_ms, origin_ms, CLOCK_TOLERANCE_MS)
            || latest_ms.is_some_and(|ms| differs(self.logged_latest_ms, ms, LATEST_TOLERANCE_MS)))
            && (self.proposals.can_propose(cx.consensus, cx.applied) || self.next_deadline.1.is_some())
        {
            let is_counted = self.downtime.is_counted();
            let work =
                if is_counted { Work::SetClocks((origin_ms, latest_ms)) } else { Work::SetClock(origin_ms) };
            self.proposals.push(LeaderConn::WallClock.write(cx.me(), work));
            (self.logged_origin_ms, self.logged_latest_ms) = (Some(origin_ms), latest_ms);
        }
    }

    /// The lease counts only when an entry of this term is applied. Until then, the state may lack
    /// committed entries.
    pub(super) fn renew_lease(&mut self, now: u64, consensus: &mut Consensus, applied: &AppliedState) {
        self.lease_until = if applied.term == self.term { consensus.take_lease(now) } else { 0 };
    }

    pub(super) fn has_lease(&self, now: u64) -> bool {
        now < self.lease_until
    }

    /// Returns the time at which the leader needs a turn, even between two ticks. Two deadlines
    /// cannot wait for a tick. A late delivery under RATE is never made up, so it lowers
    /// throughput. And regular entries share a commit only if the nodes write them at the same
    /// time.
    pub(super) fn alarm_us(&self, applied: &AppliedState) -> Option<u64> {
        let rate_us = applied.state.queues.view().next_rate_deadline().map(|time| self.clock.mono_at(time));
        rate_us.into_iter().chain(self.regular_alarm_us).min()
    }

    /// Returns the time at which the leader lease and all cache leases have ended.
    pub(super) fn leases_until(&self) -> u64 {
        self.lease_until.max(self.directory().relied_on_until())
    }

    fn grant_time(&self, now: u64) -> GrantTime {
        GrantTime { now, leader_lease_until: self.lease_until, shard_ms: self.clock.read(now) }
    }

    pub(super) fn read_round_confirmed(&mut self, number: u64, commit: Index) {
        self.reads.round_confirmed(number, commit);
    }

    /// After a stop or a restore, the state has an old time, at which expired keys exist.
    fn awaits_wall_clock(&self, applied: &AppliedState) -> bool {
        self.downtime.is_awaited(applied)
            || (self.wall_clock_index.is_none_or(|index| applied.index < index)
                && self.has_wall_clock
                && applied.state.has_absolute_deadlines())
    }

    pub(super) fn answer_reads(&mut self, cx: &mut Context<'_>) {
        if !self.reads.has_confirmed() || self.awaits_wall_clock(cx.applied) {
            return;
        }
        let (applied, grant_time) = (cx.applied, self.grant_time(cx.now));
        let time_ms = grant_time.shard_ms.max(applied.time_ms);
        while let Some(read) = self.reads.pop_ready(cx, time_ms) {
            if applied.state.queues.store().has_files()
                && self.waiting_reads.answers_with_job(cx, &read)
                && let Err(slices) = try_read(cx, time_ms, &read)
            {
                self.reads.await_pages(cx, read, slices);
                continue;
            }
            let (fills, mut turn) = self.fills_with_turn(cx.now, applied, cx.output);
            if fills.take_if_missing(&read, &mut turn)
                || self.waiting_reads.take_confirmed(cx, time_ms, &read)
            {
                continue;
            }
            let reply = match &*read.work {
                work @ (Work::CancelFill(key) | Work::FailFill(key)) => {
                    let (fills, mut turn) = self.fills_with_turn(cx.now, applied, cx.output);
                    fills.give_up(
                        key,
                        read.requester.conn.into(),
                        matches!(work, Work::FailFill(_)),
                        &mut turn,
                    );
                    Reply::OK
                }
                Work::SeeIndex if read.checked_wait().is_some_and(|it| applied.state.is_waiting(&it)) => {
                    Reply::OK
                }
                Work::SeeIndex => Reply::int(applied.index),
                Work::Op(Op::CacheInfo(key)) => {
                    self.invalidations.cache_info(cx, key, read.requester.conn.node)
                }
                // These commands read all keys, and some may have expired since the last applied
                // entry. They use the time of that entry. So a key that is missing in one reply
                // cannot appear again in a later one.
                Work::Op(Op::KeysAtOnce(_) | Op::Scan(_)) => applied.state.read(applied.time_ms, &read.work),
                Work::Op(op @ (Op::DbSize | Op::DbSizeOf(_))) => {
                    let database = if let Op::DbSizeOf(database) = op { *database } else { Database::FIRST };
                    let max = weights::COUNTED_KEYS_PER_TURN;
                    let Some(count) = applied.state.keys.count_live(database, applied.time_ms, max) else {
                        self.reads.continue_in_next_turn(read);
                        continue;
                    };
                    Reply::int(count as u64)
                }
                _ => match try_read(cx, time_ms, &read) {
                    Ok(reply) => reply,
                    Err(slices) => {
                        self.reads.await_pages(cx, read, slices);
                        continue;
                    }
                },
            };
            self.reads.note_answered(&read, weights::of_read(&read.work, &reply, &applied.state, time_ms));
            if cx.full_links.contains(&read.requester.conn.node)
                && reply.weight() > SMALL_REPLY_BYTES
                && !read.work.is_waiting_read()
            {
                self.reads.hold_back(read);
                continue;
            }
            let (response, grant) = self.invalidations.with_grants(cx, grant_time, &read, reply);
            cx.output.answer_attempt(&read.requester, read.attempt, response, grant);
        }
    }

    pub(super) fn pages_loaded(&mut self, conn: ConnKey) {
        self.reads.pages_loaded(conn);
    }

    /// Returns the reply that `answer_reads` would give at once to a read of named keys.
    pub(super) fn read_directly(&mut self, cx: &Context<'_>, op: &Op) -> Option<Reply> {
        let (applied, time_ms) = (cx.applied, self.clock.read(cx.now).max(cx.applied.time_ms));
        let has_lease = self.has_lease(cx.now) || cx.config.bug.is(Bug::DirectReadOutlastsLease);
        let is_current = has_lease
            && !cx.config.quorum_reads
            && (applied.index, applied.term) == (cx.consensus.commit(), cx.consensus.term())
            && !self.awaits_wall_clock(applied)
            && !applied.state.expires_between(op, applied.time_ms, time_ms);
        if !is_current || self.direct_weight >= weights::TURN_WEIGHT {
            return None;
        }
        let reply = applied.state.read_op(time_ms, op);
        self.direct_weight += weights::of_read_op(op, &reply, &applied.state, time_ms);
        Some(reply)
    }

    /// Returns true if reads must be confirmed again.
    pub(super) fn resume_waiting_reads(&mut self, cx: &mut Context<'_>, budget: &mut TurnBudget) -> bool {
        let (time_ms, unconfirmed) = (self.clock.read(cx.now).max(cx.applied.time_ms), self.reads.new_len());
        self.waiting_reads.resume(cx, time_ms, &mut self.reads, budget);
        self.reads.new_len() > unconfirmed
    }

    pub(super) fn entry_applied(&mut self, now: u64, index: Index) {
        self.proposals.applied(now, index);
    }

    /// Called when a write of this term is applied, before its reply.
    pub(super) fn keys_written(
        &mut self,
        now: u64,
        writer: &Requester,
        keys: &[Bytes],
        applied: &AppliedState,
        output: &mut PendingOutput,
    ) {
        if let Some(grant) = self.invalidations.open(self.grant_time(now), applied, &writer.conn, keys) {
            self.written_grant = Some((*writer, grant));
        }
        let (fills, mut turn) = self.fills_with_turn(now, applied, output);
        fills.keys_written(writer, keys, &mut turn);
        self.waiting_reads.keys_changed(keys, applied);
        self.rate_limits.applied(writer, keys, applied, output);
    }

    pub(super) fn all_keys_written(&mut self, now: u64) {
        self.invalidations.directory_mut().open_all(now);
        self.waiting_reads.all_keys_changed();
    }

    pub(super) fn key_expired(&mut self, now: u64, key: Bytes, applied: &AppliedState, bug: ActiveBug) {
        let keys = [key];
        self.invalidations.directory_mut().written(now, None, &keys);
        if !bug.is(Bug::ExpiryWakesNoReader) {
            self.waiting_reads.keys_changed(&keys, applied);
        }
    }

    /// Returns true if `locks_changed` must be called after the next entry.
    pub(super) fn awaits_locks(&self) -> bool {
        self.waiting_reads.awaits_locks()
    }

    /// Called with the locks whose holders an entry has changed.
    pub(super) fn locks_changed(&mut self, names: impl Iterator<Item = Bytes>) {
        for name in names {
            self.waiting_reads.lock_changed(name);
        }
    }

    /// Returns true if `jobs_changed` must be called after the next entry.
    pub(super) fn awaits_jobs(&self) -> bool {
        self.waiting_reads.awaits_jobs()
    }

    pub(super) fn jobs_changed(&mut self, changes: Vec<JobChange>) {
        for change in changes {
            self.waiting_reads.jobs_changed(change);
        }
    }

    pub(super) fn take_grant(&mut self, to: &Requester) -> Option<Grant> {
        self.written_grant.take_if(|(writer, _)| writer == to).map(|(_, grant)| grant)
    }

    /// Removes the waiting reads and GETV FILL requests of a closed connection.
    pub(super) fn close_reads(
        &mut self,
        now: u64,
        conn: ConnId,
        applied: &AppliedState,
        output: &mut PendingOutput,
    ) {
        self.waiting_reads.close(conn.into()..=conn.into());
        let (fills, mut turn) = self.fills_with_turn(now, applied, output);
        for key in fills.close(conn.into()) {
            fills.hand_over(&key, &mut turn);
        }
    }

    /// Replies nil to a cancelled read, if it waits.
    pub(super) fn cancel_read(&mut self, cancelled: &CancelledRequest, output: &mut PendingOutput) {
        let key = RequestKey { conn: cancelled.conn.into(), request: cancelled.request };
        if let Some(requester) = self.waiting_reads.cancel(key).or_else(|| self.fills.cancel(key)) {
            output.answer(&requester, Response::Reply(Reply::Nil), None);
        }
    }

    /// Handles all connections of a node as if they had closed.
    pub(super) fn forget_node(
        &mut self,
        now: u64,
        node: NodeId,
        applied: &AppliedState,
        output: &mut PendingOutput,
    ) {
        self.admission.forget_node(node);
        self.waiting_reads.close(ConnKey::all_of(node));
        let (fills, mut turn) = self.fills_with_turn(now, applied, output);
        for key in fills.close_node(node) {
            fills.hand_over(&key, &mut turn);
        }
    }

    pub(super) fn tick(
        &mut self,
        now: u64,
        consensus: &mut Consensus,
        applied: &AppliedState,
        output: &mut PendingOutput,
    ) {
        self.downtime.tick();
        self.proposals.end_delay();
        self.proposals.set_timing(consensus.timing());
        self.invalidations.directory_mut().set_timing(consensus.timing());
        self.admission.tick(now, &mut self.reads);
        self.reads.tick(now, consensus);
        self.waiting_reads.tick(now);
        self.invalidations.directory_mut().tick(now);
        let (fills, mut turn) = self.fills_with_turn(now, applied, output);
        fills.tick(&mut turn);
    }

    pub(super) fn receive_cache_message(&mut self, now: u64, from: NodeId, message: CacheMessage) {
        self.invalidations.directory_mut().receive(now, self.lease_until, from, message);
    }

    pub(super) fn take_cache_messages(&mut self) -> Vec<(NodeId, CacheMessage)> {
        self.invalidations.directory_mut().take_messages()
    }

    pub(super) fn set_resources(&mut self, resources: &ShardResources) {
        self.proposals.limit_window(resources.memory.free_bytes);
        self.admission.set_resources(resources, &self.proposals);
    }

    /// Returns `None` while a transfer is in progress.
    pub(super) fn idle_transfer(&self, consensus: &Consensus) -> Option<&LeadershipTransfer> {
        (!self.transfer.is_pending() && !consensus.is_transferring()).then_some(&self.transfer)
    }

    pub(super) fn begin_transfer(&mut self, now: u64, target: Replica) {
        self.transfer.set_pending(target);
        self.invalidations.directory_mut().recall(now);
    }

    pub(super) fn continue_transfer(&mut self, now: u64, consensus: &mut Consensus) {
        if !self.transfer.is_pending() || !self.invalidations.directory_mut().is_recalled(now) {
            return;
        }
        if self.transfer.start(now, consensus) {
            self.lease_until = 0;
        } else {
            self.invalidations.directory_mut().resume();
        }
    }

    /// Returns true if `flush` has something to do.
    pub(super) fn has_work(&self, consensus: &Consensus, applied: &AppliedState) -> bool {
        let may_propose = !self.awaits_downtime;
        (may_propose && self.proposals.can_propose(consensus, applied))
            || self.reads.new_len() > 0
            || self.directory().has_ready()
            || self.admission.has_ready(&self.proposals)
            || (may_propose && self.proposals.has_expired_left(applied))
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.admission.is_over_budget() || self.reads.is_over_budget() || self.waiting_reads.is_over_budget()
    }

    pub(super) fn end_turn(&mut self, deferred: &mut DeferredDrop) {
        self.admission.end_turn(&self.invalidations);
        self.reads.end_turn();
        self.direct_weight = 0;
        self.waiting_reads.end_turn(deferred);
    }

    pub(super) fn proposals(&self) -> &Proposals {
        &self.proposals
    }

    pub(super) fn waiting_reads(&self) -> &WaitingReads {
        &self.waiting_reads
    }

    pub(super) fn fills(&self) -> &Fills {
        &self.fills
    }

    pub(super) fn directory(&self) -> &Directory {
        self.invalidations.directory()
    }
}
