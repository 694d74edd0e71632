//! The limits of a node that are reached, or nearly: memory, disk space and connections.
//!
//! Invariant: such a problem names who uses the limit, as far as the viewer may know that.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::health::WarningCause;
use quorate_protocol::reply::Reply;

use super::cluster::{ClusterState, at_most, numbered, text_in};
use super::problem::{Kind, Problem};
use super::text::{Place, Text, plural};
use crate::reader::{bytes_in, field, number_in, rows_of};

/// A topic is named if it takes one part in this many of what its node uses.
const LARGE_TOPIC_PARTS: u64 = 10;

/// The fields of STATUS about memory, or about disk space.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Resource {
    noun: &'static str,
    usage: &'static str,
    advice: &'static str,
}

const MEMORY: Resource = Resource { noun: "memory", usage: "memory_usage", advice: "memory_advice" };
const DISK: Resource = Resource { noun: "disk space", usage: "disk_usage", advice: "disk_advice" };

impl ClusterState {
    /// Returns true if STATUS CLIENTS has something to add.
    #[must_use]
    pub fn needs_clients(&self) -> bool {
        [WarningCause::ClosedClients, WarningCause::RefusedClients]
            .into_iter()
            .any(|cause| !self.warnings(cause).is_empty())
    }

    /// Returns true if `largest_topics` has something to add.
    #[must_use]
    pub fn needs_topics(&self) -> bool {
        !shortages(self).is_empty()
    }
}

pub(super) fn check(cluster: &ClusterState) -> Vec<Problem> {
    let mut problems = shortages(cluster);
    let closed = cluster.warnings(WarningCause::ClosedClients).into_iter();
    problems.extend(at_most(
        closed.map(|(text, nodes)| closed_clients(cluster, &nodes, &text)).collect(),
        "node",
    ));
    let refused = cluster.warnings(WarningCause::RefusedClients).into_iter();
    problems.extend(refused.map(|(text, nodes)| refused_clients(cluster, &nodes, &text)));
    problems
}

/// A resource is either the cause of refusals, or perhaps nearly used up.
fn shortages(cluster: &ClusterState) -> Vec<Problem> {
    let mut reasons = BTreeSet::from_iter(cluster.warnings(WarningCause::RefusedWrites).into_keys());
    let writes = cluster.own_shards().iter().map(|shard| text_in(shard, "writes"));
    reasons.extend(writes.filter_map(|answer| answer.strip_prefix("no: ").map(str::to_owned)));
    let mut problems = Vec::new();
    for resource in [MEMORY, DISK] {
        let own = reasons.iter().filter(|why| why.starts_with("the disk") == (resource == DISK));
        let refusals = own.map(|why| Text::sentence(&format!("new data is refused: {why}"), "usage"));
        let refusals =
            Vec::from_iter(refusals.map(|text| shortage(cluster, resource, Kind::RefusedWrites, text)));
        if refusals.is_empty() {
            problems.extend(nearly_full(cluster, resource));
        }
        problems.extend(at_most(refusals, "cause"));
    }
    problems
}

fn nearly_full(cluster: &ClusterState, resource: Resource) -> Option<Problem> {
    let mut nodes = BTreeSet::new();
    if resource == MEMORY {
        nodes.extend(cluster.warnings(WarningCause::LowMemory).into_values().flatten());
    }
    nodes.extend((!bytes_in(&cluster.status, resource.advice).is_empty()).then(|| cluster.own_node()));
    let nodes = Some(Vec::from_iter(nodes)).filter(|nodes| !nodes.is_empty())?;
    let clause = format!("the {} of {} is nearly full", resource.noun, numbered("node", &nodes));
    Some(shortage(cluster, resource, Kind::Capacity, Text::sentence(&clause, cluster.table_of(&nodes))))
}

