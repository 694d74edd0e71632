//! The rows of the tables of queues. Their encodings are part of snapshots and digests.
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
use quorate_protocol::op::{Headers, OnExpiry, Op, Rate, Receipt, TenantLimits};
use quorate_protocol::wire::{Added, Malformed, Wire};
use quorate_protocol::{wire_enum, wire_newtype, wire_struct};

use super::label::Label;
use crate::state::outcome::{Ctx, Requester};

/// The number of a topic within its shard. Numbers rise with every new topic and are never reused.
pub(crate) type TopicNumber = u64;
/// The number of a consumer group within its shard, from the same series as the numbers of topics.
pub(crate) type GroupNumber = u64;
/// Identifies the state of a message in a group: the group's number and the message's ID.
pub(crate) type DeliveryKey = (GroupNumber, u64);
pub(crate) type SubscriptionKey = (GroupNumber, ConnId);
/// A delivery whose lease has ended without an answer: the subscription, the message ID, and the
/// attempt.
pub(crate) type UnansweredKey = (SubscriptionKey, (u64, u32));

/// The option KEY.
pub(crate) type MessageKey = Label;
/// The option TENANT.
pub(crate) type Tenant = Label;
/// The number under which a topic stores its tenants (`Topic::tenant_scope`).
pub(crate) type TenantScope = u64;
pub(crate) type TenantKey = (TenantScope, Tenant);

/// The end of a delay that does not end by itself, in shard time. 300 million years are enough.
pub(crate) const NEVER: u64 = u64::MAX / 2;

wire_struct! {
    /// A topic. The key of this row is the topic's name.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Topic {
        /// The number by which other rows refer to the topic.
        pub number: u64,
        /// Set by a QDEL that has found tenants. It comes from the series of `number`.
        pub later_tenant_scope: Added<u64>,
        /// The settings that QSET has changed from their defaults.
        pub settings: Settings,
        /// PURGE or QDEL has deleted all messages up to this ID. Some of them may still be stored,
        /// because they are removed in small steps.
        pub purged: u64,
        /// How many messages were dropped because their TTL was over.
        pub expired: u64,
        /// The topic stays until this shard time even if it is empty, so that QINFO can show
        /// `expired`. 0 if no message has expired lately.
        pub stays_until: u64,
        /// The highest message ID when QDEL last deleted the topic. A later PUB is not a duplicate
        /// of the messages up to this one, even if it repeats the option ID of one of them.
        pub forgotten: u64,
        /// The numbers of deliveries that deleted groups have used.
        pub used_attempts: UsedAttempts,
    }
}

impl Topic {
    pub(crate) fn tenant_scope(&self) -> TenantScope {
        self.later_tenant_scope.unwrap_or(self.number)
    }
}

wire_struct! {
    /// The numbers of deliveries (attempts) that the deleted groups of a topic may have used. A new
    /// group with the same name must not use them again. Otherwise the late ACK of a former
    /// consumer would settle a new delivery.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct UsedAttempts {
        /// The deleted groups have received no message with a higher ID.
        pub last_message: u64,
        pub highest: u32,
    }
}

wire_struct! {
    /// The settings of a topic (QSET). `None` stands for the default.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Settings {
        /// The lease of a delivery in milliseconds.
        pub lease: Option<u64>,
        /// The limits of each tenant that has no own ones.
        pub tenant_defaults: Added<Box<TenantLimits>>,
        /// The number of failures after which a message becomes a dead letter.
        pub max_deliver: Option<u32>,
        /// The delays before the next attempt, in milliseconds: the first one applies after the
        /// first failure, the second one after the second failure, and so on.
        pub backoff: Vec<u64>,
        /// The name of the topic for dead letters. The default is the name of this topic followed
        /// by `op::DEAD_LETTERS`.
        pub dlq: Option<Bytes>,
        /// How long a publisher ID is stored, in milliseconds. During this time, a repeated PUB
        /// with the same ID stores no second message.
        pub dedup: Option<u64>,
        /// What happens to a message whose TTL is over.
        pub on_expiry: Added<OnExpiry>,
        /// The maximum number of messages in the topic.
        pub max_len: Option<u64>,
        /// The rate, lease limit and pause with which a new group begins.
        pub throttle: Added<ThrottleRules>,
        /// The maximum number of messages with the same key that are processed at a time.
        pub key_limit: Option<u32>,
    }
}

