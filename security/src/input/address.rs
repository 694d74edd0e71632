//! Addresses to connect to, and addresses to listen on.
//!
//! Invariant: an address with a host and a port keeps its spelling, also its case. The id of a
//! cluster is derived from the addresses of its founders.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use super::text::{quoted, trim};
use crate::error::Error;

/// The default port for clients.
pub const CLIENT_PORT: u16 = 7411;
/// The default port for other nodes.
pub const PEER_PORT: u16 = 7412;
/// The default port for HTTP.
pub const ADMIN_PORT: u16 = 7413;

pub(crate) const LOOPBACK: &str = "127.0.0.1";

/// An address whose host or port may be missing.
pub(crate) struct Endpoint<'a> {
    /// A name or an IP address as it was typed; empty for `:7411` and `7411`.
    pub(crate) host: &'a str,
    /// The text of a number up to 65,535.
    pub(crate) port: Option<&'a str>,
}

impl<'a> Endpoint<'a> {
    /// The error continues a sentence about the address, and does not quote it.
    pub(crate) fn parse(text: &'a str) -> Result<Self, &'static str> {
        if text.contains("://") {
            return Err("is not allowed here; leave out the scheme, such as http://, and write HOST:PORT");
        }
        let text = text.trim_end_matches('/');
        let (host, port) = match text.rsplit_once(':') {
            // The resolver of the standard library reads `::1:7411` as `[::1]:7411`.
            Some((host, port)) if is_ipv6(host) && is_digits(port) => (host, Some(port)),
            _ if is_ipv6(text) || is_bracketed_ipv6(text) => (text, None),
            Some((host, port)) => (host, Some(port)),
            None if is_digits(text) => ("", Some(text)),
            None => (text, None),
        };
        let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        // Such as `10.0.0.1.7411`. With a port, the resolver also takes short forms like `127.1`.
        let is_numeric = host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let is_mistyped = port.is_none() && is_numeric && host.parse::<Ipv4Addr>().is_err();
        if !(is_name || is_ipv6(host) || is_bracketed_ipv6(host)) || is_mistyped {
            return Err("has no host name or IP address; write HOST:PORT or [IPV6]:PORT");
        }
        if port.is_some_and(|port| port.parse::<u16>().is_err()) {
            return Err("has a port that is not a number from 1 to 65535");
        }
        Ok(Self { host, port })
    }

    /// Returns `host:port`.
    pub(crate) fn with_port(&self, default_port: u16) -> String {
        match (self.host, self.port) {
            (host, Some(port)) => format!("{host}:{port}"),
            (host, None) if is_ipv6(host) => format!("[{host}]:{default_port}"),
            (host, None) => format!("{host}:{default_port}"),
        }
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_ipv6(text: &str) -> bool {
    let (address, zone) = text.split_once('%').unwrap_or((text, ""));
    address.parse::<Ipv6Addr>().is_ok()
        && zone.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
}

fn is_bracketed_ipv6(text: &str) -> bool {
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).is_some_and(is_ipv6)
}

/// Removes `tcp://`, or one of `schemes` with its `://`, from the start of an address.
pub fn without_scheme<'a>(text: &'a str, schemes: &[&str]) -> &'a str {
    let text = trim(text);
    match text.split_once("://") {
        Some((scheme, rest))
            if schemes.iter().chain(&["tcp"]).any(|known| known.eq_ignore_ascii_case(scheme)) =>
        {
            rest
        }
        _ => text,
    }
}

/// Parses the address of another machine, and returns it as `host:port`.
pub fn address(text: &str, default_port: u16) -> Result<String, Error> {
    let text = without_scheme(text, &[]);
    let invalid = |fault| Error(format!("{} {fault}", quoted(text)));
    let endpoint = Endpoint::parse(text).map_err(invalid)?;
    if endpoint.host.is_empty() {
        return Err(invalid("has no host; write HOST:PORT"));
    }
    Ok(endpoint.with_port(default_port))
}

/// Why a text gives no address to listen on.
#[derive(Debug, PartialEq, Eq)]
pub enum ListenError {
    /// The text is no address.
    Malformed(Error),
    /// The name service gives no address for the host, or several. While a machine boots, each of
    /// its answers can be temporary, also "no such name".
    Unresolved(Error),
}

