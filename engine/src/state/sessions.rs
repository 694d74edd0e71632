//! The sessions of nodes and clients in a shard.
//!
//! A *node session* proves that a node is alive. The locks, deliveries and subscriptions of the
//! node's connections belong to this session, and are released when the session ends. A *client
//! session* makes retried requests take effect once; `dedup.rs` stores the replies.
//!
//! Invariants:
//! - A node has at most one live session in a shard. A new session ends the old one in the same
//!   command.
//! - A client session exists in one shard only. The ID of the session contains the number of this
//!   shard.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{Boot, ClientId, ConnId, NodeId, SessionId, ShardId};
use quorate_protocol::limits::{CLIENT_LEASE, CLIENTS_MAX, CLIENTS_MAX_AT_LEVEL_1, SESSION_LEASE};
use quorate_protocol::peer::{OpenSession, Renewal};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Malformed;
use quorate_protocol::wire_struct;

use crate::shard_time::{is_over, over_at};
use crate::state::inventory::{Item, Listed};
use crate::state::ordered_table::{Table, take_row};
use crate::state::outcome::Ctx;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};
use crate::state::work_budget::WorkBudget;

wire_struct! {
    /// The newest session of a node.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct NodeSession {
        /// The boot number of the process that opened the session. A process with a lower number is
        /// outdated and cannot open a session any more.
        pub boot: Boot,
        /// The ID of the session; 0 after its end.
        pub session: SessionId,
        /// The shard time at which the session ends.
        pub deadline: u64,
    }
}

impl NodeSession {
    fn live(&self) -> Option<SessionId> {
        (self.session != SessionId(0)).then_some(self.session)
    }
}

/// The cost of ending a client session, in units of `WorkBudget`. It is high, because all stored
/// replies of the session are removed.
const CLIENT_SESSION_COST: usize = 128;
/// If the limit of client sessions is reached, a session can end early when its client has not been
/// connected for this time, in milliseconds. The nodes renew the sessions of connected clients
/// every two seconds.
const CLIENT_ABSENCE_MIN_MS: u64 = 5000;
/// The number of client session IDs that a restored cluster skips, because the old cluster may have
/// used them after the backup.
const RESTORE_CLIENT_ID_GAP: u64 = 1 << 40;

/// Sessions that have ended because their deadline has passed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiredSessions {
    /// The node sessions, each with its node.
    pub nodes: Vec<(NodeId, SessionId)>,
    /// The client sessions.
    pub clients: Vec<ClientId>,
}

tables! {
    /// The sessions of one shard.
    pub struct Sessions {
        replicated {
            nodes: Table<NodeId, NodeSession> = Table::new(TableId::NodeSessions),
            /// The deadline of each client session.
            clients: Table<ClientId, u64> = Table::new(TableId::ClientSessions),
            /// The number of client sessions that were ever opened. It determines the next ID.
            opened: Table<u8, u64> = Table::with_rows(TableId::OpenedClientSessions, [(0, 0)]),
            /// The user of each client session that has one.
            client_users: Table<ClientId, String> = Table::new(TableId::ClientUsers),
        }
        local {
            shard: ShardId,
            /// No session ends before this shard time. Renewals do not update this field, so it may
            /// be earlier than the first deadline.
            next_expiry: u64 = u64::MAX,
        }
    }
}

impl Sessions {
    #[must_use]
    pub fn new(shard: ShardId) -> Self {
        Self { shard, ..Self::default() }
    }