wire_struct! {
    /// What holds back the deliveries of a group: QSET RATE, QSET MAXLEASED and QPAUSE.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct ThrottleRules {
        pub rate: Option<Rate>,
        pub max_leased: Option<u32>,
        pub is_paused: bool,
    }
}

wire_struct! {
    /// The NACKs of a group on a full node since its last ACK (`slowdown.rs`).
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Slowdown {
        pub returns: u32,
        /// The pause after the next new job. It is 0 until there are too many `returns`.
        pub pause_ms: u64,
        /// The shard time at which the present pause ends.
        pub until: Option<u64>,
    }
}

wire_struct! {
    /// A group has this row if a rule or a slowdown applies to it. The key is the group's number.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Throttle {
        pub slowdown: Added<Slowdown>,
        pub rules: ThrottleRules,
        pub recent: RateWindow,
    }
}

wire_newtype! {
    /// The deliveries that count toward a rate, in batches, the oldest first: the shard time of the
    /// last delivery, and their number.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct RateWindow(pub Vec<(u64, u32)>);
}

wire_struct! {
    /// A tenant of a topic. The key of this row is a `TenantKey`.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct TenantRow {
        pub topic: u64,
        /// What QSET has set for this tenant.
        pub own: TenantLimits,
        /// Its pause, and the limits that are in effect: its own ones, or else the defaults.
        pub rules: ThrottleRules,
        /// The groups that have lately got its messages, by name, because PURGE replaces a group.
        pub windows: Vec<(Bytes, RateWindow)>,
    }
}

wire_struct! {
    /// The progress in applying new defaults to the tenants of a topic, or in removing them after
    /// QDEL. The key of this row is their `TenantScope`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Revisit {
        pub next: Tenant,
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
    /// What stays with a message when it moves to another topic. Only messages that have headers or
    /// have moved store this.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct JobDetails {
        pub headers: Headers,
        /// The ID that PUB has returned, if the message has moved.
        pub first_id: Option<u64>,
        /// The shard time of that PUB.
        pub published: Option<u64>,
        /// The last reason before the move.
        pub reason: Option<Reason>,
    }
}

impl JobDetails {
    fn bytes(&self) -> usize {
        self.headers.bytes() + self.reason.as_ref().map_or(0, |reason| reason.text.len())
    }
}

wire_struct! {
    /// A consumer group. The key of this row is the group's number.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Group {
        pub topic: u64,
        pub name: Bytes,
        /// The group has received the messages of the main subqueue up to this ID.
        pub cursor: u64,
        /// True if the group was deleted. The row remains until the group's rows in the other
        /// tables are removed, which may take several log entries.
        pub is_deleted: bool,
        /// True if a log entry has interrupted the deliveries of the group, because it had
        /// delivered, skipped or moved too many messages. The next entry continues.
        pub is_interrupted: bool,
        /// The value of `Topic::used_attempts` when the group was added.
        pub used_attempts: UsedAttempts,
        /// The highest number that a delivery of this group has had.
        pub highest_attempt: u32,
    }
}

wire_struct! {
    /// A message. The row never changes. Its key is the message's ID: the log position of its PUB
    /// as a number, or a higher number if the message was moved from another topic.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Message {
        pub topic: u64,
        /// `None` if all options have their default values, as for most messages.
        pub options: Option<Box<MessageOptions>>,
        pub body: Bytes,
    }
}

wire_struct! {
    /// The options of a PUB that are stored with the message.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MessageOptions {
        pub priority: u8,
        /// The option TENANT. A dead letter has it only in its `origin`.
        pub tenant: Added<Bytes>,
        /// The option KEY: messages with the same key are delivered in order.
        pub key: Option<Bytes>,
        /// The option UNIQUE: while a message with this text waits for its first delivery, no
        /// second one is stored.
        pub unique: Option<Bytes>,
        /// True if the message was not ready in all groups immediately, for example because it was
        /// published with a delay. Then it is not in the main subqueue.
        pub is_separate: bool,
        /// The option TTL, in milliseconds. This time starts when the message can first be
        /// delivered.
        pub ttl: Option<u64>,
        /// If the message is a dead letter: where it comes from.
        pub origin: Option<Box<Origin>>,
        pub details: Added<Box<JobDetails>>,
        /// True if REDRIVE has returned the message to the group in which it had failed. Other
        /// groups do not get it.
        pub is_redriven: bool,
    }
}

