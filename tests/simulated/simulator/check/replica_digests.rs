//! Check of replicas: if two replicas of a shard have applied the same log entries, they have the
//! same state. The check compares digests (hashes) of the states.
//!
//! The guarantee is in docs/internals/architecture.md.

use std::collections::BTreeMap;

use quorate_engine::engine::ShardReport;
use quorate_protocol::id::{Index, ShardId};

use super::violation::CheckResult;

/// For each shard and log index: the hash of the state after that entry, as it was first reported.
#[derive(Debug, Default)]
pub struct Digests(BTreeMap<(ShardId, Index), u64>);

impl Digests {
    /// Returns the digest of a shard after this log entry, or `None` if no replica has applied it.
    #[must_use]
    pub fn at(&self, shard: ShardId, index: Index) -> Option<u64> {
        self.0.get(&(shard, index)).copied()
    }

    /// Records the digest that `log_replay.rs` has computed. All replicas are compared with it.
    pub fn replayed(&mut self, shard: ShardId, index: Index, digest: u64) {
        self.0.insert((shard, index), digest);
    }

    /// Checks that a replica has the digest that is known for its last applied entry.
    pub fn observe(&mut self, node: usize, report: &ShardReport) -> CheckResult {
        let digest = *self.0.entry((report.shard, report.applied)).or_insert(report.digest);
        if digest == report.digest {
            return Ok(());
        }
        Err(format!(
            "at index {} of shard {}, node {} has digest {:016x} instead of {digest:016x}",
            report.applied,
            report.shard.0,
            node + 1,
            report.digest
        ))
    }
}
