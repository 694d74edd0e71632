//! Admission: decides whether a request is rejected, waits, or goes on to `Reads` or `Proposals`.
//!
//! ```text
//!  check ──▶ behind the blocked ──┬─ read ─────────────────────────────────────▶ Reads
//!            requests of its      └─ write: AwaitScripts, Weigh, FindMemory,
//!            connection                     CloseKeys, Propose ────────────────▶ Proposals
//! ```
//!
//! A write that would change nothing is answered before `Weigh` (`unchanged.rs`).
//!
//! Every request of a client passes `Admission::check` once, when it arrives.
//!
//! Invariants:
//! - A request that is rejected here was never proposed.
//! - The requests of a connection stay in order. After a rejection by `check`, the leader also
//!   rejects the requests that the connection sent before it knew of it. So no request overtakes a
//!   rejected one.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use quorate_protocol::id::{NodeId, Term};
use quorate_protocol::limits::IN_FLIGHT_BYTES_MAX;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{ForwardedRequest, Response, Work};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::{Demand, ReserveShare};

use super::backfills::fits_with_backfills;
use super::blocked::{BlockedRequests, Stage};
use super::context::Context;
use super::deleted_topics::DeletedTopics;
use super::eviction::Eviction;
use super::getv_fill::Fills;
use super::histories::HistoryKeeper;
use super::invalidation::Invalidations;
use super::job_holder::JobHolder;
use super::memory::{Fits, MemoryBudget};
use super::needs::{demand_of, reserve_share};
use super::proposals::{HEAVY_WEIGHT, Proposals};
use super::rate_limits::RateLimits;
use super::reads::Reads;
use super::request::{ConnKey, LeaderConn, Request, Write};
use super::reservations::Reservations;
use super::spare_keys::{choose_spare_keys, skip_without_room};
use super::unchanged::answer_if_unchanged;
use super::weights;
use crate::capacity::admission::commands::{fits_on_full_disk, may_open_session};
use crate::capacity::delivery::failures_max;
use crate::capacity::usage::{Growth, ShardResources, Shortage};
use crate::deliberate_bugs::Bug;
use crate::shard::config::ReplicaConfig;
use crate::shard::output::PendingOutput;
use crate::state::keys::forecast::pending_values::PendingValues;

/// The parts of the leader to which admission passes requests.
pub(super) struct Downstream<'a> {
    pub reads: &'a mut Reads,
    pub invalidations: &'a mut Invalidations,
    pub proposals: &'a mut Proposals,
    pub fills: &'a mut Fills,
    pub rate_limits: &'a mut RateLimits,
    /// The present shard time.
    pub time_ms: u64,
    /// True if the leader may answer a read without asking other nodes.
    pub is_current: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Flow {
    /// The request has left admission, with or without success.
    Left,
    Blocked,
}

pub(super) struct Admission {
    /// For each connection with a rejected request: the rejection epoch of this
    /// request. The client raises the epoch when it learns of the rejection.
    rejected: BTreeMap<ConnKey, u64>,
    blocked: BlockedRequests,
    reservations: Reservations,
    pending_values: PendingValues,
    memory: MemoryBudget,
    eviction: Eviction,
    jobs: JobHolder,
    histories: HistoryKeeper,
    deleted_topics: DeletedTopics,
    /// True from a tick until `make_room`.
    is_tick_due: bool,
}

impl Admission {
    pub(super) fn new(config: &ReplicaConfig, term: Term, start_ms: u64) -> Self {
        Self {
            rejected: BTreeMap::new(),
            blocked: BlockedRequests::default(),
            reservations: Reservations::default(),
            pending_values: PendingValues::default(),
            memory: MemoryBudget::default(),
            eviction: Eviction::new(u64::from(config.shard.0) << 32 ^ term, start_ms),
            jobs: JobHolder::default(),
            histories: HistoryKeeper::default(),
            deleted_topics: DeletedTopics::default(),
            is_tick_due: false,
        }
    }

