//! The parsed form of the commands on queues.

use bytes::Bytes;

use super::hash_slots::DEAD_LETTERS;
use super::history::HistoryLimits;
use super::jobs::{Headers, OnExpiry, ThrottleChange};
use super::keys::Fence;
use crate::limits::PRIORITY;
use crate::resources::Demand;
use crate::wire::{Added, Malformed, Wire};
use crate::{wire_enum, wire_struct};

/// The name of the default consumer group, which commands without the option GROUP use. In the
/// structs below, the group `None` means this one.
pub const DEFAULT_GROUP: &[u8] = b"default";

wire_enum! {
    /// The time of the first delivery of a message.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum Start {
        /// The message can be delivered as soon as it is published.
        #[default]
        Now = 0,
        /// DELAY: the message can be delivered after this many milliseconds.
        After(ms: u64) = 1,
        /// AT: the message can be delivered from this time on, in milliseconds since 1970.
        At(unix_ms: u64) = 2,
    }
}

wire_struct! {
    /// `PUB topic body [ID id | NAME text] [UNIQUE u] [TENANT t] [KEY k] [PRIORITY n] [TTL ms]
    /// [DELAY ms | AT unix-ms] [FENCE lock token] [HEADER name value …] [FULL]`: publishes a
    /// message.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Pub {
        /// The topic.
        pub topic: Bytes,
        /// The body of the message.
        pub body: Bytes,
        /// `FULL`: the reply is a map, which also says whether the message is a duplicate.
        pub full: Added<()>,
        /// An id that the publisher has chosen. If a second message with the same id is sent within
        /// a certain time (QSET DEDUP), it is not published.
        pub id: Option<Bytes>,
        /// `NAME`: the time of `id` begins only when the job ends.
        pub is_name: Added<()>,
        /// The option UNIQUE. If a message with the same UNIQUE text already waits in the topic,
        /// this message is not stored.
        pub unique: Option<Bytes>,
        /// The option TENANT: whose job this is.
        pub tenant: Added<Bytes>,
        /// The option KEY. Messages with the same key are delivered in order.
        pub key: Option<Bytes>,
        /// The priority, from 0 to `PRIORITY_MAX`. Messages with a higher priority are delivered
        /// first.
        pub priority: u8,
        /// The time of the first delivery.
        pub start: Start,
        /// The time in milliseconds after which the message is not delivered any more, counted from
        /// `start`.
        pub ttl: Option<u64>,
        /// The headers, if there are any.
        pub headers: Added<Headers>,
        /// If set, the message is published only while this lock is held with this fencing token.
        pub fence: Option<Fence>,
    }
}

impl Pub {
    /// Returns true if the message needs a row in each consumer group from the beginning.
    #[must_use]
    pub fn needs_deliveries(&self) -> bool {
        self.key.is_some()
            || self.tenant.is_some()
            || self.priority != crate::limits::PRIORITY
            || self.start != Start::Now
    }

    /// A message without options.
    #[must_use]
    pub fn new(topic: impl Into<Bytes>, body: impl Into<Bytes>) -> Self {
        Self {
            topic: topic.into(),
            body: body.into(),
            full: Added(None),
            id: None,
            is_name: Added(None),
            unique: None,
            tenant: Added(None),
            key: None,
            priority: PRIORITY,
            start: Start::Now,
            ttl: None,
            headers: Added(None),
            fence: None,
        }
    }

    /// The size of what the topic stores: the body, the UNIQUE text, the tenant, the key and the
    /// headers.
    #[must_use]
    #[inline(always)]
    pub fn stored_bytes(&self) -> usize {
        // A sum that could panic would be computed for each property of `Op::describe`.
        let length = |text: &Option<Bytes>| text.as_ref().map_or(0, Bytes::len);
        let texts = length(&self.unique).wrapping_add(length(&self.key)).wrapping_add(length(&self.tenant));
        self.body.len().wrapping_add(texts).wrapping_add(self.headers.as_ref().map_or(0, Headers::bytes))
    }
}

