//! What a shard can be asked to do: the commands of clients, and the tasks of nodes.

use std::borrow::Cow;

use bytes::Bytes;

use crate::feature_level::{FeatureLevel, LevelChange};
use crate::id::{Boot, ClientId, ClientSeq, ConnId, Identity, NodeId, SessionId};
use crate::limits::MESSAGE_OVERHEAD_BYTES;
use crate::members::SharedSettings;
use crate::op::{MemberAdd, Op};
use crate::placement::Zone;
use crate::resources::{Demand, HistorySize, JobHold};
use crate::spread::Spread;
use crate::{wire_enum, wire_struct};

wire_struct! {
    /// Opens the session by which a shard knows that a node is alive. The node's previous session
    /// in the shard ends.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct OpenSession {
        /// The node.
        pub node: NodeId,
        /// The identity of the node's data directory.
        pub identity: Identity,
        /// The number of the node's start.
        pub boot: Boot,
        /// The highest feature level to which the node lets the cluster rise.
        pub level: FeatureLevel,
        /// The address for the node's clients.
        pub client_address: String,
    }
}

wire_struct! {
    /// Renews the session by which a shard knows that a node is alive, and the client sessions
    /// whose connections are on this node.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Renewal {
        /// The node.
        pub node: NodeId,
        /// The session to renew, by which the shard knows that the node is alive.
        pub session: SessionId,
        /// The client sessions to renew besides those of the node's `ClientReport`s.
        pub clients: Vec<ClientId>,
    }
}

wire_struct! {
    /// Changes the set of client sessions that each renewal of a node's session also renews.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ClientReport {
        /// The node.
        pub node: NodeId,
        /// The session of the node. It begins without clients.
        pub session: SessionId,
        /// Rises with each report, so that a late copy of an earlier report has no effect.
        pub number: u64,
        /// Client sessions, each with true if a connection to the node uses it now.
        pub clients: Vec<(ClientId, bool)>,
    }
}

wire_struct! {
    /// Tells shard 0 that a node checks the requests of its clients against new users.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct UsersConfirmation {
        /// The node.
        pub node: NodeId,
        /// The session of the node in shard 0.
        pub session: SessionId,
        /// The node serves no users of a lower version any more. `u64::MAX` if it serves none.
        pub version: u64,
    }
}

wire_struct! {
    /// The users that a node lacks, or the first of them.
    #[derive(Clone, PartialEq, Eq)]
    pub struct UsersPage {
        /// The version of the list of users.
        pub version: u64,
        /// For each user in the list, the version of its last change, in ascending order. So the
        /// node sees which of its users were changed or deleted, and whether it needs another page.
        pub user_versions: Vec<u64>,
        /// Encoded `User`s, each with the version of its last change.
        pub users: Vec<(u64, Bytes)>,
    }
}

