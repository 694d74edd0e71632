//! The connected clients of a node, for the command CLIENT.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::acl::DEFAULT_USER;
use quorate_protocol::command::ClientKill;
use quorate_protocol::database::Database;
use quorate_protocol::health::ClientHost;
use quorate_protocol::limits::{VALUE_MAX, WORKER_NAME_MAX};
use quorate_protocol::reply::{Code, Reply};

use crate::os::clock;

/// The data that CLIENT LIST shows for one client.
#[derive(Debug, Clone)]
struct ClientRow {
    address: SocketAddr,
    connected_at_us: u64,
    resp: u8,
    is_tls: bool,
    database: Database,
    /// `None` until the client logs in.
    user: Option<Box<str>>,
    /// The names that the client has sent. `None` until it sends the first one, which saves memory
    /// for idle connections.
    identity: Option<Box<Identity>>,
}

/// The names that a client has sent with HELLO, CLIENT SETNAME or CLIENT SETINFO.
#[derive(Debug, Clone, Default)]
struct Identity {
    name: Bytes,
    library: Bytes,
    version: Bytes,
}

impl ClientRow {
    fn user(&self) -> &str {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }

    fn identity(&mut self) -> &mut Identity {
        self.identity.get_or_insert_default()
    }
}

/// The clients of the node.
#[derive(Debug, Default)]
pub struct ClientRegistry {
    clients: Mutex<BTreeMap<u64, ClientRow>>,
}

impl ClientRegistry {
    /// Returns the number of clients.
    #[must_use]
    pub fn len(&self) -> usize {
        self.clients.lock().len()
    }

    /// Returns true if no client is connected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the `count` hosts with the most connections, in that order.
    pub(super) fn busiest_hosts(&self, count: usize) -> Vec<ClientHost> {
        let clients = self.clients.lock();
        let mut hosts = BTreeMap::<IpAddr, (u64, &[u8])>::new();
        for row in clients.values() {
            let (connections, name) = hosts.entry(row.address.ip().to_canonical()).or_default();
            *connections += 1;
            if let Some(identity) = row.identity.as_ref().filter(|identity| !identity.name.is_empty()) {
                *name = &identity.name[..identity.name.len().min(WORKER_NAME_MAX)];
            }
        }
        let mut hosts = Vec::from_iter(hosts);
        hosts.sort_by_key(|(_, (connections, _))| Reverse(*connections));
        let describe = |(address, (connections, name)): (IpAddr, (u64, &[u8]))| ClientHost {
            address: address.to_string(),
            name: Bytes::copy_from_slice(name),
            connections,
        };
        hosts.into_iter().take(count).map(describe).collect()
    }

    /// Returns the reply to CLIENT LIST.
    pub(super) fn list(&self) -> Reply {
        let mut lines = String::new();
        for (&conn, row) in self.clients.lock().iter() {
            lines.push_str(&client_line(conn, row));
            if lines.len() > VALUE_MAX {
                let text = format!("the list would exceed {VALUE_MAX} bytes; INFO clients has their number");
                return Reply::error(Code::TooBig, text);
            }
        }
        Reply::text(lines)
    }
}

/// The row of one connection in the registry. The row exists until this value is dropped.
#[derive(Debug)]
pub(super) struct RegisteredClient {
    conn: u64,
    registry: Arc<ClientRegistry>,
}

impl Drop for RegisteredClient {
    fn drop(&mut self) {
        self.registry.clients.lock().remove(&self.conn);
    }
}

impl RegisteredClient {
    /// Adds a new connection to the registry of clients.
    pub(super) fn new(conn: u64, address: SocketAddr, registry: Arc<ClientRegistry>) -> Self {
        let row = ClientRow {
            address,
            connected_at_us: clock::now().mono,
            resp: 2,
            is_tls: false,
            database: Database::FIRST,
            user: None,
            identity: None,
        };
        registry.clients.lock().insert(conn, row);
        Self { conn, registry }
    }

    fn with_row<R>(&self, change: impl FnOnce(&mut ClientRow) -> R) -> R {
        let mut clients = self.registry.clients.lock();
        change(clients.get_mut(&self.conn).expect("a row exists as long as its connection"))
    }

    /// Notes that the connection uses TLS, for CLIENT LIST.
    pub(super) fn note_tls(&self) {
        self.with_row(|row| row.is_tls = true);
    }

