//! Checks the settings of a Sentinel.

use std::net::IpAddr;

use quorate_engine::sentinel::SentinelConfig;
use quorate_protocol::id::NodeId;
use quorate_protocol::sentinel::AnnouncedNode;
use quorate_security::input;

use super::values::Switch;

const MASTER_NAME_BYTES_MAX: usize = 128;

/// Clients split the events of a Sentinel at spaces, and get the name from URLs.
pub(crate) fn check_master_name(text: &str) -> Result<String, String> {
    let name = input::trim(text);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte);
    if name.len() > MASTER_NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
        return Err(format!("use up to {MASTER_NAME_BYTES_MAX} letters, digits and . - _ : as in mymaster"));
    }
    Ok(name.to_owned())
}

/// A blank name means no Sentinel, as in a variable or a file.
pub(super) fn check(
    name: Option<&str>,
    node: NodeId,
    address: &str,
) -> Result<Option<SentinelConfig>, String> {
    let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(None) };
    let announced = announced(node, address).ok_or_else(|| {
        format!("{address} is not an address that clients can connect to; name one with --sentinel-advertise")
    })?;
    Ok(Some(SentinelConfig { master_name: name.to_owned(), announced }))
}

/// Returns true if `--sentinel-fail-fast` takes effect.
pub(super) fn fails_fast(
    master_name: Option<&str>,
    setting: Option<Switch>,
    warnings: &mut Vec<String>,
) -> bool {
    let is_sentinel = master_name.is_some_and(|name| !name.is_empty());
    if setting == Some(Switch::On) && !is_sentinel {
        warnings.push("--sentinel-fail-fast has no effect; add --sentinel-master NAME".to_owned());
    }
    is_sentinel && setting != Some(Switch::Off)
}

fn announced(node: NodeId, address: &str) -> Option<AnnouncedNode> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let is_unspecified = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    (!is_unspecified).then(|| AnnouncedNode { node, host: host.to_owned(), port })
}
