//! Remembers which queue messages have reached the subscribers of this node.
//!
//! A message that was lost with a leader or a link returns when its lease ends. But EXTEND of an
//! earlier message delays that without limit. So the leader then asks, and the router returns the
//! message if it is lost.
//!
//! Invariant: a message that has arrived never counts as lost.

use alloc::collections::BTreeMap;

use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::tracked_push::DeliverySeq;

/// Each change of a leader or a link begins a run. Beyond this limit, the oldest gap is forgotten.
const RUNS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct ArrivedPushes {
    connections: BTreeMap<(u64, ShardId), Arrivals>,
}

#[derive(Default)]
struct Arrivals {
    /// Messages without a gap between them: the first log entry, and the last delivery.
    runs: BTreeMap<Index, DeliverySeq>,
    /// Messages before the first run may have arrived too.
    has_unknown_past: bool,
}

impl ArrivedPushes {
    pub(super) fn add(&mut self, conn: u64, shard: ShardId, unbroken_since: Index, seq: DeliverySeq) {
        let arrivals = self.connections.entry((conn, shard)).or_default();
        let last = arrivals.runs.entry(unbroken_since).or_default();
        *last = seq.max(*last);
        if arrivals.runs.len() > RUNS_MAX {
            arrivals.runs.pop_first();
            arrivals.has_unknown_past = true;
        }
    }

    pub(super) fn is_lost(&self, conn: u64, shard: ShardId, seq: DeliverySeq) -> bool {
        let Some(arrivals) = self.connections.get(&(conn, shard)) else { return true };
        let run = arrivals.runs.range(..=seq.entry).next_back();
        run.map_or(!arrivals.has_unknown_past, |(_, last)| *last < seq)
    }

    pub(super) fn forget(&mut self, conn: u64) {
        let keys = (conn, ShardId(0))..=(conn, ShardId(u16::MAX));
        while let Some((&key, _)) = self.connections.range(keys.clone()).next() {
            self.connections.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(1);

    fn seq(entry: u64, number: u32) -> DeliverySeq {
        DeliverySeq { entry, number }
    }

    #[test]
    fn what_is_in_no_run_is_lost() {
        let mut arrived = ArrivedPushes::default();
        arrived.add(7, SHARD, 20, seq(21, 1));
        arrived.add(7, SHARD, 10, seq(12, 2));
        let seqs = [seq(9, 1), seq(10, 1), seq(12, 2), seq(12, 3), seq(20, 1), seq(22, 1)];
        assert_eq!(seqs.map(|seq| arrived.is_lost(7, SHARD, seq)), [true, false, false, true, false, true]);
        assert!(arrived.is_lost(7, ShardId(2), seq(10, 1)) && arrived.is_lost(8, SHARD, seq(10, 1)));
        arrived.forget(7);
        assert!(arrived.connections.is_empty());
    }

    #[test]
    fn what_is_unknown_has_arrived() {
        let mut arrived = ArrivedPushes::default();
        (0..=RUNS_MAX as u64).for_each(|run| arrived.add(7, SHARD, 10 * run, seq(10 * run, 1)));
        assert_eq!([0, 5, 15].map(|entry| arrived.is_lost(7, SHARD, seq(entry, 1))), [false, false, true]);
    }
}
