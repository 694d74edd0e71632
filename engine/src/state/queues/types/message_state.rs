//! The states of a message, and its place in the order of deliveries.
//!
//! A topic has consumer groups, and each group receives every message. So a message has one state
//! in each group:
//!
//! ```text
//!      PUB            FETCH, SUB             ACK
//!  ─────────▶ Ready ────────────▶ Leased ─────────▶ Settled
//!              ▲  ▲                 │ │ │
//!   time is up │  └─────────────────┘ │ └─────────▶ Settled, and Ready in the dead letter topic
//!              │    connection ends   │
//!  ─────────▶ Delayed ◀───────────────┘   after MAXDELIVER failures, or NACK DEAD
//!   PUB DELAY       NACK, or the lease ends
//! ```
//!
//! A message is deleted when it is settled in all groups.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::PRIORITY;
pub(crate) use quorate_protocol::tracked_push::DeliverySeq;
use quorate_protocol::wire::{Added, Malformed, Wire};
use quorate_protocol::{wire_enum, wire_struct};

use super::keys::{MessageKey, Tenant};
use super::label::Label;
use crate::state::outcome::Ctx;

/// The end of a delay that does not end by itself, in shard time. 300 million years are enough.
pub(crate) const NEVER: u64 = u64::MAX / 2;

wire_enum! {
    /// The state of a message in a group. The diagram at the top of this file shows how it changes.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum MessageState {
        /// The next consumer gets the message.
        Ready = 0,
        /// The message becomes ready after this shard time.
        Delayed(until: u64) = 1,
        /// A consumer has the message. The box keeps the rows of waiting messages small.
        Leased(lease: Box<MessageLease>) = 2,
        /// The message becomes ready at this time, in milliseconds since 1970 (PUB AT).
        Scheduled(unix_ms: u64) = 3,
        /// `Ready` since this shard time. The rows of deliveries get this state instead from
        /// `LevelChange::Ages` on.
        ReadySince(time: u64) = 4,
    }
}

impl MessageState {
    /// The form in which a row stores this state if it begins now.
    pub(crate) fn beginning(self, ctx: &Ctx) -> Self {
        let has_time = self == Self::Ready && ctx.level.has(LevelChange::Ages);
        if has_time { Self::ReadySince(ctx.time) } else { self }
    }

    /// The shard time at which a delay ends by itself, if it does. `clock` is the wall-clock time
    /// at which shard time was 0.
    pub(crate) fn delay_end(&self, clock: i64) -> Option<u64> {
        match *self {
            Self::Delayed(until @ ..NEVER) => Some(until),
            Self::Scheduled(unix_ms) => Some(shard_time(unix_ms, clock)),
            _ => None,
        }
    }
}

/// Converts a time in milliseconds since 1970 to shard time. `clock` is the time in milliseconds
/// since 1970 at which shard time was 0.
pub(crate) fn shard_time(unix_ms: u64, clock: i64) -> u64 {
    let ms = i64::try_from(unix_ms).unwrap_or(i64::MAX).saturating_sub(clock);
    u64::try_from(ms).unwrap_or(0)
}

/// How a consumer got a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Receiver {
    /// By FETCH. The message becomes ready again when the connection closes.
    Fetch = 0,
    /// By FETCH DETACHED. The message becomes ready again when the lease ends, not when the
    /// connection closes.
    Detached = 1,
    /// By a subscription. The message counts towards PREFETCH until it is answered.
    Subscription = 2,
}

/// What a consumer has said about the other jobs in its process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Nothing. The shard sees only the leases of the connection.
    Unknown = 0,
    /// The consumer runs suspects alone (ISOLATE), but does not say so of this delivery.
    Shared = 1,
    /// No other job runs in the process (EXTEND ALONE).
    Alone = 2,
}

