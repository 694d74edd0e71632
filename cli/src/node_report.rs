//! The feature levels, differing replicas and settings, and shortages that `quorate status` shows.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::reply::Reply;

use crate::fields::{field, items, number, number_in};

/// What one node says about levels, digests and its resources.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeReport {
    /// The cluster's feature level.
    pub(crate) cluster: Option<u64>,
    /// The level that the node has reported since its start. `None` until the cluster has stored
    /// it.
    pub(crate) own: Option<u64>,
    /// The last reported level of each member, if the node knows them.
    pub(crate) members: BTreeMap<u64, u64>,
    /// The shards and the nodes whose replicas differ from those of this node.
    pub(crate) differing: BTreeSet<(u64, u64)>,
    /// A text for each setting that is not the same on all members.
    pub(crate) differing_settings: Vec<String>,
    /// The resource of the node that is full: `disk` or `memory`.
    pub(crate) full: Option<&'static str>,
    /// For the shards that refuse writes: the reason.
    pub(crate) refusals: BTreeMap<u64, String>,
}

impl NodeReport {
    /// Takes the replies to STATUS and MEMBERS.
    pub(crate) fn of(status: &Reply, members: &Reply) -> Self {
        let level =
            |member| Some((number(field(member, "node")?)?, number(field(member, "reported_level")?)?));
        let (mut differing, mut refusals) = (BTreeSet::new(), BTreeMap::new());
        for row in items(field(status, "shards")) {
            let nodes = items(field(row, "differs_from")).iter().filter_map(number);
            let shard = field(row, "shard").and_then(number).unwrap_or_default();
            differing.extend(nodes.map(|node| (shard, node)));
            if let Some(Reply::Bulk(text)) = field(row, "writes")
                && let Some(why) = text.strip_prefix(b"no: ")
            {
                refusals.insert(shard, String::from_utf8_lossy(why).into_owned());
            }
        }
        Self {
            cluster: number_in(status, "level"),
            own: number_in(status, "reported_level"),
            members: items(Some(members)).iter().filter_map(level).collect(),
            differing,
            differing_settings: items(field(status, "differing_settings")).iter().filter_map(text).collect(),
            full: ["disk", "memory"]
                .into_iter()
                .find(|name| field(status, name) == Some(&Reply::text("full"))),
            refusals,
        }
    }
}

fn text(reply: &Reply) -> Option<String> {
    if let Reply::Bulk(bytes) = reply { Some(bytes.escape_ascii().to_string()) } else { None }
}

/// The level that the cluster has stored for a node. A node that answers knows this best.
pub(crate) fn reported_level(node: u64, reports: &BTreeMap<u64, NodeReport>) -> Option<u64> {
    match reports.get(&node) {
        Some(report) => report.own,
        None => {
            let mut current = reports.values().filter(|report| report.own.is_some());
            current.find_map(|report| report.members.get(&node).copied())
        }
    }
}
