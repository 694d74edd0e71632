//! Health checks of the tested cluster.
//!
//! Each node is asked separately, with a time-out, because nodes may be frozen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Node, ShardStatus, Status};
use quorate_protocol::limits::{FIRST_SHARD_VOTERS, REPLICAS};

use super::results::{Ledger, Phase};

/// The client address of each node, by node id.
pub(super) type Nodes = BTreeMap<u64, String>;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn votes(row: &ShardStatus) -> bool {
    matches!(row.role.as_str(), "leader" | "follower") && row.leader.is_some()
}

/// Returns `None` if the cluster is healthy, otherwise the first problem. In a healthy cluster,
/// each shard has its replicas on the nodes that should hold them, and each replica votes and knows
/// the leader.
pub(super) async fn find_problem(nodes: &Nodes, shard_count: u16) -> Option<String> {
    let mut statuses: BTreeMap<u64, Status> = BTreeMap::new();
    let mut shards = Vec::new();
    for (&id, address) in nodes {
        let asked = async {
            let mut node = Node::connect(address, REQUEST_TIMEOUT).await?;
            Ok::<_, quorate_client::Error>((node.status().await?, node.shards().await?))
        };
        match asked.await {
            Ok((status, _)) if !status.has_session => return Some(format!("node {id} has no session")),
            Ok((status, rows)) => {
                statuses.insert(id, status);
                shards = rows;
            }
            Err(error) => return Some(format!("node {id}: {error}")),
        }
    }
    let is_healthy = |id: u64, shard: u64| {
        statuses
            .get(&id)
            .is_some_and(|status| status.shards.iter().any(|row| row.shard == shard && votes(row)))
    };
    if shards.len() != usize::from(shard_count) {
        return Some(format!("the cluster reports {} shards", shards.len()));
    }
    for row in shards {
        let actual: BTreeSet<u64> = row.replicas.iter().copied().collect();
        let target: BTreeSet<u64> = row.target.iter().copied().collect();
        if actual != target || !actual.iter().all(|id| is_healthy(*id, row.shard)) {
            let shard = row.shard;
            return Some(format!(
                "shard {shard}: nodes {actual:?} hold replicas, nodes {target:?} should, and all of them must vote"
            ));
        }
    }
    None
}

/// Reads the digests (hashes of the state) of all replicas on one node, again and again, until the
/// test ends. `ledger` compares them with the digests of other nodes: after the same log entry, all
/// replicas must have the same state.
pub(super) async fn compare_digests(id: u64, address: String, ledger: Arc<Ledger>) {
    while ledger.phase() != Phase::End {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let Ok(mut node) = Node::connect(&address, REQUEST_TIMEOUT).await else { continue };
        // All requests use the same connection, because opening a connection costs more than a
        // request.
        while let Ok(status) = node.status().await {
            for row in status.shards {
                ledger.digest(id, row.shard, row.applied, row.digest);
            }
            if ledger.phase() == Phase::End {
                return;
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }
}

/// What the replicas of each shard report: the last applied log index and a digest (a hash of the
/// state), and how many replicas report the same. If all replicas of a shard are equal, there is
/// only one such report.
type Reports = BTreeMap<u64, BTreeMap<(u64, String), usize>>;

/// Returns `None` if the replicas of each shard have applied the same log entries and have the same
/// state, otherwise the first difference. Shard 0 must have five replicas and every other shard
/// three, or one on each node if there are fewer nodes.
pub(super) async fn difference(nodes: &Nodes, ledger: &Ledger) -> Option<String> {
    let mut reports = Reports::new();
    for (&id, address) in nodes {
        let asked = async { Node::connect(address, REQUEST_TIMEOUT).await?.status().await };
        match asked.await {
            Ok(status) => {
                for row in status.shards {
                    ledger.digest(id, row.shard, row.applied, row.digest.clone());
                    *reports.entry(row.shard).or_default().entry((row.applied, row.digest)).or_default() += 1;
                }
            }
            Err(error) => return Some(format!("node {id}: {error}")),
        }
    }
    if reports.len() != usize::from(ledger.shards) {
        return Some(format!("the cluster reports {} shards", reports.len()));
    }
    reports.into_iter().find_map(|(shard, reports)| {
        let holders = nodes.len().min(if shard == 0 { FIRST_SHARD_VOTERS } else { REPLICAS });
        let are_equal = reports.len() == 1 && reports.values().all(|n| *n == holders);
        (!are_equal).then(|| {
            format!("shard {shard}: {holders} equal replicas expected, but nodes report {reports:?}")
        })
    })
}