/// `FETCH topic [GROUP g] [COUNT n] [BLOCK ms] [LEASE ms [DETACHED]]`: receives messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// The topic.
    pub topic: Bytes,
    /// The consumer group; `None` for the default group.
    pub group: Option<Bytes>,
    /// The maximum number of messages; 1 to `FETCH_MAX`.
    pub count: u32,
    /// The longest wait for the first message, in milliseconds. 0: no wait.
    pub block: u64,
    /// `WORKER`: a text that the leases store, such as the host and process of the consumer.
    pub worker: Added<Box<Bytes>>,
    /// The time that the consumer has to acknowledge each message, in milliseconds. `None`: the
    /// default of the topic.
    pub lease: Option<u64>,
    /// `DETACHED`: whether the consumer keeps the messages when its connection ends. If this is
    /// false, the messages are delivered again when the connection ends.
    pub detached: bool,
    /// `FULL`: the reply has a map for each delivery.
    pub full: bool,
    /// `ISOLATE`: the consumer runs suspects alone, and says so with `Extend::is_alone`.
    pub isolates: bool,
}

impl Wire for Fetch {
    fn put(&self, out: &mut Vec<u8>) {
        self.topic.put(out);
        self.group.put(out);
        self.count.put(out);
        self.block.put(out);
        self.worker.put(out);
        self.lease.put(out);
        [self.detached, self.full, self.isolates].put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (topic, group, count) = (Wire::take(input)?, Wire::take(input)?, Wire::take(input)?);
        let (block, worker, lease) = (Wire::take(input)?, Wire::take(input)?, Wire::take(input)?);
        let [detached, full, isolates] = <[bool; 3]>::take(input)?;
        Ok(Self { topic, group, count, block, worker, lease, detached, full, isolates })
    }
}

impl Fetch {
    /// A FETCH of up to `count` messages, without other options.
    #[must_use]
    pub fn new(topic: impl Into<Bytes>, count: u32) -> Self {
        Self {
            topic: topic.into(),
            group: None,
            count,
            block: 0,
            worker: Added(None),
            lease: None,
            detached: false,
            full: false,
            isolates: false,
        }
    }
}

wire_struct! {
    /// The message that an ACK, NACK or EXTEND names, written as `id` or `id@attempt`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Receipt {
        /// The message id.
        pub id: u64,
        /// Which delivery of the message is meant: 1 is the first. So an answer that comes too
        /// late does not settle a later delivery. `None`: the current delivery.
        pub attempt: Option<u32>,
    }
}

/// `ACK topic id … [GROUP g] [RESULT value [HISTORY [ATLEAST ms]]]`: acknowledges messages, so that
/// they are not delivered again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    /// The topic.
    pub topic: Bytes,
    /// `RESULT`: the value for the parent of the one message.
    pub result: Added<Box<Bytes>>,
    /// `HISTORY`: the event of the message keeps `result`.
    pub keeps_result: bool,
    /// `ATLEAST`: the ACK fails unless the event will keep `result` for this time; or 0.
    pub kept_ms: u32,
    /// The consumer group; `None` for the default group.
    pub group: Option<Bytes>,
    /// The messages; 1 to `MANY_MAX`.
    pub receipts: Vec<Receipt>,
}

impl Wire for Ack {
    fn put(&self, out: &mut Vec<u8>) {
        self.topic.put(out);
        self.result.put(out);
        // Without HISTORY, this byte is the one with which an `Option` begins.
        [self.group.is_some(), self.keeps_result, self.kept_ms > 0].put(out);
        if let Some(group) = &self.group {
            group.put(out);
        }
        if self.kept_ms > 0 {
            self.kept_ms.put(out);
        }
        self.receipts.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (topic, result) = Wire::take(input)?;
        let [has_group, keeps_result, has_time] = <[bool; 3]>::take(input)?;
        let group = has_group.then(|| Wire::take(input)).transpose()?;
        let kept_ms = if has_time { u32::take(input)? } else { 0 };
        if has_time && (kept_ms == 0 || !keeps_result) {
            return Err(Malformed("ATLEAST needs HISTORY and a time"));
        }
        Ok(Self { topic, result, keeps_result, kept_ms, group, receipts: Wire::take(input)? })
    }
}

impl Ack {
    /// An ACK without a result.
    #[must_use]
    pub fn new(topic: impl Into<Bytes>, group: Option<Bytes>, receipts: Vec<Receipt>) -> Self {
        Self { topic: topic.into(), result: Added(None), keeps_result: false, kept_ms: 0, group, receipts }
    }
}

