//! Reads a node's metrics from its admin port.

use crate::real_cluster::Cluster;

/// Returns all metrics of a node, as its HTTP page `/metrics` shows them.
///
/// # Panics
/// If the node does not reply.
#[must_use]
pub fn metrics(cluster: &Cluster, node: usize) -> String {
    let text = cluster.http(node, "GET /metrics").expect("the node replies");
    let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("openmetrics-text"), "{head}");
    body.to_owned()
}

/// Returns the value of one metric of a node. `name` includes the labels, if any.
///
/// # Panics
/// If the node has no metric of this name.
#[must_use]
pub fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let text = metrics(cluster, node);
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("no {name} in {text}"))
}

/// Returns the sum of a metric over the nodes 1 to 3.
///
/// # Panics
/// If a node has no metric of this name.
#[must_use]
pub fn metric_sum(cluster: &Cluster, name: &str) -> u64 {
    (1..=3).map(|node| metric(cluster, node, name)).sum()
}
