//! Check of the flow of appends: on ordered streams, no entry is sent again while it is on its way.
//! Nor does a snapshot overtake it, which would cause such a repetition.

use std::collections::BTreeMap;

use quorate_protocol::id::{Index, Replica, ShardId, Term};
use quorate_protocol::peer::RaftMessage;

use super::violation::CheckResult;

/// A leader may repeat probes of this size.
const PROBE_BYTES_MAX: usize = 1 << 10;

/// For each follower and term: the last entry of the newest long append, and when it arrives.
#[derive(Debug, Default)]
pub struct RepeatedEntries(BTreeMap<(ShardId, Replica, Term), (Index, u64)>);

impl RepeatedEntries {
    pub fn sent(&mut self, time: u64, arrival: u64, message: &RaftMessage) -> CheckResult {
        let RaftMessage { shard, to, term, index, ref entries, .. } = *message;
        if message.kind == RaftMessage::SNAPSHOT
            && let Some((last, _)) = self.0.get(&(shard, to, term)).filter(|append| append.1 > arrival)
        {
            return Err(format!(
                "a snapshot for node {} overtakes entry {last} of shard {}",
                to.node.0, shard.0
            ));
        }
        if entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= PROBE_BYTES_MAX {
            return Ok(());
        }
        match self.0.insert((shard, to, term), (index + entries.len() as u64, arrival)) {
            Some((last, arrival)) if last > index && arrival > time => Err(format!(
                "node {} gets the entries after {index} of shard {}, while entry {last} is on its way",
                to.node.0, shard.0
            )),
            _ => Ok(()),
        }
    }
}