wire_enum! {
    /// A request to a shard. It comes from a client, or from a node itself, which for example
    /// renews its session.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Work {
        /// A client's command.
        Op(op: Op) = 1,
        /// Opens a session for a node. Returns the session id. If the shard has ever had a user,
        /// returns an array of the session id and the version of the users.
        OpenSession(open: OpenSession) = 2,
        /// Renews a node's session. Returns 1, or 0 if the session has ended.
        Renew(renewal: Renewal) = 3,
        /// A client connection was closed. The shard releases the locks, deliveries and
        /// subscriptions of this connection. Returns OK.
        CloseConn(conn: ConnId) = 4,
        /// Opens a client session, in which a repeated request takes effect only once. Returns the
        /// id of the session.
        OpenClient = 5,
        /// Checks whether a client session is still open. Returns the id of the session, or nil if
        /// it has ended. This is a read, which is not logged.
        /// If the session belongs to a user, returns an array of its id and the name of the user.
        SeeClient(client: ClientId) = 6,
        /// Only in shard 0: completes MEMBER REMOVE for a node that holds no replica any more.
        /// Returns 1 if the node is removed, and 0 if its session is still open or its removal was
        /// not requested.
        Forget(node: NodeId) = 10,
        /// Only in shard 0: the node has lost the records of its replicas, so it can no longer say
        /// which entries it has acknowledged. All its replicas are replaced by new ones. Returns
        /// the new life number of the node, which counts how often the node has started again
        /// without its earlier data.
        Renounce(node: NodeId) = 11,
        /// Returns a log index that covers every write that was acknowledged before this request.
        /// SNAPSHOT uses it to wait until the snapshot contains these writes. This is a read, which
        /// is not logged. See also `ForwardedRequest::WAIT_CHECK`.
        SeeIndex = 12,
        /// Removes keys to free memory. Each key comes with the version that it had when it was
        /// chosen. If its version has changed since, because the key was written, it is not
        /// removed. Returns OK.
        Evict(keys: Vec<(Bytes, u64)>) = 13,
        /// Relates the shard's clock to the wall clock. The number is the wall clock time at which
        /// the shard's clock was 0, in milliseconds since 1970. With it, all replicas decide in the
        /// same way when a deadline has passed that a client gave as a wall clock time.
        SetClock(unix_ms: i64) = 14,
        /// Changes the address at which other nodes reach a member.
        Move(member: MemberAdd) = 15,
        /// Like `CloseConn`, but the node has ended the connection, for example because it stops.
        /// So no delivery of the connection counts as a failure.
        AbortConn(conn: ConnId) = 16,
        /// Like `OpenClient`, but the session belongs to the user with this name.
        OpenUserClient(user: String) = 17,
        /// Only in shard 0: returns an encoded `UsersPage` with the users that were changed after
        /// this version. This is a read, which is not logged.
        SeeUsers(after: u64) = 18,
        /// Only in shard 0. Returns 1, or 0 if the session has ended.
        ConfirmUsers(confirmation: UsersConfirmation) = 19,
        /// Ends a client session. Returns OK, also if it has ended already.
        CloseClient(client: ClientId) = 20,
        /// Ends the wait of a request, if it waits. Both get the reply nil.
        Cancel(request: CancelledRequest) = 21,
        /// Ends the turn of the sender to fill this key. Returns OK, and is not logged.
        CancelFill(key: Bytes) = 22,
        /// Only in shard 0: stores the zone of a member, or that it has none. Returns OK.
        SetZone(member: (NodeId, Option<Zone>)) = 23,
        /// Only in shard 0: stores the settings with which a member runs. Returns OK.
        SetSettings(member: (NodeId, SharedSettings)) = 24,
        /// Returns 1, or 0 if the session of the node has ended.
        ReportClients(report: ClientReport) = 25,
        /// Replaces or ends the hold on the jobs of a shard. Returns OK.
        HoldJobs(hold: Option<Box<JobHold>>) = 26,
        /// Drops the oldest events of the longest histories, until all together have at most this
        /// size. Returns their number. The work of one request is limited, so it may drop fewer.
        /// Only logs below `LevelChange::EventsKept` have it.
        DropEvents(kept: HistorySize) = 27,
        /// Takes back a LOCK or FETCH whose client has got an error: ends its wait, or releases
        /// what it has got. Returns OK.
        Withdraw(withdrawn: Box<WithdrawnRequest>) = 28,
        /// Replaces the list of the node sessions whose consumers get no messages. Returns OK.
        SetUnreached(sessions: Vec<(NodeId, SessionId)>) = 29,
        /// Ends the session of a node if an earlier start than this one has opened it. Returns OK.
        EndFormerSession(process: (NodeId, Boot)) = 30,
        /// Only in shard 0: stores a plan for MEMBER SPREAD, unless it is outdated. Returns OK.
        SetSpread(plan: Box<Spread>) = 31,
        /// Begins or ends a time in which histories get only the events with a result. Returns OK.
        PauseEvents(is_paused: bool) = 32,
        /// Like `SetClock`. The second number is the highest value that the first can have by the
        /// clocks of the voters, if enough are known. The next leader measures its downtime from
        /// it.
        SetClocks(unix_ms: (i64, Option<i64>)) = 33,
        /// The only command of a leader's first entry. Returns OK.
        CountDowntime(counted: CountedDowntime) = 34,
        /// Like `CancelFill`, but the sender could not compute the value.
        FailFill(key: Bytes) = 35,
    }
}

