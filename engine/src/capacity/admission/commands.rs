//! Decides whether a leader accepts a command. A write must fit on the disks, in the memory of the
//! nodes, and in the shard's share of `store-max-memory`.
//!
//! Invariants:
//! - A command that frees room is always accepted, so a full node has a way out.
//! - A write is accepted if it fits in the worst case. It is refused, or reclaims, only if it does
//!   not fit in the best case. In between, it waits until the writes in progress are applied.

use quorate_protocol::resources::{Demand, NodeMemory, ReserveShare};

use crate::capacity::reclaim::{Kind, Reclaiming};
use crate::capacity::thresholds::{
    AMPLE_MEMORY_PARTS, CACHING_FREE_PARTS, KEY_TOLERANCE_PARTS, NODE_TOLERANCE_BYTES, SHORT_WRITE_BYTES,
    ample_key_bytes,
};
use crate::capacity::usage::{Fill, Growth, Room, ShardResources, ShardUsage, signed};
use crate::deliberate_bugs::{ActiveBug, Bug};

/// What a write needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Need {
    pub demand: Demand,
    pub share: ReserveShare,
    pub advances_job: bool,
    pub command_bytes: i64,
    /// The most that the write can add to the keys, whatever they contain.
    pub bound_bytes: i64,
    /// What it adds if they stay as they are. It is never negative.
    pub bytes: i64,
    pub growth: Growth,
    /// False if a write in progress may change the effect of this one.
    pub is_settled: bool,
    pub place: Place,
}

impl Need {
    /// Like `bytes`, while a snapshot keeps the old values.
    fn written_bytes(&self) -> i64 {
        self.bytes.max(self.command_bytes)
    }
}

/// The place of a write among those that wait for memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    NoneWaits,
    First,
    BehindOthers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Accept,
    Wait(WaitsFor),
    /// The write waits until data of this kind has made room for so many bytes.
    Reclaim(Kind, i64),
    Refuse(Refusal),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitsFor {
    /// Their effect decides whether the write fits.
    WritesInProgress,
    /// A large write would wait for ever if small ones could pass it.
    EarlierWrites,
    /// The nodes have not reported it as free yet.
    EvictedMemory,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    FullNode,
    KeyLimit,
}

/// Returns true if a write of `bound` needs no `decide`, because even the worst case is far from
/// all limits. Then nobody has to look at its keys.
#[inline]
pub(crate) fn has_plenty(
    nodes: &ShardResources,
    reclaiming: &Reclaiming,
    key_bytes: i64,
    pending: Growth,
    bound: Growth,
) -> bool {
    let most_bytes = pending.most + bound.most;
    let spare_bytes = signed(nodes.memory.free_bytes) - nodes.kept_free_bytes();
    key_bytes + most_bytes <= ample_key_bytes(reclaiming.keys.limit_bytes(nodes))
        && most_bytes.max(0) + pending.others < spare_bytes / AMPLE_MEMORY_PARTS
}

/// Decides about the memory of a write, and notes in `reclaiming` what must go for it.
pub(crate) fn decide(
    usage: &ShardUsage<'_>,
    need: &Need,
    reclaiming: &mut Reclaiming,
    bug: ActiveBug,
) -> Decision {
    let decision = match by_nodes(usage, need, reclaiming, bug) {
        Decision::Accept => by_key_limit(usage, need, reclaiming),
        Decision::Reclaim(Kind::Keys, bytes) => {
            reclaiming.keys.lower_limit(usage, bytes);
            by_key_limit(usage, need, reclaiming)
        }
        other => other,
    };
    match decision {
        Decision::Accept => reclaiming.keys.note_accepted(need.written_bytes()),
        Decision::Wait(WaitsFor::EvictedMemory) => reclaiming.keys.note_paused(usage.now),
        Decision::Reclaim(Kind::JobKeys, bytes) => reclaiming.job_keys.want(bytes.unsigned_abs()),
        Decision::Reclaim(Kind::Keys, _) | Decision::Wait(_) | Decision::Refuse(_) => {}
    }
    decision
}