    /// Returns an error if the leader must reject a request that has arrived.
    pub(super) fn check(
        &mut self,
        cx: &mut Context<'_>,
        down: &mut Downstream<'_>,
        (conn, rejection_epoch): (ConnKey, u64),
        request: &ForwardedRequest,
    ) -> Result<(), Reply> {
        let work = &request.work;
        // A node checks each of its waits once. A rejection would end the wait with an error.
        let is_wait_check = ForwardedRequest::checked_wait(request.request).is_some();
        if is_wait_check || (keeps_sessions(work) && !cx.config.bug.is(Bug::RenewalRefusedUnderLoad)) {
            return Ok(());
        }
        let checked = self
            .check_order(cx.config, conn, rejection_epoch)
            .and_then(|()| self.check_load(cx.config, down, work))
            .and_then(|()| check_session_memory(cx, work))
            .and_then(|()| self.check_disk_space(cx, down.proposals.growth(), work));
        if let Err(reply) = &checked {
            self.rejected.insert(conn, rejection_epoch);
            self.reservations.end(conn, down.reads);
            cx.counters.refused_busy += u64::from(reply.failure().is_some_and(|f| f.code == Code::Busy));
        }
        checked
    }

    fn check_order(&self, config: &ReplicaConfig, conn: ConnKey, rejection_epoch: u64) -> Result<(), Reply> {
        let follows_rejected = self.rejected.get(&conn).is_some_and(|&rejected| rejection_epoch <= rejected);
        if follows_rejected && !config.bug.is(Bug::AppliedAfterRejection) {
            let text =
                "an earlier command of this connection to the same shard was rejected; resend both in order";
            return Err(Reply::error(Code::TryAgain, text));
        }
        Ok(())
    }

    fn check_load(&self, config: &ReplicaConfig, down: &Downstream<'_>, work: &Work) -> Result<(), Reply> {
        let commands =
            down.proposals.len() + down.reads.new_len() + down.rate_limits.waiting() + self.blocked.len();
        let bytes = down.proposals.bytes() + self.blocked.bytes();
        let exceeds = |used, max: usize| used >= max && used >= max + max / 4 * reserve_quarters(work);
        if exceeds(commands, config.in_flight_max) || exceeds(bytes, IN_FLIGHT_BYTES_MAX) {
            let text = format!("shard {} has too many commands in flight; retry later", config.shard.0);
            return Err(Reply::error(Code::Busy, text));
        }
        Ok(())
    }

    fn check_disk_space(&mut self, cx: &Context<'_>, pending: Growth, work: &Work) -> Result<(), Reply> {
        let Some((node, op)) = lacks_disk_space(cx, pending, work) else { return Ok(()) };
        self.jobs.note_refused(cx, op);
        let text = format!(
            "shard {} rejects writes: {}; delete data (DEL, FLUSHALL, ACK, PURGE, QDEL), or free some space there",
            cx.config.shard.0,
            Shortage::Disk(node)
        );
        Err(Reply::error(Code::Busy, text))
    }

    /// Processes a checked request, or queues it behind the blocked requests of `conn`.
    pub(super) fn admit(
        &mut self,
        cx: &mut Context<'_>,
        down: &mut Downstream<'_>,
        conn: ConnKey,
        request: Request,
    ) {
        if let Some(eviction) = self.deleted_topics.before(cx, &request) {
            self.admit(cx, down, conn, Request::Write(LeaderConn::SpareKeys.write(cx.me(), eviction)));
        }
        if self.blocked.is_blocked(conn) {
            if let Request::Write(Write { logged, released_grant, .. }) = &request {
                // So the writes of a pipeline share one round of invalidations.
                let directory = down.invalidations.directory_mut();
                directory.invalidate(cx.now, &logged.work.writes(), conn.node, *released_grant);
            }
            self.blocked.push_back(conn, request);
        } else {
            self.advance(cx, down, conn, request, Stage::AwaitScripts);
        }
    }

