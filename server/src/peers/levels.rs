//! Decides which releases may run beside this node, and tells the operator the way for the others.

use quorate_protocol::feature_level::{FeatureLevel, NodeLevels};
use quorate_protocol::id::NodeId;

/// The way from every release that has no rolling upgrade.
pub(super) const STOP_ALL_NODES: &str =
    "stop all nodes, and then start the new release on the same data directories";

/// What this node knows about the feature level of its cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClusterLevel {
    /// The level that the release of every node must support.
    pub(super) known: FeatureLevel,
    /// The level of this node's data, until the cluster has risen to the floor.
    pub(super) below_floor: Option<FeatureLevel>,
}

impl Default for ClusterLevel {
    fn default() -> Self {
        Self { known: FeatureLevel::FLOOR, below_floor: None }
    }
}

impl ClusterLevel {
    /// Returns the reason why a node with these levels must be refused.
    pub(super) fn refusal(self, NodeId(id): NodeId, levels: NodeLevels) -> Option<String> {
        let (NodeLevels { supported, allowed }, floor) = (levels, FeatureLevel::FLOOR);
        let too_low = |cause: String| {
            format!(
                "{cause}, but a rolling upgrade to release {} needs level {floor}; {STOP_ALL_NODES}; or start the old \
                 release on the upgraded node again, and first raise the cluster to level {floor}",
                env!("CARGO_PKG_VERSION")
            )
        };
        if supported < self.known && self.known > floor {
            return Some(format!(
                "the cluster has feature level {}, but the release on node {id} supports only level {supported}; \
                 start node {id} with a newer release",
                self.known
            ));
        }
        if supported < floor {
            return Some(too_low(format!(
                "the release on node {id} supports only feature level {supported}"
            )));
        }
        if allowed < floor {
            return Some(too_low(format!("node {id} runs with --max-feature-level {allowed}")));
        }
        // With this node, the previous release could have a majority, and pass a member that holds
        // the level back.
        let level = self.below_floor.filter(|_| supported < FeatureLevel::NEWEST)?;
        Some(too_low(format!("node {id} runs the previous release, and the data has feature level {level}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLDER: FeatureLevel = FeatureLevel(FeatureLevel::FLOOR.0 - 1);
    const FLOOR: FeatureLevel = FeatureLevel::FLOOR;
    const NEWEST: FeatureLevel = FeatureLevel::NEWEST;

    #[test]
    fn only_the_previous_release_at_its_own_level_runs_beside_this_one() {
        let stop_all = Some(STOP_ALL_NODES);
        for (known, below_floor, supported, allowed, advice) in [
            (FLOOR, None, FLOOR, FLOOR, None),
            (FLOOR, Some(OLDER), NEWEST, FLOOR, None),
            (FLOOR, None, OLDER, OLDER, stop_all),
            (FLOOR, None, FLOOR, OLDER, stop_all),
            (FLOOR, Some(OLDER), FLOOR, FLOOR, stop_all),
            (NEWEST, None, FLOOR, FLOOR, Some("start node 2 with a newer release")),
            (NEWEST, None, OLDER, OLDER, Some("start node 2 with a newer release")),
        ] {
            let refusal =
                ClusterLevel { known, below_floor }.refusal(NodeId(2), NodeLevels { supported, allowed });
            assert_eq!(refusal.is_some(), advice.is_some(), "{refusal:?}");
            assert!(refusal.unwrap_or_default().contains(advice.unwrap_or_default()));
        }
    }
}