fn by_nodes(usage: &ShardUsage<'_>, need: &Need, reclaiming: &Reclaiming, bug: ActiveBug) -> Decision {
    let room = usage.memory_room();
    let spare_bytes = room.spare_bytes.max(0) - usage.nodes.kept_free_bytes();
    if !need.is_settled && need.bytes > spare_bytes.max(NODE_TOLERANCE_BYTES) {
        return Decision::Wait(WaitsFor::WritesInProgress);
    }
    if may_pause(usage, need) && reclaiming.keys.must_pause(usage) {
        return Decision::Wait(WaitsFor::EvictedMemory);
    }
    let is_evicting = need.place == Place::First && reclaiming.keys.has_lowered_limit();
    // The buffers of a small node can exhaust it for a moment, and steady locks add nothing to
    // that.
    if spare_bytes > need.bound_bytes || is_evicting || need.share == ReserveShare::SteadyLock {
        return Decision::Accept;
    }
    let verdict = memory_verdict(usage, need, reclaiming, bug);
    if verdict == Verdict::Accept {
        return Decision::Accept;
    }
    let missing_bytes = room.after(need.written_bytes() + usage.nodes.kept_free_bytes()).missing_bytes();
    if reclaiming.job_keys.can_free(usage, missing_bytes, verdict == Verdict::Evict) {
        Decision::Reclaim(Kind::JobKeys, signed(missing_bytes))
    } else if verdict == Verdict::Evict {
        Decision::Reclaim(Kind::Keys, need.bytes)
    } else {
        Decision::Refuse(Refusal::FullNode)
    }
}

fn by_key_limit(usage: &ShardUsage<'_>, need: &Need, reclaiming: &Reclaiming) -> Decision {
    if need.is_settled && need.bytes == 0 {
        return Decision::Accept;
    }
    if need.place == Place::BehindOthers {
        return Decision::Wait(WaitsFor::EarlierWrites);
    }
    let evicts = usage.nodes.key_limit.evicts();
    let limit_bytes = reclaiming.keys.limit_bytes(usage.nodes);
    let excess_bytes = reclaiming.keys.excess_bytes(usage, need.bytes);
    if need.is_settled && excess_bytes > 0 {
        let durable_excess_bytes = usage.least_durable_bytes() + need.bytes - limit_bytes;
        let can_evict = evicts && durable_excess_bytes <= 0;
        return if reclaiming.job_keys.can_free(usage, excess_bytes, can_evict) {
            Decision::Reclaim(Kind::JobKeys, signed(excess_bytes))
        } else if can_evict {
            Decision::Reclaim(Kind::Keys, need.bytes)
        } else if evicts && reclaiming.job_keys.can_free(usage, durable_excess_bytes.unsigned_abs(), false) {
            // Neither kind suffices alone.
            Decision::Reclaim(Kind::JobKeys, durable_excess_bytes)
        } else {
            Decision::Refuse(limit_refusal(reclaiming))
        };
    }
    let worst_bytes = usage.pending.most + need.growth.most;
    let tolerance_bytes = if evicts || need.bytes == 0 { limit_bytes / KEY_TOLERANCE_PARTS } else { 0 };
    let fits_at_worst = signed(usage.key_bytes) + worst_bytes - tolerance_bytes <= limit_bytes
        && worst_bytes <= signed(usage.nodes.memory.free_bytes).max(NODE_TOLERANCE_BYTES);
    let is_exact = need.is_settled && usage.pending.estimates == 0;
    if is_exact || need.growth.most == 0 || fits_at_worst {
        Decision::Accept
    } else {
        Decision::Wait(WaitsFor::WritesInProgress)
    }
}

