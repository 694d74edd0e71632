//! Decides whether there is memory for a write.
//!
//! All shards have equal shares of `store.max-memory`. For each write, the leader computes how much
//! memory the keys will use when all accepted commands are applied. If this exceeds the limit, the
//! write is rejected with -OOM, or it waits until keys have been evicted (`eviction.rs`). The same
//! happens when a node with a replica has no memory left (`shortage.rs`, `write_pace.rs`).
//!
//! Invariant: a write is accepted if it fits in the worst case. It is rejected, or evicts, only if
//! it does not fit in the best case. In between, it waits until the writes in progress are applied.
//!
//! In this file, `pending` is the growth by the commands that are accepted and not applied.

use alloc::collections::VecDeque;
use alloc::format;
use quorate_protocol::op::{Op, Summary};
use quorate_protocol::peer::SharedWork;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::Demand;

use super::background_eviction::BackgroundEviction;
use super::context::Context;
use super::growth::Growth;
use super::invalidation::Invalidations;
use super::request::ConnKey;
use super::write_pace::WritePace;
use crate::deliberate_bugs::Bug;
use crate::shard::shortage::{ShardResources, Shortage, margin_bytes, results_reserve_bytes};
use crate::state::command_batch::Logged;
use crate::state::ordered_table::ROW_MEMORY_BYTES;

/// The worst case may exceed the limit by one part in this many, if eviction would correct that or
/// a write seems to need nothing. Otherwise a full shard would take the writes of a key one by one.
const TOLERANCE_PARTS: i64 = 64;
/// The memory of a node is not measured more exactly than this.
const NODE_TOLERANCE_BYTES: i64 = 1 << 20;
/// A write up to this size that adds nothing waits only for a node whose memory is exhausted.
const SHORT_WRITE_BYTES: usize = 4 << 10;

pub(super) enum Fits {
    Yes(Growth),
    /// The write must wait. It certainly needs this many bytes.
    Later(i64),
    No(Reply),
}

#[derive(Debug, Default)]
pub(super) struct MemoryBudget {
    /// The limit for the keys while a node lacks memory. It is below the configured one.
    lowered_limit_bytes: Option<i64>,
    /// The connections whose first write waits for memory, in the order of arrival.
    waiting: VecDeque<ConnKey>,
    background: Option<BackgroundEviction>,
    pace: WritePace,
}

impl MemoryBudget {
    /// Judges a write of `conn`: a new one, or the first that waits.
    pub(super) fn fits(
        &mut self,
        cx: &Context<'_>,
        pending: Growth,
        invalidations: &Invalidations,
        (conn, logged): (ConnKey, &Logged<SharedWork>),
    ) -> Fits {
        let Some(op) = logged.work.op() else { return Fits::Yes(Growth::default()) };
        let summary = logged.work.summary();
        let bound = if summary.may_write_keys || summary.writes_all {
            op.growth_bound_bytes().map(signed)
        } else {
            None
        };
        let others = other_bytes(cx, op, summary);
        // A bound needs no search for the keys.
        let bounded = bound.map_or_else(Growth::default, |bound| Growth::between(-used_bytes(cx), bound));
        if self.has_plenty(cx, pending.plus(bounded)) {
            return Fits::Yes(bounded.with_others(others));
        }
        // A retry only gets its stored reply.
        if logged.requester.client.as_ref().is_some_and(|seq| cx.applied.state.dedup.is_retry(seq)) {
            return Fits::Yes(Growth::default());
        }
        let (growth, bytes) = if bound.is_some() { present_growth(cx, pending, op) } else { (bounded, 0) };
        // After the writes in progress, the command may have another effect.
        let is_settled = bound.is_none() || op.keys().into_iter().all(|key| invalidations.is_open(key));
        let growth =
            if is_settled { growth } else { Growth::between(bytes, bounded.most) }.with_others(others);

        let has_waited = self.first_waiting() == Some(conn);
        let spare_bytes = free_bytes(cx.resources, pending) - kept_free_bytes(cx.resources);
        if !is_settled && bytes > spare_bytes.max(NODE_TOLERANCE_BYTES) {
            return Fits::Later(0);
        }
        let evicts_for_nodes = has_waited && self.is_lowered();
        if is_paced(cx, op, bytes) && self.pace.delays(cx.now, cx.resources) {
            return Fits::Later(0);
        }
        if spare_bytes <= bounded.most && !evicts_for_nodes && !self.fits_nodes(cx, pending, op, bytes.max(0))
        {
            return Fits::No(full_node_error(cx));
        }
        if is_settled && bytes <= 0 {
            self.pace.note_accepted(written_bytes(op, bytes));
            return Fits::Yes(growth);
        }
        if !has_waited && !self.waiting.is_empty() {
            return Fits::Later(0);
        }
        if is_settled && self.excess_bytes(cx, pending, bytes) > 0 {
            let can_evict =
                cx.resources.key_limit.evicts() && durable_bytes(cx, pending) + bytes <= self.limit_bytes(cx);
            return if can_evict { Fits::Later(bytes) } else { Fits::No(self.limit_error(cx)) };
        }
        let is_certain = is_settled && pending.estimates == 0;
        let is_tolerant = cx.resources.key_limit.evicts() || bytes <= 0;
        if is_certain || growth.most == 0 || self.fits_at_worst(cx, pending.plus(growth), is_tolerant) {
            self.pace.note_accepted(written_bytes(op, bytes));
            Fits::Yes(growth)
        } else {
            Fits::Later(0)
        }
    }

