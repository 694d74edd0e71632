//! The sessions of nodes and clients in a shard.
//!
//! A *node session* proves that a node is alive. The locks, deliveries and subscriptions of the
//! node's connections belong to this session, and are released when the session ends. A *client
//! session* makes retried requests take effect once; `dedup.rs` stores the replies.
//!
//! Invariants:
//! - All times here are lease time (`downtime.rs`).
//! - A node has at most one live session in a shard. A new session ends the old one in the same
//!   command.
//! - A client session exists in one shard only. The ID of the session contains the number of this
//!   shard.
//! - A client session that a node has reported as connected does not expire. When the node's
//!   session ends, the client's lease counts from the last renewal of that session. So a renewal
//!   changes two rows, however many clients the node has.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{Boot, ClientId, ConnId, NodeId, SessionId, ShardId};
use quorate_protocol::limits::{
    CLIENT_LEASE, CLIENTS_MAX, CLIENTS_MAX_AT_LEVEL_1, CLIENTS_MAX_AT_LEVEL_3, SESSION_LEASE,
};
use quorate_protocol::peer::{ClientReport, OpenSession, Renewal};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Malformed;
use quorate_protocol::wire_struct;

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard_time::{is_over, over_at};
use crate::state::inventory::{Item, Listed};
use crate::state::ordered_table::{Table, discard, take_row};
use crate::state::outcome::Ctx;
use crate::state::restore_skip::{Counter, Skip};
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
        /// The lease time at which the session ends.
        pub deadline: u64,
    }
}

impl NodeSession {
    fn live(&self) -> Option<SessionId> {
        (self.session != SessionId(0)).then_some(self.session)
    }
}

wire_struct! {
    /// A node session that has reported clients. After its end, the row stays until none is left.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Reporter {
        pub node: NodeId,
        /// `ClientReport::number` of its newest report.
        pub report: u64,
        /// The lease time of its last renewal or report.
        pub renewed_at: u64,
    }
}

/// The cost of ending a client session, in units of `WorkBudget`. Each stored reply adds one.
const CLIENT_SESSION_COST: usize = 4;
/// The most that it costs. Before `LevelChange::ClientSessionsRaised`, each session costs this.
const CLIENT_SESSION_COST_MAX: usize = 128;
/// If the limit of client sessions is reached, a session can end early when its client has not been
/// connected for this time, in milliseconds. The nodes name their new clients every two seconds.
const CLIENT_ABSENCE_MIN_MS: u64 = 5000;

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
            /// The deadline of each client session. It does not count while it is `connected`.
            clients: Table<ClientId, u64> = Table::new(TableId::ClientSessions),
            /// The number of client sessions that were ever opened. It determines the next ID.
            opened: Table<u8, u64> = Table::with_rows(TableId::OpenedClientSessions, [(0, 0)]),
            /// The user of each client session that has one.
            client_users: Table<ClientId, String> = Table::new(TableId::ClientUsers),
            reporters: Table<SessionId, Reporter> = Table::new(TableId::ClientReporters),
            /// The clients of each reporter. A client that changes its node can be in two rows.
            connected: Table<(SessionId, ClientId), ()> = Table::new(TableId::ConnectedClients),
        }
        local {
            shard: ShardId,
            bug: ActiveBug,
            /// The client sessions that are not `connected`, by their deadlines.
            expiring: BTreeSet<(u64, ClientId)>,
        }
    }
}

impl Sessions {
    #[must_use]
    pub fn new(shard: ShardId) -> Self {
        Self { shard, ..Self::default() }
    }

