//! Lines about single nodes: what a full one should do, and how far one is with catching up.

use std::collections::BTreeMap;

use quorate_client::reply::Reply;

use crate::cells;
use crate::fields::{bytes_in, field, items, number_in};

/// Returns a line for each resource of which a node is short, from its reply to STATUS.
pub(crate) fn advice(node: u64, status: &Reply) -> impl Iterator<Item = String> {
    [("memory", "memory_advice"), ("disk space", "disk_advice")].into_iter().filter_map(
        move |(what, name)| {
            let text = Some(bytes_in(status, name)).filter(|text| !text.is_empty())?;
            Some(format!("node {node} is short of {what}; {}", cells::text(text)))
        },
    )
}

/// Returns the capacity warnings of all nodes. Nodes with the same warning share a line.
pub(crate) fn capacity_warnings(statuses: &BTreeMap<u64, Reply>) -> Vec<String> {
    let mut nodes_by_text: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (node, status) in statuses {
        for warning in items(field(status, "capacity_warnings")) {
            if let Reply::Bulk(text) = warning {
                nodes_by_text.entry(cells::text(text)).or_default().push(node.to_string());
            }
        }
    }
    nodes_by_text.iter().map(|(text, nodes)| format!("warning of node {}: {text}", nodes.join(","))).collect()
}

/// Returns a line if a node catches up. `statuses` has the replies of all nodes to STATUS.
pub(crate) fn catch_up(node: u64, statuses: &BTreeMap<u64, Reply>) -> Option<String> {
    let (mut entries, mut fetched_bytes, mut total_bytes) = (0u64, 0u64, 0u64);
    for row in items(field(statuses.get(&node)?, "shards")) {
        let Some(progress) = field(row, "catch_up") else { continue };
        entries = entries.saturating_add(number_in(progress, "entries").unwrap_or(0));
        let Some(fetched) = number_in(progress, "fetched_bytes") else { continue };
        // At first, only the leader knows the size of its snapshot.
        let total = number_in(progress, "total_bytes").or_else(|| {
            let rows = items(field(statuses.get(&number_in(row, "leader")?)?, "shards"));
            number_in(rows.iter().find(|own| field(own, "shard") == field(row, "shard"))?, "snapshot_bytes")
        });
        fetched_bytes = fetched_bytes.saturating_add(fetched);
        total_bytes = total_bytes.saturating_add(total.unwrap_or(0).max(fetched));
    }
    if let Some(percent) = fetched_bytes.saturating_mul(100).checked_div(total_bytes) {
        let [fetched, total] = [fetched_bytes, total_bytes].map(cells::size);
        return Some(format!(
            "node {node} catches up: it has fetched {fetched} of {total} of snapshots ({percent} %)"
        ));
    }
    (entries > 0).then(|| format!("node {node} catches up: {entries} log entries remain"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
    }

    fn status(catch_up: Reply, snapshot_bytes: u64) -> Reply {
        let row = map([
            ("shard", Reply::Int(0)),
            ("leader", Reply::Int(1)),
            ("snapshot_bytes", Reply::int(snapshot_bytes)),
            ("catch_up", catch_up),
        ]);
        map([("shards", Reply::Array(vec![row]))])
    }

    #[test]
    fn the_size_of_a_fetched_snapshot_comes_from_the_leader() {
        let fetch = map([("entries", Reply::Int(9)), ("fetched_bytes", Reply::Int(50 << 20))]);
        let replay = map([("entries", Reply::Int(9)), ("fetched_bytes", Reply::Nil)]);
        let statuses =
            [(1, status(Reply::Nil, 200 << 20)), (2, status(fetch, 0)), (3, status(replay, 0))].into();
        assert_eq!(catch_up(1, &statuses), None);
        assert_eq!(
            catch_up(2, &statuses).unwrap(),
            "node 2 catches up: it has fetched 50 MiB of 200 MiB of snapshots (25 %)"
        );
        assert_eq!(catch_up(3, &statuses).unwrap(), "node 3 catches up: 9 log entries remain");
    }
}