    /// Returns true if the shard and its nodes are far from their limits even in the worst case.
    fn has_plenty(&self, cx: &Context<'_>, pending: Growth) -> bool {
        let spare_bytes = signed(cx.resources.memory.free_bytes) - kept_free_bytes(cx.resources);
        self.waiting.is_empty()
            && used_bytes(cx) + pending.most <= self.limit_bytes(cx) / 4 * 3
            && pending.most.max(0) + pending.others < spare_bytes / 8
    }

    fn fits_at_worst(&self, cx: &Context<'_>, pending: Growth, is_tolerant: bool) -> bool {
        let tolerance_bytes = if is_tolerant { self.limit_bytes(cx) / TOLERANCE_PARTS } else { 0 };
        used_bytes(cx) + pending.most - tolerance_bytes <= self.limit_bytes(cx)
            && pending.most <= signed(cx.resources.memory.free_bytes).max(NODE_TOLERANCE_BYTES)
    }

    /// Returns true if all replicas have memory for a write that adds `bytes` to the keys, or can
    /// get it by eviction. In the second case, lowers the limit for keys. The write then evicts
    /// twice as much as it adds, so the shortage ends. If all keys together could not end it, such
    /// writes would only empty the cache.
    fn fits_nodes(&mut self, cx: &Context<'_>, pending: Growth, op: &Op, bytes: i64) -> bool {
        let adds_nothing = cx.applied.state.queues.view().reserve_quarters(op).is_none();
        let demand = if adds_nothing { Demand::Little } else { op.demand() };
        let free = free_bytes(cx.resources, pending);
        if demand == Demand::Frees {
            return true;
        }
        let room = room_for_jobs(cx, pending, op).max(free);
        let needs_room = demand == Demand::Adds || cx.config.bug.is(Bug::FullNodeRefusesWorkers);
        if cx.resources.memory.is_exhausted || (needs_room && room == 0) {
            return false;
        }
        let claimed = used_bytes(cx) + if pending.estimates == 0 { pending.most } else { 0 };
        let kept = claimed.min(self.limit_bytes(cx)) - bytes;
        let must_evict =
            cx.resources.key_limit.evicts() && bytes > 0 && bytes + kept_free_bytes(cx.resources) > free;
        if must_evict && cx.resources.eviction_helps && kept >= durable_bytes(cx, pending) + bytes {
            self.lowered_limit_bytes = Some(kept);
            return true;
        }
        // A snapshot in progress keeps the old values. It keeps evicted ones too, so with eviction
        // a change needs no more memory than a new key, which is accepted above.
        let written_bytes = signed(op.weight() as u64);
        let is_within_pace = cx.resources.eviction_helps && is_paced(cx, op, bytes) && !self.pace.is_paused();
        let is_tolerated =
            cx.resources.key_limit.evicts() && (written_bytes <= NODE_TOLERANCE_BYTES || is_within_pace);
        let keeps_old = cx.is_writing_snapshot && demand >= Demand::Keys && !is_tolerated;
        (if keeps_old { bytes.max(written_bytes) } else { bytes }) <= room
    }

    fn is_lowered(&self) -> bool {
        self.lowered_limit_bytes.is_some()
    }

