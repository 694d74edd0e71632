//! Decides whether there is memory for a write: on the nodes, by the rules of `room.rs`, and in the
//! shard's share of `store.max-memory`.
//!
//! Invariant: a write is accepted if it fits in the worst case. It is rejected, or evicts, only if
//! it does not fit in the best case. In between, it waits until the writes in progress are applied.
//!
//! In this file, `pending` is the growth by the commands that are accepted and not applied.

use alloc::collections::VecDeque;
use alloc::format;
use quorate_protocol::op::Op;
use quorate_protocol::peer::SharedWork;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::{Demand, ReserveShare};

use super::context::Context;
use super::eviction_controller::{EvictionController, durable_bytes, kept_free_bytes};
use super::growth::Growth;
use super::invalidation::Invalidations;
use super::needs::{Need, bounded_growth, reserve_share};
use super::request::ConnKey;
use super::spare_keys::SpareKeys;
use crate::deliberate_bugs::Bug;
use crate::shard::room::{Room, Verdict, signed, verdict};
use crate::shard::shortage::{ShardResources, Shortage};
use crate::state::command_batch::Logged;

/// The worst case may exceed the limit by one part in this many, if eviction would correct that or
/// a write seems to need nothing. Otherwise a full shard would take the writes of a key one by one.
const TOLERANCE_PARTS: i64 = 64;
/// The memory of a node is not measured more exactly than this.
const NODE_TOLERANCE_BYTES: i64 = 1 << 20;
/// A write up to this size that adds nothing pauses only for a node whose memory is exhausted.
const SHORT_WRITE_BYTES: usize = 4 << 10;

pub(super) enum Fits {
    Yes(Growth),
    /// The write must wait. It certainly needs this many bytes.
    Later(i64),
    No(Reply),
}

