//! Compares the sizes of shards with the memory and the disk of the nodes to which they move.
//!
//! The receiving node decides in the end (`engine/src/capacity/admission/offers.rs`). This
//! comparison is less strict, so that it stops no move that would succeed.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::reply::Reply;

use crate::cells;
use crate::fields::{bytes_in, field, items, number_in};
use crate::survey::Survey;

/// A node takes a snapshot if one part in this many of its memory stays free.
const MARGIN_PARTS: u64 = 4;
/// It also does if it keeps as much room as the fullest voter, less one part in this many.
const EQUAL_PARTS: u64 = 32;
/// An allocator adds at most one part in this many to the estimated size of a shard.
const OVERHEAD_PARTS: u64 = 4;
const DATA_KINDS: [&str; 6] = ["keys", "jobs", "steps", "names", "events", "locks"];

/// By shard: the nodes that should have a replica.
pub(crate) type Plan = BTreeMap<u64, Vec<u64>>;

/// The result of the comparison.
#[derive(Debug, Default)]
pub(crate) struct Fit {
    /// By node: which shards do not fit, and what the node lacks.
    pub(crate) misfits: BTreeMap<u64, String>,
    /// The nodes that gain a replica, but for which a size is unknown.
    pub(crate) unchecked: BTreeSet<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Replica {
    votes: bool,
    applied: u64,
    has_snapshot: bool,
    memory_bytes: u64,
    disk_bytes: u64,
}

#[derive(Debug, Clone, Copy)]
struct Memory {
    /// The limit without the reserve.
    capacity_bytes: u64,
    free_bytes: u64,
}

/// What one node has, and what it holds.
#[derive(Debug)]
struct Room {
    memory: Option<Memory>,
    /// The memory of all its replicas.
    data_bytes: u64,
    disk_spare_bytes: Option<u64>,
    replicas: BTreeMap<u64, Replica>,
}

/// A shard that a node gains.
struct Gain {
    shard: u64,
    size: Replica,
    /// The memory that the shard takes beyond its estimated size.
    overhead_bytes: u64,
    /// The memory that the shard's fullest voter has beside its data, if it is known.
    voter_room_bytes: Option<u64>,
}

impl Fit {
    /// `present` has the nodes that vote now.
    pub(crate) fn check(present: &Plan, plan: &Plan, survey: &Survey) -> Self {
        let mut gains: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for (shard, nodes) in plan {
            let is_new = |node: &&u64| present.get(shard).is_none_or(|voters| !voters.contains(node));
            for node in nodes.iter().filter(is_new) {
                gains.entry(*node).or_default().push(*shard);
            }
        }
        let mut fit = Self::default();
        if gains.is_empty() {
            return fit;
        }
        let answered = survey.replies.iter().filter(|(id, _)| matches!(survey.statuses.get(id), Some(Ok(_))));
        let rooms = BTreeMap::from_iter(answered.map(|(id, status)| (*id, Room::of(status))));
        for (node, shards) in gains {
            let known: Vec<Gain> = shards.iter().filter_map(|shard| Gain::of(*shard, &rooms)).collect();
            let room = rooms.get(&node);
            let keeps = |shard: u64| {
                !shards.contains(&shard) && plan.get(&shard).is_some_and(|nodes| nodes.contains(&node))
            };
            if let Some(lack) = room.and_then(|room| room.lack(&known, keeps)) {
                fit.misfits.insert(node, describe(node, &known, &lack));
            } else if known.len() < shards.len() || !room.is_some_and(Room::is_known) {
                fit.unchecked.insert(node);
            }
        }
        fit
    }
}

fn describe(node: u64, gains: &[Gain], lack: &str) -> String {
    let shards = Vec::from_iter(gains.iter().map(|gain| gain.shard.to_string())).join(",");
    let subject =
        if gains.len() == 1 { format!("shard {shards} does") } else { format!("shards {shards} do") };
    format!("{subject} not fit on node {node}, which needs at least {lack}")
}

impl Gain {
    /// Returns `None` if no voter has answered.
    fn of(shard: u64, rooms: &BTreeMap<u64, Room>) -> Option<Self> {
        let voter = |room: &Room| room.replicas.get(&shard).copied().filter(|replica| replica.votes);
        let replicas = rooms.values().filter_map(|room| Some((voter(room)?, room)));
        let (size, source) = replicas.max_by_key(|(replica, _)| replica.applied)?;
        let overhead_bytes = source.overhead_bytes(size.memory_bytes);
        let voters = rooms.values().filter(|room| voter(room).is_some());
        let beside_data = |room: &Room| Some(room.memory?.capacity_bytes.saturating_sub(room.data_bytes));
        Some(Self { shard, size, overhead_bytes, voter_room_bytes: voters.filter_map(beside_data).min() })
    }
}

impl Room {
    fn of(status: &Reply) -> Self {
        let rows = items(field(status, "shards"));
        let usage = field(status, "memory_usage").unwrap_or(&Reply::Nil);
        let all_bytes = sum(DATA_KINDS.iter().filter_map(|kind| number_in(usage, kind)));
        let replica = |row: &Reply| {
            let snapshot_bytes = number_in(row, "snapshot_bytes").unwrap_or(0);
            let replica = Replica {
                votes: bytes_in(row, "role") != b"learner",
                applied: number_in(row, "applied").unwrap_or(0),
                has_snapshot: snapshot_bytes > 0,
                memory_bytes: number_in(row, "memory_bytes")?,
                disk_bytes: number_in(row, "disk_bytes")?,
            };
            Some((number_in(row, "shard")?, replica))
        };
        let replicas: BTreeMap<u64, Replica> = rows.iter().filter_map(replica).collect();
        let memory = number_in(status, "memory_capacity_bytes").zip(number_in(status, "memory_free_bytes"));
        let is_disk_full = bytes_in(status, "disk") == b"full";
        Self {
            memory: memory.map(|(capacity_bytes, free_bytes)| Memory { capacity_bytes, free_bytes }),
            data_bytes: all_bytes.max(sum(replicas.values().map(|replica| replica.memory_bytes))),
            disk_spare_bytes: number_in(status, "disk_spare_bytes").or(is_disk_full.then_some(0)),
            replicas,
        }
    }

