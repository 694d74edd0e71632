//! How far the replicas are behind, and which nodes have faults, for `quorate status`.
//!
//! Under load, a healthy replica always lacks some entries. So no number of entries marks a replica
//! as behind. It is behind if it does not get the entries that it lacked within a certain time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::reply::Reply;

use crate::fields::{bytes_in, field, items, number, number_in};

/// A shard and a node.
pub(crate) type Replica = (u64, u64);

/// What one node says about the progress of replicas and about its links.
#[derive(Debug, Clone, Default)]
pub(crate) struct LagReport {
    /// The commit index of each shard on this node.
    commits: BTreeMap<u64, u64>,
    /// The last index that a replica has: applied, if it is on this node, and stored, if this node
    /// leads its shard.
    positions: BTreeMap<Replica, u64>,
    /// The members from which this node receives nothing.
    pub(crate) silent: BTreeSet<u64>,
    /// The members that this node finds `unreachable` or `cloned`.
    pub(crate) faults: BTreeMap<u64, String>,
}

impl LagReport {
    /// Takes the replies to STATUS, MEMBERS and SHARDS.
    pub(crate) fn of(node: u64, status: &Reply, members: &Reply, shards: &Reply) -> Self {
        let mut report = Self::default();
        for row in items(field(status, "shards")) {
            let [shard, commit, applied] =
                ["shard", "commit", "applied"].map(|name| number_in(row, name).unwrap_or(0));
            report.commits.insert(shard, commit);
            report.positions.insert((shard, node), applied);
            let info = items(Some(shards)).iter().find(|info| number_in(info, "shard") == Some(shard));
            let lags =
                info.filter(|_| bytes_in(row, "role") == b"leader").and_then(|info| field(info, "lag"));
            for pair in items(lags) {
                if let [other, entries] = items(Some(pair))
                    && let (Some(other), Some(entries)) = (number(other), number(entries))
                {
                    report.positions.entry((shard, other)).or_insert(commit.saturating_sub(entries));
                }
            }
        }
        for member in items(Some(members)) {
            let Some(node) = number_in(member, "node") else { continue };
            report.silent.extend((bytes_in(member, "contact") == b"none").then_some(node));
            if let fault @ [_, ..] = bytes_in(member, "fault") {
                report.faults.insert(node, fault.escape_ascii().to_string());
            }
        }
        report
    }
}

/// The progress of all replicas at one time.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    commits: BTreeMap<u64, u64>,
    positions: BTreeMap<Replica, u64>,
}

impl Positions {
    pub(crate) fn of<'a>(reports: impl IntoIterator<Item = &'a LagReport>) -> Self {
        let mut all = Self::default();
        for report in reports {
            for (&shard, &commit) in &report.commits {
                all.commits
                    .entry(shard)
                    .and_modify(|highest| *highest = commit.max(*highest))
                    .or_insert(commit);
            }
            for (&replica, &index) in &report.positions {
                all.positions
                    .entry(replica)
                    .and_modify(|lowest| *lowest = index.min(*lowest))
                    .or_insert(index);
            }
        }
        all
    }

    /// The number of committed entries that a replica lacks, if its position is known.
    pub(crate) fn lag(&self, replica: Replica) -> Option<u64> {
        Some(self.commits.get(&replica.0)?.saturating_sub(*self.positions.get(&replica)?))
    }

    /// Returns the replicas that still lack an entry that was committed at the time of `earlier`.
    pub(crate) fn behind(&self, earlier: &Self) -> BTreeSet<Replica> {
        let is_behind =
            |(shard, _): &Replica, index| earlier.commits.get(shard).is_some_and(|commit| index < commit);
        self.positions
            .iter()
            .filter(|(replica, index)| is_behind(replica, *index))
            .map(|(&replica, _)| replica)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
    }

    /// What node 1 reports as the leader of shard 0.
    fn positions(commit: u64, lag_of_node_2: u64) -> Positions {
        let [shard, commit] = [0, commit].map(Reply::int);
        let role = Reply::text("leader");
        let row =
            map([("shard", shard.clone()), ("role", role), ("commit", commit.clone()), ("applied", commit)]);
        let lag = Reply::Array(vec![Reply::Array(vec![Reply::Int(2), Reply::int(lag_of_node_2)])]);
        let shards = Reply::Array(vec![map([("shard", shard), ("lag", lag)])]);
        Positions::of([&LagReport::of(1, &map([("shards", Reply::Array(vec![row]))]), &Reply::Nil, &shards)])
    }

    #[test]
    fn a_replica_is_behind_if_it_does_not_reach_an_earlier_commit() {
        let first = positions(5000, 2000);
        assert_eq!([1, 2, 3].map(|node| first.lag((0, node))), [Some(0), Some(2000), None]);
        assert!(positions(9000, 2000).behind(&first).is_empty(), "it keeps pace");
        assert_eq!(positions(5000, 1).behind(&first), [(0, 2)].into());
    }
}
