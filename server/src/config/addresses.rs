//! Checks the addresses of a node: where it listens, what it announces, and its first peers.
//!
//! Invariant: a malformed address is an error for a new data directory, and a warning for one that
//! has stored it. So the directories of release `5ed6bab`, which accepted such addresses, open.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_protocol::id::NodeId;
use quorate_protocol::limits::ADDRESS_MAX;
use quorate_security::input::{self, ADMIN_PORT, CLIENT_PORT, ListenError, PEER_PORT};

use super::effective::Origin;
use super::error::SettingsError;
use super::flags::NodeFlags;
use super::founders::{Founders, literal_address, literal_cluster, parse_address, parse_cluster};

/// `rediss://` is not among them: only a secret switches TLS on.
const CLIENT_SCHEMES: &[&str] = &["quorate", "redis"];

/// The checked addresses of a node.
pub(super) struct Addresses {
    pub(super) listen: SocketAddr,
    pub(super) peer_listen: SocketAddr,
    pub(super) admin_listen: SocketAddr,
    pub(super) advertise: String,
    pub(super) peer_advertise: String,
    pub(super) sentinel_advertise: Option<String>,
    pub(super) origin: Origin,
}

/// What the check of the addresses needs.
pub(super) struct AddressCheck<'a> {
    pub(super) flags: &'a NodeFlags,
    pub(super) node: NodeId,
    /// The founders in the data directory; `None` if it is new.
    pub(super) stored: Option<Founders>,
    pub(super) warnings: &'a mut Vec<String>,
}