    fn is_known(&self) -> bool {
        self.memory.is_some() && self.disk_spare_bytes.is_some()
    }

    /// Returns the share of a replica in the memory that the node uses beyond its data.
    fn overhead_bytes(&self, replica_bytes: u64) -> u64 {
        let share_bytes = self.memory.and_then(|memory| {
            let used_bytes = memory.capacity_bytes.saturating_sub(memory.free_bytes);
            let others_bytes = u128::from(used_bytes.saturating_sub(self.data_bytes));
            (others_bytes * u128::from(replica_bytes)).checked_div(self.data_bytes.into())?.try_into().ok()
        });
        share_bytes.unwrap_or(u64::MAX).min(replica_bytes / OVERHEAD_PARTS)
    }

    /// Says what the node lacks for the `gains` and the shards that it `keeps`.
    fn lack(&self, gains: &[Gain], keeps: impl Fn(u64) -> bool) -> Option<String> {
        let kept = self.replicas.iter().filter(|(shard, _)| keeps(**shard)).map(|(_, replica)| *replica);
        let planned: Vec<Replica> = kept.chain(gains.iter().map(|gain| gain.size)).collect();
        let memory_bytes = self.memory_lack_bytes(gains, sum(planned.iter().map(|it| it.memory_bytes)));
        let disk_bytes = self.disk_spare_bytes.map_or(0, |spare_bytes| {
            let room_bytes = sum(self.replicas.values().map(|it| it.disk_bytes)).saturating_add(spare_bytes);
            sum(planned.iter().map(|it| it.disk_bytes)).saturating_sub(room_bytes)
        });
        // The reserve and the margin grow with the memory, and a disk also needs the next snapshot.
        let lacks = [(memory_bytes, "memory"), (disk_bytes, "disk space")].into_iter();
        let texts: Vec<String> = lacks
            .filter(|(bytes, _)| *bytes > 0)
            .map(|(bytes, resource)| format!("{} more {resource}", cells::size(bytes.saturating_mul(2))))
            .collect();
        (!texts.is_empty()).then(|| texts.join(" and "))
    }