/// Why a write is refused that does not fit under the present limit of the keys.
pub(crate) fn limit_refusal(reclaiming: &Reclaiming) -> Refusal {
    if reclaiming.keys.has_lowered_limit() { Refusal::FullNode } else { Refusal::KeyLimit }
}

/// Returns true if a write takes part in the pauses of eviction.
fn may_pause(usage: &ShardUsage<'_>, need: &Need) -> bool {
    let needs_room =
        need.bytes > 0 || need.command_bytes > SHORT_WRITE_BYTES || usage.nodes.memory.is_exhausted;
    needs_room && need.demand == Demand::Keys && !need.advances_job
}

fn memory_verdict(usage: &ShardUsage<'_>, need: &Need, reclaiming: &Reclaiming, bug: ActiveBug) -> Verdict {
    let nodes = usage.nodes;
    let (stated, share) = (need.demand, need.share);
    // A running snapshot keeps the old values. It keeps evicted ones too, so with eviction a change
    // needs no more memory than a new key.
    let is_paced = nodes.eviction_helps && may_pause(usage, need) && !reclaiming.keys.has_paused();
    let is_tolerated = nodes.key_limit.evicts() && (need.command_bytes <= NODE_TOLERANCE_BYTES || is_paced);
    let keeps_old = usage.is_writing_snapshot && stated >= Demand::Keys && !is_tolerated;
    let bytes = if keeps_old { need.written_bytes() } else { need.bytes };
    let demand = match stated {
        Demand::Little if bug.is(Bug::FullNodeRefusesWorkers) => Demand::Adds,
        Demand::Little | Demand::Keys if bytes > 0 => Demand::Keys,
        Demand::Little | Demand::Keys => Demand::Little,
        Demand::Frees | Demand::Adds => stated,
    };
    let can_evict = reclaiming.keys.limit_for_write(usage, need.bytes).is_some();
    let mut room = usage.memory_room();
    if share != ReserveShare::None {
        // Workers can store results faster than nodes measure their memory, and would exceed their
        // share. Eviction has its own pauses for that.
        if !can_evict {
            room = room.after(usage.unmeasured_key_bytes());
        }
        if bug.is(Bug::ResultsExhaustReserve) {
            room.spare_bytes = room.spare_bytes.max(0);
        }
    }
    verdict(room.fill(share, bytes, nodes.kept_free_bytes()), demand, can_evict)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Accept,
    Evict,
    Refuse,
}

/// The rule for both resources. `can_evict` is true if the command adds to the keys, and others can
/// make room for that.
fn verdict(fill: Fill, demand: Demand, can_evict: bool) -> Verdict {
    match (fill, demand) {
        (Fill::Free, _) | (_, Demand::Frees) => Verdict::Accept,
        (Fill::Exhausted, _) | (Fill::Full, Demand::Adds) => Verdict::Refuse,
        (_, Demand::Little) => Verdict::Accept,
        (_, Demand::Keys | Demand::Adds) if can_evict => Verdict::Evict,
        (Fill::Low, _) => Verdict::Accept,
        (Fill::Short | Fill::Full, _) => Verdict::Refuse,
    }
}

/// Returns true if a shard with a full disk accepts a write.
pub(crate) fn fits_on_full_disk(disk: Room, demand: Demand, share: ReserveShare) -> bool {
    verdict(disk.fill(share, 0, 0), demand, false) == Verdict::Accept
}

/// A full node still opens this many client sessions, because workers may need one.
pub(crate) const FULL_NODE_SESSIONS_MAX: usize = 16_384;

pub(crate) fn may_open_session(memory: NodeMemory, open_sessions: usize) -> bool {
    memory.free_bytes > 0 || open_sessions < FULL_NODE_SESSIONS_MAX
}

pub(crate) fn may_cache_keys(memory: NodeMemory) -> bool {
    memory.free_bytes > memory.capacity_bytes / CACHING_FREE_PARTS
}