impl Default for MessageOptions {
    fn default() -> Self {
        Self {
            priority: PRIORITY,
            tenant: Added(None),
            key: None,
            unique: None,
            is_separate: false,
            ttl: None,
            origin: None,
            details: Added(None),
            is_redriven: false,
        }
    }
}

wire_struct! {
    /// The topic and group in which a dead letter has failed. REDRIVE returns it to them.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Origin {
        pub topic: Bytes,
        pub group: Bytes,
        pub failures: u32,
        pub priority: u8,
        pub tenant: Added<Bytes>,
        pub key: Option<Bytes>,
    }
}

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

wire_enum! {
    /// Messages of a group that are delivered in the order of their IDs (`parts/fair_queue.rs`).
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

    /// Returns true if a receipt names the newest delivery of the message.
    pub(crate) fn matches(&self, receipt: &Receipt) -> bool {
        self.attempt > 0 && receipt.attempt.is_none_or(|attempt| attempt == self.attempt)
    }
}

impl Order {
    pub(crate) const MAIN: Self = Self { priority: PRIORITY, tenant: Added(None), key: None };

    fn new(priority: u8, tenant: &Option<Bytes>, key: &Option<Bytes>) -> Self {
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

impl Message {
    /// The priority, the tenant and the key of the message.
    pub(crate) fn order(&self) -> Order {
        match self.options.as_deref() {
            None => Order::MAIN,
            Some(options) => Order::new(options.priority, &options.tenant, &options.key),
        }
    }

    /// Returns true if the message is in the main subqueue: it has no tenant, key, priority or
    /// delay, and belongs to all groups.
    pub(crate) fn is_main(&self) -> bool {
        self.options.as_deref().is_none_or(|options| {
            options.priority == PRIORITY
                && options.tenant.is_none()
                && options.key.is_none()
                && !options.is_separate
        })
    }

    /// The size of the body, the headers and the reason. All budgets of bytes count this.
    pub(crate) fn payload_bytes(&self) -> u32 {
        u32::try_from(self.body.len() + self.details().map_or(0, JobDetails::bytes))
            .expect("each part has a limit")
    }

    pub(crate) fn details(&self) -> Option<&JobDetails> {
        self.options.as_ref()?.details.as_deref()
    }

    /// Copies the headers and the reason, so that they keep no larger buffer in memory.
    pub(crate) fn compact_details(&mut self) {
        let Some(details) = self.options.as_mut().and_then(|options| options.details.0.as_deref_mut()) else {
            return;
        };
        let headers = details.headers.0.iter_mut().flat_map(|(name, value)| [name, value]);
        for text in headers.chain(details.reason.as_mut().map(|reason| &mut reason.text)) {
            *text = Bytes::copy_from_slice(text);
        }
    }

    pub(crate) fn first_id(&self) -> Option<u64> {
        self.details()?.first_id
    }

    pub(crate) fn reason(&self) -> Option<&Reason> {
        self.details()?.reason.as_ref()
    }

    /// Like `order`, but for a dead letter the one that REDRIVE will restore.
    pub(crate) fn first_order(&self) -> Order {
        self.origin()
            .map_or_else(|| self.order(), |origin| Order::new(origin.priority, &origin.tenant, &origin.key))
    }

    pub(crate) fn unique(&self) -> Option<&Bytes> {
        self.options.as_ref()?.unique.as_ref()
    }

    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.options.as_ref()?.origin.as_deref()
    }
}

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
}

wire_enum! {
    /// How a consumer got a message.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Receiver {
        /// By FETCH. The message becomes ready again when the connection closes.
        Fetch = 0,
        /// By FETCH DETACHED. The message becomes ready again when the lease ends, not when the
        /// connection closes.
        Detached = 1,
        /// By a subscription. The message counts towards PREFETCH until it is answered.
        Subscription = 2,
    }
}