    /// Notes the user of the connection, for CLIENT LIST and CLIENT KILL.
    pub(super) fn set_user(&self, user: Option<&str>) {
        self.with_row(|row| row.user = user.map(Into::into));
    }

    pub(super) fn set_database(&self, database: Database) {
        self.with_row(|row| row.database = database);
    }

    pub(super) fn set_resp(&self, version: u8) {
        self.with_row(|row| row.resp = version);
    }

    /// The bytes are copied, so that they do not keep the read buffer in memory.
    pub(super) fn set_name(&self, name: &[u8]) {
        self.with_row(|row| row.identity().name = Bytes::copy_from_slice(name));
    }

    /// Stores `LIB-NAME` or `LIB-VER`.
    pub(super) fn set_library_info(&self, attribute: &[u8], value: &[u8]) {
        self.with_row(|row| {
            let Identity { library, version, .. } = row.identity();
            let field = if attribute.eq_ignore_ascii_case(b"LIB-NAME") { library } else { version };
            *field = Bytes::copy_from_slice(value);
        });
    }

    /// The name is empty if the client has none.
    pub(super) fn address_and_name(&self) -> (SocketAddr, Bytes) {
        self.with_row(|row| (row.address, row.identity.as_ref().map_or(Bytes::new(), |own| own.name.clone())))
    }

    /// Returns the reply to CLIENT INFO.
    pub(super) fn line(&self) -> String {
        self.with_row(|row| client_line(self.conn, row))
    }

    pub(super) fn registry(&self) -> &ClientRegistry {
        &self.registry
    }

    /// Returns the numbers of the connections that a CLIENT KILL must close.
    pub(super) fn to_kill(&self, kill: &ClientKill) -> Vec<u64> {
        let clients = self.registry.clients.lock();
        let matches = |&(&conn, row): &(&u64, &ClientRow)| {
            kill.id.is_none_or(|id| id == conn)
                && kill.address.as_ref().is_none_or(|address| *address == row.address.to_string())
                && kill.user.as_ref().is_none_or(|user| user == row.user())
                && (kill.includes_sender || conn != self.conn)
        };
        clients.iter().filter(matches).map(|(&conn, _)| conn).collect()
    }
}

/// Returns a client name as text. The conversion cannot fail, because the parser accepts only
/// visible ASCII characters in names.
fn name_text(name: &[u8]) -> &str {
    std::str::from_utf8(name).unwrap_or_default()
}

fn client_line(conn: u64, row: &ClientRow) -> String {
    let age = (clock::now().mono - row.connected_at_us) / 1_000_000;
    let identity = row.identity.as_deref().cloned().unwrap_or_default();
    format!(
        "id={conn} addr={} name={} age={age} db={} lib-name={} lib-ver={} resp={} user={} tls={}\n",
        row.address,
        name_text(&identity.name),
        row.database,
        name_text(&identity.library),
        name_text(&identity.version),
        row.resp,
        row.user(),
        if row.is_tls { "yes" } else { "no" },
    )
}

#[cfg(test)]
mod tests {
    use quorate_protocol::limits::{CLIENT_NAME_MAX, CLIENT_ROW_MAX, USER_NAME_MAX};

    use super::*;

    #[test]
    fn a_client_list_that_is_longer_than_a_value_is_refused() {
        let (registry, address) = (Arc::new(ClientRegistry::default()), "[::1]:65535".parse().unwrap());
        let register = |conn| RegisteredClient::new(u64::MAX - conn, address, Arc::clone(&registry));
        let mut clients: Vec<_> = (0..100_000).map(register).collect();
        assert_eq!(registry.list().failure().map(|failure| failure.code), Some(Code::TooBig));
        clients.truncate(50_000);
        assert!(registry.list().failure().is_none());
    }

    #[test]
    fn a_row_of_client_list_is_not_longer_than_its_limit() {
        let longest = || Bytes::from(vec![b'"'; CLIENT_NAME_MAX]);
        let address = "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff%4294967295]:65535";
        let address = address.parse().expect("an address");
        let identity = Identity { name: longest(), library: longest(), version: longest() };
        let row = ClientRow {
            address,
            connected_at_us: 0,
            resp: 3,
            is_tls: true,
            database: Database::new(15).unwrap(),
            user: Some("u".repeat(USER_NAME_MAX).into()),
            identity: Some(Box::new(identity)),
        };
        let age = "18446744073709551615".len();
        assert!(client_line(u64::MAX, &row).len() + age <= CLIENT_ROW_MAX + 3 * CLIENT_NAME_MAX);
    }
}
