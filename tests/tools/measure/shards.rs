//! Reads the term of each shard, and finds a key that belongs to a shard.

use std::collections::BTreeMap;

use quorate_harness::Client;
use quorate_protocol::op::shard_of;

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

/// Returns a key that belongs to this shard, in a cluster with this number of shards.
pub(crate) fn key_among(shard: u16, shards: u16) -> String {
    (0..)
        .map(|n| format!("key-{n}"))
        .find(|key| shard_of(key.as_bytes(), shards).0 == shard)
        .expect("every shard has keys")
}
