//! What other nodes have reported about themselves and about the shards that they lead.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_protocol::id::{Index, NodeId, Replica, ShardId};
use quorate_protocol::peer::{LedShard, RaftFrame};

use super::local_shards::{LocalShards, nodes_of};
use crate::consensus::HEARTBEAT_TICKS;

/// Each node sends its report after this number of ticks, and whenever the shards that it leads
/// change.
pub(super) const REPORT_TICKS: u64 = 6;
const _: () =
    assert!(REPORT_TICKS.is_multiple_of(HEARTBEAT_TICKS as u64), "reports are sent together with heartbeats");
/// After this time, a report is too old to rely on.
const REPORT_VALID_US: u64 = 1_000_000;

/// The last report of a node that has the present member list.
struct Contact {
    at_us: u64,
    /// A new node first uses the address to which it sent its request to join, and changes to the
    /// listed one when it gets the list. Its first report of the new list may still use the old
    /// connection. So only the second one proves that the listed address works.
    is_repeated: bool,
}

#[derive(Default)]
pub(super) struct PeerReports {
    /// Replicas that have lost acknowledged data.
    lost: BTreeSet<(ShardId, Replica)>,
    /// For each shard, the newest report of its leader, with the time of its arrival.
    led: BTreeMap<ShardId, (u64, LedShard)>,
    avoiding_leadership: BTreeSet<NodeId>,
    contacts: BTreeMap<NodeId, Contact>,
}

impl PeerReports {
    /// Notes what a frame says about its sender. `own_version` is that of the local member list.
    pub(super) fn receive(&mut self, now: u64, from: NodeId, frame: &RaftFrame, own_version: Index) {
        if let Some(version) = frame.members_version {
            let is_repeated = self.contacts.remove(&from).is_some();
            if version >= own_version {
                self.contacts.insert(from, Contact { at_us: now, is_repeated });
            }
            if frame.avoids_leadership {
                self.avoiding_leadership.insert(from);
            } else {
                self.avoiding_leadership.remove(&from);
            }
            // A report names all lost replicas of its sender. The others were replaced or repaired.
            self.lost.retain(|(_, lost)| lost.node != from);
        }
        for &(shard, incarnation) in &frame.lost {
            self.lost.insert((shard, Replica { node: from, incarnation }));
        }
    }

    /// Stores the report of a shard's leader and returns it, unless a later leader has reported.
    pub(super) fn receive_led(&mut self, now: u64, led: LedShard) -> Option<&LedShard> {
        let id = led.shard;
        if self.led.get(&id).is_some_and(|(_, known)| led.term < known.term) {
            return None;
        }
        self.led.insert(id, (now, led));
        self.led.get(&id).map(|(_, led)| led)
    }

    pub(super) fn is_lost(&self, shard: ShardId, replica: Replica) -> bool {
        self.lost.contains(&(shard, replica))
    }

    pub(super) fn avoids_leadership(&self, node: NodeId) -> bool {
        self.avoiding_leadership.contains(&node)
    }

    /// Returns true if a node reaches this one at its address in the member list.
    pub(super) fn is_in_contact(&self, now: u64, node: NodeId) -> bool {
        self.contacts.get(&node).is_some_and(|last| last.is_repeated && now < last.at_us + REPORT_VALID_US)
    }

    /// Returns the replicas of a shard as its leader knows them. `None` if another node leads, and
    /// its report is too old.
    pub(super) fn current_replicas(
        &self,
        now: u64,
        id: ShardId,
        shards: &LocalShards,
    ) -> Option<Vec<Replica>> {
        if let Some(shard) = shards.get(id).filter(|shard| shard.leading().is_some()) {
            return Some(shard.consensus().conf().replicas());
        }
        let (at_us, led) = self.led.get(&id)?;
        (now < at_us + REPORT_VALID_US).then(|| led.replicas.clone())
    }

    /// Returns the nodes that hold a replica of a shard, as far as this node knows.
    pub(super) fn holders(&self, id: ShardId, shards: &LocalShards) -> Vec<NodeId> {
        match (shards.get(id), self.led.get(&id)) {
            // An empty replica knows only the founders, and may wait long for its snapshot.
            (Some(shard), led) if shard.applied() > 0 || led.is_none() => nodes_of(shard).collect(),
            (_, Some((_, led))) => led.replicas.iter().map(|replica| replica.node).collect(),
            (_, None) => Vec::new(),
        }
    }
}