    /// The session data of a restored cluster. It contains no sessions, only the number from which
    /// new session IDs continue. It skips `generation` times the usual gap.
    ///
    /// # Errors
    /// If the cluster was restored so often that no client session IDs are left.
    pub fn restored(&self, generation: u16) -> Result<Self, &'static str> {
        let opened = self.opened().saturating_add(u64::from(generation) * RESTORE_CLIENT_ID_GAP);
        if ClientId::new(self.shard, opened).is_none() {
            return Err("no client session IDs are left: the cluster was restored too often");
        }
        let mut fresh = Self::new(self.shard);
        fresh.opened.insert(0, opened);
        Ok(fresh)
    }

    /// The ID of the newest client session. The next one is higher.
    pub(super) fn last_client_id(&self) -> u64 {
        ClientId::new(self.shard, self.opened()).map_or(u64::MAX, |client| client.0)
    }

    fn opened(&self) -> u64 {
        *self.opened.get(&0).expect("the row always exists")
    }

    /// The earliest shard time at which a session may end.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        (self.next_expiry != u64::MAX).then_some(self.next_expiry)
    }

    /// The ID of a node's session; `None` if the node has no session, or its session has ended.
    #[must_use]
    pub fn live_session(&self, node: NodeId) -> Option<SessionId> {
        self.nodes.get(&node)?.live()
    }

    /// The nodes that have a session.
    pub fn live_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, row)| row.live().is_some()).map(|(node, _)| *node)
    }

    /// Returns true if the node of this connection still has the session that the connection's ID
    /// contains. Otherwise the shard has already released the locks of the connection.
    #[must_use]
    pub fn is_live(&self, conn: &ConnId) -> bool {
        self.live_session(conn.node) == Some(conn.session)
    }

    /// Opens a session for a node. The new session replaces the node's previous session. The caller
    /// must release the locks, deliveries and subscriptions of the previous session.
    ///
    /// # Errors
    /// If a newer process of the same node has already opened a session. The error is the reply.
    pub fn open(&mut self, ctx: &Ctx, open: &OpenSession) -> Result<SessionId, Reply> {
        if self.nodes.get(&open.node).is_some_and(|row| row.boot > open.boot) {
            let text =
                format!("node {} was started again after this process; stop this process", open.node.0);
            return Err(Reply::error(Code::Err, text));
        }
        let session = SessionId(ctx.at.serial());
        let deadline = ctx.time + SESSION_LEASE;
        self.next_expiry = self.next_expiry.min(over_at(deadline));
        self.nodes.insert(open.node, NodeSession { boot: open.boot, session, deadline });
        Ok(session)
    }

    /// Ends a node's session. Returns the ID of the session if it was live.
    pub fn end(&mut self, node: NodeId) -> Option<SessionId> {
        let session = self.live_session(node)?;
        self.nodes.change(&node, |row| row.session = SessionId(0));
        Some(session)
    }

    /// Removes the session data of a node that is no longer a member.
    pub fn remove_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Renews a node's session and the listed client sessions. Returns false if the node's session
    /// has ended.
    pub fn renew(&mut self, ctx: &Ctx, renewal: &Renewal) -> bool {
        if self.live_session(renewal.node) != Some(renewal.session) {
            return false;
        }
        self.nodes.change(&renewal.node, |row| row.deadline = ctx.time + SESSION_LEASE);
        for client in &renewal.clients {
            self.clients.change(client, |deadline| *deadline = ctx.time + CLIENT_LEASE);
        }
        true
    }

    /// Opens a client session. At the limit, this ends the session whose client has been absent for
    /// longest, and returns it as well.
    ///
    /// # Errors
    /// If too many client sessions are in use. The error is the reply.
    pub fn open_client(&mut self, ctx: &Ctx) -> Result<(ClientId, Option<ClientId>), Reply> {
        let absent = || {
            let (&client, &deadline) = self.clients.iter().min_by_key(|&(_, &deadline)| deadline)?;
            (ctx.time + CLIENT_LEASE >= deadline + CLIENT_ABSENCE_MIN_MS).then_some(client)
        };
        let limit =
            if ctx.level.has(LevelChange::MoreClientSessions) { CLIENTS_MAX } else { CLIENTS_MAX_AT_LEVEL_1 };
        let is_full = self.clients.len() >= limit;
        let ended = if is_full { absent() } else { None };
        if let Some(client) = ended {
            self.remove_client(client);
        } else if is_full {
            let text =
                format!("{limit} client sessions are open, which is the limit; retry after some have ended");
            return Err(Reply::error(Code::Err, text));
        }
        let number = self.opened() + 1;
        let client = ClientId::new(self.shard, number)
            .ok_or_else(|| Reply::error(Code::Err, "no client session IDs are left"))?;
        self.opened.insert(0, number);
        self.next_expiry = self.next_expiry.min(over_at(ctx.time + CLIENT_LEASE));
        self.clients.insert(client, ctx.time + CLIENT_LEASE);
        Ok((client, ended))
    }

    /// Records the user who has opened a client session.
    pub fn set_client_user(&mut self, client: ClientId, user: String) {
        self.client_users.insert(client, user);
    }

    /// Ends a client session, if it is open.
    pub fn remove_client(&mut self, client: ClientId) {
        self.clients.remove(&client);
        self.client_users.remove(&client);
    }

    /// The reply to `Work::SeeClient`.
    #[must_use]
    pub fn describe_client(&self, client: ClientId) -> Reply {
        match self.client_users.get(&client) {
            Some(user) => Reply::Array([Reply::int(client.0), Reply::Bulk(user.clone().into())].into()),
            None if self.has_client(client) => Reply::int(client.0),
            None => Reply::Nil,
        }
    }

    /// Returns true if a client session is open.
    #[must_use]
    pub fn has_client(&self, client: ClientId) -> bool {
        self.clients.contains(&client)
    }

    /// Ends the sessions whose deadline has passed, and returns them. All such node sessions are
    /// ended, but only as many client sessions as `budget` permits for one log entry. Later entries
    /// end the rest.
    pub fn expire(&mut self, ctx: &Ctx, budget: &mut WorkBudget) -> ExpiredSessions {
        let mut ended = ExpiredSessions::default();
        if ctx.time < self.next_expiry {
            return ended;
        }
        let over = |row: &NodeSession| row.live().is_some() && is_over(row.deadline, ctx.time);
        let nodes: Vec<NodeId> = self.nodes.iter().filter(|(_, row)| over(row)).map(|(id, _)| *id).collect();
        for node in nodes {
            ended.nodes.extend(self.end(node).map(|session| (node, session)));
        }
        let clients = self.clients.iter().filter(|&(_, &deadline)| is_over(deadline, ctx.time));
        let clients: Vec<ClientId> = clients.map(|(id, _)| *id).collect();
        for client in clients {
            if !budget.take(CLIENT_SESSION_COST) {
                break;
            }
            self.remove_client(client);
            ended.clients.push(client);
        }
        let live = self.nodes.iter().filter(|(_, row)| row.live().is_some()).map(|(_, row)| row.deadline);
        self.next_expiry =
            live.chain(self.clients.iter().map(|(_, &deadline)| deadline)).min().map_or(u64::MAX, over_at);
        ended
    }
}

