//! Check of the flow of appends: on ordered streams, no entry is sent again while it is on its way.
//! Nor does a snapshot overtake it, which would cause such a repetition.

use std::collections::BTreeMap;

use quorate_protocol::id::{Index, Replica, ShardId, Term};
use quorate_protocol::peer::RaftMessage;

use super::violation::CheckResult;

/// A leader may repeat probes of this size.
const PROBE_BYTES_MAX: usize = 1 << 10;

type Follower = (ShardId, Replica, Term);

#[derive(Debug, Default)]
pub struct RepeatedEntries {
    /// The last entry of the newest long append, and when it arrives.
    long_appends: BTreeMap<Follower, (Index, u64)>,
    /// When the newest append of any length arrives.
    arrivals: BTreeMap<Follower, u64>,
}

impl RepeatedEntries {
    pub fn sent(&mut self, time: u64, arrival: u64, message: &RaftMessage) -> CheckResult {
        let RaftMessage { shard, to, term, index, kind, ref entries, .. } = *message;
        let last_arrival = self.arrivals.entry((shard, to, term)).or_default();
        if kind == RaftMessage::APPEND {
            *last_arrival = arrival;
        } else if kind == RaftMessage::SNAPSHOT && arrival < *last_arrival {
            return Err(format!("a snapshot of shard {} overtakes an append to node {}", shard.0, to.node.0));
        }
        if entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= PROBE_BYTES_MAX {
            return Ok(());
        }
        match self.long_appends.insert((shard, to, term), (index + entries.len() as u64, arrival)) {
            Some((last, arrival)) if last > index && arrival > time => Err(format!(
                "node {} gets the entries after {index} of shard {}, while entry {last} is on its way",
                to.node.0, shard.0
            )),
            _ => Ok(()),
        }
    }
}
