//! Condenses the reports of all leaders into one lasting impairment for each node, for MEMBERS.

use alloc::collections::BTreeMap;

use quorate_protocol::health::{Impairment, ReplicaHealth};
use quorate_protocol::id::NodeId;

use super::alarm::Alarm;

/// An impairment begins or ends when it has done so for this time. An election causes shorter ones.
const DELAY_US: u64 = 1_000_000;

/// Returns the worst impairment of each node among these replicas.
pub(super) fn worst<'a>(replicas: impl Iterator<Item = &'a ReplicaHealth>) -> BTreeMap<NodeId, Impairment> {
    let mut worst = BTreeMap::new();
    for (node, impairment) in replicas.filter_map(|replica| Some((replica.node, replica.impairment?))) {
        worst.entry(node).and_modify(|known| *known = impairment.max(*known)).or_insert(impairment);
    }
    worst
}

#[derive(Debug, Default)]
pub(super) struct ImpairedNodes(BTreeMap<NodeId, (Alarm, Impairment)>);

impl ImpairedNodes {
    pub(super) fn update(&mut self, now: u64, present: &BTreeMap<NodeId, Impairment>) {
        for (&node, &impairment) in present {
            self.0.entry(node).or_insert_with(|| (Alarm::default(), impairment)).1 = impairment;
        }
        self.0.retain(|node, (alarm, _)| {
            alarm.update(now, present.contains_key(node), DELAY_US);
            alarm.is_raised() || present.contains_key(node)
        });
    }

    pub(super) fn get(&self, node: NodeId) -> Option<Impairment> {
        self.0.get(&node).filter(|(alarm, _)| alarm.is_raised()).map(|(_, impairment)| *impairment)
    }
}