wire_struct! {
    /// The time for which a shard has had no leader.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct CountedDowntime {
        /// The stamp of the entry is ahead of the previous one by this time.
        pub length_ms: u64,
        /// The wall clock at its end, in milliseconds since 1970; 0 if it is unknown.
        pub unix_ms: u64,
    }
}

wire_struct! {
    /// The request that a CANCEL names.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct CancelledRequest {
        /// The connection that has sent the request last.
        pub conn: ConnId,
        /// The number of the request on this connection.
        pub request: u64,
        /// Identifies a request of a client session, which may wait for an earlier connection.
        pub client: Option<ClientSeq>,
    }
}

wire_struct! {
    /// The request that a `Work::Withdraw` names.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct WithdrawnRequest {
        /// The attempt that has failed.
        pub request: CancelledRequest,
        /// The name and the OWNER of a LOCK. `None` for a FETCH.
        pub lock: Option<(Bytes, Option<Bytes>)>,
    }
}

impl Work {
    /// The connection of a client whose earlier requests this request of a node must not overtake.
    #[must_use]
    pub fn followed_conn(&self) -> Option<ConnId> {
        if let Self::Withdraw(withdrawn) = self { Some(withdrawn.request.conn) } else { self.ended_conn() }
    }

    /// The connection whose end this request reports.
    #[must_use]
    pub fn ended_conn(&self) -> Option<ConnId> {
        if let Self::CloseConn(conn) | Self::AbortConn(conn) = self { Some(*conn) } else { None }
    }

    /// Returns true for GETV and LOCKINFO with AFTER.
    #[must_use]
    pub fn is_waiting_read(&self) -> bool {
        matches!(self, Self::Op(op) if op.is_waiting_read())
    }

    /// The level that replicas need to decode and execute the request, at least the floor.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        match self {
            Self::Op(op) => op.level(),
            Self::SetClocks(_) | Self::CountDowntime(_) => LevelChange::DowntimeCounted.level(),
            Self::FailFill(_) => LevelChange::FillTickets.level(),
            Self::PauseEvents(_) => LevelChange::EventsKept.level(),
            _ => FeatureLevel::FLOOR,
        }
    }

    /// How the request changes the need for disk space and memory.
    #[must_use]
    pub fn demand(&self) -> Demand {
        if let Self::Op(op) = self { op.demand() } else { Demand::Frees }
    }

    /// The keys that the command may change.
    #[must_use]
    pub fn writes(&self) -> Cow<'_, [Bytes]> {
        match self {
            Self::Op(op) => op.writes(),
            Self::Evict(keys) => keys.iter().map(|(key, _)| key.clone()).collect(),
            _ => Cow::Borrowed(&[]),
        }
    }

    /// Returns true if the command may change every key of its shard.
    #[must_use]
    pub fn writes_all(&self) -> bool {
        matches!(self, Self::Op(op) if op.writes_all())
    }

    /// The key whose value the node may cache when it gets the reply.
    #[must_use]
    pub fn cacheable_key(&self) -> Option<&Bytes> {
        if let Self::Op(op) = self { op.cacheable_key() } else { None }
    }

    /// Returns true if the request only reads. The leader then answers it from the state of the
    /// shard, without a log entry. There is one exception: a read that follows unanswered writes of
    /// the same client connection may be logged, so that it sees these writes.
    #[must_use]
    pub fn is_read(&self) -> bool {
        match self {
            Self::Op(op) => op.is_read(),
            Self::SeeClient(_)
            | Self::SeeIndex
            | Self::CancelFill(_)
            | Self::FailFill(_)
            | Self::SeeUsers(_) => true,
            _ => false,
        }
    }

    /// The approximate memory that the request holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Op(op) => op.weight(),
            Self::Renew(renewal) => MESSAGE_OVERHEAD_BYTES + 8 * renewal.clients.len(),
            Self::ReportClients(report) => MESSAGE_OVERHEAD_BYTES + 16 * report.clients.len(),
            Self::Evict(keys) => {
                MESSAGE_OVERHEAD_BYTES + keys.iter().map(|(key, _)| 48 + key.len()).sum::<usize>()
            }
            _ => 2 * MESSAGE_OVERHEAD_BYTES,
        }
    }
}
