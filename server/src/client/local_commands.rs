//! Commands that a connection answers without the engine: PING, HELLO, CLIENT, CONFIG, INFO,
//! COMMAND, HELP, TIME.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_engine::engine::Counts;
use quorate_protocol::acl::DEFAULT_USER;
use quorate_protocol::command::{
    ClientKill, ConnectionCommand, REDIS_VERSION, command_count, command_docs, command_info, command_list,
    help,
};
use quorate_protocol::id::NodeId;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resp::Dialect;

use crate::client_memory::ClientMemory;
use crate::clock;
use crate::security::Security;
use crate::shared_state::Shared;

/// The data that CLIENT LIST shows for one client.
#[derive(Debug, Clone)]
struct ClientRow {
    address: SocketAddr,
    connected_at_us: u64,
    resp: u8,
    is_tls: bool,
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

/// The clients of the node, and the data for INFO and CONFIG GET.
#[derive(Debug)]
pub struct ClientRegistry {
    clients: Mutex<BTreeMap<u64, ClientRow>>,
    /// The names and values of all settings, for CONFIG GET.
    settings: Vec<(String, String)>,
    /// The id and the life number of this node.
    own: (NodeId, u32),
    port: u16,
    started_at_us: u64,
    counts: Arc<Mutex<Counts>>,
    memory: Arc<ClientMemory>,
}

impl ClientRegistry {
    /// Creates the registry of a node. INFO shows `counts` (the counters of the engine) and
    /// `memory` (the memory of client connections).
    #[must_use]
    pub fn new(
        own: (NodeId, u32),
        port: u16,
        settings: Vec<(String, String)>,
        (counts, memory): (Arc<Mutex<Counts>>, Arc<ClientMemory>),
    ) -> Self {
        Self {
            clients: Mutex::default(),
            settings,
            own,
            port,
            started_at_us: clock::now().mono,
            counts,
            memory,
        }
    }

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
}

/// Runs the commands of one connection that need no engine, such as PING.
#[derive(Debug)]
pub(super) struct LocalCommands {
    conn: u64,
    client_registry: Arc<ClientRegistry>,
}

impl Drop for LocalCommands {
    fn drop(&mut self) {
        self.client_registry.clients.lock().remove(&self.conn);
    }
}

impl LocalCommands {
    /// Adds a new connection to the registry of clients.
    pub(super) fn new(conn: u64, address: SocketAddr, client_registry: Arc<ClientRegistry>) -> Self {
        let row = ClientRow {
            address,
            connected_at_us: clock::now().mono,
            resp: 2,
            is_tls: false,
            user: None,
            identity: None,
        };
        client_registry.clients.lock().insert(conn, row);
        Self { conn, client_registry }
    }

