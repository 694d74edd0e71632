//! Check of leader leases: while the lease of a leader is valid, no other node leads the shard in a
//! later term. So the leader can answer reads without asking other nodes.
//!
//! `engine/src/consensus/leader_lease.rs` explains why this holds.
//!
//! Subtlety: the clock of the leader's own node decides when the lease ends. Until then, the check
//! also counts the lease of a frozen or killed node, because a node that continues after a pause
//! might still answer reads. If a leader gives up its lease to transfer leadership, the lease ends
//! at once.

use std::collections::BTreeMap;

use quorate_engine::consensus::Role;
use quorate_engine::engine::ShardReport;
use quorate_protocol::id::{ShardId, Term};

use super::violation::CheckResult;

/// The lease of a leader, as the check last saw it.
#[derive(Debug, Clone, Copy)]
struct Held {
    term: Term,
    /// The end of the leader's lease in simulated time.
    until: u64,
}

/// For each shard and node, the last lease that the node had as leader of the shard.
#[derive(Debug, Default)]
pub struct Leases {
    held: BTreeMap<(ShardId, usize), Held>,
    seen: u64,
}

impl Leases {
    /// Checks that a replica does not lead its shard while the lease of an earlier leader is valid.
    /// `until` is the end of the replica's own lease in simulated time.
    pub fn observe(&mut self, time: u64, node: usize, report: &ShardReport, until: u64) -> CheckResult {
        let key = (report.shard, node);
        if report.lease > 0 {
            self.seen += 1;
            self.held.insert(key, Held { term: report.term, until });
        } else if report.role == Role::Leader && self.held.get(&key).is_some_and(|h| h.term == report.term) {
            self.held.remove(&key);
        }
        if report.role != Role::Leader {
            return Ok(());
        }
        let of_shard = self.held.range((report.shard, 0)..=(report.shard, usize::MAX));
        for (&(_, holder), held) in of_shard {
            if holder != node && held.term < report.term && held.until > time {
                return Err(format!(
                    "node {} leads shard {} in term {}, but the lease of node {} in term {} is valid for another {} us",
                    node + 1,
                    report.shard.0,
                    report.term,
                    holder + 1,
                    held.term,
                    held.until - time
                ));
            }
        }
        Ok(())
    }

    /// Returns how often the check has seen a leader with a lease. If this is 0, the check has
    /// tested nothing.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.seen
    }
}