    fn limit_bytes(&self, cx: &Context<'_>) -> i64 {
        self.lowered_limit_bytes.unwrap_or(signed(cx.resources.key_limit.max))
    }

    /// Takes note of new measurements. If the nodes have enough memory, the keys get their
    /// configured limit again.
    pub(super) fn set_resources(&mut self, resources: &ShardResources, pending: Growth) {
        self.pace.note_measured(resources);
        if free_bytes(resources, pending) > kept_free_bytes(resources) || self.waiting.is_empty() {
            self.lowered_limit_bytes = None;
        }
    }

    /// Returns the least by which the keys exceed the limit after a write of `needed_bytes`.
    fn excess_bytes(&self, cx: &Context<'_>, pending: Growth, needed_bytes: i64) -> u64 {
        let bytes = (used_bytes(cx) + pending.least()).max(0) + needed_bytes;
        u64::try_from(bytes - self.limit_bytes(cx)).unwrap_or(0)
    }

    /// Returns the bytes to evict now, if the first waiting write needs `needed_bytes`.
    pub(super) fn bytes_to_evict(&mut self, cx: &Context<'_>, pending: Growth, needed_bytes: i64) -> u64 {
        if !cx.resources.key_limit.evicts() || cx.resources.awaits_settings {
            return 0;
        }
        // After a start with a lower limit, the durable keys alone may exceed it.
        let can_reach_limit = durable_bytes(cx, pending) <= self.limit_bytes(cx);
        let for_limit = if can_reach_limit { self.excess_bytes(cx, pending, needed_bytes) } else { 0 };
        for_limit.max(self.background_bytes(cx, pending))
    }

    /// Returns the bytes to evict for a full node, although no write has asked for them.
    fn background_bytes(&mut self, cx: &Context<'_>, pending: Growth) -> u64 {
        let has_paused_writes = self.pace.is_paused() && !self.waiting.is_empty();
        let is_wanted = cx.resources.wants_background_eviction || has_paused_writes;
        if !(is_wanted && cx.resources.eviction_helps && cx.resources.lacks_room()) {
            self.background = None;
            return 0;
        }
        if !self.waiting.is_empty() && !has_paused_writes {
            return 0;
        }
        let background = self.background.get_or_insert_with(|| BackgroundEviction::begin(cx));
        background.excess_bytes(cx).saturating_add_signed(pending.least().min(0))
    }

    /// Returns the error for a write that does not fit under the limit.
    pub(super) fn limit_error(&self, cx: &Context<'_>) -> Reply {
        if self.is_lowered() {
            return full_node_error(cx);
        }
        let text = format!(
            "command not allowed when used memory > 'maxmemory'. The keys of shard {} use all {} bytes: delete \
             keys, or raise store-max-memory",
            cx.config.shard.0,
            self.limit_bytes(cx)
        );
        Reply::error(Code::Oom, text)
    }

    pub(super) fn wait(&mut self, conn: ConnKey) {
        self.waiting.push_back(conn);
    }

    pub(super) fn first_waiting(&self) -> Option<ConnKey> {
        self.waiting.front().copied()
    }

    pub(super) fn pop_waiting(&mut self) -> Option<ConnKey> {
        self.waiting.pop_front()
    }
}

/// Returns true if `WritePace` may delay a write that adds `bytes` to the keys.
fn is_paced(cx: &Context<'_>, op: &Op, bytes: i64) -> bool {
    let needs_room = bytes > 0 || op.weight() > SHORT_WRITE_BYTES || cx.resources.memory.is_exhausted;
    needs_room && op.demand() == Demand::Keys && !op.advances_job()
}

/// The memory that a write of keys takes while a snapshot keeps the old values. `bytes` is what it
/// would add otherwise.
fn written_bytes(op: &Op, bytes: i64) -> u64 {
    u64::try_from(bytes).unwrap_or(0).max(op.weight() as u64)
}

/// Returns the growth by a command if its keys stay as they are, and the bytes that it then adds.
fn present_growth(cx: &Context<'_>, pending: Growth, op: &Op) -> (Growth, i64) {
    let (keys, time) = (&cx.applied.state.keys, cx.applied.time_ms);
    if op.writes_all() {
        return (Growth::between(-used_bytes(cx), 0), 0);
    }
    let forecast = keys.forecast(op.commands(), time);
    let bytes = forecast.growth_bytes;
    if bytes > 0 && cx.applied.state.will_refuse(op, &forecast, time, pending.others > 0) {
        return (Growth::between(0, bytes), 0);
    }
    let is_certain = forecast.is_exact && !op.may_be_aborted();
    (if is_certain { Growth::exactly(bytes) } else { Growth::between(bytes, bytes) }, bytes)
}