    /// Takes a request as far as it can go. A write begins with the stage `from`.
    fn advance(
        &mut self,
        cx: &mut Context<'_>,
        down: &mut Downstream<'_>,
        conn: ConnKey,
        request: Request,
        from: Stage,
    ) -> Flow {
        let mut write = match request {
            Request::Write(write) => write,
            Request::Read(read) => {
                self.reservations.read(cx, conn, read, down.reads);
                return Flow::Left;
            }
        };
        let mut is_alone = false;
        if from == Stage::AwaitScripts
            && let Some(Op::RateLimit(op)) = write.logged.work.op()
        {
            is_alone = cx.applied.term == cx.consensus.term() && down.invalidations.is_open(&op.key);
            if down.is_current && down.rate_limits.refuse(cx, down.time_ms, (&write, op), is_alone) {
                return Flow::Left;
            }
        }
        if from == Stage::AwaitScripts && self.reservations.delay(conn, &write, down.reads) {
            self.blocked.block(conn, write, Stage::AwaitScripts);
            return Flow::Blocked;
        }
        if from == Stage::AwaitScripts && self.answer_if_unchanged(cx, down, &write) {
            return Flow::Left;
        }
        if from <= Stage::Weigh
            && (self.blocked.has_heavy() || !down.proposals.has_room_for_heavy())
            && weights::of_write(&write.logged.work, cx.applied, &self.pending_values).0 >= HEAVY_WEIGHT
        {
            self.blocked.block(conn, write, Stage::Weigh);
            return Flow::Blocked;
        }
        if from <= Stage::FindMemory {
            if let Some(error) = self.histories.refusal(cx, down.proposals.growth(), &write.logged) {
                cx.counters.refused_for_room += 1;
                cx.output.reject(&write.logged.requester, write.attempt, Response::Reply(error));
                return Flow::Left;
            }
            skip_without_room(cx, down.proposals.growth(), &mut write.logged.work);
            let fits = |pending| self.memory.fits(cx, pending, down.invalidations, (conn, &write.logged));
            match fits_with_backfills(cx, down.proposals.growth(), &write.logged, fits) {
                Fits::Yes(growth) => claim(&mut write, growth, down),
                Fits::Later { reason, .. } => {
                    self.memory.begin_wait(conn, reason, cx.counters);
                    self.blocked.block(conn, write, Stage::FindMemory);
                    return Flow::Blocked;
                }
                Fits::No(error) => {
                    self.reject_for_memory(cx, &write, error);
                    return Flow::Left;
                }
            }
        }
        if from <= Stage::CloseKeys && must_await_invalidation(cx.now, down.invalidations, conn, &write) {
            self.blocked.block(conn, write, Stage::CloseKeys);
            return Flow::Blocked;
        }
        down.rate_limits.note(cx, down.time_ms, &write, is_alone);
        self.queue_proposal(cx, down, write);
        Flow::Left
    }

    fn answer_if_unchanged(&mut self, cx: &mut Context<'_>, down: &Downstream<'_>, write: &Write) -> bool {
        let is_answered =
            down.is_current && answer_if_unchanged(cx, down.proposals, down.fills, down.time_ms, write);
        if let Some(op) = write.logged.work.op().filter(|_| is_answered) {
            self.jobs.note_accepted(cx, op);
        }
        is_answered
    }

