//! The names in certificates.

use std::net::IpAddr;

use rustls::pki_types::DnsName;

use crate::error::Error;

/// The name in every node's peer certificate. It is fixed, so that no change of an address can
/// split a cluster.
pub const PEER_NAME: &str = "peer.quorate.invalid";

/// The server name for which a client port always shows the certificate of the client CA. A client
/// that has the secret asks for it, and so needs neither a CA file nor a listed address.
pub const ROOT_NAME: &str = "root.quorate.invalid";

/// Returns a host name, a wildcard (`*.example.com`) or an IP address as a certificate holds it.
pub fn certificate_name(text: &str) -> Result<String, Error> {
    let text = text.trim();
    let unbracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let without_zone = unbracketed.split_once('%').map_or(unbracketed, |(address, _)| address);
    if let Ok(address) = without_zone.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    match DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)) {
        Ok(_) => Ok(name.to_ascii_lowercase()),
        Err(_) => Err(Error(format!(
            "'{text}' cannot be a name in a certificate; give a host name or an IP address, without a port"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_get_one_spelling() {
        for (text, name) in [
            (" DB.Example.com. ", "db.example.com"),
            ("*.example.com", "*.example.com"),
            ("quorate_1", "quorate_1"),
            ("10.0.0.1", "10.0.0.1"),
            ("[FD00:0::1]", "fd00::1"),
            ("[fe80::1%2]", "fe80::1"),
        ] {
            assert_eq!(certificate_name(text).unwrap(), name);
        }
        for text in ["", "*", "db:7411", "a b", "a.*.com", "bücher.example", "10.0.0.256"] {
            assert!(certificate_name(text).is_err(), "{text}");
        }
    }
}