    fn with_row<R>(&self, change: impl FnOnce(&mut ClientRow) -> R) -> R {
        let mut clients = self.client_registry.clients.lock();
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

    /// Runs a command. HELLO and RESET change `dialect`, beginning with their own reply. The caller
    /// has checked the password of AUTH and HELLO.
    pub(super) fn run(&self, command: ConnectionCommand, dialect: &mut Dialect, shared: &Shared) -> Reply {
        match command {
            ConnectionCommand::Ping(_) | ConnectionCommand::Echo(_) | ConnectionCommand::Select => {
                command.constant_reply().expect("these commands have a constant reply")
            }
            ConnectionCommand::SelectOther => {
                Reply::error(Code::Err, "DB index is out of range; the only database is 0")
            }
            ConnectionCommand::Ready => shared
                .why_not_ready(self.client_registry.own)
                .map_or(Reply::OK, |why| Reply::error(Code::Loading, why)),
            ConnectionCommand::Hello { version, name, .. } => {
                *dialect = match version {
                    Some(3) => Dialect::Resp3,
                    Some(_) => Dialect::Resp2,
                    None if *dialect == Dialect::Inline => Dialect::Resp2,
                    None => *dialect,
                };
                self.hello(*dialect, name)
            }
            ConnectionCommand::ClientId => Reply::int(self.conn),
            ConnectionCommand::ClientGetName => match self.with_row(|row| row.identity().name.clone()) {
                name if name.is_empty() => Reply::Nil,
                name => Reply::Bulk(name),
            },
            ConnectionCommand::ClientSetName(name) => {
                self.with_row(|row| set(&mut row.identity().name, &name))
            }
            ConnectionCommand::ClientSetInfo(attribute, value) => self.with_row(|row| {
                let Identity { library, version, .. } = row.identity();
                set(if attribute.eq_ignore_ascii_case(b"LIB-NAME") { library } else { version }, &value)
            }),
            ConnectionCommand::ClientInfo => self.with_row(|row| Reply::text(client_line(self.conn, row))),
            ConnectionCommand::ClientList => self.client_list(),
            ConnectionCommand::ClientKill(_) => {
                Reply::error(Code::Err, "CLIENT KILL needs a text connection")
            }
            ConnectionCommand::ConfigGet(patterns) => self.config(&patterns),
            ConnectionCommand::Info(sections) => self.info(&sections, &shared.security),
            ConnectionCommand::Command => command_info(&[]),
            ConnectionCommand::CommandCount => command_count(),
            ConnectionCommand::CommandList => command_list(),
            ConnectionCommand::CommandInfo(names) => command_info(&names),
            ConnectionCommand::CommandDocs(names) => command_docs(&names),
            ConnectionCommand::Help(verb) => help(verb.as_deref())
                .unwrap_or_else(|| Reply::error(Code::Err, "unknown command; HELP lists all commands")),
            ConnectionCommand::Time => time(),
            ConnectionCommand::Reset => {
                self.with_row(|row| row.identity().name.clear());
                if *dialect == Dialect::Resp3 {
                    *dialect = Dialect::Resp2;
                }
                Reply::Status("RESET")
            }
            ConnectionCommand::Auth(_) | ConnectionCommand::Quit | ConnectionCommand::Unwatch => Reply::OK,
            ConnectionCommand::Multi
            | ConnectionCommand::Exec
            | ConnectionCommand::Discard
            | ConnectionCommand::Watch(_) => {
                Reply::error(Code::Err, "this connection does not support transactions")
            }
            ConnectionCommand::Track(_) => {
                Reply::error(Code::Err, "CLIENT TRACKING needs a RESP3 connection; send HELLO 3 on one")
            }
            ConnectionCommand::SessionOpen(_) | ConnectionCommand::SessionResume(_) => {
                Reply::error(Code::Err, "client sessions need the binary protocol; see docs/protocol.md")
            }
        }
    }

    fn hello(&self, dialect: Dialect, name: Option<Bytes>) -> Reply {
        let proto = if dialect == Dialect::Resp3 { 3 } else { 2 };
        self.with_row(|row| {
            row.resp = proto;
            if let Some(name) = name {
                set(&mut row.identity().name, &name);
            }
        });
        let fields = [
            ("server", Reply::text("redis")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::int(u64::from(proto))),
            ("id", Reply::int(self.conn)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ];
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
    }

    fn client_list(&self) -> Reply {
        let clients = self.client_registry.clients.lock();
        let lines: String = clients.iter().map(|(&conn, row)| client_line(conn, row)).collect();
        Reply::text(lines)
    }

    /// Returns the numbers of the connections that a CLIENT KILL must close.
    pub(super) fn to_kill(&self, kill: &ClientKill) -> Vec<u64> {
        let clients = self.client_registry.clients.lock();
        let matches = |&(&conn, row): &(&u64, &ClientRow)| {
            kill.id.is_none_or(|id| id == conn)
                && kill.address.as_ref().is_none_or(|address| *address == row.address.to_string())
                && kill.user.as_ref().is_none_or(|user| user == row.user())
                && (kill.includes_sender || conn != self.conn)
        };
        clients.iter().filter(matches).map(|(&conn, _)| conn).collect()
    }

    fn config(&self, patterns: &[Bytes]) -> Reply {
        let is_requested = |name: &str| patterns.iter().any(|pattern| matches(pattern, name.as_bytes()));
        let settings = self.client_registry.settings.iter().filter(|(name, _)| is_requested(name));
        Reply::Map(
            settings.map(|(name, value)| (Reply::text(name.clone()), Reply::text(value.clone()))).collect(),
        )
    }

    /// Returns the memory section of INFO, with the field names of Redis.
    fn memory(&self) -> String {
        let counts = *self.client_registry.counts.lock();
        let policy = self.client_registry.settings.iter().find(|(name, _)| name == "maxmemory-policy");
        let policy = policy.map_or("noeviction", |(_, value)| value);
        format!(
            "used_memory:{}\r\nmaxmemory:{}\r\nmaxmemory_policy:{policy}\r\nevicted_keys:{}\r\nmem_clients_normal:{}\r\n",
            counts.store_bytes,
            counts.store_max,
            counts.evicted,
            self.client_registry.memory.usage().bytes
        )
    }

    fn info(&self, sections: &[Bytes], security: &Security) -> Reply {
        let uptime_seconds = (clock::now().mono - self.client_registry.started_at_us) / 1_000_000;
        let server = format!(
            "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\nserver_name:quorate\r\nquorate_version:{}\r\n\
             quorate_node:{}\r\nprocess_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{uptime_seconds}\r\n",
            env!("CARGO_PKG_VERSION"),
            self.client_registry.own.0.0,
            std::process::id(),
            self.client_registry.port,
        );
        let clients = format!("connected_clients:{}\r\n", self.client_registry.len());
        let memory = self.memory();
        let replication = "role:master\r\nconnected_slaves:0\r\n".to_owned();
        let all = [
            ("Server", server),
            ("Clients", clients),
            ("Memory", memory),
            ("Persistence", "loading:0\r\n".to_owned()),
            ("Replication", replication),
            ("Cluster", "cluster_enabled:0\r\n".to_owned()),
            ("Security", security_section(security)),
        ];
        let everything = ["all", "default", "everything"];
        let is_requested = |title: &str| {
            sections.is_empty()
                || sections.iter().any(|section| {
                    section.eq_ignore_ascii_case(title.as_bytes())
                        || everything.iter().any(|word| section.eq_ignore_ascii_case(word.as_bytes()))
                })
        };
        let mut text = String::new();
        for (title, lines) in all.iter().filter(|(title, _)| is_requested(title)) {
            let _ = write!(text, "# {title}\r\n{lines}\r\n");
        }
        Reply::text(text)
    }
}

fn security_section(security: &Security) -> String {
    let tls = if security.has_secret() { "yes" } else { "no" };
    let fingerprints = security.keys().map(|keys| keys.fingerprints.join(",")).unwrap_or_default();
    let (open_to, is_broken) = (security.open_to(), u8::from(security.has_broken_file()));
    format!(
        "tls:{tls}\r\nopen_to:{open_to}\r\nsecret_fingerprints:{fingerprints}\r\nkey_file_broken:{is_broken}\r\n"
    )
}

fn set(field: &mut Bytes, value: &Bytes) -> Reply {
    *field = Bytes::copy_from_slice(value);
    Reply::OK
}

/// Returns the reply to TIME.
fn time() -> Reply {
    let (seconds, micros) = clock::wall();
    Reply::Array(vec![Reply::text(seconds.to_string()), Reply::text(micros.to_string())])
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
        "id={conn} addr={} name={} age={age} db=0 lib-name={} lib-ver={} resp={} user={} tls={}\n",
        row.address,
        name_text(&identity.name),
        name_text(&identity.library),
        name_text(&identity.version),
        row.resp,
        row.user(),
        if row.is_tls { "yes" } else { "no" },
    )
}

/// Returns true if a pattern with `*` and `?` matches a name, ignoring case.
///
/// If the text after a `*` does not match, the function tries again with one more character for
/// this `*`. It does so only for the last `*` that it has reached. So the work is at most the
/// product of both lengths.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let (mut p, mut n, mut star) = (0, 0, None);
    while n < name.len() {
        match pattern.get(p) {
            Some(b'*') => {
                star = Some((p, n));
                p += 1;
            }
            Some(byte) if *byte == b'?' || byte.eq_ignore_ascii_case(&name[n]) => {
                p += 1;
                n += 1;
            }
            _ => {
                let Some((at, from)) = star else { return false };
                star = Some((at, from + 1));
                p = at + 1;
                n = from + 1;
            }
        }
    }
    pattern[p..].iter().all(|&byte| byte == b'*')
}

#[cfg(test)]
mod tests {
    use quorate_protocol::limits::{CLIENT_NAME_MAX, CLIENT_ROW_MAX, USER_NAME_MAX};

    use super::*;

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
            user: Some("u".repeat(USER_NAME_MAX).into()),
            identity: Some(Box::new(identity)),
        };
        let age = "18446744073709551615".len();
        assert!(client_line(u64::MAX, &row).len() + age <= CLIENT_ROW_MAX + 3 * CLIENT_NAME_MAX);
    }

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, name, expected) in [
            ("save", "SAVE", true),
            ("app*", "appendonly", true),
            ("*x", "maxmemory", false),
            ("?ave", "save", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
        }
    }
}