    fn queue_proposal(&mut self, cx: &mut Context<'_>, down: &mut Downstream<'_>, mut write: Write) {
        if let Work::Evict(evicted) = &*write.logged.work {
            let bytes: u64 =
                evicted.iter().map(|(key, version)| cx.applied.state.keys.cost_of(key, *version)).sum();
            claim(&mut write, Growth::exactly(-bytes.cast_signed()), down);
            self.eviction.note_admitted(cx.me(), write.logged.requester.conn);
        }
        if matches!(write.logged.work.op(), Some(Op::Nack(nack)) if *nack.returns_max != failures_max(cx.resources))
        {
            write.logged.work.change(|work| {
                if let Work::Op(Op::Nack(nack)) = work {
                    nack.returns_max.0 = failures_max(cx.resources);
                }
            });
        }
        if cx.config.bug.is(Bug::FalseOom) && cx.consensus.last_index().is_multiple_of(7) {
            self.reject_for_memory(cx, &write, self.memory.limit_error(cx));
        }
        if let Some(op) = write.logged.work.op() {
            self.jobs.note_accepted(cx, op);
        }
        down.fills.check_write(&mut write.logged);
        let (weight, forecast) = weights::of_write(&write.logged.work, cx.applied, &self.pending_values);
        if let (Some(op), Some(forecast)) = (write.logged.work.op(), forecast) {
            self.pending_values.note(op, forecast);
        }
        write.weight = weight;
        down.proposals.push(write);
    }

    /// Resumes the writes and the reservations that need not wait any longer.
    pub(super) fn resume_ready(&mut self, cx: &mut Context<'_>, down: &mut Downstream<'_>) {
        if self.blocked.len() > 0 {
            self.resume_writes(cx, down);
        }
        self.reservations.advance(cx, down.invalidations, down.reads);
    }

    fn resume_writes(&mut self, cx: &mut Context<'_>, down: &mut Downstream<'_>) {
        for conn in down.invalidations.take_ready() {
            self.blocked.set_ready(conn, Stage::Propose);
        }
        loop {
            // A write that continues may end a reservation.
            for conn in self.reservations.take_ready() {
                self.blocked.set_ready(conn, Stage::Weigh);
            }
            let Some((conn, stage)) = self.blocked.next_ready(down.proposals.has_room_for_heavy()) else {
                return;
            };
            self.resume(cx, down, conn, stage);
        }
    }

    /// Resumes the write that blocks a connection, and then the requests behind it.
    fn resume(&mut self, cx: &mut Context<'_>, down: &mut Downstream<'_>, conn: ConnKey, from: Stage) {
        let first = self.blocked.pop_first(conn);
        cx.counters.continued += 1;
        if self.advance(cx, down, conn, first, from) == Flow::Left {
            self.resume_behind(cx, down, conn);
        }
    }

    fn resume_behind(&mut self, cx: &mut Context<'_>, down: &mut Downstream<'_>, conn: ConnKey) {
        while let Some(request) = self.blocked.pop_next(conn) {
            cx.counters.continued += 1;
            if self.advance(cx, down, conn, request, Stage::AwaitScripts) == Flow::Blocked {
                return;
            }
        }
    }

    /// Resumes or rejects the writes that wait for memory, and evicts keys for them.
    pub(super) fn find_memory(&mut self, cx: &mut Context<'_>, down: &mut Downstream<'_>) {
        while !self.blocked.is_over_budget() {
            let pending = down.proposals.growth();
            let first =
                self.memory.first_waiting().and_then(|conn| Some((conn, self.blocked.first_write(conn)?)));
            let needed = match first.map(|first| self.memory.fits(cx, pending, down.invalidations, first)) {
                None => 0,
                Some(Fits::Later { reason, needed_bytes }) => {
                    self.memory.count_first_wait(reason, cx.counters);
                    needed_bytes
                }
                Some(Fits::Yes(growth)) => {
                    self.end_memory_wait(cx, down, Ok(growth));
                    continue;
                }
                Some(Fits::No(error)) => {
                    self.end_memory_wait(cx, down, Err(error));
                    continue;
                }
            };
            if !cx.resources.key_limit.evicts() {
                return;
            }
            let excess =
                self.memory.reclaiming.keys.bytes_to_evict(&cx.usage(pending), first.map(|_| needed));
            if !self.eviction.can_choose(excess) {
                return;
            }
            let spared = match first.map(|(_, write)| &*write.work) {
                Some(Work::Op(op)) => op.keys().into_iter().cloned().collect(),
                _ => Vec::new(),
            };
            let evictions = self.eviction.choose(cx, down.invalidations, excess, spared);
            if evictions.is_empty() {
                // A command in progress could still release memory, or create keys to evict.
                let may_get_memory = self.eviction.has_pending()
                    || down.proposals.len() > 0
                    || down.invalidations.has_waiting()
                    || self.blocked.has_ready();
                if may_get_memory || first.is_none() {
                    return;
                }
                self.end_memory_wait(cx, down, Err(self.memory.limit_error(cx)));
            }
            for eviction in evictions {
                self.admit(cx, down, eviction.logged.requester.conn.into(), Request::Write(eviction));
            }
        }
    }

