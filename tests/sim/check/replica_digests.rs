//! Check of replicas: if two replicas of a shard have applied the same log entries, they have the
//! same state. The check compares digests (hashes) of the states.
//!
//! The guarantee is in docs/internals/architecture.md.

use std::collections::BTreeMap;

use quorate_engine::engine::ShardReport;
use quorate_protocol::id::{Index, ShardId};

use super::violation::CheckResult;

/// For each shard and log index: the hash of the state after that entry, as the first replica
/// reported it, and that replica's node. The hashes of the other replicas must be equal to it.
#[derive(Debug, Default)]
pub struct Digests(BTreeMap<ShardId, BTreeMap<Index, (u64, usize)>>);

impl Digests {
    /// Returns the digest (a hash of the state) that the replicas of a shard had after this log
    /// entry, or `None` if the checks have not seen a replica right after this entry.
    #[must_use]
    pub fn at(&self, shard: ShardId, index: Index) -> Option<u64> {
        self.0.get(&shard)?.get(&index).map(|(digest, _)| *digest)
    }

    /// Checks that the state of a replica has the same hash as the state of the first replica that
    /// was observed after the same log entry.
    pub fn observe(&mut self, node: usize, report: &ShardReport) -> CheckResult {
        let shard = self.0.entry(report.shard).or_default();
        let (digest, first) = *shard.entry(report.applied).or_insert((report.digest, node));
        if digest == report.digest {
            return Ok(());
        }
        Err(format!(
            "at index {} of shard {}, node {} has digest {digest:016x} and node {} has {:016x}",
            report.applied,
            report.shard.0,
            first + 1,
            node + 1,
            report.digest
        ))
    }
}
