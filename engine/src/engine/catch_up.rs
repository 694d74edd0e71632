//! How far the replicas of this node are with catching up, for STATUS, the metrics and the log.

use crate::shard::Shard;

/// The progress of one replica, or the sum over all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CatchUp {
    /// The number of snapshots that are being fetched or loaded.
    pub snapshots: usize,
    /// Their bytes that have arrived.
    pub fetched_bytes: u64,
    /// Their whole size. A replica knows it only after the part with the tables has arrived.
    pub total_bytes: Option<u64>,
    /// The committed entries that are not applied.
    pub entries: u64,
}

impl CatchUp {
    /// `lag_entries` are those that the replica has not stored, as its leader has last reported.
    pub(super) fn of(shard: &Shard, lag_entries: u64) -> Self {
        let entries = lag_entries + shard.consensus().commit().saturating_sub(shard.applied());
        match shard.fetch_progress() {
            Some((fetched_bytes, total_bytes)) => Self { snapshots: 1, fetched_bytes, total_bytes, entries },
            None => Self { entries, ..Self::default() },
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        let total_bytes = match (self.snapshots, other.snapshots) {
            (0, _) => other.total_bytes,
            (_, 0) => self.total_bytes,
            _ => self.total_bytes.zip(other.total_bytes).map(|(own, other)| own + other),
        };
        Self {
            snapshots: self.snapshots + other.snapshots,
            fetched_bytes: self.fetched_bytes + other.fetched_bytes,
            total_bytes,
            entries: self.entries + other.entries,
        }
    }
}