wire_struct! {
    /// A delivery that is not settled: the consumer has sent neither ACK nor NACK, and the lease
    /// has not ended.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MessageLease {
        /// The shard time at which the lease ends. Then the message can be delivered again.
        pub until: u64,
        /// The length of the lease, in milliseconds.
        pub length: u64,
        /// The connection that received the message.
        pub conn: ConnId,
        pub seq: DeliverySeq,
        pub receiver: Receiver,
    }
}

wire_struct! {
    /// The position of a delivery among all deliveries of the shard. The default precedes them all.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
    pub struct DeliverySeq {
        /// The index of the log entry.
        pub entry: u64,
        /// The number within the entry, from 1.
        pub number: u32,
    }
}

wire_struct! {
    /// The answers of a consumer that restart the leases of its other deliveries. The key of this
    /// row is the connection.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct ConnAnswers {
        /// Each ACK, NACK and EXTEND that still affects a lease, in the order of the answered
        /// deliveries.
        pub restarts: Vec<Restart>,
        /// Each EXTEND whose lease has not ended.
        pub extensions: Vec<Extension>,
    }
}

wire_struct! {
    /// An ACK, NACK or EXTEND of a consumer. The leases of all deliveries that the same connection
    /// got after the answered one begin again, because it could not begin with them before.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Restart {
        /// The answered delivery.
        pub seq: DeliverySeq,
        /// The shard time of the answer.
        pub time: u64,
    }
}

wire_struct! {
    /// An EXTEND of a consumer. Deliveries that it got after the extended one, but before the
    /// EXTEND, stay leased at least as long.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Extension {
        /// The extended delivery.
        pub seq: DeliverySeq,
        /// The index of the log entry with the EXTEND.
        pub at: u64,
        /// The shard time at which the new lease ends.
        pub until: u64,
    }
}

/// A FETCH that waits for messages. The key of this row is the log position of the FETCH, as a
/// number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub group: u64,
    pub requester: Requester,
    /// The maximum number of messages in the reply.
    pub count: u32,
    /// The lease of each message in milliseconds; `None` stands for the lease in the topic's
    /// settings.
    pub lease: Option<u64>,
    pub receiver: Receiver,
    /// The shard time at which the request stops waiting and gets the reply nil.
    pub deadline: u64,
    /// The option FULL.
    pub is_full: bool,
}

impl Wire for Waiter {
    fn put(&self, out: &mut Vec<u8>) {
        (self.group, self.requester).put(out);
        (self.count, self.lease).put(out);
        [self.receiver == Receiver::Detached, self.is_full].put(out);
        self.deadline.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let ((group, requester), (count, lease)) = (Wire::take(input)?, Wire::take(input)?);
        let [is_detached, is_full] = <[bool; 2]>::take(input)?;
        let receiver = if is_detached { Receiver::Detached } else { Receiver::Fetch };
        Ok(Self { group, requester, count, lease, receiver, deadline: Wire::take(input)?, is_full })
    }
}

wire_struct! {
    /// A subscription. The key of this row is (group, connection).
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Subscription {
        /// PREFETCH: the maximum number of messages that the client has received but not
        /// acknowledged.
        pub prefetch: u32,
        /// The option FULL.
        pub full: Added<()>,
        /// The lease of each message in milliseconds; `None` stands for the lease in the topic's
        /// settings.
        pub lease: Option<u64>,
        /// The log position at which the subscription got its last message, as a number. It shows
        /// which subscription has waited longest.
        pub last_served: u64,
    }
}

wire_struct! {
    /// An ID that a publisher has chosen for a message (the option ID of PUB). If the publisher
    /// repeats its PUB, then the duplicate is detected. The key of this row is (topic number, ID).
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct PublisherId {
        /// The message that was first published with this ID.
        pub message: u64,
        /// The shard time until which duplicates are detected. Then this row is removed.
        pub until: u64,
    }
}

wire_struct! {
    /// The messages of a topic that were published with the same UNIQUE text. The key of this row
    /// is (topic number, text).
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Unique {
        /// The oldest stored message with this text.
        pub first: u64,
        /// A message that was published after the first delivery of the message `first`. It becomes
        /// ready when all groups have settled `first`.
        pub next: Option<u64>,
        /// The state that the message `next` gets when `first` is settled. It may still be delayed.
        pub next_state: MessageState,
    }
}