    fn memory_lack_bytes(&self, gains: &[Gain], planned_bytes: u64) -> u64 {
        let Some(Memory { capacity_bytes, free_bytes }) = self.memory else { return 0 };
        let overhead_bytes =
            sum(gains.iter().filter(|gain| gain.size.has_snapshot).map(|gain| gain.overhead_bytes));
        let room_bytes = free_bytes.saturating_add(self.data_bytes).saturating_sub(overhead_bytes);
        let lack_for = |gain: &Gain| {
            // A shard without a snapshot is copied from its log, which needs no margin.
            let margin_bytes = if gain.size.has_snapshot { capacity_bytes / MARGIN_PARTS } else { 0 };
            let with_margin = planned_bytes.saturating_add(margin_bytes).saturating_sub(room_bytes);
            let as_voters = gain.voter_room_bytes.map_or(u64::MAX, |voter_bytes| {
                let tolerated_bytes = capacity_bytes.saturating_add(capacity_bytes / EQUAL_PARTS);
                planned_bytes.saturating_add(voter_bytes).saturating_sub(tolerated_bytes)
            });
            with_margin.min(as_voters)
        };
        gains.iter().map(lack_for).max().unwrap_or(0)
    }
}

fn sum(sizes: impl Iterator<Item = u64>) -> u64 {
    sizes.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(fields: &[(&str, Reply)]) -> Reply {
        Reply::Map(fields.iter().map(|(name, value)| (Reply::text(*name), value.clone())).collect())
    }

    /// Sizes are in MiB. Each shard has its number, its memory and its disk space.
    fn room(capacity: u64, disk_spare: u64, shards: &[[u64; 3]]) -> Room {
        let bytes = |mebibytes: u64| Reply::int(mebibytes << 20);
        let row = |&[shard, memory, disk]: &[u64; 3]| {
            map(&[
                ("shard", Reply::int(shard)),
                ("snapshot_bytes", bytes(1)),
                ("memory_bytes", bytes(memory)),
                ("disk_bytes", bytes(disk)),
            ])
        };
        Room::of(&map(&[
            ("memory_capacity_bytes", bytes(capacity)),
            ("memory_free_bytes", bytes(capacity - sum(shards.iter().map(|shard| shard[1])))),
            ("disk_spare_bytes", bytes(disk_spare)),
            ("shards", Reply::Array(shards.iter().map(row).collect())),
        ]))
    }

    #[test]
    fn a_shard_fits_with_a_margin_or_with_as_much_room_as_its_voters() {
        let lack = |voter_capacity, target: Room, keeps| {
            let rooms = [(1, room(voter_capacity, 0, &[[3, 300, 500]]))].into();
            target.lack(&[Gain::of(3, &rooms).unwrap()], |_| keeps)
        };
        assert_eq!(lack(1000, room(400, 500, &[]), true), None);
        assert_eq!(lack(1000, room(320, 500, &[]), true).unwrap(), "120 MiB more memory");
        assert_eq!(lack(320, room(320, 500, &[]), true), None);
        assert_eq!(lack(1000, room(400, 450, &[]), true).unwrap(), "100 MiB more disk space");
        let holding = || room(400, 450, &[[2, 100, 100]]);
        assert_eq!(lack(1000, holding(), true).unwrap(), "200 MiB more memory and 100 MiB more disk space");
        assert_eq!(lack(1000, holding(), false), None, "the node loses its shard first");
    }

    #[test]
    fn a_shard_needs_the_overhead_that_it_has_on_its_voter_up_to_a_quarter() {
        for (used, lack) in
            [(300, None), (330, Some("60 MiB more memory")), (900, Some("150 MiB more memory"))]
        {
            let mut voter = room(1000, 0, &[[3, 300, 500]]);
            voter.memory = Some(Memory { capacity_bytes: 1000 << 20, free_bytes: (1000 - used) << 20 });
            let gain = Gain::of(3, &[(1, voter)].into()).unwrap();
            assert_eq!(room(400, 500, &[]).lack(&[gain], |_| true).as_deref(), lack);
        }
    }
}
