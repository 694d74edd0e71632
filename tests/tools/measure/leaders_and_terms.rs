//! Reads the leaders and terms of a running cluster.

use std::collections::BTreeMap;

use quorate_harness::{Client, Cluster, poll};
use quorate_protocol::op::shard_of;

/// The number of shards of a cluster that `Cluster::start_sharded` starts.
pub(crate) const SHARDS: u16 = 16;

/// Asks the node of this client for the leader of each shard.
pub(crate) fn leaders(client: &mut Client) -> Option<BTreeMap<u16, usize>> {
    let text = client.try_ask_all("SHARDS")?;
    let number = |row: &str, name: &str| row.split_once(name)?.1.split_whitespace().next()?.parse().ok();
    let rows = text.split("shard: ").skip(1);
    Some(
        rows.filter_map(|row| {
            let shard = row.split_whitespace().next()?.parse().ok()?;
            Some((shard, number(row, "leader: ")?))
        })
        .collect(),
    )
}

/// Asks the node of this client for the Raft term of each shard.
pub(crate) fn terms(client: &mut Client) -> Option<BTreeMap<u16, u64>> {
    let text = client.try_ask_all("STATUS")?;
    let mut words = text.split_whitespace().peekable();
    let (mut shard, mut terms) = (0, BTreeMap::new());
    while let Some(word) = words.next() {
        let number = words.peek().and_then(|next| next.parse::<u64>().ok());
        match (word.trim_start_matches(|c: char| !c.is_alphabetic()), number) {
            ("shard:", Some(n)) => shard = u16::try_from(n).ok()?,
            ("term:", Some(n)) => drop(terms.insert(shard, n)),
            _ => {}
        }
    }
    Some(terms)
}

/// Waits until the leaders no longer change: all nodes have reported the same leaders for about a
/// second, and every node leads at least one shard. Returns the leader of each shard.
pub(crate) fn settle(cluster: &Cluster) -> BTreeMap<u16, usize> {
    let mut last = (BTreeMap::new(), 0);
    poll("stable leaders", || {
        let mut seen: Vec<_> =
            (1..=cluster.size()).map(|id| leaders(&mut Client::try_new(cluster.address(id))?)).collect();
        let first = seen.pop()??;
        let whole = first.len() == usize::from(SHARDS)
            && (1..=cluster.size()).all(|id| first.values().any(|leader| *leader == id))
            && seen.iter().all(|other| other.as_ref() == Some(&first));
        last = if whole && last.0 == first { (first, last.1 + 1) } else { (first, 0) };
        // After a start, nodes transfer the leadership of shards to their preferred leaders. Each
        // node starts at most one transfer in half a second. So the leaders count as stable only if
        // 90 checks, which take about a second, have found no change.
        (last.1 > 90).then(|| last.0.clone())
    })
}

/// Returns a key that belongs to this shard.
pub(crate) fn key_of(shard: u16) -> String {
    key_among(shard, SHARDS)
}

/// Like `key_of`, in a cluster with this number of shards.
pub(crate) fn key_among(shard: u16, shards: u16) -> String {
    (0..)
        .map(|n| format!("key-{n}"))
        .find(|key| shard_of(key.as_bytes(), shards).0 == shard)
        .expect("every shard has keys")
}
