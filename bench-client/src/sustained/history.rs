//! Derives snapshots, elections and costs from samples of the nodes. It has no I/O and no clock.
//!
//! A node reports only the log index of its newest complete snapshot. A snapshot has ended when
//! this index rises. It began when the node had applied the log up to this index.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::report::float;
use crate::resource_usage::Usage;
use crate::system_under_test::ReplicaStatus;

/// The counters of a node at one time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// The time since the start of the run.
    pub(super) seconds: f64,
    /// The operations of the whole cluster since the start of the run.
    pub(super) operations: u64,
    pub(super) usage: Option<Usage>,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Snapshot {
    shard: u64,
    /// `None` if it began before the run. The fill has then caused it, so it does not count.
    pub(super) start_seconds: Option<f64>,
    pub(super) end_seconds: f64,
}

#[derive(Debug, Default)]
struct ReplicaHistory {
    /// Each status, with the seconds since the start of the run.
    statuses: Vec<(f64, ReplicaStatus)>,
    /// The sample at the end of each snapshot that counts.
    snapshot_ends: Vec<Sample>,
}

#[derive(Debug, Default)]
pub(super) struct NodeHistory {
    samples: Vec<Sample>,
    replicas: BTreeMap<u64, ReplicaHistory>,
    snapshots: Vec<Snapshot>,
}

#[derive(Debug, Serialize)]
pub(super) struct NodeFigures {
    pub(super) snapshots: Vec<Snapshot>,
    /// The costs cover so many whole cycles from the end of one snapshot to the end of the next. If
    /// this is 0, they cover the whole run.
    pub(super) snapshot_cycles: usize,
    pub(super) cpu_us_per_op: Option<f64>,
    pub(super) written_bytes_per_op: Option<f64>,
}

impl NodeHistory {
    /// `replicas` is empty if the node has not answered.
    pub(super) fn add(&mut self, sample: Sample, replicas: &[ReplicaStatus]) {
        self.samples.push(sample);
        for status in replicas {
            let replica = self.replicas.entry(status.shard).or_default();
            if replica.statuses.last().is_some_and(|(_, last)| last.snapshot_index < status.snapshot_index) {
                let mut earlier = replica.statuses.iter();
                let start = earlier.rfind(|(_, earlier)| Some(earlier.applied_index) < status.snapshot_index);
                let start_seconds = start.map(|(seconds, _)| *seconds);
                self.snapshots.push(Snapshot {
                    shard: status.shard,
                    start_seconds,
                    end_seconds: sample.seconds,
                });
                if start.is_some() {
                    replica.snapshot_ends.push(sample);
                }
            }
            replica.statuses.push((sample.seconds, *status));
        }
    }

    /// Only the shard with the most snapshots counts, because a load may leave other shards idle.
    fn snapshot_ends(&self) -> &[Sample] {
        let ends = self.replicas.values().map(|replica| &replica.snapshot_ends[..]);
        ends.max_by_key(|ends| ends.len()).unwrap_or_default()
    }

    fn statuses(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.replicas.values().flat_map(|replica| &replica.statuses).map(|(_, status)| status)
    }

    /// `None` if the node does not report its snapshots.
    fn snapshot_count(&self) -> Option<usize> {
        self.statuses().next()?.snapshot_index.map(|_| self.snapshot_ends().len())
    }

    pub(super) fn figures(&self) -> NodeFigures {
        let snapshot_cycles = self.snapshot_ends().len().saturating_sub(1);
        let samples = if snapshot_cycles > 0 { self.snapshot_ends() } else { &self.samples };
        let per_op = |counter: fn(Usage) -> Option<u64>| {
            let [first, .., last] = samples else { return None };
            let used = counter(last.usage?.since(first.usage?))?;
            let operations = last.operations - first.operations;
            (operations > 0).then(|| float(used) / float(operations))
        };
        NodeFigures {
            snapshots: self.snapshots.clone(),
            snapshot_cycles,
            cpu_us_per_op: per_op(|usage| Some(usage.cpu_us)),
            written_bytes_per_op: per_op(|usage| usage.written_bytes),
        }
    }
}

/// The number of snapshots of the node that has written the fewest.
pub(super) fn fewest_snapshots(nodes: &[NodeHistory]) -> Option<usize> {
    nodes.iter().map(NodeHistory::snapshot_count).min()?
}

/// The number of new Raft terms in all shards. `None` if no node reports its terms.
pub(super) fn elections(nodes: &[NodeHistory]) -> Option<u64> {
    let mut terms = BTreeMap::new();
    for status in nodes.iter().flat_map(NodeHistory::statuses) {
        let (lowest, highest) = terms.entry(status.shard).or_insert((status.term, status.term));
        *lowest = status.term.min(*lowest);
        *highest = status.term.max(*highest);
    }
    terms.values().map(|(lowest, highest)| highest - lowest).reduce(|sum, count| sum + count)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row is one second with 100 operations: the term, the snapshot index, and written bytes.
    /// The applied index starts at 1000.
    fn history(rows: &[[u64; 3]]) -> NodeHistory {
        let mut node = NodeHistory::default();
        for (second, &[term, snapshot, bytes]) in (0..).zip(rows) {
            let operations = 100 * second;
            let usage = Some(Usage { cpu_us: 0, written_bytes: Some(bytes) });
            let status = ReplicaStatus {
                shard: 0,
                term,
                applied_index: 1000 + operations,
                snapshot_index: Some(snapshot),
            };
            node.add(Sample { seconds: float(second), operations, usage }, &[status]);
        }
        node
    }

    #[test]
    fn a_snapshot_that_began_before_the_run_does_not_count() {
        let node = history(&[[1, 0, 0], [1, 900, 0], [1, 900, 0], [1, 1150, 0]]);
        let times: Vec<_> = node.snapshots.iter().map(|one| (one.start_seconds, one.end_seconds)).collect();
        assert_eq!(times, [(None, 1.0), (Some(1.0), 3.0)]);
        assert_eq!(node.snapshot_count(), Some(1));
        assert_eq!(fewest_snapshots(&[node, history(&[[1, 0, 0]])]), Some(0));
    }

    #[test]
    fn costs_cover_whole_snapshot_cycles_if_there_are_any() {
        let rows = [[1, 0, 0], [1, 1050, 900], [1, 1050, 1000], [1, 1250, 2300], [1, 1250, 2400]];
        assert_eq!(history(&rows).figures().written_bytes_per_op, Some(7.0));
        assert_eq!(history(&rows[..3]).figures().written_bytes_per_op, Some(5.0));
    }

    #[test]
    fn an_election_that_several_nodes_see_counts_once() {
        let nodes = [history(&[[4, 0, 0], [5, 0, 0]]), history(&[[4, 0, 0], [6, 0, 0]])];
        assert_eq!(elections(&nodes), Some(2));
        assert_eq!(elections(&[NodeHistory::default()]), None);
    }
}