/// A delivery that is not settled: the consumer has sent neither ACK nor NACK, and the lease has
/// not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MessageLease {
    /// The lease time at which the lease ends. Then the message can be delivered again.
    pub until: u64,
    /// The length of the lease, in milliseconds.
    pub length: u64,
    /// The connection that received the message.
    pub conn: ConnId,
    pub seq: DeliverySeq,
    /// From `LevelChange::WorkersNamed` on.
    pub start: Added<LeaseStart>,
    /// The number of the FETCH on `conn`, from `LevelChange::FailedWaitsWithdrawn` on.
    /// The encoding is unambiguous because a lease with this field also has `start`.
    pub request: Added<u64>,
    pub receiver: Receiver,
    pub isolation: Isolation,
    /// True if the worker has announced its stop.
    pub is_stopping: bool,
}

impl Wire for MessageLease {
    fn put(&self, out: &mut Vec<u8>) {
        (self.until, self.length).put(out);
        (self.conn, self.seq).put(out);
        self.start.put(out);
        self.request.put(out);
        // Before `LevelChange::SuspectsRunAlone`, this byte has only the receiver.
        out.push(self.receiver as u8 | (self.isolation as u8) << 2 | u8::from(self.is_stopping) << 4);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let ((until, length), (conn, seq)) = Wire::take(input)?;
        let ((start, request), byte): (_, u8) = Wire::take(input)?;
        let unknown = || Malformed("unknown kind of lease");
        let receivers = [Receiver::Fetch, Receiver::Detached, Receiver::Subscription];
        let isolations = [Isolation::Unknown, Isolation::Shared, Isolation::Alone];
        let receiver = *receivers.get(usize::from(byte & 3)).ok_or_else(unknown)?;
        let isolation = *isolations.get(usize::from(byte >> 2 & 3)).ok_or_else(unknown)?;
        let is_stopping = *[false, true].get(usize::from(byte >> 4)).ok_or_else(unknown)?;
        Ok(Self { until, length, conn, seq, start, request, receiver, isolation, is_stopping })
    }
}

wire_struct! {
    /// When a delivery has begun, and for whom.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct LeaseStart {
        /// The shard time.
        pub time: u64,
        /// The option WORKER of the consumer.
        pub worker: Option<Label>,
    }
}

wire_struct! {
    /// Why a delivery has failed. As a row, its key is that of the `Delivery`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Reason {
        pub text: Bytes,
        /// The shard time of the failure.
        pub time: u64,
    }
}

wire_struct! {
    /// The options of a message that decide when it is delivered.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Order {
        pub priority: u8,
        pub tenant: Added<Tenant>,
        /// The option KEY: messages of a tenant with the same key are delivered one after another.
        pub key: Option<MessageKey>,
    }
}

impl Order {
    pub(crate) const MAIN: Self = Self { priority: PRIORITY, tenant: Added(None), key: None };

    pub(crate) fn new(priority: u8, tenant: &Option<Bytes>, key: &Option<Bytes>) -> Self {
        Self {
            priority,
            tenant: Added(tenant.as_deref().map(Label::new)),
            key: key.as_deref().map(Label::new),
        }
    }

    pub(crate) fn copy_of_tenant(&self) -> Option<Bytes> {
        self.tenant.as_ref().map(Label::to_bytes)
    }

    pub(crate) fn copy_of_key(&self) -> Option<Bytes> {
        self.key.as_ref().map(Label::to_bytes)
    }

    pub(crate) fn subqueue(&self) -> Subqueue {
        self.key.clone().map_or(Subqueue::Plain(self.priority), Subqueue::Keyed)
    }
}

wire_enum! {
    /// Messages of a group that are delivered in the order of their IDs
    /// (`deliveries/fair_queue.rs`).
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Subqueue {
        /// All messages without a key that have this priority.
        Plain(priority: u8) = 0,
        /// All messages with this key.
        Keyed(key: MessageKey) = 1,
    }
}

impl Subqueue {
    pub(crate) const MAIN: Self = Self::Plain(PRIORITY);
}
