//! Recent digests of a replica, for the comparison with other replicas.
//!
//! Under load, two replicas are rarely at the same index at the same time. So each of them keeps
//! its digest after the first entry of each second of shard time. The log determines these entries,
//! so all replicas choose the same ones.

use alloc::collections::VecDeque;

use quorate_protocol::id::Index;

use super::applied_state::AppliedState;

const INTERVAL_MS: u64 = 1000;
/// A replica keeps this many digests, so that it can check a replica that is behind.
const KEPT_MAX: usize = 64;
/// A replica sends this many of them, so that a replica that is a little behind can check it.
const SENT_MAX: usize = 3;

/// The indexes and digests, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Checkpoints(VecDeque<(Index, u64)>);

impl Checkpoints {
    /// Called after an entry was applied. `earlier_ms` is the shard time of the entry before it.
    pub(super) fn note(&mut self, earlier_ms: u64, applied: &AppliedState) {
        if applied.time_ms / INTERVAL_MS == earlier_ms / INTERVAL_MS {
            return;
        }
        if self.0.len() == KEPT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((applied.index, applied.state.digest()));
    }

    /// The digests that this replica sends to the others, in the order of their indexes. The last
    /// one is that of the present state, which matters when the shard is idle.
    pub(super) fn recent(&self, applied: &AppliedState) -> impl Iterator<Item = (Index, u64)> {
        let newest = self.0.range(self.0.len().saturating_sub(SENT_MAX)..).copied();
        newest.chain([(applied.index, applied.state.digest())])
    }

    /// The digest of this replica after an entry. `None` if the replica does not know it.
    pub(super) fn digest_at(&self, index: Index, applied: &AppliedState) -> Option<u64> {
        if index == applied.index {
            return Some(applied.state.digest());
        }
        self.0.iter().rev().find(|(at, _)| *at == index).map(|(_, digest)| *digest)
    }
}
