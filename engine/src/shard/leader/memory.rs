//! Decides whether there is memory for a write.
//!
//! All shards have equal shares of `store.max-memory`. For each write, the leader computes how much
//! memory the keys will use when all accepted commands are applied. If this exceeds the limit, the
//! write is rejected with -OOM, or it waits until keys have been evicted (`eviction.rs`). The same
//! happens when a node with a replica has no memory left (`shortage.rs`).
//!
//! In this file, `pending` is the growth by the commands that are accepted and not applied.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use bytes::Bytes;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::PRIORITY;
use quorate_protocol::op::{Op, Start};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::Demand;

use super::context::Context;
use super::invalidation::Invalidations;
use super::request::ConnKey;
use crate::shard::config::MemoryLimit;
use crate::shard::footprint::ROW_MEMORY_BYTES;
use crate::shard::shortage::{ShardResources, Shortage};
use crate::state::command_batch::Logged;
use crate::state::keys::memory::most;

/// The bytes by which commands increase the memory of a replica.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Growth {
    /// Negative if the commands release memory.
    keys: i64,
    /// An estimate for locks, messages, topics and groups.
    others: u64,
}

impl Growth {
    pub(super) fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, others: self.others + other.others }
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self { keys: self.keys - other.keys, others: self.others - other.others }
    }
}

/// Eviction keeps one part in this many of each node's memory free, for locks and messages.
const MARGIN_PARTS: u64 = 16;

pub(super) enum Fits {
    Yes,
    AfterEviction,
    No(Reply),
}

#[derive(Debug)]
pub(super) struct MemoryBudget {
    configured: MemoryLimit,
    /// The limit for the keys. It is below the configured one while a node lacks memory.
    limit_bytes: u64,
    /// The connections whose first write waits for memory, in the order of arrival.
    waiting: VecDeque<ConnKey>,
    /// Keys whose memory an accepted transaction or RENAME frees and uses for other keys, each with
    /// this request. While it is in progress, no other write may count on the same memory.
    spent: BTreeMap<Bytes, (ConnId, u64)>,
}

impl MemoryBudget {
    pub(super) fn new(configured: MemoryLimit) -> Self {
        Self { configured, limit_bytes: configured.max, waiting: VecDeque::new(), spent: BTreeMap::new() }
    }

    /// Compares an upper bound of the needed memory first, because the exact value takes longer to
    /// compute.
    pub(super) fn fits(
        &mut self,
        cx: &Context<'_>,
        pending: Growth,
        invalidations: &Invalidations,
        logged: &Logged,
    ) -> Fits {
        let most = most(&logged.work);
        let is_tight = free_bytes(cx.resources, pending) <= most + self.margin_bytes(cx.resources);
        // A retry only gets its stored reply.
        let is_retry =
            || logged.requester.client.as_ref().is_some_and(|seq| cx.applied.state.dedup.is_retry(seq));
        if (most == 0 && !is_tight) || is_retry() {
            return Fits::Yes;
        }
        if is_tight && !self.fits_nodes(cx, pending, invalidations, logged) {
            return Fits::No(full_node_error(cx));
        }
        if most == 0 {
            return Fits::Yes;
        }
        let (claimed, limit) = (claimed_bytes(cx, pending), self.limit_bytes);
        if self.waiting.is_empty() && claimed + most <= limit {
            return Fits::Yes;
        }
        let growth = self.exact_growth(cx, invalidations, logged);
        if growth == 0 || (self.waiting.is_empty() && claimed + growth <= limit) {
            self.record_spent(cx, invalidations, logged, growth);
            return Fits::Yes;
        }
        if self.configured.evicts && growth <= limit {
            Fits::AfterEviction
        } else {
            Fits::No(self.limit_error(cx))
        }
    }

    fn margin_bytes(&self, resources: &ShardResources) -> u64 {
        if self.configured.evicts { resources.tightest.1.capacity_bytes / MARGIN_PARTS } else { 0 }
    }

    /// Returns true if all replicas have memory for a write, or can get it by eviction. In the
    /// second case, lowers the limit for keys. The write then evicts twice as much as it adds, so
    /// the shortage ends.
    fn fits_nodes(
        &mut self,
        cx: &Context<'_>,
        pending: Growth,
        invalidations: &Invalidations,
        logged: &Logged,
    ) -> bool {
        let (demand, free) = (logged.work.demand(), free_bytes(cx.resources, pending));
        if demand == Demand::Frees {
            return true;
        }
        if cx.resources.tightest.1.is_exhausted || (demand == Demand::Adds && free == 0) {
            return false;
        }
        let growth = self.exact_growth(cx, invalidations, logged);
        let kept = claimed_bytes(cx, pending).min(self.limit_bytes).saturating_sub(growth);
        let must_evict =
            self.configured.evicts && growth > 0 && growth + self.margin_bytes(cx.resources) > free;
        if must_evict && kept >= growth {
            self.limit_bytes = kept;
            return true;
        }
        // A snapshot in progress keeps the old values.
        (if cx.is_writing_snapshot { most(&logged.work) } else { growth }) <= free
    }

    /// Gives the keys their configured limit again, if the nodes have enough memory.
    pub(super) fn restore_limit(&mut self, resources: &ShardResources, pending: Growth) {
        if free_bytes(resources, pending) > self.margin_bytes(resources) || self.waiting.is_empty() {
            self.limit_bytes = self.configured.max;
        }
    }

