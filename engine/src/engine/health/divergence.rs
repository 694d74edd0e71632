//! Detects replicas of a shard whose states differ after the same log entry.
//!
//! Each node regularly sends its recent digests to the other replicas, which compare them with
//! their own. A difference means a bug or faulty memory. Nothing is repaired, because the digests
//! do not say which replica is right.
//!
//! Invariant: a difference is reported until the two replicas have equal digests at a later index,
//! or one of them is removed.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::id::{Index, NodeId, ShardId};
use quorate_protocol::peer::{LinkFrame, ReplicaDigest};

use crate::effect::{Effect, Effects, Level, Side};
use crate::engine::local_shards::{LocalShards, nodes_of};

/// A node sends its digests once in this number of ticks.
pub(crate) const DIGEST_TICKS: u64 = 24;

/// The latest comparison with another replica.
#[derive(Debug, Clone, Copy)]
struct Comparison {
    index: Index,
    differs: bool,
}

/// The results of the comparisons with other replicas.
#[derive(Debug, Default)]
pub(crate) struct Divergence {
    latest: BTreeMap<(ShardId, NodeId), Comparison>,
    count: u64,
}

impl Divergence {
    /// The replicas on other nodes that differ from the local ones.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (ShardId, NodeId)> {
        self.latest.iter().filter(|(_, comparison)| comparison.differs).map(|(replica, _)| *replica)
    }

    /// How often a replica on another node began to differ from a local one.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Sends the recent digests of the local replicas to the other replicas of their shards.
    pub(crate) fn send_digests(&mut self, me: NodeId, shards: &LocalShards, fx: &mut Effects) {
        let mut digests: BTreeMap<NodeId, Vec<ReplicaDigest>> = BTreeMap::new();
        for shard in shards.values() {
            for peer in nodes_of(shard).filter(|node| *node != me) {
                digests.entry(peer).or_default().extend(shard.recent_digests());
            }
        }
        self.latest.retain(|&(id, peer), _| peer != me && shares_shard(shards, id, peer));
        for (peer, digests) in digests {
            fx.push(Effect::Link { peer, side: Side::Opener, frame: LinkFrame::Digests(digests) });
        }
    }

    /// Compares the digests of another node with those of the local replicas.
    pub(crate) fn receive(
        &mut self,
        peer: NodeId,
        digests: Vec<ReplicaDigest>,
        shards: &LocalShards,
        fx: &mut Effects,
    ) {
        for theirs in digests {
            // A replica that was removed from the shard may not know this yet.
            let own = shards.get(theirs.shard).and_then(|shard| shard.digest_at(theirs.index));
            if let Some(own) = own.filter(|_| shares_shard(shards, theirs.shard, peer)) {
                self.compare(peer, theirs, own, fx);
            }
        }
    }

    fn compare(&mut self, peer: NodeId, theirs: ReplicaDigest, own: u64, fx: &mut Effects) {
        let ReplicaDigest { shard, index, digest } = theirs;
        let latest = self.latest.entry((shard, peer)).or_insert(Comparison { index: 0, differs: false });
        if index < latest.index {
            return;
        }
        let differs = digest != own;
        if core::mem::replace(latest, Comparison { index, differs }).differs == differs {
            return;
        }
        let (shard, peer) = (shard.0, peer.0);
        if differs {
            self.count += 1;
            let line = format!(
                "replicas of shard {shard} differ after entry {index}: this node has digest {own:016x}, node {peer} \
                 has {digest:016x}; copy the data directories, then replace the node that differs from the others"
            );
            fx.push(Effect::Log(Level::Warn, line));
        } else {
            let line =
                format!("the replicas of shard {shard} on this node and on node {peer} are equal again");
            fx.push(Effect::Log(Level::Info, line));
        }
    }
}

fn shares_shard(shards: &LocalShards, id: ShardId, peer: NodeId) -> bool {
    shards.get(id).is_some_and(|shard| nodes_of(shard).any(|node| node == peer))
}