impl Part for Sessions {
    fn list_items(&self, items: &mut Vec<Listed>) {
        for (node, row) in self.nodes.iter() {
            items.extend(row.live().map(|session| Item::NodeSession(*node, session).until(row.deadline)));
        }
        items.extend(
            self.clients.iter().map(|(client, deadline)| Item::ClientSession(*client).until(*deadline)),
        );
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            TableId::NodeSessions => {
                let (node, row): (NodeId, NodeSession) = take_row(input)?;
                if row.live().is_some() {
                    self.next_expiry = self.next_expiry.min(over_at(row.deadline));
                }
                self.nodes.insert(node, row);
            }
            TableId::ClientSessions => {
                let (client, deadline) = take_row(input)?;
                self.next_expiry = self.next_expiry.min(over_at(deadline));
                self.clients.insert(client, deadline);
            }
            _ => self.load_unindexed(table, input)?,
        }
        Ok(())
    }

    fn has_counters(&self) -> bool {
        self.opened.contains(&0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::feature_level::FeatureLevel;
    use quorate_protocol::id::{Identity, LogPos};

    fn ctx(at: u32, time: u64) -> Ctx {
        Ctx {
            at: LogPos { index: u64::from(at / 1000), offset: at % 1000 },
            time,
            level: FeatureLevel::NEWEST,
        }
    }

    fn open(sessions: &mut Sessions, at: u32, node: u64, boot: u64) -> Result<SessionId, Reply> {
        let client_address = String::new();
        let open = OpenSession {
            node: NodeId(node),
            identity: Identity(1),
            boot: Boot(boot),
            level: FeatureLevel::FIRST,
            client_address,
        };
        sessions.open(&ctx(at, u64::from(at)), &open)
    }

    #[test]
    fn only_the_newest_start_of_a_node_opens_a_session() {
        let mut sessions = Sessions::new(ShardId(2));
        assert_eq!(open(&mut sessions, 5, 1, 7), Ok(SessionId(5)));
        assert!(open(&mut sessions, 6, 1, 6).is_err_and(|reply| reply.failure().is_some()));
        assert_eq!(sessions.live_session(NodeId(1)), Some(SessionId(5)));
        assert_eq!(open(&mut sessions, 8, 1, 8), Ok(SessionId(8)));
        assert_eq!((sessions.end(NodeId(1)), sessions.end(NodeId(1))), (Some(SessionId(8)), None));
        let renewal = Renewal { node: NodeId(1), session: SessionId(8), clients: Vec::new() };
        assert!(!sessions.renew(&ctx(9, 9), &renewal), "the session has ended");
    }

    #[test]
    fn at_the_limit_only_an_unused_client_session_makes_room() {
        let mut sessions = Sessions::new(ShardId(2));
        let first = sessions.open_client(&ctx(1, 0)).unwrap().0;
        (1..CLIENTS_MAX).for_each(|_| _ = sessions.open_client(&ctx(2, 1000)).unwrap());
        assert!(sessions.open_client(&ctx(3, CLIENT_ABSENCE_MIN_MS - 1)).is_err());
        let (_, ended) = sessions.open_client(&ctx(4, CLIENT_ABSENCE_MIN_MS)).unwrap();
        assert_eq!(ended, Some(first));
        assert!(sessions.open_client(&ctx(5, CLIENT_ABSENCE_MIN_MS)).is_err(), "the others are newer");
    }

    #[test]
    fn level_1_keeps_its_limit_of_client_sessions() {
        let mut sessions = Sessions::new(ShardId(2));
        let old = Ctx { level: FeatureLevel::FIRST, ..ctx(1, 0) };
        assert_eq!((0..5000).filter(|_| sessions.open_client(&old).is_ok()).count(), 4096);
        assert!(sessions.open_client(&ctx(2, 0)).is_ok());
    }

    /// Shard time is rounded down to whole milliseconds. So a session ends one millisecond after
    /// its deadline; otherwise it could end too early (`shard_time.rs`).
    #[test]
    fn sessions_end_a_millisecond_after_their_deadlines() {
        let mut sessions = Sessions::new(ShardId(2));
        let clients = [4, 6]
            .map(|at| sessions.open_client(&ctx(at, u64::from(at))).expect("the limit is not reached").0);
        assert!(clients.iter().all(|client| client.shard() == ShardId(2)));
        assert_eq!(sessions.next_deadline(), Some(5 + CLIENT_LEASE));
        open(&mut sessions, u32::try_from(CLIENT_LEASE - SESSION_LEASE).unwrap(), 1, 1)
            .expect("no newer start is known");
        assert_eq!(sessions.next_deadline(), Some(1 + CLIENT_LEASE), "the node's session ends first");
        let mut sessions_at = |after: u64| {
            let [expected, rescanned] = [false, true].map(|forgets_expiry| {
                // Before the time `next_expiry`, `expire` examines no sessions. If `next_expiry` is
                // 0, it examines all of them. Both must give the same result.
                sessions.next_expiry = if forgets_expiry { 0 } else { sessions.next_expiry };
                sessions.expire(&ctx(1, after + CLIENT_LEASE), &mut WorkBudget::endless());
                let node = sessions.live_session(NodeId(1)).is_some();
                let open = clients.map(|client| sessions.has_client(client));
                (node, open, sessions.next_deadline().map(|time| time - CLIENT_LEASE))
            });
            assert_eq!(expected, rescanned);
            expected
        };
        assert_eq!(sessions_at(0), (true, [true, true], Some(1)));
        assert_eq!(sessions_at(1), (false, [true, true], Some(5)));
        assert_eq!(sessions_at(4), (false, [true, true], Some(5)));
        assert_eq!(sessions_at(5), (false, [false, true], Some(7)));
        assert_eq!(sessions_at(6), (false, [false, true], Some(7)));
        assert_eq!(sessions_at(7), (false, [false, false], None));
    }
}
