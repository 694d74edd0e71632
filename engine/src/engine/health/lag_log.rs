//! Logs on a leader that the replicas of another node lag, and that they have caught up.
//!
//! The cause usually concerns a whole node, so all shards share one line.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::health::{HealthReport, Impairment, ReplicaHealth};
use quorate_protocol::id::{NodeId, ShardId};

use super::alarm::{Alarm, Change, list};
use crate::effect::{Effect, Effects, Level};

const WARNING_DELAY_US: u64 = 1_000_000;
/// A slow replica catches up again and again. It has recovered if it keeps up for this time.
const RECOVERY_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub(super) struct LagLog(BTreeMap<NodeId, Alarm>);

impl LagLog {
    /// `own` is the report of this node.
    pub(super) fn check(&mut self, now: u64, me: NodeId, own: &HealthReport, fx: &mut Effects) {
        let mut by_node: BTreeMap<NodeId, Vec<(ShardId, ReplicaHealth)>> = BTreeMap::new();
        for (id, replicas) in &own.led {
            for replica in replicas.iter().filter(|replica| replica.node != me) {
                by_node.entry(replica.node).or_default().push((*id, *replica));
            }
        }
        self.0.retain(|node, _| by_node.contains_key(node));
        for (node, mut impaired) in by_node {
            let alarm = self.0.entry(node).or_default();
            impaired.retain(|(_, replica)| replica.impairment.is_some());
            // A node that is silent or stops has other lines.
            let cause = (impaired.iter().filter_map(|(_, replica)| replica.impairment))
                .find(|cause| !matches!(cause, Impairment::Silent | Impairment::Stopping));
            let node = node.0;
            if let Some(cause) = cause {
                if alarm.update(now, true, WARNING_DELAY_US) == Some(Change::Raised) {
                    let shards = list("shard", impaired.iter().map(|(id, _)| id.0));
                    let entries: u64 = impaired.iter().map(|(_, replica)| replica.lag_entries).sum();
                    let line = format!(
                        "node {node} lags in {shards}: it {} (committed entries that it lacks: {entries}); read its \
                         log, and stop no other node",
                        cause.predicate()
                    );
                    fx.push(Effect::Log(Level::Warn, line));
                }
            } else if !impaired.is_empty() {
                alarm.keep();
            } else if alarm.update(now, false, RECOVERY_US) == Some(Change::Cleared) {
                fx.push(Effect::Log(Level::Info, format!("node {node} has caught up")));
            }
        }
    }
}
