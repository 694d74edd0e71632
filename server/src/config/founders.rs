//! The value of `--initial-cluster`: the founders of a cluster.
//!
//! Invariant: a value that has founded a data directory always starts it again.

use std::collections::BTreeMap;

use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{ADDRESS_MAX, NODE_ID_MAX, NODES_MAX};
use quorate_security::input;

/// Ids and peer addresses, sorted by id.
pub(crate) type Founders = Vec<(NodeId, String)>;

/// Parses the value of `--initial-cluster`. An address without a port gets `default_port`.
pub(crate) fn parse_cluster(spec: &str, default_port: u16) -> Result<Founders, String> {
    // Otherwise the spaces in `1 = a` would separate items.
    let spec = spec.split('=').map(str::trim).collect::<Vec<_>>().join("=");
    let mut nodes: BTreeMap<NodeId, String> = BTreeMap::new();
    for part in input::list(&spec) {
        let parsed = part.split_once('=').and_then(|(id, address)| Some((id.parse::<u64>().ok()?, address)));
        let Some((id, address)) = parsed else {
            return Err(format!("--initial-cluster: {} is not ID=HOST:PEERPORT", input::quoted(part)));
        };
        if !(1..=NODE_ID_MAX).contains(&id) {
            return Err(format!(
                "--initial-cluster: node {id} is not allowed; nodes are numbered from 1 to {NODE_ID_MAX}"
            ));
        }
        let address = parse_address(&format!("--initial-cluster, node {id}"), address, default_port)?;
        if let Some((NodeId(other), _)) = nodes.iter().find(|(node, at)| node.0 != id && **at == address) {
            return Err(format!(
                "--initial-cluster gives nodes {other} and {id} the address {address}; give each node its own"
            ));
        }
        if nodes.insert(NodeId(id), address).is_some() {
            return Err(format!("--initial-cluster names node {id} twice"));
        }
    }
    if !(1..=NODES_MAX).contains(&nodes.len()) {
        let count = nodes.len();
        return Err(format!(
            "--initial-cluster names {count} nodes; give 1 to {NODES_MAX}, as ID=HOST:PEERPORT"
        ));
    }
    Ok(nodes.into_iter().collect())
}

/// Parses an address that is stored or sent to other nodes. An error begins with `setting`.
pub(super) fn parse_address(setting: &str, text: &str, default_port: u16) -> Result<String, String> {
    let address = input::address(text, default_port).map_err(|error| format!("{setting}: {error}"))?;
    if address.len() > ADDRESS_MAX {
        return Err(format!("{setting} is longer than {ADDRESS_MAX} bytes; use a shorter host name"));
    }
    Ok(address)
}

/// Reads `--initial-cluster` as the directories of release `5ed6bab` have stored it: any text
/// before a port is a host.
pub(super) fn literal_cluster(spec: &str) -> Option<Founders> {
    let founder = |part: &str| {
        let (id, address) = part.split_once('=')?;
        Some((NodeId(id.trim().parse().ok()?), literal_address(address.trim())?))
    };
    let mut founders: Founders = spec.split(',').map(founder).collect::<Option<_>>()?;
    founders.sort();
    Some(founders)
}

/// Returns `text` if a directory of release `5ed6bab` can have stored it as a peer address.
pub(super) fn literal_address(text: &str) -> Option<String> {
    let (host, port) = text.rsplit_once(':').filter(|_| text.len() <= ADDRESS_MAX)?;
    (!host.is_empty() && port.parse::<u16>().is_ok()).then(|| text.to_owned())
}

/// Returns the founders of a cluster as text in a uniform format. The id of the cluster is derived
/// from this text, so it must not depend on how the operator has written `--initial-cluster`.
pub(crate) fn founders_spec(founders: &[(NodeId, String)]) -> String {
    founders.iter().map(|(id, address)| format!("{}={address},", id.0)).collect()
}
