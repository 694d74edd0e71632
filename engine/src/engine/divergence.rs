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

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{Index, NodeId, ShardId};
use quorate_protocol::peer::{LinkFrame, ReplicaDigest};

use super::Engine;
use crate::effect::{Effect, Effects, Level, Side};

/// A node sends its digests once in this number of ticks.
pub(super) const DIGEST_TICKS: u64 = 24;

/// The latest comparison with another replica.
#[derive(Debug, Clone, Copy)]
struct Comparison {
    index: Index,
    differs: bool,
}

/// The results of the comparisons with other replicas.
#[derive(Debug, Default)]
pub(super) struct Divergence {
    latest: BTreeMap<(ShardId, NodeId), Comparison>,
    /// How often a replica began to differ from a local one.
    count: u64,
}

impl Divergence {
    /// The replicas on other nodes that differ from the local ones.
    pub(super) fn replicas(&self) -> impl Iterator<Item = (ShardId, NodeId)> {
        self.latest.iter().filter(|(_, comparison)| comparison.differs).map(|(replica, _)| *replica)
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

impl Engine {
    /// How often a replica on another node began to differ from a local one.
    #[must_use]
    pub fn divergences(&self) -> u64 {
        self.divergence.count
    }

    /// Sends the recent digests of the local replicas to the other replicas of their shards.
    pub(super) fn send_digests(&mut self, fx: &mut Effects) {
        if !self.levels.known().has(LevelChange::DigestsCompared) {
            return;
        }
        let mut digests: BTreeMap<NodeId, Vec<ReplicaDigest>> = BTreeMap::new();
        let mut latest = BTreeMap::new();
        for (&id, shard) in &self.shards {
            for peer in self.replicas_of(id).into_iter().filter(|node| *node != self.me) {
                digests.entry(peer).or_default().extend(shard.recent_digests());
                latest.extend(self.divergence.latest.get(&(id, peer)).map(|known| ((id, peer), *known)));
            }
        }
        self.divergence.latest = latest;
        for (peer, digests) in digests {
            fx.push(Effect::Link { peer, side: Side::Opener, frame: LinkFrame::Digests(digests) });
        }
    }

    /// Compares the digests of another node with those of the local replicas.
    pub(super) fn compare_digests(&mut self, peer: NodeId, digests: Vec<ReplicaDigest>, fx: &mut Effects) {
        for theirs in digests {
            // A replica that was removed from the shard may not know this yet.
            let own = self.shards.get(&theirs.shard).and_then(|shard| shard.digest_at(theirs.index));
            if let Some(own) = own.filter(|_| self.replicas_of(theirs.shard).contains(&peer)) {
                self.divergence.compare(peer, theirs, own, fx);
            }
        }
    }
}