impl Unique {
    pub(crate) fn new(first: u64) -> Self {
        Self { first, next: None, next_state: MessageState::Ready }
    }
}

wire_struct! {
    /// The TTL of a message that was ready at least once: before that, its time does not run. The
    /// key of this row is the message's ID.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct MessageTtl {
        /// The shard time after which the message is dropped, unless a consumer has it.
        pub ends: u64,
        /// True if a group has dropped the message, so that `Topic::expired` counts it. Another
        /// group may still have it.
        pub is_counted: bool,
    }
}

wire_struct! {
    /// What later PUBs have asked for a message whose TTL has not started. The key of this row is
    /// the message's ID.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct LongerTtl {
        /// The longest TTL, in milliseconds.
        pub length_ms: u64,
        /// The latest shard time at which the message of one of these PUBs would have expired.
        pub until: u64,
    }
}

wire_struct! {
    /// A command on a whole topic that has no reply yet. The key of this row is its log position,
    /// as a number.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TopicCommand {
        pub requester: Requester,
        pub topic: Bytes,
        pub stage: Stage,
    }
}

wire_enum! {
    /// What a `TopicCommand` does next.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Stage {
        /// The command begins when all earlier ones have replied.
        Waiting(op: Op) = 0,
        /// REDRIVE moves dead letters.
        Redriving(redrive: Redrive) = 1,
        /// QSET makes dead letters of the messages that have reached the new MAXDELIVER.
        MovingFailed = 2,
        /// GROUPDEL deletes the messages that only its group needed.
        Sweeping = 3,
        /// GROUPADD FROM START waits for the end of its `Backfill`.
        Backfilling = 4,
        /// QSET TENANT * waits for the end of its `Revisit`.
        Revisiting = 5,
    }
}

wire_struct! {
    /// The progress in giving older messages to a new group. The key of this row is the number of
    /// the topic.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Backfill {
        pub group: u64,
        /// The lowest ID that is not examined yet.
        pub next: u64,
        /// Messages with higher IDs were published when the group existed.
        pub last: u64,
    }
}

wire_struct! {
    /// The progress of a REDRIVE that has more dead letters to move.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Redrive {
        /// The topic with the dead letters.
        pub topic: u64,
        /// The lowest ID that is not examined yet.
        pub next: u64,
        /// The last message to examine. Messages that arrive later stay in the topic.
        pub last: u64,
        /// The number of dead letters that are moved.
        pub moved: u64,
    }
}

wire_struct! {
    /// The progress of a REDRIVE that began before `LevelChange::TopicCommandsReplyLast`. The key
    /// of this row is the number of the topic with the dead letters.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct AnsweredRedrive {
        /// The ID from which REDRIVE continues: the next message that it returns has this ID or a
        /// higher one.
        pub next: u64,
        /// The last message that this REDRIVE returns. Messages that arrive later stay in the
        /// topic.
        pub last: u64,
    }
}

wire_struct! {
    /// The progress of a sweep, which deletes the messages that no group needs any more after PURGE
    /// or GROUPDEL. It examines the main subqueue. The other messages are found by their rows in
    /// the deleted group. The key of this row is the number of the topic.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Sweep {
        /// The ID from which the sweep continues.
        pub next: u64,
        /// The last message that the sweep examines.
        pub last: u64,
        /// Set if other groups were deleted during the sweep: their lowest cursor. Another sweep
        /// then begins after this message.
        pub repeat_after: Option<u64>,
    }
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

wire_struct! {
    /// The progress in releasing what a range of closed connections held: unacknowledged messages,
    /// subscriptions and waiting FETCHes. One log entry does only a part of this work. The
    /// connections are visited in the order of `ConnId::counter`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Disconnecting {
        /// True if all subscriptions and waiting FETCHes of the connections are removed. Then the
        /// connections are visited a second time, to make their messages ready again.
        pub consumers_removed: bool,
        /// The `counter` of the first connection of the range. The connections are visited twice,
        /// each time from this one on.
        pub first: u64,
        /// The `counter` of the connection with which the next log entry continues.
        pub next: u64,
        /// The groups in which a message of the connection `next` has counted as failed. Only the
        /// first message of each group counts, because the client has probably not begun with the
        /// others.
        pub failed_groups: Vec<GroupNumber>,
    }
}
