//! The value of `init --nodes`: the host of each node, and its three ports.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quorate_protocol::limits::{ADDRESS_MAX, NODES_MAX};
use quorate_security::certificate_name;
use quorate_security::input::{self, CLIENT_PORT};

/// A port of a node. Its value is the distance from the client port.
#[derive(Debug, Clone, Copy)]
pub(super) enum Port {
    Client = 0,
    Peer = 1,
    Admin = 2,
}

/// Where clients and other nodes reach a node.
#[derive(Debug)]
pub(super) struct NodeAddress {
    /// A host name in lower case, or an IP address without brackets.
    pub(super) host: String,
    client_port: u16,
}

impl NodeAddress {
    /// Parses a list of HOST or HOST:PORT, and checks that these nodes can form a cluster.
    pub(super) fn parse_list(list: &str) -> Result<Vec<Self>, String> {
        let entries = input::list(list);
        let parse =
            |entry| Self::parse(entry).map_err(|why| format!("--nodes: {} {why}", input::quoted(entry)));
        let nodes = entries.map(parse).collect::<Result<Vec<_>, _>>()?;
        if !(1..=NODES_MAX).contains(&nodes.len()) {
            return Err(format!("--nodes names {} nodes; give 1 to {NODES_MAX}, usually 3", nodes.len()));
        }
        if nodes.iter().any(|node| node.loopback().is_some() != nodes[0].loopback().is_some()) {
            return Err("--nodes has a loopback address, which other machines cannot reach; give that \
                        machine's name or address"
                .into());
        }
        for (at, node) in nodes.iter().enumerate() {
            if let Some(other) = nodes[..at].iter().find(|other| other.shares_a_port_with(node)) {
                return Err(format!(
                    "--nodes: {} and {} would share a port, because a node also uses the next two; give ports \
                     such as 7411, 7421 and 7431",
                    other.advertised(Port::Client),
                    node.advertised(Port::Client)
                ));
            }
        }
        Ok(nodes)
    }

    fn parse(entry: &str) -> Result<Self, &'static str> {
        let entry = input::without_scheme(entry, &["quorate", "quorates"]).trim_end_matches('/');
        // No port is in use yet, so `fd00::1:5` can be read as the IPv6 address that it is.
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, port)) if host.ends_with(']') || !host.contains(':') => (host, Some(port)),
            _ => (entry, None),
        };
        let name = certificate_name(host).ok().filter(|_| !host.contains(['*', '%', ' ']));
        let name = name.ok_or("is not HOST, HOST:PORT or [IPV6]:PORT")?;
        let client_port = port.map_or(Some(CLIENT_PORT), |port| port.parse().ok());
        let client_port = client_port.filter(|port| (1..=u16::MAX - Port::Admin as u16).contains(port));
        let client_port = client_port.ok_or("needs a port from 1 to 65533")?;
        let host = match name.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => return Err("is not an address that other nodes can connect to"),
            Ok(_) => name,
            // A final dot stays, because it changes how the name is looked up.
            Err(_) => host.to_ascii_lowercase(),
        };
        let node = Self { host, client_port };
        if node.advertised(Port::Admin).len() > ADDRESS_MAX {
            return Err("is too long; use a shorter host name");
        }
        Ok(node)
    }

    pub(super) fn port(&self, port: Port) -> u16 {
        self.client_port + port as u16
    }

    /// Returns the address to which others connect.
    pub(super) fn advertised(&self, port: Port) -> String {
        match self.host.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, self.port(port)).to_string(),
            Err(_) => format!("{}:{}", self.host, self.port(port)),
        }
    }

    /// Returns the address on which the node listens.
    ///
    /// The admin port has no login, so it stays on loopback. The other two take all addresses of
    /// the machine: behind a NAT, it does not own the advertised one.
    pub(super) fn listen(&self, port: Port) -> SocketAddr {
        let ip = self.loopback().unwrap_or(match (port, self.host.parse()) {
            (Port::Admin, _) => Ipv4Addr::LOCALHOST.into(),
            (_, Ok(IpAddr::V6(_))) => Ipv6Addr::UNSPECIFIED.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        });
        SocketAddr::new(ip, self.port(port))
    }

    /// Returns the address of the host if that is a loopback address.
    pub(super) fn loopback(&self) -> Option<IpAddr> {
        match self.host.as_str() {
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            host => host.parse().ok().filter(IpAddr::is_loopback),
        }
    }

    fn shares_a_port_with(&self, other: &Self) -> bool {
        let is_same_host =
            self.host == other.host || self.loopback().is_some_and(|ip| other.loopback() == Some(ip));
        is_same_host && self.client_port.abs_diff(other.client_port) <= Port::Admin as u16
    }
}