/// Adds the figures of one node, the large topics and the advice to the first sentence.
fn shortage(cluster: &ClusterState, resource: Resource, kind: Kind, mut text: Text) -> Problem {
    let figures = cluster.warnings(WarningCause::LowMemory).into_iter().filter(|_| resource == MEMORY);
    let figures = figures.flat_map(|(text, nodes)| nodes.into_iter().map(move |node| (node, text.clone())));
    if let Some((node, predicate)) = figures.min_by_key(|(node, _)| (*node != cluster.own_node(), *node)) {
        text = text.words(format!(" Node {node} {predicate}."));
    }
    let least_bytes = total(field(&cluster.status, resource.usage)) / LARGE_TOPIC_PARTS;
    let sizes = cluster.largest_topics.iter().map(|row| (total(field(row, resource.usage)), row));
    let mut large = Vec::from_iter(sizes.filter(|(bytes, _)| *bytes > least_bytes));
    large.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    if !large.is_empty() {
        let add = |text: Text, (bytes, row): &(u64, &Reply)| {
            let size = format!(" takes {} MiB", bytes.div_ceil(1 << 20));
            text.topic(bytes_in(row, "topic"), "ready").words(size)
        };
        text = text
            .words(" The topic ")
            .list(&large, "topic", add, |_| Place::Table("largest", None))
            .words(".");
    }
    let advice = match text_in(&cluster.status, resource.advice) {
        advice if advice.is_empty() => format!("delete data, or add {}", resource.noun),
        advice => advice,
    };
    let topics = large.iter().map(|(_, row)| Bytes::copy_from_slice(bytes_in(row, "topic"))).collect();
    Problem { topics, advice: Text::sentence(&advice, "usage"), ..Problem::new(kind, text, "") }
}

fn total(parts: &Reply) -> u64 {
    let Reply::Map(parts) = parts else { return 0 };
    let bytes =
        |(_, bytes): &(Reply, Reply)| if let Reply::Int(bytes) = bytes { bytes.unsigned_abs() } else { 0 };
    parts.iter().map(bytes).fold(0, u64::saturating_add)
}

fn closed_clients(cluster: &ClusterState, nodes: &[u64], predicate: &str) -> Problem {
    let text = about_clients(cluster, nodes, predicate, ("closed_clients", "Among them"));
    let advice =
        "They had stopped reading or sending; the node's log names each. Let them keep up, or add memory.";
    Problem::new(Kind::ClosedClients, text, advice)
}

fn refused_clients(cluster: &ClusterState, nodes: &[u64], predicate: &str) -> Problem {
    let text = about_clients(cluster, nodes, predicate, ("busiest_hosts", "The busiest hosts"));
    let advice = "Look for a program that opens connections and does not close them, or raise that limit.";
    Problem::new(Kind::RefusedClients, text, advice)
}

/// Makes a sentence of a warning, and adds the rows of these nodes from a list of STATUS CLIENTS.
fn about_clients(
    cluster: &ClusterState,
    nodes: &[u64],
    predicate: &str,
    (list, title): (&str, &str),
) -> Text {
    let subject = if nodes.len() > 1 { "each of " } else { "" };
    let text =
        Text::sentence(&format!("{subject}{} {predicate}", numbered("node", nodes)), cluster.table_of(nodes));
    let rows = rows_of(field(&cluster.status, list)).iter();
    let rows =
        Vec::from_iter(rows.filter(|row| number_in(row, "node").is_some_and(|node| nodes.contains(&node))));
    if rows.is_empty() {
        return text;
    }
    let add = |text: Text, row: &&Reply| {
        let text = match bytes_in(row, "name") {
            [] => text.words(text_in(row, "address")),
            name => text.name(name, None).words(format!(" at {}", text_in(row, "address"))),
        };
        match number_in(row, "connections") {
            Some(count) => text.words(format!(" with {}", plural(count, "connection"))),
            None => text,
        }
    };
    text.words(format!(" {title}: ")).list(&rows, "client", add, |_| Place::Table("nodes", None)).words(".")
}
