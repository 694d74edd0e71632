//! What a node says about zones, chosen leaders and the spread.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::reply::Reply;
use quorate_client::{Error, Node};

use crate::fields::{bytes_in, field, items, number, number_in};

#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// By node.
    pub(crate) zones: BTreeMap<u64, String>,
    pub(crate) leader_zone: Option<String>,
    /// By shard.
    pub(crate) chosen_leaders: BTreeMap<u64, u64>,
    /// `ok`, or `no: ` and a reason.
    pub(crate) survives_zone_loss: Option<String>,
    /// By shard: its nodes after MEMBER SPREAD, with the leader first.
    pub(crate) spread_targets: BTreeMap<u64, Vec<u64>>,
    pub(crate) spread_advice: Option<String>,
    /// The members from which the node receives nothing.
    pub(crate) silent: BTreeSet<u64>,
}

/// Returns whether two lists contain the same nodes.
pub(crate) fn is_same_set(a: &[u64], b: &[u64]) -> bool {
    a.iter().collect::<BTreeSet<_>>() == b.iter().collect::<BTreeSet<_>>()
}

fn text_in(map: &Reply, name: &str) -> Option<String> {
    Some(bytes_in(map, name).escape_ascii().to_string()).filter(|text| !text.is_empty())
}

impl Placement {
    pub(crate) async fn read(node: &mut Node) -> Result<Self, Error> {
        let status = node.call(["STATUS"]).await?;
        let (members, shards) = (node.call(["MEMBERS"]).await?, node.call(["SHARDS"]).await?);
        let zone = |row| number_in(row, "node").zip(text_in(row, "zone"));
        let silent = |row| number_in(row, "node").filter(|_| bytes_in(row, "contact") == b"none");
        let chosen = |row| number_in(row, "shard").zip(number_in(row, "chosen_leader"));
        let spread_target = |row| {
            let nodes = items(field(row, "spread_target")).iter().filter_map(number).collect();
            Some((number_in(row, "shard")?, nodes))
        };
        Ok(Self {
            zones: items(Some(&members)).iter().filter_map(zone).collect(),
            leader_zone: text_in(&status, "leader_zone"),
            chosen_leaders: items(Some(&shards)).iter().filter_map(chosen).collect(),
            survives_zone_loss: text_in(&status, "survives_zone_loss"),
            spread_targets: items(Some(&shards)).iter().filter_map(spread_target).collect(),
            spread_advice: text_in(&status, "spread_advice"),
            silent: items(Some(&members)).iter().filter_map(silent).collect(),
        })
    }

    /// Returns the lines for `quorate status`.
    pub(crate) fn summary(&self) -> Vec<String> {
        let verdict = self.survives_zone_loss.iter().map(|answer| match answer.strip_prefix("no: ") {
            Some(why) => format!("the loss of a zone may stop a shard: {why}"),
            None => "the loss of a zone stops no shard".to_owned(),
        });
        let zone = self.leader_zone.iter().map(|zone| format!("zone {zone} is chosen for the leaders"));
        let mut by_node: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for (shard, node) in &self.chosen_leaders {
            by_node.entry(*node).or_default().push(shard.to_string());
        }
        let nodes = by_node
            .iter()
            .map(|(node, shards)| format!("node {node} is chosen to lead shard {}", shards.join(",")));
        verdict.chain(zone).chain(nodes).chain(self.spread_advice.clone()).collect()
    }
}