wire_struct! {
    /// `NACK topic id [GROUP g] [DELAY ms | BACKOFF] [DEAD] [KEEP] [REASON text] [FULL]`: returns a
    /// message.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Nack {
        /// The topic.
        pub topic: Bytes,
        /// `FULL`: the reply is a map that says what has become of the message.
        pub full: Added<()>,
        /// The consumer group; `None` for the default group.
        pub group: Option<Bytes>,
        /// The message.
        pub receipt: Receipt,
        /// `BACKOFF`: if the topic has no delays of its own, the delay doubles with each failure.
        pub backoff: Added<()>,
        /// The time before the next delivery, in milliseconds. `None`: the delay that QSET BACKOFF
        /// has set.
        pub delay: Option<u64>,
        /// Why the delivery has failed; at most `REASON_BYTES_MAX`.
        pub reason: Added<Bytes>,
        /// `DEAD`: whether the message becomes a dead letter at once, without another delivery.
        pub dead: bool,
        /// Only a leader sets this, while a node is full: after so many NACKs without an ACK, the
        /// deliveries of the group slow down.
        pub returns_max: Added<u32>,
        /// `KEEP`: whether this delivery does not count as a failure. After too many failures, a
        /// message becomes a dead letter.
        pub keep: bool,
    }
}

impl Nack {
    /// Creates a NACK without options: the message goes back to its topic and is delivered again.
    #[must_use]
    pub fn new(topic: impl Into<Bytes>, receipt: Receipt) -> Self {
        Self {
            topic: topic.into(),
            full: Added(None),
            group: None,
            receipt,
            backoff: Added(None),
            delay: None,
            reason: Added(None),
            dead: false,
            returns_max: Added(None),
            keep: false,
        }
    }
}

wire_struct! {
    /// `EXTEND topic id [GROUP g] LEASE ms [ALONE | SHARED]`: changes the time that a consumer has
    /// to acknowledge a message.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Extend {
        /// The topic.
        pub topic: Bytes,
        /// True for `ALONE`: no other job runs in the consumer's process. False for `SHARED`, which
        /// takes that back.
        pub is_alone: Added<bool>,
        /// The consumer group; `None` for the default group.
        pub group: Option<Bytes>,
        /// The message.
        pub receipt: Receipt,
        /// The time that the consumer has from now on to acknowledge the message, in milliseconds.
        pub lease: u64,
    }
}

/// `SUB topic [GROUP g] [PREFETCH n] [LEASE ms] [FULL [ISOLATE]]`: subscribes to a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sub {
    /// The topic.
    pub topic: Bytes,
    /// `WORKER`: a text that the leases store, such as the host and process of the consumer.
    pub worker: Added<Box<Bytes>>,
    /// The consumer group; `None` for the default group.
    pub group: Option<Bytes>,
    /// The maximum number of delivered messages that the subscriber has not acknowledged; 1 to
    /// `PREFETCH_MAX`. At this limit it gets no further message.
    pub prefetch: u32,
    /// `FULL`: each delivery is a map.
    pub full: Added<()>,
    /// The time that the consumer has to acknowledge each message, in milliseconds. `None`: the
    /// default of the topic.
    pub lease: Option<u64>,
    /// See `Fetch::isolates`.
    pub isolates: bool,
}

impl Wire for Sub {
    fn put(&self, out: &mut Vec<u8>) {
        self.topic.put(out);
        self.worker.put(out);
        self.group.put(out);
        (self.prefetch, self.full).put(out);
        // Without ISOLATE, this byte is the one with which an `Option` begins.
        [self.lease.is_some(), self.isolates].put(out);
        if let Some(lease) = self.lease {
            lease.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (topic, worker, group) = (Wire::take(input)?, Wire::take(input)?, Wire::take(input)?);
        let (prefetch, full) = Wire::take(input)?;
        let [has_lease, isolates] = <[bool; 2]>::take(input)?;
        let lease = has_lease.then(|| Wire::take(input)).transpose()?;
        Ok(Self { topic, worker, group, prefetch, full, lease, isolates })
    }
}

wire_struct! {
    /// `QSERVE topic worker slots [GROUP g]`: declares the connection a worker of a group.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Serve {
        /// The topic.
        pub topic: Bytes,
        /// The consumer group; `None` for the default group.
        pub group: Option<Bytes>,
        /// The name of the worker.
        pub worker: Bytes,
        /// How many jobs the worker runs at a time. With 0, it ends its work for this group.
        pub slots: u32,
    }
}

impl Sub {
    /// A SUB with this PREFETCH, and without other options.
    #[must_use]
    pub fn new(topic: impl Into<Bytes>, prefetch: u32) -> Self {
        Self {
            topic: topic.into(),
            worker: Added(None),
            group: None,
            prefetch,
            full: Added(None),
            lease: None,
            isolates: false,
        }
    }
}

