//! Recent digests of a replica, for the comparison with other replicas.
//!
//! Under load, two replicas are rarely at the same index at the same time. So each of them keeps
//! its digest after the first entry of each second of shard time. The log determines these entries,
//! so all replicas choose the same ones.

use alloc::collections::VecDeque;

use quorate_protocol::id::Index;
use quorate_protocol::peer::ReplicaDigest;

use super::Shard;

const INTERVAL_MS: u64 = 1000;
/// A replica keeps this many digests, so that it can check a replica that is behind.
const KEPT_MAX: usize = 64;
/// A replica sends this many of them, so that a replica that is a little behind can check it.
const SENT_MAX: usize = 3;

/// The indexes and digests, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Checkpoints(VecDeque<(Index, u64)>);

impl Shard {
    /// Called after an entry was applied. `earlier_time` is the shard time of the entry before it.
    pub(super) fn record_checkpoint(&mut self, earlier_time: u64) {
        if self.time / INTERVAL_MS == earlier_time / INTERVAL_MS {
            return;
        }
        if self.checkpoints.0.len() == KEPT_MAX {
            self.checkpoints.0.pop_front();
        }
        self.checkpoints.0.push_back((self.applied, self.digest()));
    }

    /// The digests that this replica sends to the others, in the order of their indexes. The last
    /// one is that of the present state, which matters when the shard is idle.
    pub(crate) fn recent_digests(&self) -> impl Iterator<Item = ReplicaDigest> {
        let kept = &self.checkpoints.0;
        let newest = kept.range(kept.len().saturating_sub(SENT_MAX)..).copied();
        let all = newest.chain([(self.applied, self.digest())]);
        all.map(|(index, digest)| ReplicaDigest { shard: self.id, index, digest })
    }

    /// The digest of this replica after an entry. `None` if the replica does not know it.
    #[must_use]
    pub(crate) fn digest_at(&self, index: Index) -> Option<u64> {
        if index == self.applied {
            return Some(self.digest());
        }
        self.checkpoints.0.iter().rev().find(|(at, _)| *at == index).map(|(_, digest)| *digest)
    }
}
