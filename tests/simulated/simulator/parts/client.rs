//! A simulated client, its connections, and the messages on them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::effect::Request;
use quorate_protocol::id::ClientId;
use quorate_protocol::peer::Push;
use quorate_protocol::reply::Reply;
use quorate_server::cache::client_tracking::{Invalidation, TrackedReply};

use super::client_cache::ClientCache;
use crate::workload::knowledge::Knowledge;
use crate::workload::profile::Profile;

/// A message from a client to its node, on their connection.
pub enum ServerMessage {
    /// Opens the connection.
    Connect,
    /// Sends requests. With each request comes the index of its operation in `History`, the list of
    /// operations that the checks examine. It is `None` for a request that only opens or resumes a
    /// client session.
    Requests(Vec<(Request, Option<u64>)>),
    /// Closes the connection.
    Disconnect,
}

/// A message from a node to a client, on their connection.
pub enum ClientMessage {
    /// The reply to the request with this number.
    Reply(u64, Reply),
    /// A message of a topic to which the client has subscribed, or the notification that the client
    /// has lost a lock.
    Push(Push),
    /// An invalidation (CLIENT TRACKING): the client must remove these values from its cache.
    Stale(Invalidation),
    /// The connection is closed.
    Closed,
}

/// A connection between a client and a node.
#[derive(Debug)]
pub struct Conn {
    /// The index of the client in `World::clients`.
    pub client: usize,
    /// The index of the node in `World::nodes`.
    pub node: usize,
    /// The number that the node has given to the connection. `None` until the node accepts the
    /// connection.
    pub counter: Option<u64>,
    pub ordered: bool,
    pub client_open: bool,
    pub server_open: bool,
    /// The earliest times at which the next message can arrive: `due[0]` at the node, `due[1]` at
    /// the client. They ensure that the messages in each direction stay in order.
    pub due: [u64; 2],
    /// The numbers of the requests that the node has received on this connection and not answered
    /// yet.
    pub unanswered: BTreeSet<u64>,
    /// For each request without a reply, if the client uses CLIENT TRACKING: the keys that the
    /// request reads or writes. When the node sends the reply, it needs them to decide which values
    /// the client may cache.
    pub tracked_replies: BTreeMap<u64, Box<TrackedReply>>,
}

/// A request of a simulated client that has no reply yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PendingRequest {
    /// An operation. The value is its index in `History`, the list of operations that the checks
    /// examine at the end of the run.
    Operation(u64),
    /// A command about live messages, such as PUBLISH.
    Live,
    /// A request to open or resume the client session.
    Session,
}

/// A simulated client.
#[derive(Debug)]
pub struct Client {
    /// The kind of operations that the client sends.
    pub profile: Profile,
    /// True if the client uses RESP, where all replies come in the order of the requests.
    pub ordered: bool,
    /// The number of the current connection, or `None` while the client is disconnected.
    pub conn: Option<u64>,
    /// The locks, messages and jobs that the client has, as far as it knows from replies.
    pub knowledge: Knowledge,
    /// The values that the client caches, if it uses CLIENT TRACKING.
    pub cache: Option<ClientCache>,
    /// The time at which the client last connected.
    pub since: u64,
    pub pending: BTreeMap<u64, (PendingRequest, u64)>,
    pub next_request: u64,
    pub session: Option<ClientId>,
    /// True if the client has opened or resumed its session on the current connection.
    pub ready: bool,
    pub next_seq: u64,
    /// The operations of the client session whose outcome is still unknown. After a disconnect, the
    /// client must repeat them. Maps the number of each operation in the session to its index in
    /// `History`, the list of all operations.
    pub open: BTreeMap<u64, u64>,
}

impl Client {
    /// Returns a client without a connection.
    #[must_use]
    pub fn new(profile: Profile, ordered: bool) -> Self {
        Self {
            profile,
            ordered,
            conn: None,
            knowledge: Knowledge::default(),
            cache: None,
            since: 0,
            pending: BTreeMap::new(),
            next_request: 1,
            session: None,
            ready: false,
            next_seq: 1,
            open: BTreeMap::new(),
        }
    }

    /// Returns true if the client waits for no reply: each of its requests was answered, or its
    /// outcome will stay unknown.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.open.is_empty()
    }
}
