//! The requests that a leader has accepted.

use core::num::NonZeroU64;
use core::ops::RangeInclusive;
use quorate_protocol::id::{ConnId, NodeId, SessionId};
use quorate_protocol::peer::{ForwardedRequest, Principal, Response, SharedWork, Work};

use crate::capacity::usage::Growth;
use crate::shard::output::PendingOutput;
use crate::state::command_batch::Logged;
use crate::state::outcome::Requester;
use quorate_protocol::cache::LeaseClaim;

/// A connection of a client, without the node session, which can change while it is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) struct ConnKey {
    pub node: NodeId,
    pub number: u64,
}

impl From<ConnId> for ConnKey {
    fn from(conn: ConnId) -> Self {
        Self { node: conn.node, number: conn.conn_number }
    }
}

impl ConnKey {
    pub(super) fn all_of(node: NodeId) -> RangeInclusive<Self> {
        Self { node, number: 0 }..=Self { node, number: u64::MAX }
    }
}

/// A request of a client. It stays the same when a node sends the request again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestKey {
    pub conn: ConnKey,
    pub request: u64,
}

impl From<&Requester> for RequestKey {
    fn from(requester: &Requester) -> Self {
        Self { conn: requester.conn.into(), request: requester.request }
    }
}

/// Every logged command names a connection. The leader's own commands name these, whose numbers no
/// client has.
#[derive(Debug, Clone, Copy)]
pub(super) enum LeaderConn {
    Eviction,
    /// The eviction of cached keys waits until nodes have dropped them. This must not delay other
    /// evictions.
    CachedEviction,
    WallClock,
    JobHold,
    SpareKeys,
    Unreached,
}

impl LeaderConn {
    pub(super) fn id(self, me: NodeId) -> ConnId {
        let conn_number = match self {
            Self::Eviction => u64::MAX,
            Self::CachedEviction => u64::MAX - 1,
            Self::WallClock => u64::MAX - 2,
            Self::JobHold => u64::MAX - 3,
            Self::SpareKeys => u64::MAX - 4,
            Self::Unreached => u64::MAX - 5,
        };
        ConnId { node: me, session: SessionId(0), conn_number }
    }

    pub(super) fn write(self, me: NodeId, work: Work) -> Write {
        let requester = Requester { conn: self.id(me), request: 0, client: None };
        let logged = Logged { requester, principal: Principal::Node(me), work: work.into() };
        Write { attempt: 0, logged, released_grant: None, growth: Growth::default(), weight: 0 }
    }
}

/// A request that the leader answers from its state, without a log entry.
pub(super) struct Read {
    pub requester: Requester,
    pub attempt: u32,
    /// `None` if the node of the client does not want to cache the value.
    pub lease_claim: Option<LeaseClaim>,
    pub work: SharedWork,
    /// How often the read has waited for messages to be loaded from their files.
    pub loads: u8,
}

impl Read {
    /// The request of which this read asks whether it still waits.
    pub(super) fn checked_wait(&self) -> Option<Requester> {
        Some(Requester { request: ForwardedRequest::checked_wait(self.requester.request)?, ..self.requester })
    }

    /// Returns true if the read asks which index the snapshot for a SNAPSHOT must reach.
    pub(super) fn is_for_snapshot(&self) -> bool {
        matches!(*self.work, Work::SeeIndex) && self.checked_wait().is_none()
    }
}

/// A request that the leader must write to the log.
pub(super) struct Write {
    pub attempt: u32,
    pub logged: Logged<SharedWork>,
    /// Before a node forwards a write of a single key, it drops the key from its own cache. This is
    /// the number of the grant under which it had cached the key.
    pub released_grant: Option<NonZeroU64>,
    /// The memory that the write has claimed.
    pub growth: Growth,
    /// The work of applying the command (`weights.rs`). Admission sets it last.
    pub weight: usize,
}

pub(super) enum Request {
    Read(Read),
    Write(Write),
}

impl Request {
    /// Returns the bytes that the request counts toward `IN_FLIGHT_BYTES_MAX`.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Read(_) => 0,
            Self::Write(write) => write.logged.work.weight(),
        }
    }

    /// Makes the node of the client send the request to the next leader.
    pub(super) fn redirect(self, output: &mut PendingOutput) {
        match self {
            Self::Read(read) => output.reject(&read.requester, read.attempt, Response::Moved),
            Self::Write(write) => output.reject(&write.logged.requester, write.attempt, Response::Moved),
        }
    }
}
