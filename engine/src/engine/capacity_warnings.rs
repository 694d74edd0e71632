//! Tells the operator what a lack of memory or disk space costs, or is about to cost: in STATUS, in
//! the metrics and in the log.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::health::WarningCause;
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::STORE_MAX;
use quorate_protocol::resources::SnapshotNeeds;

use super::local_shards::LocalShards;
use super::resources::Resources;
use crate::capacity::admission::histories::fitting_events;
use crate::capacity::admission::offers::{Lack, advice};
use crate::capacity::thresholds::{KEY_WARNING_PARTS, LOSS_SHOWN_US};
use crate::effect::{Effect, Effects, Level};
use crate::shard::{Shard, WriteWait};
use crate::state::queues::EVENT_MEMORY_BYTES;
use crate::usage::Size;

/// The log repeats a cause that has been absent for this time.
const LOGGED_AGAIN_US: u64 = 600_000_000;

/// The waits that get a warning, each with its text. The others last only for a commit, and are
/// usual in a full cache.
const LONG_WAITS: [(WriteWait, &str); 2] = [
    (
        WriteWait::JobKeys,
        "writes wait for memory until results of finished jobs are deleted; add memory, raise --store-max-memory, or \
         shorten their TTL",
    ),
    (
        WriteWait::EvictedMemory,
        "writes wait for memory until evicted keys are freed, which a snapshot delays; add memory, or lower \
         --store-max-memory",
    ),
];

/// A counter whose last rise is shown for `LOSS_SHOWN_US`.
#[derive(Debug, Default)]
struct Rise {
    count: u64,
    shown_until_us: u64,
}