    /// Lets the first write that waits for memory go on, or rejects it.
    fn end_memory_wait(
        &mut self,
        cx: &mut Context<'_>,
        down: &mut Downstream<'_>,
        found: Result<Growth, Reply>,
    ) {
        let conn = self.memory.end_first_wait().expect("a write waits");
        let Request::Write(mut write) = self.blocked.pop_first(conn) else {
            unreachable!("only writes block")
        };
        cx.counters.continued += 1;
        match found {
            Ok(growth) => {
                claim(&mut write, growth, down);
                if self.advance(cx, down, conn, Request::Write(write), Stage::CloseKeys) == Flow::Blocked {
                    return;
                }
            }
            Err(error) => self.reject_for_memory(cx, &write, error),
        }
        self.resume_behind(cx, down, conn);
    }

    fn reject_for_memory(&mut self, cx: &mut Context<'_>, write: &Write, error: Reply) {
        if let Some(op) = write.logged.work.op() {
            self.jobs.note_refused(cx, op);
        }
        cx.counters.refused_for_room += 1;
        cx.output.reject(&write.logged.requester, write.attempt, Response::Reply(error));
    }

    /// Evicts spare keys, limits histories and holds jobs back, if memory or disk space is short.
    pub(super) fn make_room(&mut self, cx: &mut Context<'_>, down: &mut Downstream<'_>) {
        let is_tick = core::mem::take(&mut self.is_tick_due);
        if is_tick && !cx.config.bug.is(Bug::SpareKeysKept) {
            self.evict_spare_keys(cx, down);
        }
        if is_tick && let Some(work) = self.histories.tick(cx, down.proposals.growth()) {
            down.proposals.push(LeaderConn::Eviction.write(cx.me(), work));
        }
        self.jobs.update(cx, is_tick, down.proposals);
    }

    fn evict_spare_keys(&mut self, cx: &mut Context<'_>, down: &mut Downstream<'_>) {
        let conn = LeaderConn::SpareKeys.id(cx.me()).into();
        if !self.blocked.is_blocked(conn)
            && let Some(eviction) = choose_spare_keys(
                cx,
                down.proposals.growth(),
                down.invalidations,
                &mut self.memory.reclaiming,
            )
            .or_else(|| self.deleted_topics.next(cx, down.invalidations))
        {
            self.admit(cx, down, conn, Request::Write(LeaderConn::SpareKeys.write(cx.me(), eviction)));
        }
    }

    /// Returns true if no request waits here, and no room must be made.
    pub(super) fn is_idle(&self) -> bool {
        self.blocked.len() == 0 && self.reservations.is_empty() && !self.is_tick_due && !self.jobs.is_short()
    }

    /// Returns true if a blocked request can continue.
    pub(super) fn has_ready(&self, proposals: &Proposals) -> bool {
        self.blocked.has_ready()
            || self.reservations.has_ready()
            || (self.blocked.has_heavy() && proposals.has_room_for_heavy())
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.blocked.is_over_budget() || self.eviction.is_over_budget()
    }