    pub(super) fn exact_growth(
        &self,
        cx: &Context<'_>,
        invalidations: &Invalidations,
        logged: &Logged,
    ) -> u64 {
        let Work::Op(op) = &logged.work else { return 0 };
        let (keys, time) = (&cx.applied.state.keys, cx.applied.time_ms);
        let request = (logged.requester.conn, logged.requester.request);
        // If an eviction of a key is in progress, or another request has spent its memory, the old
        // value will be removed before the new one is stored. So its size must not be subtracted.
        let may_be_removed = |key: &Bytes| {
            !invalidations.is_open(key)
                && (self.configured.evicts || self.spent.get(key).is_some_and(|spender| *spender != request))
        };
        if op.writes().iter().any(may_be_removed) {
            return most(&logged.work);
        }
        let Op::Multi(multi) = op else { return keys.growth_by(op, time) };
        let may_count = |key: &Bytes| invalidations.is_open(key) || self.spent.get(key) == Some(&request);
        let changes = keys.memory_changes(&multi.commands.0, time, may_count);
        u64::try_from(changes.iter().sum::<i64>()).unwrap_or(0)
    }

    /// Records the keys of a write that is accepted near the limit, if it uses memory that it
    /// frees.
    fn record_spent(
        &mut self,
        cx: &Context<'_>,
        invalidations: &Invalidations,
        logged: &Logged,
        growth: u64,
    ) {
        let Work::Op(op) = &logged.work else { return };
        let request = (logged.requester.conn, logged.requester.request);
        for op in op.commands() {
            if let Op::Rename(rename) = op {
                self.spent.insert(rename.from.clone(), request);
            }
        }
        if matches!(op, Op::Multi(_)) && growth < cx.applied.state.keys.growth_by(op, cx.applied.time_ms) {
            let keys = op.writes();
            let open = keys.iter().filter(|key| invalidations.is_open(key));
            self.spent.extend(open.map(|key| (key.clone(), request)));
        }
    }

    /// Returns the growth by an accepted command.
    pub(super) fn growth_of(
        &self,
        cx: &Context<'_>,
        pending: Growth,
        invalidations: &Invalidations,
        logged: &Logged,
    ) -> Growth {
        let commands = if let Work::Op(op) = &logged.work { op.commands() } else { &[] };
        let adding = commands.iter().filter(|op| op.demand() == Demand::Adds);
        let others = adding.map(|op| op.weight() as u64 + added_rows(cx, op) * ROW_MEMORY_BYTES).sum();
        Growth { keys: self.key_growth(cx, pending, invalidations, logged), others }
    }

    /// The result is exact only near the limit, and otherwise an upper bound, which is faster to
    /// compute.
    fn key_growth(
        &self,
        cx: &Context<'_>,
        pending: Growth,
        invalidations: &Invalidations,
        logged: &Logged,
    ) -> i64 {
        if let Work::Evict(evicted) = &logged.work {
            let keys = &cx.applied.state.keys;
            return -signed(evicted.iter().map(|(key, version)| keys.cost_of(key, *version)).sum());
        }
        let most = most(&logged.work);
        let is_tight = || {
            free_bytes(cx.resources, pending).saturating_sub(most)
                < cx.resources.tightest.1.free_bytes / 8 * 7
        };
        let is_near = most > 0 && (self.excess_bytes(cx, pending, most) > 0 || is_tight());
        signed(if is_near { self.exact_growth(cx, invalidations, logged) } else { most })
    }

    /// Returns by how much the keys would exceed the limit after a write that needs `needed_bytes`.
    pub(super) fn excess_bytes(&self, cx: &Context<'_>, pending: Growth, needed_bytes: u64) -> u64 {
        (claimed_bytes(cx, pending) + needed_bytes).saturating_sub(self.limit_bytes)
    }

    /// Returns the error for a write that does not fit under the limit.
    pub(super) fn limit_error(&self, cx: &Context<'_>) -> Reply {
        if self.limit_bytes != self.configured.max {
            return full_node_error(cx);
        }
        let text = format!(
            "command not allowed when used memory > 'maxmemory'. The keys of shard {} use all {} bytes: delete \
             keys, or raise store-max-memory",
            cx.config.shard.0, self.limit_bytes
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

    pub(super) fn end_turn(&mut self, invalidations: &Invalidations) {
        self.spent.retain(|key, _| !invalidations.is_open(key));
    }
}

/// Estimates the rows that a command adds. A message with a key, a priority or a delay has a
/// delivery in each group, and may need a subqueue with its turn and its indexes.
fn added_rows(cx: &Context<'_>, op: &Op) -> u64 {
    match op {
        Op::Pub(op) if op.key.is_some() || op.priority != PRIORITY || op.start != Start::Now => {
            4 * cx.applied.state.queues.group_count(&op.topic) as u64
        }
        _ => 1,
    }
}

/// Returns the approximate memory that the keys use when all accepted commands are applied.
fn claimed_bytes(cx: &Context<'_>, pending: Growth) -> u64 {
    u64::try_from(signed(cx.applied.state.keys.bytes()) + pending.keys).unwrap_or(0)
}

/// Returns the memory that every replica has left when all accepted commands are applied.
fn free_bytes(resources: &ShardResources, pending: Growth) -> u64 {
    resources.tightest.1.free_bytes.saturating_sub(u64::try_from(pending.keys).unwrap_or(0) + pending.others)
}

fn full_node_error(cx: &Context<'_>) -> Reply {
    let text = format!(
        "command not allowed when used memory > 'maxmemory'. Shard {} takes no more data, because {}: delete \
         data, or give the node more memory",
        cx.config.shard.0,
        Shortage::Memory(cx.resources.tightest.0)
    );
    Reply::error(Code::Oom, text)
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