impl Rise {
    /// Returns true while a rise is shown.
    fn update(&mut self, now: u64, count: u64) -> bool {
        if core::mem::replace(&mut self.count, count) < count {
            self.shown_until_us = now + LOSS_SHOWN_US;
        }
        now < self.shown_until_us
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CapacityCause {
    History,
    JobKeys,
    KeyLimit,
    WaitingReplica,
    /// It has no label, because it costs no data, and the waits have their own metric.
    WaitingWrites,
}

impl CapacityCause {
    /// The causes that have a label in the metrics.
    pub const LABELS: [(Self, &str); 4] = [
        (Self::History, "history"),
        (Self::JobKeys, "job_keys"),
        (Self::KeyLimit, "key_limit"),
        (Self::WaitingReplica, "waiting_replica"),
    ];
}

#[derive(Debug, Default)]
pub(super) struct CapacityWarnings {
    /// `ShardCounters::job_keys_dropped` of all replicas.
    job_keys_dropped: Rise,
    /// `ShardCounters::refused_for_room` of all replicas.
    refusals: Rise,
    long_waits: [Rise; LONG_WAITS.len()],
    present: Vec<(CapacityCause, String)>,
    last_seen_us: BTreeMap<CapacityCause, u64>,
}

impl CapacityWarnings {
    pub(super) fn has(&self, cause: CapacityCause) -> bool {
        self.present.iter().any(|(present, _)| *present == cause)
    }

    /// Returns true if a replica has refused a write with -OOM in the last minute.
    pub(super) fn has_refused(&self, now: u64) -> bool {
        now < self.refusals.shown_until_us
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &str> {
        self.present.iter().map(|(_, text)| text.as_str())
    }

    /// The warnings for other nodes.
    pub(super) fn shared(&self) -> impl Iterator<Item = (WarningCause, String)> {
        self.present.iter().map(|(cause, text)| match cause {
            CapacityCause::WaitingReplica => (WarningCause::WaitingReplica, text.clone()),
            _ => (WarningCause::Capacity, text.clone()),
        })
    }

    pub(super) fn update(
        &mut self,
        now: u64,
        resources: &Resources,
        shards: &LocalShards,
        shard_count: u16,
        fx: &mut Effects,
    ) {
        self.present.clear();
        self.refusals.update(now, shards.values().map(|shard| shard.counters().refused_for_room).sum());
        let histories = shards.values().filter_map(Shard::history_warning);
        self.present.extend(histories.min().map(|(_, text)| (CapacityCause::History, text)));
        let dropped = shards.values().map(|shard| shard.counters().job_keys_dropped).sum();
        if self.job_keys_dropped.update(now, dropped) {
            let text = "results and progress of finished jobs are deleted before their TTL, for lack of room; add \
                        memory or disk space, raise --store-max-memory, or shorten their TTL";
            self.present.push((CapacityCause::JobKeys, text.into()));
        }
        if let Some((id, shard)) = shards.iter().max_by_key(|(_, shard)| kept_key_bytes(shard))
            && let limit_bytes = shard.resources().key_limit.max
            && kept_key_bytes(shard) > limit_bytes - limit_bytes / KEY_WARNING_PARTS
        {
            self.present.push((CapacityCause::KeyLimit, describe_key_limit(id, shard, shard_count)));
        }
        let (ids, waiting): (Vec<_>, Vec<_>) = resources.waiting_replicas().unzip();
        for lack in advice(&waiting) {
            self.present.push((CapacityCause::WaitingReplica, describe_lack(&ids, &waiting, lack)));
        }
        for (rise, (reason, text)) in self.long_waits.iter_mut().zip(LONG_WAITS) {
            let waits = shards.values().map(|shard| shard.counters().write_waits[reason as usize]).sum();
            if rise.update(now, waits) {
                self.present.push((CapacityCause::WaitingWrites, text.into()));
            }
        }
        for (cause, text) in &self.present {
            if self.last_seen_us.insert(*cause, now).is_none_or(|at_us| now > at_us + LOGGED_AGAIN_US) {
                fx.push(Effect::Log(Level::Warn, text.clone()));
            }
        }
    }
}

fn kept_key_bytes(shard: &Shard) -> u64 {
    shard.durable_key_bytes(shard.resources().key_limit.evictable).saturating_sub(shard.store().spare_bytes())
}

fn describe_key_limit(id: ShardId, shard: &Shard, shard_count: u16) -> String {
    let limit_bytes = shard.resources().key_limit.max;
    let cure = if limit_bytes == STORE_MAX {
        "move some to another cluster".into()
    } else {
        let doubled_bytes = (2 * limit_bytes).min(STORE_MAX);
        let setting_mib = (doubled_bytes * u64::from(shard_count)).div_ceil(1 << 20);
        format!(
            "raise the limit to {} with --store-max-memory {setting_mib}m on all nodes",
            Size(doubled_bytes)
        )
    };
    let reason = if shard_count > 1 {
        ". The shards divide that setting equally, and keys with the same {tag} are in one shard"
    } else {
        ""
    };
    format!(
        "the keys of shard {} use {} of their limit of {}, at which writes fail with -OOM; delete keys, or {cure}{reason}",
        id.0,
        Size(kept_key_bytes(shard)),
        Size(limit_bytes)
    )
}

fn describe_lack(ids: &[ShardId], waiting: &[(SnapshotNeeds, Lack)], lack: Lack) -> String {
    let (bytes, resource) = match lack {
        // A node keeps up to a quarter of its limit as a reserve.
        Lack::Memory(bytes) => (bytes.saturating_add(bytes / 3), "memory"),
        Lack::Disk(bytes) => (bytes, "disk space"),
    };
    let histories = || waiting.iter().filter_map(|(needs, _)| *needs.histories);
    let events = histories().map(|size| size.memory_bytes / EVENT_MEMORY_BYTES).sum();
    let count = match lack {
        Lack::Memory(bytes) => fitting_events(events, histories().map(|size| size.memory_bytes).sum(), bytes),
        Lack::Disk(bytes) => fitting_events(events, histories().map(|size| size.disk_bytes).sum(), bytes),
    };
    let cure = count.map_or_else(
        || "delete data".into(),
        |count| format!("keep at most {count} of the {events} history events there, with QSET HISTORY"),
    );
    let shards = if ids.len() == 1 { "shard" } else { "shards" };
    format!(
        "the data of {shards} {} does not fit on this node, so the transfer waits; give the node about {} more {resource}, or {cure}",
        Vec::from_iter(ids.iter().map(|id| id.0.to_string())).join(", "),
        Size(bytes)
    )
}