    pub(super) fn tick(&mut self, now: u64, reads: &mut Reads) {
        self.reservations.tick(now, reads);
        self.is_tick_due = true;
    }

    pub(super) fn end_turn(&mut self, invalidations: &Invalidations) {
        self.blocked.end_turn();
        self.pending_values.retain(|key| !invalidations.is_open(key));
        self.eviction.end_turn();
    }

    pub(super) fn set_resources(&mut self, resources: &ShardResources, proposals: &Proposals) {
        self.memory.reclaiming.keys.note_measured(
            resources,
            proposals.growth(),
            self.memory.first_waiting().is_some(),
        );
    }

    pub(super) fn forget_conn(&mut self, conn: ConnKey) {
        self.rejected.remove(&conn);
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.rejected.retain(|conn, _| conn.node != node);
    }

    pub(super) fn redirect_all(self, output: &mut PendingOutput) {
        self.reservations.redirect_all(output);
        self.blocked.redirect_all(output);
    }
}

/// Returns the node with the full disk, and the command, if `work` does not fit there.
fn lacks_disk_space<'a>(cx: &Context<'_>, pending: Growth, work: &'a Work) -> Option<(NodeId, &'a Op)> {
    let (Some(node), Work::Op(op)) = (cx.resources.full_disk, work) else { return None };
    let share = reserve_share(cx, pending, op);
    let demand =
        if cx.config.bug.is(Bug::FullDiskRefusesDeletes) { Demand::Adds } else { demand_of(cx, op, share) };
    let share = share.unwrap_or(ReserveShare::None);
    let fits = work.is_read() || fits_on_full_disk(cx.usage(pending).disk_room(), demand, share);
    (!fits).then_some((node, op))
}

/// A node has few such requests at a time, and its clients would lose their locks without them. So
/// they pass in any load, and also after another request of their node was rejected.
fn keeps_sessions(work: &Work) -> bool {
    matches!(work, Work::OpenSession(_) | Work::Renew(_) | Work::ReportClients(_))
}

fn check_session_memory(cx: &Context<'_>, work: &Work) -> Result<(), Reply> {
    let is_refused = matches!(work, Work::OpenClient | Work::OpenUserClient(_))
        && !may_open_session(cx.resources.memory, cx.applied.state.client_session_count());
    if !is_refused {
        return Ok(());
    }
    let (count, node) = (cx.applied.state.client_session_count(), cx.resources.fullest_node.0);
    let text = format!(
        "{count} client sessions are open, and the memory of node {node} is full; retry after some have ended"
    );
    Err(Reply::error(Code::Busy, text))
}

/// Returns how far a request may exceed the limits for the requests in progress, in quarters of a
/// limit. Commands that release locks or settle messages may exceed them, because they reduce the
/// load. Requests of nodes, such as the reports of closed connections, may go even further.
fn reserve_quarters(work: &Work) -> usize {
    match work {
        Work::Op(op) if op.keeps_or_gives_up() => 1,
        Work::CloseClient(_) => 1,
        Work::CancelFill(_) | Work::FailFill(_) => 1,
        Work::Op(_) | Work::OpenClient | Work::OpenUserClient(_) => 0,
        _ => 2,
    }
}

/// Closes the keys of a write, if it has any. Returns true if other nodes must drop them first.
fn must_await_invalidation(
    now: u64,
    invalidations: &mut Invalidations,
    conn: ConnKey,
    write: &Write,
) -> bool {
    if write.logged.work.summary().writes_all {
        return invalidations.close_all(now, conn);
    }
    let keys = write.logged.work.writes();
    !keys.is_empty() && invalidations.close(now, conn, &keys, write.released_grant)
}

fn claim(write: &mut Write, growth: Growth, down: &mut Downstream<'_>) {
    write.growth = growth;
    down.proposals.claim(growth);
}
