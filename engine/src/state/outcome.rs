//! The results of applying a command: its reply, messages that clients get without a request, and
//! lines for the log file.
//!
//! Locks, queues and keys know nothing of Raft, connections or sockets. Their functions receive a
//! `Ctx` (log position and time) and a `Requester`, and return `Outcome`s. Every replica computes
//! the same outcomes, but omits queue messages for clients outside its `Audience`. `Applier`
//! then decides which outcomes this node sends to clients.
//!
//! Invariant: every command in the log gets exactly one `Outcome::Reply`. If a command must wait,
//! as a LOCK, FETCH or REDRIVE may, then a later log entry produces its reply.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{ClientSeq, ConnId, LogPos, NodeId};
use quorate_protocol::peer::JobDelivery;
pub use quorate_protocol::peer::{Delivery, EndedSubscription, LostLock, Push};
use quorate_protocol::reply::Reply;
use quorate_protocol::tracked_push::DeliverySeq;
use quorate_protocol::wire_struct;

wire_struct! {
    /// The sender of a request, to which the reply goes.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Requester {
        /// The connection that sent the request. If a LOCK names no owner, then this connection
        /// owns the lock.
        pub conn: ConnId,
        /// The number of the request on its connection.
        pub request: u64,
        /// The number of the request in its client session; `None` if the request does not belong
        /// to a client session.
        pub client: Option<ClientSeq>,
    }
}

impl Requester {
    /// Returns true if both name the same request of the same connection. The session of its node
    /// may differ.
    pub(crate) fn is_same_attempt(&self, other: &Self) -> bool {
        let attempt = |of: &Self| (of.conn.node, of.conn.conn_number, of.request);
        attempt(self) == attempt(other)
    }
}

/// The log position, the time and the level at which a command is applied. They are equal on every
/// replica.
#[derive(Debug, Clone, Copy)]
pub struct Ctx {
    /// The position of the command in the shard's log.
    pub at: LogPos,
    /// The shard time of the log entry, in milliseconds. Deadlines of keys, locks and messages are
    /// compared with it. It never decreases from entry to entry.
    pub time: u64,
    /// The feature level of the log entry, which selects the rules.
    pub level: FeatureLevel,
}

/// The side that has ended a client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndedBy {
    /// The client has closed the connection, or has died.
    Client,
    /// The node stops, stood still, is cut off, or has lost its session in another shard.
    Node,
}

/// The clients to which a replica sends the outcomes of a command. A replica does not read queue
/// messages for other clients, because it may have to read them from the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Audience {
    /// The leader replies to the clients of all nodes, and may send messages to subscribers.
    #[default]
    All,
    /// A follower replies only to the clients of its own node.
    Local {
        node: NodeId,
        /// A request that needs no reply any more, usually because the leader has replied.
        answered: Option<Requester>,
    },
    /// A replica sends nothing for the entries that were in its log when the node started.
    Empty,
}

impl Audience {
    /// Returns true if the replica sends the reply to this request.
    #[must_use]
    pub fn includes(&self, requester: &Requester) -> bool {
        match self {
            Self::All => true,
            Self::Local { node, answered } => {
                requester.conn.node == *node && answered.as_ref() != Some(requester)
            }
            Self::Empty => false,
        }
    }
}

/// One result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The reply to a command.
    Reply {
        /// The sender of the command.
        to: Requester,
        /// The reply.
        reply: Reply,
    },
    /// The command waits, for example for a lock. A later log entry produces the reply, even if the
    /// leader changes in the meantime.
    Waits {
        /// The sender of the command.
        to: Requester,
    },
    /// A message that a client gets without a request, for example because it has lost a lock.
    Push {
        /// The connection that gets the message.
        to: ConnId,
        /// The message.
        push: Push,
    },
    /// A queue message for a subscriber.
    Delivered {
        /// The connection that gets the message.
        to: ConnId,
        /// The position of the delivery.
        seq: DeliverySeq,
        /// The message.
        push: Push,
    },
    /// See `TrackedPush::InDoubt`.
    InDoubt {
        /// The connection that should have got the message.
        to: ConnId,
        /// The position of the delivery.
        seq: DeliverySeq,
        /// Its name.
        job: JobDelivery,
    },
    /// This key was removed because its deadline has passed.
    Expired(Bytes),
    /// A line for the log file of the server. Only the node of the shard's leader writes it.
    Notice(String),
}

/// Outcomes in the order in which they occurred.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outcomes {
    list: Vec<Outcome>,
    /// Differs between replicas, so it must not affect the tables.
    pub audience: Audience,
}

impl Outcomes {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl core::ops::Deref for Outcomes {
    type Target = Vec<Outcome>;

    fn deref(&self) -> &Vec<Outcome> {
        &self.list
    }
}

impl core::ops::DerefMut for Outcomes {
    fn deref_mut(&mut self) -> &mut Vec<Outcome> {
        &mut self.list
    }
}

impl IntoIterator for Outcomes {
    type Item = Outcome;
    type IntoIter = alloc::vec::IntoIter<Outcome>;

    fn into_iter(self) -> Self::IntoIter {
        self.list.into_iter()
    }
}

/// Adds the reply to a command to the outcomes.
pub fn push_reply(out: &mut Outcomes, to: Requester, reply: Reply) {
    out.push(Outcome::Reply { to, reply });
}