#[derive(Debug, Default)]
pub(super) struct MemoryBudget {
    /// The connections whose first write waits for memory, in the order of arrival.
    pub waiting: VecDeque<ConnKey>,
    pub eviction: EvictionController,
    pub spare_keys: SpareKeys,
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
        let bounded = bounded_growth(cx, op, logged.work.summary());
        if self.has_plenty(cx, pending, bounded) {
            return Fits::Yes(bounded);
        }
        // A retry only gets its stored reply.
        if logged.requester.client.as_ref().is_some_and(|seq| cx.applied.state.dedup.is_retry(seq)) {
            return Fits::Yes(Growth::default());
        }
        let need = Need::of(cx, pending, invalidations, op, bounded);
        let has_waited = self.waiting.front() == Some(&conn);
        let room = cx.memory_room(pending);
        let spare_bytes = room.spare_bytes.max(0) - kept_free_bytes(cx.resources);
        let is_large_and_unsure = !need.is_settled && need.bytes > spare_bytes.max(NODE_TOLERANCE_BYTES);
        if is_large_and_unsure || (may_pause(cx, op, need) && self.eviction.pauses(cx)) {
            return Fits::Later(0);
        }
        let is_evicting = has_waited && self.eviction.has_lowered_limit();
        if spare_bytes <= bounded.most && !is_evicting {
            let limit_bytes = self.eviction.limit_for_write(cx, pending, need.bytes);
            let missing_bytes =
                room.after(need.written_bytes + kept_free_bytes(cx.resources)).spare_bytes.min(0);
            match self.judge_on_nodes(cx, room, op, need, limit_bytes.is_some()) {
                Verdict::Accept => {}
                _ if self.spare_keys.makes_room(cx, missing_bytes.unsigned_abs()) => return Fits::Later(0),
                _ if self.eviction.history.makes_room(cx, pending, need.written_bytes) => {
                    return Fits::Later(0);
                }
                Verdict::Evict => self.eviction.set_lowered_limit(limit_bytes),
                Verdict::Refuse => return Fits::No(full_node_error(cx)),
            }
        }
        let fits = self.fits_limit(cx, pending, need, has_waited);
        if matches!(fits, Fits::Yes(_)) {
            self.eviction.note_accepted(need.written_bytes);
        }
        fits
    }

    /// Returns true if the shard and its nodes are far from their limits even in the worst case.
    fn has_plenty(&self, cx: &Context<'_>, pending: Growth, own: Growth) -> bool {
        let (all, spare_bytes) =
            (pending.plus(own), signed(cx.resources.memory.free_bytes) - kept_free_bytes(cx.resources));
        self.waiting.is_empty()
            && cx.key_bytes() + all.most <= self.eviction.limit_bytes(cx) / 4 * 3
            && all.most.max(0) + pending.others < spare_bytes / 8
    }

    fn judge_on_nodes(&self, cx: &Context<'_>, room: Room, op: &Op, need: Need, can_evict: bool) -> Verdict {
        let share = reserve_share(cx, op);
        let stated = if share.is_some() { op.demand() } else { Demand::Little };
        // A running snapshot keeps the old values. It keeps evicted ones too, so with eviction a
        // change needs no more memory than a new key.
        let is_paced = cx.resources.eviction_helps && may_pause(cx, op, need) && !self.eviction.has_paused();
        let is_tolerated = cx.resources.key_limit.evicts()
            && (signed(op.weight() as u64) <= NODE_TOLERANCE_BYTES || is_paced);
        let keeps_old = cx.is_writing_snapshot && stated >= Demand::Keys && !is_tolerated;
        let bytes = if keeps_old { need.written_bytes } else { need.bytes };
        let demand = match stated {
            Demand::Little if cx.config.bug.is(Bug::FullNodeRefusesWorkers) => Demand::Adds,
            Demand::Little | Demand::Keys if bytes > 0 => Demand::Keys,
            Demand::Little | Demand::Keys => Demand::Little,
            Demand::Frees | Demand::Adds => stated,
        };
        let share = share.unwrap_or(ReserveShare::None);
        let uses_reserve = share != ReserveShare::None;
        // Workers can store results faster than nodes measure their memory, and would exceed their
        // share. Eviction has its own pauses for that.
        let room = if uses_reserve && !can_evict { room.after(cx.unmeasured_key_bytes()) } else { room };
        let ignores_excess = cx.config.bug.is(Bug::ResultsExhaustReserve) && uses_reserve;
        let room = if ignores_excess { room.after(room.spare_bytes.min(0)) } else { room };
        verdict(room.fill(share, bytes, kept_free_bytes(cx.resources)), demand, can_evict)
    }

    /// Judges a write by the limit for the keys.
    fn fits_limit(&mut self, cx: &Context<'_>, pending: Growth, need: Need, has_waited: bool) -> Fits {
        let (evicts, limit_bytes) = (cx.resources.key_limit.evicts(), self.eviction.limit_bytes(cx));
        let worst_bytes = pending.most + need.growth.most;
        let tolerance_bytes = if evicts || need.bytes == 0 { limit_bytes / TOLERANCE_PARTS } else { 0 };
        let fits_at_worst = cx.key_bytes() + worst_bytes - tolerance_bytes <= limit_bytes
            && worst_bytes <= signed(cx.resources.memory.free_bytes).max(NODE_TOLERANCE_BYTES);
        if need.is_settled && need.bytes == 0 {
            Fits::Yes(need.growth)
        } else if !has_waited && !self.waiting.is_empty() {
            Fits::Later(0)
        } else if need.is_settled && self.eviction.excess_bytes(cx, pending, need.bytes) > 0 {
            if self.spare_keys.makes_room(cx, self.eviction.excess_bytes(cx, pending, need.bytes)) {
                return Fits::Later(0);
            }
            let can_evict = evicts && durable_bytes(cx, pending) + need.bytes <= limit_bytes;
            if can_evict { Fits::Later(need.bytes) } else { Fits::No(self.limit_error(cx)) }
        } else if (need.is_settled && pending.estimates == 0) || need.growth.most == 0 || fits_at_worst {
            Fits::Yes(need.growth)
        } else {
            Fits::Later(0)
        }
    }

    /// Takes note of new measurements. If the nodes have enough memory, the keys get their
    /// configured limit again.
    pub(super) fn set_resources(&mut self, resources: &ShardResources, pending: Growth) {
        self.eviction.note_measured(resources);
        let spare_bytes = Room::of_memory(resources.memory).after(pending.certain_bytes()).spare_bytes;
        if spare_bytes > kept_free_bytes(resources) || self.waiting.is_empty() {
            self.eviction.set_lowered_limit(None);
        }
    }

    /// Returns the error for a write that does not fit under the limit.
    pub(super) fn limit_error(&self, cx: &Context<'_>) -> Reply {
        if self.eviction.has_lowered_limit() {
            return full_node_error(cx);
        }
        let text = format!(
            "command not allowed when used memory > 'maxmemory'. The keys of shard {} use all {} bytes: delete \
             keys, or raise store-max-memory",
            cx.config.shard.0,
            self.eviction.limit_bytes(cx)
        );
        Reply::error(Code::Oom, text)
    }
}

/// Returns true if a write takes part in the pauses of the `EvictionController`.
fn may_pause(cx: &Context<'_>, op: &Op, need: Need) -> bool {
    let needs_room = need.bytes > 0 || op.weight() > SHORT_WRITE_BYTES || cx.resources.memory.is_exhausted;
    needs_room && op.demand() == Demand::Keys && !op.advances_job()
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
