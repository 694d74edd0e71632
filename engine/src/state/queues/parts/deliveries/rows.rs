//! The rows that say in which state a message is in a group, and who was served last.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::ConnId;
use quorate_protocol::op::Receipt;
use quorate_protocol::wire::{Added, Malformed, Wire};
use quorate_protocol::wire_struct;

use crate::state::queues::types::{
    DeliverySeq, Isolation, LeaseStart, MessageKey, MessageLease, MessageState, Order, Tenant,
};

/// The state of a message in a group.
///
/// A message of the main subqueue gets this row with its first delivery. Before that, it is
/// ready if its ID is higher than `Group::cursor`. All other messages have a row from the
/// beginning. So a message without a row that is not ready is settled in the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delivery {
    /// The number of the latest delivery of the message in this group; 0 if there was none.
    pub attempt: u32,
    /// How many deliveries of the message in this group have failed. If there are too many,
    /// then the message becomes a dead letter.
    pub failures: u32,
    /// True if the message has failed and is no dead letter yet. Then a lower MAXDELIVER may
    /// make it one.
    pub is_retried: bool,
    /// `Message::payload_bytes`. It limits how much a subscription receives
    /// before its client answers.
    pub size: u32,
    /// The fields of the `Order`. As a struct, they would need padding in each row.
    pub priority: u8,
    pub tenant: Option<Tenant>,
    pub key: Option<MessageKey>,
    pub state: MessageState,
    pub suspicion: Suspicion,
    /// True if the latest delivery, of a suspect, has lasted longer than `SUSPECT_HOLD`.
    pub lingers: bool,
}

const _: () = assert!(size_of::<Delivery>() <= 48, "a backlog may have millions of these rows");
/// This bit of the encoded suspicion stands for `Delivery::lingers`.
const LINGERS: u8 = 0x80;

impl Wire for Delivery {
    fn put(&self, out: &mut Vec<u8>) {
        (self.attempt, self.failures).put(out);
        // Before `LevelChange::Suspects`, this byte is a `bool`.
        out.push(
            u8::from(self.is_retried) | (self.suspicion as u8) << 1 | if self.lingers { LINGERS } else { 0 },
        );
        self.size.put(out);
        self.priority.put(out);
        Added(self.tenant.clone()).put(out);
        self.key.put(out);
        self.state.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let ((attempt, failures), byte) = (<(u32, u32)>::take(input)?, u8::take(input)?);
        let suspicion =
            *Suspicion::ALL.get(usize::from((byte & !LINGERS) >> 1)).ok_or(Malformed("unknown suspicion"))?;
        let (size, Order { priority, tenant: Added(tenant), key }, state) =
            (Wire::take(input)?, Wire::take(input)?, Wire::take(input)?);
        Ok(Self {
            attempt,
            failures,
            is_retried: byte & 1 == 1,
            size,
            priority,
            tenant,
            key,
            state,
            suspicion,
            lingers: byte & LINGERS != 0,
        })
    }
}

impl Delivery {
    /// The row of a message that the group has not received yet.
    pub(crate) fn new(
        size: u32,
        Order { priority, tenant: Added(tenant), key }: Order,
        state: MessageState,
    ) -> Self {
        Self {
            attempt: 0,
            failures: 0,
            is_retried: false,
            size,
            priority,
            tenant,
            key,
            state,
            suspicion: Suspicion::None,
            lingers: false,
        }
    }

    pub(crate) fn order(&self) -> Order {
        Order { priority: self.priority, tenant: Added(self.tenant.clone()), key: self.key.clone() }
    }

    pub(crate) fn lease(&self) -> Option<&MessageLease> {
        if let MessageState::Leased(lease) = &self.state { Some(lease) } else { None }
    }

    pub(crate) fn isolation(&self) -> Isolation {
        self.lease().map_or(Isolation::Unknown, |lease| lease.isolation)
    }

    pub(crate) fn lease_start(&self) -> Option<&LeaseStart> {
        self.lease()?.start.as_ref()
    }

    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.state, MessageState::Ready | MessageState::ReadySince(_))
    }

    /// The consumer and the position of the delivery that the connection `conn` answers. If the
    /// lease has ended, its position is not known any more, and all leases of `conn` restart.
    pub(crate) fn answered_by(&self, conn: ConnId) -> (ConnId, DeliverySeq) {
        self.lease().map_or((conn, DeliverySeq::default()), |lease| (lease.conn, lease.seq))
    }

    /// Returns true if a failure or a vanished consumer counts against the message.
    pub(crate) fn has_failures(&self) -> bool {
        self.failures > 0 || self.suspicion != Suspicion::None
    }

    pub(crate) fn forget_failures(&mut self) {
        self.failures = 0;
        self.is_retried = false;
        self.suspicion = Suspicion::None;
        self.lingers = false;
    }

    /// Returns true if a receipt names the newest delivery of the message.
    pub(crate) fn matches(&self, receipt: &Receipt) -> bool {
        self.attempt > 0 && receipt.attempt.is_none_or(|attempt| attempt == self.attempt)
    }
}

/// How likely it is that a message kills its consumers (`suspects.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suspicion {
    None = 0,
    /// One consumer has vanished with the message.
    Once = 1,
    Suspect = 2,
    /// A leased suspect whose connection has received other messages after it.
    Accompanied = 3,
    /// A suspect whose connection receives nothing after it.
    Isolated = 4,
}

impl Suspicion {
    const ALL: [Self; 5] = [Self::None, Self::Once, Self::Suspect, Self::Accompanied, Self::Isolated];

    pub(crate) fn is_suspect(self) -> bool {
        !matches!(self, Self::None | Self::Once)
    }
}

/// What the end of a delivery shows about the message.
#[derive(Clone, Copy)]
pub(crate) enum Evidence {
    ConsumerVanished,
    ConsumerSurvived,
    None,
}

wire_struct! {
    /// When a subqueue or a tenant last delivered a message. The key of this row is its group, its
    /// tenant, and the subqueue.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
    pub struct ServedAt {
        /// The log position, as a number.
        pub at: u64,
        /// See `DeliverySeq::number`.
        pub number: u32,
    }
}