/// Estimates the memory of the locks, messages, topics and groups that a command adds. A delivery
/// may need a subqueue with its turn and its indexes, and the share of a new tenant.
fn other_bytes(cx: &Context<'_>, op: &Op, summary: &Summary) -> i64 {
    let rows = |op: &Op| match op {
        Op::Pub(op) if op.needs_deliveries() => {
            let rows = if op.tenant.is_some() { 8 } else { 4 };
            rows * cx.applied.state.queues.view().group_count(&op.topic) as u64
        }
        Op::Spawn(op) => 4 + 8 * cx.applied.state.queues.view().group_count(&op.child.topic) as u64,
        Op::Step(_) | Op::Signal(_) | Op::AwaitEntries(_) => 2,
        _ => 1,
    };
    let bytes = |op, weight| weight as u64 + rows(op) * ROW_MEMORY_BYTES;
    signed(match op {
        Op::Multi(_) => op
            .commands()
            .iter()
            .filter(|op| op.demand() == Demand::Adds)
            .map(|op| bytes(op, op.weight()))
            .sum(),
        _ if summary.demand == Demand::Adds => bytes(op, summary.weight),
        _ => 0,
    })
}

/// The memory that eviction keeps free on the fullest node, for locks and messages.
fn kept_free_bytes(resources: &ShardResources) -> i64 {
    if resources.key_limit.evicts() { signed(margin_bytes(resources.memory)) } else { 0 }
}

/// A lower bound for the memory of the keys that may not be evicted, after the pending writes.
fn durable_bytes(cx: &Context<'_>, pending: Growth) -> i64 {
    let bytes = cx.applied.state.keys.bytes_outside(cx.resources.key_limit.evictable);
    (signed(bytes) + pending.least().min(0)).max(0)
}

fn used_bytes(cx: &Context<'_>) -> i64 {
    signed(cx.applied.state.keys.bytes())
}

/// Returns the most memory that every replica has left when all accepted commands are applied.
fn free_bytes(resources: &ShardResources, pending: Growth) -> i64 {
    (signed(resources.memory.free_bytes) - pending.least().max(0) - pending.others).max(0)
}

/// Like `free_bytes`, with a part of the reserve if a job may need the command to end. A node that
/// is full of jobs gets its memory back only through such commands.
fn room_for_jobs(cx: &Context<'_>, pending: Growth, op: &Op) -> i64 {
    let (memory, bug) = (cx.resources.memory, cx.config.bug);
    let reserve_bytes = match op {
        Op::Lock(_) if bug.is(Bug::FullNodeRefusesLocks) => return 0,
        // Locks get only half of the reserve. Otherwise many locks could leave no memory for the
        // results of jobs.
        Op::Lock(_) => results_reserve_bytes(memory) / 2,
        _ if op.advances_job() => {
            let quarters = op
                .commands()
                .iter()
                .map(|op| cx.applied.state.queues.view().reserve_quarters(op).unwrap_or(4));
            match quarters.max() {
                Some(quarters @ 1..) => results_reserve_bytes(memory) * quarters / 4,
                _ => return 0,
            }
        }
        _ => return 0,
    };
    // Older nodes do not report `excess_bytes`. Grant no reserve then, or results could use the
    // part that FETCH needs.
    let Some(excess_bytes) = memory.excess_bytes.filter(|_| !bug.is(Bug::FullNodeRefusesResults)) else {
        return 0;
    };
    let excess_bytes = if bug.is(Bug::ResultsExhaustReserve) { 0 } else { excess_bytes };
    let room = memory.free_bytes.saturating_add(reserve_bytes).saturating_sub(excess_bytes);
    signed(room) - pending.least().max(0) - pending.others
}

fn full_node_error(cx: &Context<'_>) -> Reply {
    let text = format!(
        "command not allowed when used memory > 'maxmemory'. Shard {} takes no more data, because {}: delete \
         data, or give the node more memory",
        cx.config.shard.0,
        Shortage::Memory(cx.resources.fullest_node)
    );
    Reply::error(Code::Oom, text)
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