/// Parses an address of this machine. `:7411` and `*:7411` mean all its IPv4 addresses. A port
/// alone, or a host alone, replaces that part of `default`. A host name is looked up.
pub fn listen_address(text: &str, default: SocketAddr) -> Result<SocketAddr, ListenError> {
    let text = without_scheme(text, &[]);
    let error = |fault: &str| Error(format!("{} {fault}", quoted(text)));
    let invalid = |fault| ListenError::Malformed(error(fault));
    let without_star = text.strip_prefix('*').filter(|rest| rest.starts_with(':')).unwrap_or(text);
    let endpoint = Endpoint::parse(without_star).map_err(invalid)?;
    let port = endpoint.port.and_then(|port| port.parse().ok()).unwrap_or(default.port());
    let ip: IpAddr = match endpoint.host {
        "" if without_star.starts_with(':') => Ipv4Addr::UNSPECIFIED.into(),
        "" => default.ip(),
        host if host.eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST.into(),
        host if is_ipv6(host) && endpoint.port.is_some() => {
            return Err(invalid("may or may not end with a port; write an IPv6 address in brackets"));
        }
        _ => {
            return only_address(&endpoint.with_port(port))
                .map_err(|fault| ListenError::Unresolved(error(&fault)));
        }
    };
    Ok(SocketAddr::new(ip, port))
}

fn only_address(address: &str) -> Result<SocketAddr, String> {
    let found = address.to_socket_addrs();
    let mut found: Vec<_> = found
        .map_err(|error| {
            format!(
                "has no IP address ({error}); check the name service, or give an IP address of this machine"
            )
        })?
        .collect();
    found.sort();
    found.dedup();
    match found[..] {
        [address] => Ok(address),
        _ => Err(format!("stands for {found:?}; give one IP address")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_address_keeps_its_spelling() {
        for text in ["Node_1.example.:7412", "a:07", "127.1:1", "[FD00:0::1]:1", "::1:7412", "fe80::1%eth0:1"]
        {
            assert_eq!(address(text, 9).as_deref(), Ok(text));
        }
    }

    #[test]
    fn a_missing_port_is_the_default() {
        for text in ["a", " a:9\r", "a/", "a:9/", "TCP://a:9", "\"a\""] {
            assert_eq!(address(text, 9).as_deref(), Ok("a:9"), "{text}");
        }
        for text in ["fd00::5", "[fd00::5]", "[fd00::5]:9"] {
            assert_eq!(address(text, 9).as_deref(), Ok("[fd00::5]:9"), "{text}");
        }
    }

    #[test]
    fn an_error_names_the_fault_and_no_password() {
        for (text, fault) in [
            ("", "no host"),
            (":7412", "no host"),
            ("7412", "no host"),
            ("10.0.0.1.7412", "no host"),
            ("a b:1", "no host"),
            ("a:1:2", "no host"),
            ("[::1:1", "no host"),
            ("app:hunter2@a:1", "no host"),
            ("a:", "a port"),
            ("a:65536", "a port"),
            ("a:1/path", "a port"),
            ("http://app:hunter2", "leave out the scheme"),
        ] {
            let error = address(text, 9).unwrap_err().0;
            assert!(error.contains(fault) && !error.contains("hunter2"), "{text}: {error}");
        }
    }

    #[test]
    fn only_a_colon_or_a_star_opens_a_port_to_all() {
        let listen =
            |text| listen_address(text, SocketAddr::from(([127, 0, 0, 1], 9))).map(|at| at.to_string());
        for (text, clean) in [
            (":1", "0.0.0.0:1"),
            ("*:1", "0.0.0.0:1"),
            ("0.0.0.0", "0.0.0.0:9"),
            ("1", "127.0.0.1:1"),
            ("LocalHost:1", "127.0.0.1:1"),
            ("::", "[::]:9"),
            ("::1", "[::1]:9"),
            ("[fe80::1%2]:0", "[fe80::1%2]:0"),
        ] {
            assert_eq!(listen(text).as_deref(), Ok(clean));
        }
        assert!(["", ":", "::1:7411", "70000"].map(listen).iter().all(Result::is_err));
    }
}