    pub(super) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    /// The session data of a restored cluster. It contains no sessions, only the number from which
    /// new session IDs continue. It skips `generation` times the usual gap.
    ///
    /// # Errors
    /// If the cluster was restored so often that no client session IDs are left.
    pub fn restored(&self, generation: u16) -> Result<Self, &'static str> {
        let opened = self.opened().saturating_add(u64::from(generation) * Counter::CLIENTS.gap);
        if ClientId::new(self.shard, opened).is_none() {
            return Err("no client session IDs are left: the cluster was restored too often");
        }
        let mut fresh = Self::new(self.shard);
        fresh.opened.insert(0, opened);
        Ok(fresh)
    }

    pub(super) fn skip_client_ids(&mut self, skip: Skip) {
        self.opened.insert(0, skip.after(Counter::CLIENTS, self.opened()));
    }

    /// The ID of the newest client session. The next one is higher.
    pub(super) fn last_client_id(&self) -> u64 {
        ClientId::new(self.shard, self.opened()).map_or(u64::MAX, |client| client.0)
    }

    fn opened(&self) -> u64 {
        *self.opened.get(&0).expect("the row always exists")
    }

    /// Moves all data to `deferred`, which frees the memory in slices.
    pub(super) fn discard(mut self, deferred: &mut DeferredDrop) {
        self.discard_tables(deferred);
        discard(self.expiring, deferred);
    }

    pub(super) fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// The earliest lease time at which `expire` has work.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        let nodes = self.nodes.iter().filter(|(_, row)| row.live().is_some()).map(|(_, row)| row.deadline);
        let deadlines = nodes.chain(self.expiring.first().map(|(deadline, _)| *deadline)).map(over_at);
        deadlines.chain(self.ended_reporter().map(|(_, reporter)| reporter.renewed_at)).min()
    }

    fn ended_reporter(&self) -> Option<(SessionId, Reporter)> {
        let mut all = self.reporters.iter().map(|(session, reporter)| (*session, *reporter));
        all.find(|(session, reporter)| self.live_session(reporter.node) != Some(*session))
    }

    fn reporters_of(&self, client: ClientId) -> impl Iterator<Item = &Reporter> {
        let has_client = move |session: SessionId| self.connected.contains(&(session, client));
        self.reporters.iter().filter(move |(session, _)| has_client(**session)).map(|(_, row)| row)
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
        self.nodes.insert(open.node, NodeSession { boot: open.boot, session, deadline });
        Ok(session)
    }

    /// Ends a node's session. Returns the ID of the session if it was live.
    pub fn end(&mut self, node: NodeId) -> Option<SessionId> {
        let session = self.live_session(node)?;
        self.nodes.change(&node, |row| row.session = SessionId(0));
        Some(session)
    }

    /// Like `end`, if an earlier start of the node than `boot` has opened the session.
    pub(super) fn end_if_before(&mut self, node: NodeId, boot: Boot) -> Option<SessionId> {
        self.nodes.get(&node).filter(|row| row.boot < boot)?;
        self.end(node)
    }

    /// Removes the session data of a node that is no longer a member.
    pub fn remove_node(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Renews a node's session with its reported and the listed clients. Returns false if the
    /// node's session has ended.
    pub fn renew(&mut self, ctx: &Ctx, renewal: &Renewal) -> bool {
        if self.live_session(renewal.node) != Some(renewal.session) {
            return false;
        }
        self.nodes.change(&renewal.node, |row| row.deadline = ctx.time + SESSION_LEASE);
        self.reporters.change(&renewal.session, |reporter| reporter.renewed_at = ctx.time);
        for client in &renewal.clients {
            self.renew_client(*client, ctx.time);
        }
        true
    }

    /// Notes which clients have come to a node or left it. Returns false if the node's session
    /// has ended.
    pub(super) fn apply_report(&mut self, ctx: &Ctx, report: &ClientReport) -> bool {
        let ClientReport { node, session, number, .. } = *report;
        if self.live_session(node) != Some(session) {
            return false;
        }
        if self.reporters.get(&session).is_some_and(|known| known.report >= number) {
            return true;
        }
        self.reporters.insert(session, Reporter { node, report: number, renewed_at: ctx.time });
        for &(client, is_connected) in &report.clients {
            if (is_connected || self.bug.is(Bug::DepartedClientKept)) && self.has_client(client) {
                self.connected.insert((session, client), ());
            } else if self.connected.remove(&(session, client)).is_none() {
                continue;
            }
            self.renew_client(client, ctx.time);
        }
        true
    }

    /// Lets an open client session last at least for a lease from `seen_at`. This must follow each
    /// change of `connected`, because it updates `expiring`.
    fn renew_client(&mut self, client: ClientId, seen_at: u64) {
        let Some(&before) = self.clients.get(&client) else { return };
        let deadline = before.max(seen_at.saturating_add(CLIENT_LEASE));
        self.clients.insert(client, deadline);
        self.expiring.remove(&(before, client));
        if self.reporters_of(client).next().is_none() {
            self.expiring.insert((deadline, client));
        }
    }

    /// Opens a client session. At the limit, this ends the session whose client has been absent for
    /// longest, and returns it as well.
    ///
    /// # Errors
    /// If too many client sessions are in use. The error is the reply.
    pub fn open_client(&mut self, ctx: &Ctx) -> Result<(ClientId, Option<ClientId>), Reply> {
        let absent = || {
            let &(deadline, client) = self.expiring.first()?;
            (ctx.time + CLIENT_LEASE >= deadline + CLIENT_ABSENCE_MIN_MS).then_some(client)
        };
        let is_raised = ctx.level.has(LevelChange::ClientSessionsRaised);
        let limit = if is_raised {
            CLIENTS_MAX
        } else if ctx.level.has(LevelChange::MoreClientSessions) {
            CLIENTS_MAX_AT_LEVEL_3
        } else {
            CLIENTS_MAX_AT_LEVEL_1
        };
        let is_full = self.clients.len() >= limit;
        let ended = if is_full { absent() } else { None };
        if let Some(client) = ended {
            self.remove_client(client);
        } else if is_full {
            // No replica stores this reply, so its text may differ between releases.
            // Stored logs of a lower level have this text in their replies.
            let advice = if is_raised { "" } else { ", or upgrade the cluster to feature level 4" };
            let text = format!(
                "{limit} client sessions are open, which is the limit; retry after some have ended{advice}"
            );
            return Err(Reply::error(Code::Err, text));
        }
        let number = self.opened() + 1;
        let client = ClientId::new(self.shard, number)
            .ok_or_else(|| Reply::error(Code::Err, "no client session IDs are left"))?;
        self.opened.insert(0, number);
        self.expiring.insert((ctx.time + CLIENT_LEASE, client));
        self.clients.insert(client, ctx.time + CLIENT_LEASE);
        Ok((client, ended))
    }

    /// Notes the user who has opened a client session.
    pub fn set_client_user(&mut self, client: ClientId, user: String) {
        self.client_users.insert(client, user);
    }

    /// Ends a client session, if it is open.
    pub fn remove_client(&mut self, client: ClientId) {
        if let Some(deadline) = self.clients.remove(&client) {
            self.expiring.remove(&(deadline, client));
        }
        for (session, _) in self.reporters.iter() {
            self.connected.remove(&(*session, client));
        }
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
    /// end the rest. `replies` counts the stored replies of a client session.
    pub fn expire(
        &mut self,
        ctx: &Ctx,
        budget: &mut WorkBudget,
        replies: impl Fn(ClientId) -> usize,
    ) -> ExpiredSessions {
        let mut ended = ExpiredSessions::default();
        if self.next_deadline().is_none_or(|deadline| ctx.time < deadline) {
            return ended;
        }
        let over = |row: &NodeSession| row.live().is_some() && is_over(row.deadline, ctx.time);
        let nodes: Vec<NodeId> = self.nodes.iter().filter(|(_, row)| over(row)).map(|(id, _)| *id).collect();
        for node in nodes {
            ended.nodes.extend(self.end(node).map(|session| (node, session)));
        }
        // Half of the budget is left for the locks and messages of a node whose session has ended.
        let mut half = budget.split_off_half();
        self.disconnect_clients(&mut half);
        budget.join(half);
        let due = self.expiring.range(..(ctx.time, ClientId(0))).map(|(_, client)| *client);
        if ctx.level.has(LevelChange::ClientSessionsRaised) {
            let cost = |client| (CLIENT_SESSION_COST + replies(client)).min(CLIENT_SESSION_COST_MAX);
            ended.clients.extend(due.take_while(|client| budget.take(cost(*client))));
        } else {
            let by_id: BTreeSet<ClientId> = due.collect();
            ended.clients.extend(by_id.into_iter().take_while(|_| budget.take(CLIENT_SESSION_COST_MAX)));
        }
        for client in &ended.clients {
            self.remove_client(*client);
        }
        ended
    }

    /// Starts the leases of the clients whose node's session has ended.
    fn disconnect_clients(&mut self, budget: &mut WorkBudget) {
        while let Some((session, reporter)) = self.ended_reporter().filter(|_| budget.take(1)) {
            let first = self.connected.range((session, ClientId(0))..=(session, ClientId(u64::MAX))).next();
            if let Some((&(_, client), ())) = first {
                self.connected.remove(&(session, client));
                self.renew_client(client, reporter.renewed_at);
            } else {
                self.reporters.remove(&session);
            }
        }
    }
}

impl Part for Sessions {
    fn list_items(&self, items: &mut Vec<Listed>) {
        for (node, row) in self.nodes.iter() {
            items.extend(row.live().map(|session| Item::NodeSession(*node, session).until(row.deadline)));
        }
        for (&client, &deadline) in self.clients.iter() {
            let renewed = self.reporters_of(client).map(|reporter| reporter.renewed_at + CLIENT_LEASE);
            items.push(Item::ClientSession(client).until(renewed.fold(deadline, u64::max)));
        }
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            TableId::ClientSessions => {
                let (client, deadline) = take_row(input)?;
                self.expiring.insert((deadline, client));
                self.clients.insert(client, deadline);
            }
            TableId::ConnectedClients => {
                let ((session, client), ()) = take_row(input)?;
                let deadline = self.clients.get(&client).filter(|_| self.reporters.contains(&session));
                let deadline = deadline.ok_or(Malformed("a connected client without a session"))?;
                self.expiring.remove(&(*deadline, client));
                self.connected.insert((session, client), ());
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
        for _ in 1..CLIENTS_MAX {
            sessions.open_client(&ctx(2, 1000)).unwrap();
        }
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

    #[test]
    fn level_3_keeps_its_limit_of_client_sessions_and_names_the_next_level() {
        let mut sessions = Sessions::new(ShardId(2));
        let old = Ctx { level: FeatureLevel(3), ..ctx(1, 0) };
        assert_eq!((0..17_000).filter(|_| sessions.open_client(&old).is_ok()).count(), 16_384);
        let refusal = sessions.open_client(&old).unwrap_err();
        assert!(format!("{}", refusal.failure().unwrap()).ends_with("feature level 4"));
    }

    #[test]
    fn a_late_copy_of_a_report_does_not_disconnect_a_client() {
        let (mut sessions, node) = (Sessions::new(ShardId(2)), NodeId(1));
        let session = open(&mut sessions, 1, 1, 1).unwrap();
        let client = sessions.open_client(&ctx(2, 2)).unwrap().0;
        for (number, is_connected) in [(1, false), (2, true), (1, false)] {
            let report = ClientReport { node, session, number, clients: [(client, is_connected)].into() };
            assert!(sessions.apply_report(&ctx(3, 3), &report));
        }
        assert!(sessions.renew(&ctx(4, 5000), &Renewal { node, session, clients: Vec::new() }));
        let ended = [5000, 5001].map(|time| {
            sessions.expire(&ctx(5, time + CLIENT_LEASE), &mut WorkBudget::endless(), |_| 0).clients.len()
        });
        assert_eq!((ended, sessions.next_deadline()), ([0, 1], None));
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
            sessions.expire(&ctx(1, after + CLIENT_LEASE), &mut WorkBudget::endless(), |_| 0);
            let node = sessions.live_session(NodeId(1)).is_some();
            let open = clients.map(|client| sessions.has_client(client));
            (node, open, sessions.next_deadline().map(|time| time - CLIENT_LEASE))
        };
        assert_eq!(sessions_at(0), (true, [true, true], Some(1)));
        assert_eq!(sessions_at(1), (false, [true, true], Some(5)));
        assert_eq!(sessions_at(4), (false, [true, true], Some(5)));
        assert_eq!(sessions_at(5), (false, [false, true], Some(7)));
        assert_eq!(sessions_at(6), (false, [false, true], Some(7)));
        assert_eq!(sessions_at(7), (false, [false, false], None));
    }
}
