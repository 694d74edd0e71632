//! Check of elections: in each term, a shard has at most one leader (election safety, Raft §5.2).

use std::collections::BTreeMap;

use quorate_engine::consensus::Role;
use quorate_engine::engine::ShardReport;
use quorate_protocol::id::{ShardId, Term};

use super::violation::CheckResult;

/// For each shard and term, the node that was the leader.
#[derive(Debug, Default)]
pub struct Leaders {
    seen: BTreeMap<(ShardId, Term), usize>,
    /// For each shard, the times at which the check first saw the leader of a new term.
    pub changes: BTreeMap<ShardId, Vec<u64>>,
}

impl Leaders {
    /// Checks that no other node has led the same shard in the same term.
    pub fn observe(&mut self, time: u64, node: usize, report: &ShardReport) -> CheckResult {
        if report.role != Role::Leader {
            return Ok(());
        }
        let first = *self.seen.entry((report.shard, report.term)).or_insert_with(|| {
            self.changes.entry(report.shard).or_default().push(time);
            node
        });
        if first == node {
            return Ok(());
        }
        Err(format!(
            "nodes {} and {} both led shard {} in term {}",
            first + 1,
            node + 1,
            report.shard.0,
            report.term
        ))
    }

    /// Returns the number of terms in which the check has seen a leader. If it is 0, the check has
    /// tested nothing.
    #[must_use]
    pub fn count(&self) -> usize {
        self.seen.len()
    }
}