impl AddressCheck<'_> {
    pub(super) fn run(mut self) -> Result<Addresses, SettingsError> {
        let flags = self.flags;
        let listen = parse_listen("--listen", flags.listen.as_deref(), CLIENT_SCHEMES, CLIENT_PORT)?;
        let peer_listen = parse_listen("--peer-listen", flags.peer_listen.as_deref(), &[], PEER_PORT)?;
        let admin_listen =
            parse_listen("--admin-listen", flags.admin_listen.as_deref(), &["http"], ADMIN_PORT)?;
        check_distinct([
            ("--listen", listen),
            ("--peer-listen", peer_listen),
            ("--admin-listen", admin_listen),
        ])?;
        let origin = self.origin(peer_listen)?;
        let peer_advertise = self.peer_address(&origin, peer_listen)?;
        let advertise = self.client_address(&origin, listen)?;
        let sentinel_advertise = flags
            .sentinel_advertise
            .as_deref()
            .map(|text| {
                parse_address(
                    "--sentinel-advertise",
                    input::without_scheme(text, CLIENT_SCHEMES),
                    listen.port(),
                )
            })
            .transpose()?;
        Ok(Addresses {
            listen,
            peer_listen,
            admin_listen,
            advertise,
            peer_advertise,
            sentinel_advertise,
            origin,
        })
    }

    fn origin(&mut self, peer_listen: SocketAddr) -> Result<Origin, String> {
        match (&self.flags.initial_cluster, &self.flags.join) {
            (Some(_), Some(_)) => {
                Err("--initial-cluster founds a cluster and --join joins an existing one; give one of them"
                    .into())
            }
            (None, Some(_)) if self.flags.node_id.is_none() => {
                Err("--join needs --node-id with an id that no member of the cluster has".into())
            }
            (None, Some(list)) => self.members(list).map(Origin::Joined),
            (Some(spec), None) => self.founders(spec, peer_listen.port()).map(Origin::Founded),
            (None, None) => {
                // Probably a template has left one of the two empty.
                if self.stored.is_none() && self.node.0 != 1 {
                    self.warnings.push(format!(
                        "node {} founds a cluster of its own, because neither --initial-cluster nor --join is set",
                        self.node.0
                    ));
                }
                Ok(Origin::Founded(vec![(self.node, peer_listen.to_string())]))
            }
        }
    }

    fn members(&mut self, list: &str) -> Result<Vec<String>, String> {
        if input::list(list).next().is_none() {
            return Err("--join is empty; give HOST:PEERPORT of some members, or leave it out".into());
        }
        let parsed = input::list(list).map(|member| parse_address("--join", member, PEER_PORT)).collect();
        self.tolerate(parsed, list.split(',').map(str::trim).map(literal_address).collect())
    }

    fn founders(&mut self, spec: &str, own_port: u16) -> Result<Founders, String> {
        let (parsed, literal) = (parse_cluster(spec, PEER_PORT), literal_cluster(spec));
        if let Some(literal) = literal.clone().filter(|literal| self.stored.as_ref() == Some(literal)) {
            return self.tolerate(parsed, Some(literal.clone())).map(|_| literal);
        }
        // A node that was founded alone may have moved since.
        let was_alone = self.stored.as_ref().is_some_and(|stored| stored.len() == 1);
        let founders = self.tolerate(parsed, literal.filter(|literal| was_alone && literal.len() == 1))?;
        let own = |founders: &Founders| founders.iter().find(|(id, _)| *id == self.node).cloned();
        if parse_cluster(spec, own_port).is_ok_and(|other| own(&other) != own(&founders)) {
            return Err(format!(
                "--initial-cluster gives node {} no port, which means {PEER_PORT}, but --peer-listen has {own_port}; \
                 write the port of each node",
                self.node.0
            ));
        }
        Ok(founders)
    }

    /// Returns the client address that this node announces. The command line and other nodes use
    /// it, so a node of a larger cluster needs an address that works on other machines.
    fn client_address(&mut self, origin: &Origin, listen: SocketAddr) -> Result<String, String> {
        let is_alone = matches!(origin, Origin::Founded(founders) if founders.len() == 1);
        match &self.flags.advertise {
            Some(text) => {
                let parsed =
                    parse_address("--advertise", input::without_scheme(text, CLIENT_SCHEMES), listen.port());
                self.tolerate(parsed, (text.len() <= ADDRESS_MAX).then(|| text.clone()))
            }
            None if listen.ip().is_unspecified() && !is_alone => Err(format!(
                "--listen {listen} is not an address that clients can connect to; name one with --advertise"
            )),
            None => Ok(listen.to_string()),
        }
    }

    /// Returns the peer address that this node announces to other nodes. If the node founds a
    /// cluster, this is its address in `--initial-cluster`.
    fn peer_address(&mut self, origin: &Origin, listen: SocketAddr) -> Result<String, String> {
        let mut address = None;
        if let Origin::Founded(founders) = origin {
            let node = self.node;
            let own = founders.iter().find(|(id, _)| *id == node).ok_or_else(|| {
                format!("--initial-cluster does not name node {}; add it, or correct --node-id", node.0)
            })?;
            address = Some(own.1.clone());
        }
        if let Some(text) = &self.flags.peer_advertise {
            let parsed = parse_address("--peer-advertise", text, listen.port());
            address = Some(self.tolerate(parsed, literal_address(text))?);
        }
        match address {
            Some(address) if is_unspecified(&address) => Err(format!(
                "{address} is not an address that other nodes can connect to; name one with --initial-cluster or --peer-advertise"
            )),
            Some(address) => Ok(address),
            None if listen.ip().is_unspecified() => Err(format!(
                "--peer-listen {listen} is not an address that other nodes can connect to; name one with \
                 --peer-advertise"
            )),
            None => Ok(listen.to_string()),
        }
    }

    /// Returns `literal` instead of an error, with a warning, if the data directory is in use.
    fn tolerate<T>(&mut self, parsed: Result<T, String>, literal: Option<T>) -> Result<T, String> {
        match (parsed, literal) {
            (Err(error), Some(literal)) if self.stored.is_some() => {
                self.warnings
                    .push(format!("{error}. The node starts with this value only because it has data"));
                Ok(literal)
            }
            (parsed, _) => parsed,
        }
    }
}

fn parse_listen(
    flag: &str,
    text: Option<&str>,
    schemes: &[&str],
    port: u16,
) -> Result<SocketAddr, SettingsError> {
    let default = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let Some(text) = text else { return Ok(default) };
    input::listen_address(input::without_scheme(text, schemes), default).map_err(|error| match error {
        ListenError::Malformed(why) => SettingsError::Wrong(format!("{flag}: {why}")),
        ListenError::Unresolved(why) => SettingsError::Unavailable(format!("{flag}: {why}")),
    })
}

/// Returns true for addresses such as 0.0.0.0:7412, which stand for all addresses of a machine.
fn is_unspecified(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

/// Rejects addresses with the same host and port. Port 0 is allowed several times: the operating
/// system chooses a free port for each.
fn check_distinct(addresses: [(&str, SocketAddr); 3]) -> Result<(), String> {
    for (at, (flag, address)) in addresses.iter().enumerate() {
        let is_same = |other: &SocketAddr| {
            let is_any = other.ip().is_unspecified() || address.ip().is_unspecified();
            other.port() == address.port() && (is_any || other.ip() == address.ip())
        };
        let conflicts = |(_, other): &&(&str, SocketAddr)| other.port() > 0 && is_same(other);
        if let Some((first, other)) = addresses[..at].iter().find(conflicts) {
            return Err(format!(
                "{first} {other} and {flag} {address} are the same port; use different ports"
            ));
        }
    }
    Ok(())
}