wire_struct! {
    /// The arguments of `UNSUB topic [GROUP g]` and `GROUPDEL topic g`: a topic and one of its
    /// consumer groups.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Group {
        /// The topic.
        pub topic: Bytes,
        /// The consumer group; `None` for the default group.
        pub group: Option<Bytes>,
    }
}

wire_struct! {
    /// `GROUPADD topic g [FROM START|NOW]`: adds a consumer group to a topic.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct GroupAdd {
        /// The topic.
        pub topic: Bytes,
        /// The consumer group; `None` for the default group.
        pub group: Option<Bytes>,
        /// True if the group also gets the messages that the topic already holds when the group is
        /// added.
        pub from_start: bool,
    }
}

wire_struct! {
    /// `QSET topic [LEASE ms] [MAXDELIVER n] [BACKOFF ms …] [DLQ t] [DEDUP ms] [MAXLEN n]
    /// [KEYLIMIT n] [RATE n ms] [MAXLEASED n] [ONEXPIRY DROP|DEAD] [HISTORY n ms]`: changes the
    /// settings of a topic. A setting whose field is `None` does not change.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct QSet {
        /// The topic.
        pub topic: Bytes,
        /// ATLEAST: `dedup` and `history` only raise the times that the topic has.
        pub at_least: Added<()>,
        /// The default time that a consumer has to acknowledge a message, in milliseconds.
        pub lease: Option<u64>,
        /// The number of crashes after which a message becomes a dead letter; `Some(None)` is OFF.
        pub max_crashes: Added<Option<u32>>,
        /// The number of failures after which a message becomes a dead letter.
        pub max_deliver: Option<u32>,
        /// How long this topic keeps a dead letter, in milliseconds; `Some(None)` is OFF.
        pub dead_ttl: Added<Option<u64>>,
        /// The time before the next delivery in milliseconds: after the first failure, after the
        /// second one, and so on. The last value applies to all further failures.
        pub backoff: Option<Vec<u64>>,
        /// The topic for dead letters, in the same shard. The default is the topic's name followed
        /// by `DEAD_LETTERS`.
        pub dlq: Option<Bytes>,
        /// HISTORY; `Some(None)` is OFF.
        pub history: Added<Option<HistoryLimits>>,
        /// The time for which the topic remembers the ID of a PUB, in milliseconds. Within this
        /// time, a second PUB with the same ID publishes nothing.
        pub dedup: Option<u64>,
        /// What happens to a message whose TTL is over.
        pub on_expiry: Added<OnExpiry>,
        /// The maximum number of messages in the topic.
        pub max_len: Option<u64>,
        /// RATE and MAXLEASED.
        pub throttle: Added<ThrottleChange>,
        /// The maximum number of messages with the same key (PUB KEY) that consumers may process at
        /// the same time.
        pub key_limit: Option<u32>,
    }
}

impl QSet {
    /// A full node accepts a QSET that only deletes a history.
    pub(super) fn demand(&self) -> Demand {
        let only_off = || Self { topic: self.topic.clone(), history: Added(Some(None)), ..Self::default() };
        if *self.history == Some(None) && *self == only_off() { Demand::Frees } else { Demand::Adds }
    }
}

wire_struct! {
    /// `QLIST [MATCH pattern] [COUNT n]`, or QSTATS with the same options: lists topics.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ListTopics {
        /// If set, only topics whose names match this pattern are listed.
        pub pattern: Option<Bytes>,
        /// The maximum number of topics that each shard returns.
        pub count: u32,
    }
}

wire_struct! {
    /// `QLEASES topic [FROM id] [COUNT n]`: lists the leased messages of a topic.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ListLeases {
        /// The topic.
        pub topic: Bytes,
        /// The lowest message ID that is listed.
        pub from: u64,
        /// The maximum number of leases.
        pub count: u32,
    }
}

wire_struct! {
    /// `PEEK topic [COUNT n]`: shows messages without delivering them.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Peek {
        /// The topic.
        pub topic: Bytes,
        /// The maximum number of messages.
        pub count: u32,
    }
}

/// Returns true if a topic holds the dead letters of another topic: its name then ends with
/// `DEAD_LETTERS`.
#[must_use]
pub fn holds_dead_letters(topic: &[u8]) -> bool {
    topic.ends_with(DEAD_LETTERS)
}
