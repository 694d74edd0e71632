//! The methods of `Client` for queues: publish, fetch and acknowledge messages, and manage topics.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::cause::Cause;
use quorate_protocol::limits::{MANY_MAX, REASON_BYTES_MAX, REDRIVE_TIMEOUT, TOPICS_COUNT_MAX};
use quorate_protocol::op::cut_text;
use quorate_protocol::reply::Reply;
use tokio::task::JoinSet;

use crate::arguments::{flag, group_option, millis, option, option_bytes};
use crate::client::Client;
use crate::decode::{Fields, boolean, bytes, duration, list, number, ok, optional, small_number, unexpected};
use crate::error::Error;
use crate::message::{Message, OnExpiry};
use crate::transport::{Request, RetryPolicy};

/// Options of [`Client::publish`].
#[derive(Debug, Clone, Default)]
pub struct Publish {
    id: Option<Bytes>,
    pub(crate) unique: Option<Bytes>,
    key: Option<Bytes>,
    tenant: Option<Bytes>,
    priority: Option<u8>,
    delay: Option<Duration>,
    at: Option<SystemTime>,
    pub(crate) ttl: Option<Duration>,
    fence: Option<(Bytes, u64)>,
    headers: BTreeMap<String, Bytes>,
}

impl Publish {
    /// Sets an id for deduplication: a second message with the same id within two minutes
    /// ([`TopicSettings::dedup`]) is not published. The client already resends requests safely. The
    /// id is useful if the publisher itself restarts and repeats its work. Make the topic's time as
    /// long as such a repetition can take.
    ///
    /// The id stays in use when its message is done or removed. [`Client::publish_full`] reports a
    /// duplicate, and [`RemoveJobs::forget_id`](crate::RemoveJobs::forget_id) frees the id.
    #[must_use]
    pub fn id(mut self, id: impl Into<Bytes>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// UNIQUE: while a message with the same text waits in the topic, no second one is stored.
    /// While such a message is processed, one more is stored and delivered after it.
    #[must_use]
    pub fn unique(mut self, text: impl Into<Bytes>) -> Self {
        self.unique = Some(text.into());
        self
    }

    /// KEY: messages with the same key are delivered in order, one at a time
    /// ([`TopicSettings::key_limit`]). Messages with different keys are delivered in turn, so that
    /// many messages with one key do not delay the others.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// TENANT: whose job it is. Tenants share the handlers fairly, and can have limits of their
    /// own. A key orders the messages of one tenant.
    #[must_use]
    pub fn tenant(mut self, tenant: impl Into<Bytes>) -> Self {
        self.tenant = Some(tenant.into());
        self
    }

    /// Sets the priority, from 0 to 9. Messages with a higher priority are delivered first.
    /// Default: 4.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.priority = Some(priority);
        self
    }

    /// Delays the first delivery by this time. Cannot be combined with [`Publish::at`].
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = Some(delay);
        self
    }

    /// AT: delivers the message at this time, by the clock of the shard's leader.
    #[must_use]
    pub fn at(mut self, time: SystemTime) -> Self {
        self.at = Some(time);
        self
    }

    /// TTL: drops the message this long after it could first be delivered. A consumer that has it
    /// may finish. But if the message fails or returns after this time, for example at a deploy, it
    /// is dropped too. See [`TopicSettings::on_expiry`].
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// FENCE: publishes only while the lock is held with this token. Otherwise the call fails with
    /// the code FENCED. The lock and the topic must belong to the same shard.
    #[must_use]
    pub fn fenced(mut self, lock: impl Into<Bytes>, token: u64) -> Self {
        self.fence = Some((lock.into(), token));
        self
    }

    /// HEADER: sets a header, such as a trace context. A name has 1 to 128 printable ASCII
    /// characters without spaces. A message has at most 32 headers, of 8 KiB together.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }

    pub(crate) fn args(self, topic: Bytes, body: Bytes) -> Vec<Bytes> {
        let mut args = vec![topic, body];
        option_bytes(&mut args, "ID", self.id);
        option_bytes(&mut args, "UNIQUE", self.unique);
        option_bytes(&mut args, "KEY", self.key);
        option_bytes(&mut args, "TENANT", self.tenant);
        option(&mut args, "PRIORITY", self.priority);
        option(&mut args, "DELAY", self.delay.map(millis));
        // AT does not accept 0, so a time before 1970 is sent as 1. Both are in the past, so the
        // message is delivered at once.
        let unix_time = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
        option(&mut args, "AT", self.at.map(|time| unix_time(time).as_millis().max(1)));
        option(&mut args, "TTL", self.ttl.map(millis));
        if let Some((lock, token)) = self.fence {
            args.extend([Bytes::from_static(b"FENCE"), lock, Bytes::from(token.to_string())]);
        }
        for (name, value) in self.headers {
            args.extend([Bytes::from_static(b"HEADER"), name.into(), value]);
        }
        args
    }
}

/// The result of [`Client::publish_full`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Publication {
    /// The id of the message. For a duplicate, it is the id of the earlier one.
    pub id: u64,
    /// True if nothing was stored, because of [`Publish::id`] or [`Publish::unique`].
    pub is_duplicate: bool,
}

/// Options of [`Client::fetch`].
#[derive(Debug, Clone, Default)]
pub struct Fetch {
    group: Option<Bytes>,
    count: Option<u32>,
    block: Duration,
    lease: Option<Duration>,
    detached: bool,
}

impl Fetch {
    /// Sets the consumer group ([`Client::add_group`]). Default: the default group, which every
    /// topic has.
    #[must_use]
    pub fn group(mut self, group: impl Into<Bytes>) -> Self {
        self.group = group_option(group);
        self
    }

    /// Sets the maximum number of messages, from 1 to 1024. Default: 1.
    #[must_use]
    pub fn count(mut self, messages: u32) -> Self {
        self.count = Some(messages);
        self
    }

    /// Sets how long to wait for the first message. Default: no waiting.
    #[must_use]
    pub fn block(mut self, block: Duration) -> Self {
        self.block = block;
        self
    }

    /// Sets the lease of the messages, which is the time that this consumer has to acknowledge
    /// them. Default: the lease of the topic (30 s).
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = Some(lease);
        self
    }

    /// DETACHED: the messages stay leased for this time, even if the connection breaks. So another
    /// process can acknowledge them later.
    #[must_use]
    pub fn detached(mut self, lease: Duration) -> Self {
        self.detached = true;
        self.lease(lease)
    }
}

/// Options of [`Client::nack_with`].
#[derive(Debug, Clone, Default)]
pub struct Nack {
    pub(crate) delay: Option<Duration>,
    pub(crate) backoff: bool,
    pub(crate) keep: bool,
    pub(crate) dead: bool,
    pub(crate) reason: Option<Bytes>,
}

impl Nack {
    /// Sets the time until the next delivery. Default: see [`TopicSettings::backoff`].
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay: Some(delay), ..self }
    }

    /// BACKOFF: if the topic has no [`TopicSettings::backoff`], the delay is about 1 s after the
    /// first failure, and doubles with each, up to 5 minutes.
    #[must_use]
    pub fn backoff(self) -> Self {
        Self { backoff: true, ..self }
    }

    /// KEEP: counts no failure, as [`Client::release`].
    #[must_use]
    pub fn keep(self) -> Self {
        Self { keep: true, ..self }
    }

    /// DEAD: makes the message a dead letter at once, as [`Client::reject`].
    #[must_use]
    pub fn dead(self) -> Self {
        Self { dead: true, ..self }
    }

    /// REASON: stores this text with the message, for [`Client::job_info`]. It is cut to 4 KiB, and
    /// in a flood of failures to 128 bytes, so begin with a summary.
    #[must_use]
    pub fn reason(self, text: impl Into<Bytes>) -> Self {
        let text: Bytes = text.into();
        Self { reason: Some(cut_text(&text, REASON_BYTES_MAX)), ..self }
    }

    pub(crate) fn args(self, message: &Message) -> Vec<Bytes> {
        let mut args = message.nack_args(self.delay);
        flag(&mut args, "BACKOFF", self.backoff);
        flag(&mut args, "KEEP", self.keep);
        flag(&mut args, "DEAD", self.dead);
        option_bytes(&mut args, "REASON", self.reason);
        args
    }
}

/// Settings of a topic. Settings that are not given remain unchanged.
#[derive(Debug, Clone, Default)]
pub struct TopicSettings {
    lease: Option<Duration>,
    max_deliver: Option<u32>,
    backoff: Vec<Duration>,
    dlq: Option<Bytes>,
    dedup: Option<Duration>,
    max_len: Option<u64>,
    key_limit: Option<u32>,
    /// The words of the option RATE.
    rate: Vec<Bytes>,
    max_leased: Option<Bytes>,
    on_expiry: Option<OnExpiry>,
    max_crashes: Option<Bytes>,
    dead_ttl: Option<Bytes>,
}

impl TopicSettings {
    /// Sets the default lease of a delivery, which is the time that a consumer has to acknowledge a
    /// message. Default: 30 s.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = Some(lease);
        self
    }

    /// Sets the number of failures after which a message becomes a dead letter. Default: 16.
    #[must_use]
    pub fn max_deliver(mut self, failures: u32) -> Self {
        self.max_deliver = Some(failures);
        self
    }

    /// Sets the delays before the next delivery of a failed message: after the first failure, after
    /// the second one, and so on. The last delay applies to all further failures. If all delays are
    /// 0, which is the default, or if there are none, the message is delivered again at once.
    #[must_use]
    pub fn backoff(mut self, delays: impl IntoIterator<Item = Duration>) -> Self {
        self.backoff = delays.into_iter().collect();
        if self.backoff.is_empty() {
            self.backoff.push(Duration::ZERO);
        }
        self
    }

    /// Sets the topic to which messages move when they become dead letters. Both topics must belong
    /// to the same shard. Default: `topic.dlq`.
    #[must_use]
    pub fn dead_letters(mut self, topic: impl Into<Bytes>) -> Self {
        self.dlq = Some(topic.into());
        self
    }

    /// Sets for how long the topic remembers the ids of [`Publish::id`]. Default: 2 minutes.
    #[must_use]
    pub fn dedup(mut self, window: Duration) -> Self {
        self.dedup = Some(window);
        self
    }

    /// Sets the maximum number of messages in the topic. If it is reached, [`Client::publish`]
    /// fails with the code QFULL.
    #[must_use]
    pub fn max_len(mut self, messages: u64) -> Self {
        self.max_len = Some(messages);
        self
    }

    /// Sets how many messages with the same key ([`Publish::key`]) are processed at a time. With
    /// more than 1, their order is not guaranteed. Default: 1.
    #[must_use]
    pub fn key_limit(mut self, messages: u32) -> Self {
        self.key_limit = Some(messages);
        self
    }

    /// RATE: each group gets at most this many deliveries in any time of the length `window`, over
    /// all its consumers.
    #[must_use]
    pub fn rate(mut self, deliveries: u32, window: Duration) -> Self {
        self.rate = vec!["RATE".into(), deliveries.to_string().into(), millis(window).to_string().into()];
        self
    }

    /// Removes the limit of [`TopicSettings::rate`].
    #[must_use]
    pub fn rate_off(mut self) -> Self {
        self.rate = vec!["RATE".into(), "OFF".into()];
        self
    }

    /// MAXLEASED: the consumers of each group have at most this many messages at a time.
    #[must_use]
    pub fn max_leased(mut self, messages: u32) -> Self {
        self.max_leased = Some(messages.to_string().into());
        self
    }

    /// Removes the limit of [`TopicSettings::max_leased`].
    #[must_use]
    pub fn max_leased_off(mut self) -> Self {
        self.max_leased = Some("OFF".into());
        self
    }

    /// ONEXPIRY: sets what happens to a message at the end of its [`Publish::ttl`]. Default:
    /// [`OnExpiry::Drop`].
    #[must_use]
    pub fn on_expiry(mut self, action: OnExpiry) -> Self {
        self.on_expiry = Some(action);
        self
    }

    /// MAXCRASHES: a message becomes a dead letter when so many consumers have vanished with it,
    /// from 3 to 1000. Default: 3, but only at a crash in which a worker ran the message alone.
    #[must_use]
    pub fn max_crashes(mut self, crashes: u32) -> Self {
        self.max_crashes = Some(crashes.to_string().into());
        self
    }

    /// Removes the limit of [`TopicSettings::max_crashes`].
    #[must_use]
    pub fn max_crashes_off(mut self) -> Self {
        self.max_crashes = Some("OFF".into());
        self
    }

    /// DEADTTL: deletes each dead letter this long after its death. It is a setting of a
    /// dead-letter queue, so pass it to [`Client::set_topic`] with a name such as `orders.dlq`.
    /// Default: dead letters stay.
    #[must_use]
    pub fn dead_ttl(mut self, ttl: Duration) -> Self {
        self.dead_ttl = Some(millis(ttl).to_string().into());
        self
    }

    /// Removes the limit of [`TopicSettings::dead_ttl`].
    #[must_use]
    pub fn dead_ttl_off(mut self) -> Self {
        self.dead_ttl = Some("OFF".into());
        self
    }

    fn args(self, topic: Bytes) -> Vec<Bytes> {
        let mut args = vec![topic];
        option(&mut args, "LEASE", self.lease.map(millis));
        option(&mut args, "MAXDELIVER", self.max_deliver);
        if !self.backoff.is_empty() {
            args.push(Bytes::from_static(b"BACKOFF"));
            args.extend(self.backoff.into_iter().map(|delay| Bytes::from(millis(delay).to_string())));
        }
        option_bytes(&mut args, "DLQ", self.dlq);
        option(&mut args, "DEDUP", self.dedup.map(millis));
        option(&mut args, "MAXLEN", self.max_len);
        option(&mut args, "KEYLIMIT", self.key_limit);
        args.extend(self.rate);
        option_bytes(&mut args, "MAXLEASED", self.max_leased);
        option(&mut args, "ONEXPIRY", self.on_expiry.map(OnExpiry::name));
        option_bytes(&mut args, "MAXCRASHES", self.max_crashes);
        option_bytes(&mut args, "DEADTTL", self.dead_ttl);
        args
    }
}

/// The state and settings of a topic, from QINFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicInfo {
    /// The number of messages that at least one consumer group has not acknowledged.
    pub messages: u64,
    /// The number of messages that were dropped because their TTL was over.
    pub expired: u64,
    /// The consumer groups.
    pub groups: Vec<GroupInfo>,
    /// The default time that a consumer has to acknowledge a message.
    pub lease: Duration,
    /// The number of failures after which a message becomes a dead letter.
    pub max_deliver: u64,
    /// The delays before a failed message is delivered again: after its first failure, after the
    /// second one, and so on.
    pub backoff: Vec<Duration>,
    /// The topic for dead letters; `None` if this topic itself contains dead letters.
    pub dead_letters: Option<Bytes>,
    /// How long the topic remembers the ids of [`Publish::id`].
    pub dedup: Duration,
    /// The maximum number of messages in the topic.
    pub max_len: u64,
    /// How many messages with the same key ([`Publish::key`]) are processed at a time.
    pub key_limit: u64,
}

/// The state of a consumer group, from QINFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupInfo {
    /// The name; `default` is the group of calls without a group.
    pub name: Bytes,
    /// The number of messages that can be delivered.
    pub ready: u64,
    /// The number of messages whose delay is not over.
    pub delayed: u64,
    /// The number of messages that were delivered and are not acknowledged yet.
    pub unacknowledged: u64,
    /// The number of subscriptions.
    pub subscriptions: u64,
    /// The number of FETCH requests that wait for messages.
    pub waiting: u64,
}

/// A message that [`Client::peek`] shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredMessage {
    /// The id of the message.
    pub id: u64,
    /// The payload.
    pub body: Bytes,
    /// The key that the publisher gave to the message ([`Publish::key`]).
    pub key: Option<Bytes>,
    /// The priority that the publisher gave to the message ([`Publish::priority`]).
    pub priority: u64,
    /// Where the message has failed, if it is a dead letter.
    pub origin: Option<Origin>,
}

/// Where a dead letter comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The topic.
    pub topic: Bytes,
    /// The consumer group.
    pub group: Bytes,
    /// The number of failures.
    pub failures: u64,
}

impl Client {
    /// PUB: publishes a message. Returns its id when a majority of the replicas has the message on
    /// stable storage.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn publish(
        &self,
        topic: impl Into<Bytes>,
        body: impl Into<Bytes>,
        options: Publish,
    ) -> Result<u64, Error> {
        Ok(self.publish_full(topic, body, options).await?.id)
    }

    /// PUB FULL: like [`Client::publish`], and also tells whether the message was a duplicate.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn publish_full(
        &self,
        topic: impl Into<Bytes>,
        body: impl Into<Bytes>,
        options: Publish,
    ) -> Result<Publication, Error> {
        let (topic, id, tenant) = (topic.into(), options.id.clone(), options.tenant.clone());
        let may_be_duplicate = id.is_some() || options.unique.is_some();
        let mut args = options.args(topic.clone(), body.into());
        flag(&mut args, "FULL", may_be_duplicate);
        let mut fields = match (self.send("PUB", args, RetryPolicy::InSession).await, id) {
            // A full node also refuses a duplicate, although its job will run.
            (Err(error), Some(id))
                if error.has_cause(Cause::MemoryFull) || error.has_cause(Cause::DiskFull) =>
            {
                let args = vec![topic, id, "TENANT".into(), tenant.unwrap_or_default()];
                let id = self.send("QFIND", args, RetryPolicy::Read).await.and_then(number).or(Err(error))?;
                return Ok(Publication { id, is_duplicate: true });
            }
            (reply, _) if may_be_duplicate => Fields::of(reply?)?,
            (reply, _) => return Ok(Publication { id: number(reply?)?, is_duplicate: false }),
        };
        Ok(Publication { id: number(fields.take("id"))?, is_duplicate: boolean(fields.take("duplicate"))? })
    }

    /// FETCH: returns messages that are leased to this connection. The result is empty if no
    /// message arrives within the waiting time.
    ///
    /// If the connection breaks before the reply, then the client resends the request. Messages
    /// that were delivered to the old connection are delivered again, with the next attempt number.
    /// With [`Fetch::detached`], the resent request fetches no further messages: it returns the
    /// result of the first one, which may be empty before the waiting time is over.
    ///
    /// If the future is dropped, the wait ends. Messages that still arrive return to the topic at
    /// once. This does not count as a failure.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn fetch(&self, topic: impl Into<Bytes>, options: Fetch) -> Result<Vec<Message>, Error> {
        let (topic, group): (Bytes, _) = (topic.into(), options.group);
        let mut args = vec![topic.clone(), "FULL".into()];
        option_bytes(&mut args, "GROUP", group.clone());
        option(&mut args, "COUNT", options.count);
        option(&mut args, "BLOCK", (!options.block.is_zero()).then(|| millis(options.block)));
        option(&mut args, "LEASE", options.lease.map(millis));
        flag(&mut args, "DETACHED", options.detached);
        // Detached messages stay leased when the connection breaks. So a second FETCH would not get
        // the messages of the first one. In a session, it gets the stored reply of the first one
        // instead.
        let policy = if options.detached { RetryPolicy::InSession } else { RetryPolicy::Repeatable };
        messages(&topic, group.as_ref(), self.send_waiting("FETCH", args, policy, options.block).await?)
    }

    /// ACK: acknowledges a delivery. Returns false if the message was acknowledged before, or if it
    /// was delivered again since this delivery.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn ack(&self, message: &Message) -> Result<bool, Error> {
        boolean(self.send("ACK", message.args(), RetryPolicy::InSession).await?)
    }

    /// ACK: acknowledges several deliveries. Returns how many were acknowledged by this call. The
    /// client sends one request for each topic and group, and for each 1024 deliveries.
    ///
    /// # Errors
    /// See [`Error`]. After an error, some deliveries may be acknowledged and others not.
    pub async fn ack_all<'a>(&self, messages: impl IntoIterator<Item = &'a Message>) -> Result<u64, Error> {
        let mut receipts: BTreeMap<_, Vec<Bytes>> = BTreeMap::new();
        for message in messages {
            receipts.entry((&message.topic, &message.group)).or_default().push(message.receipt());
        }
        let mut acknowledged = 0;
        for ((topic, group), receipts) in receipts {
            for receipts in receipts.chunks(MANY_MAX) {
                let mut args = [std::slice::from_ref(topic), receipts].concat();
                option_bytes(&mut args, "GROUP", group.clone());
                acknowledged += number(self.send("ACK", args, RetryPolicy::InSession).await?)?;
            }
        }
        Ok(acknowledged)
    }

    /// NACK: reports a failure. The message is delivered again after the delay. Without a delay,
    /// [`TopicSettings::backoff`] determines it. After too many failures
    /// ([`TopicSettings::max_deliver`]), the message becomes a dead letter. Returns false if the
    /// lease of this delivery has ended, or if the message was acknowledged before.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn nack(&self, message: &Message, delay: Option<Duration>) -> Result<bool, Error> {
        boolean(self.send("NACK", message.nack_args(delay), RetryPolicy::InSession).await?)
    }

    /// NACK with any options, such as a reason. Returns what [`Client::nack`] returns.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn nack_with(&self, message: &Message, options: Nack) -> Result<bool, Error> {
        boolean(self.send("NACK", options.args(message), RetryPolicy::InSession).await?)
    }

    /// NACK KEEP: returns a message that this consumer does not process, for example because it
    /// stops. This is not a failure. The message is delivered again after the delay. Returns false
    /// if the lease of this delivery has ended, or if the message was acknowledged before.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn release(&self, message: &Message, delay: Duration) -> Result<bool, Error> {
        self.nack_with(message, Nack::default().keep().delay(delay)).await
    }

    pub(crate) async fn release_all(&self, messages: Vec<Message>) -> Result<(), Error> {
        let mut releases = JoinSet::new();
        for message in messages {
            let client = self.clone();
            releases.spawn(async move { client.release(&message, Duration::ZERO).await });
        }
        while let Some(released) = releases.join_next().await {
            released.map_err(|_| Error::Closed)??;
        }
        Ok(())
    }

    /// NACK DEAD: moves the message to the topic for dead letters
    /// ([`TopicSettings::dead_letters`]). Returns false if the lease of this delivery has ended, or
    /// if the message was acknowledged before.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn reject(&self, message: &Message) -> Result<bool, Error> {
        self.nack_with(message, Nack::default().dead()).await
    }

    /// EXTEND: gives this consumer the time `lease`, counted from now, to acknowledge the message.
    /// Returns false if the lease of this delivery has ended, or if the message was acknowledged
    /// before.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn extend(&self, message: &Message, lease: Duration) -> Result<bool, Error> {
        Ok(number(self.send("EXTEND", message.extend_args(lease), RetryPolicy::InSession).await?)? > 0)
    }

    /// QSET: changes a topic's settings.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_topic(&self, topic: impl Into<Bytes>, settings: TopicSettings) -> Result<(), Error> {
        ok(self.send("QSET", settings.args(topic.into()), RetryPolicy::InSession).await?)
    }

    /// QINFO: returns the state and settings of a topic, or `None` if the topic does not exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn topic_info(&self, topic: impl Into<Bytes>) -> Result<Option<TopicInfo>, Error> {
        let reply = self.send("QINFO", vec![topic.into()], RetryPolicy::Read).await?;
        optional(reply, topic_info)
    }

    /// QLIST: lists topics by name, with the number of their messages; at most 10,000 from each
    /// shard. `*` in the pattern stands for any text.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn topics(&self, pattern: impl Into<Bytes>) -> Result<Vec<(Bytes, u64)>, Error> {
        let mut args = Vec::new();
        option_bytes(&mut args, "MATCH", Some(pattern.into()));
        option(&mut args, "COUNT", Some(TOPICS_COUNT_MAX));
        list(self.send("QLIST", args, RetryPolicy::Read).await?, |reply| {
            let mut fields = Fields::of(reply)?;
            Ok((bytes(fields.take("topic"))?, number(fields.take("messages"))?))
        })
    }

    /// PEEK: shows the oldest messages of a topic that still wait for a consumer, up to 1024,
    /// without delivering them.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn peek(&self, topic: impl Into<Bytes>, count: u32) -> Result<Vec<StoredMessage>, Error> {
        let mut args = vec![topic.into()];
        option(&mut args, "COUNT", Some(count));
        list(self.send("PEEK", args, RetryPolicy::Read).await?, stored_message)
    }

    /// REDRIVE: returns all dead letters of a topic to the topics and groups in which they failed.
    /// Returns their number when the last one has arrived. For this, the call may take ten minutes
    /// longer than [`Options::timeout`](crate::Options::timeout).
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn redrive(&self, dead_letters: impl Into<Bytes>) -> Result<u64, Error> {
        let (args, wait) = (vec![dead_letters.into()], Duration::from_millis(REDRIVE_TIMEOUT));
        let request = Request { wait, ..Request::new("REDRIVE", args, RetryPolicy::InSession) };
        number(self.transport().send(request).await?)
    }

    /// PURGE: deletes all messages of a topic, and returns their number. Settings, groups and
    /// consumers stay.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn purge(&self, topic: impl Into<Bytes>) -> Result<u64, Error> {
        number(self.send("PURGE", vec![topic.into()], RetryPolicy::InSession).await?)
    }

    /// QDEL: deletes a topic with its messages, settings and groups. Returns the number of deleted
    /// messages.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete_topic(&self, topic: impl Into<Bytes>) -> Result<u64, Error> {
        number(self.send("QDEL", vec![topic.into()], RetryPolicy::InSession).await?)
    }

    /// GROUPADD: adds a consumer group, which gets every message of the topic from now on. With
    /// `from_start` it also gets the messages that the topic holds already. An existing group does
    /// not change.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn add_group(
        &self,
        topic: impl Into<Bytes>,
        group: impl Into<Bytes>,
        from_start: bool,
    ) -> Result<(), Error> {
        let from = Bytes::from_static(if from_start { b"START" } else { b"NOW" });
        let args = vec![topic.into(), group.into(), Bytes::from_static(b"FROM"), from];
        ok(self.send("GROUPADD", args, RetryPolicy::InSession).await?)
    }

    /// GROUPDEL: removes a consumer group. Messages that no other group needs are deleted. Returns
    /// false if the group does not exist.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete_group(
        &self,
        topic: impl Into<Bytes>,
        group: impl Into<Bytes>,
    ) -> Result<bool, Error> {
        boolean(self.send("GROUPDEL", vec![topic.into(), group.into()], RetryPolicy::InSession).await?)
    }
}

/// Decodes the reply of FETCH.
pub(crate) fn messages(topic: &Bytes, group: Option<&Bytes>, reply: Reply) -> Result<Vec<Message>, Error> {
    Ok(optional(reply, |reply| list(reply, |row| message(topic, group, row)))?.unwrap_or_default())
}

/// A FETCH of [`Client::call`] may lack the option FULL.
fn message(topic: &Bytes, group: Option<&Bytes>, row: Reply) -> Result<Message, Error> {
    let (topic, group) = (topic.clone(), group.cloned());
    let Reply::Array(values) = row else { return Message::decode(topic, group, row) };
    let [id, attempt, body] = values.try_into().map_err(|values| unexpected(Reply::Array(values)))?;
    let (id, attempt, body) = (number(id)?, small_number(attempt)?, bytes(body)?);
    Ok(Message { topic, group, id, attempt, body, ..Message::default() })
}

fn topic_info(reply: Reply) -> Result<TopicInfo, Error> {
    let mut fields = Fields::of(reply)?;
    Ok(TopicInfo {
        messages: number(fields.take("messages"))?,
        expired: number(fields.take("expired"))?,
        groups: list(fields.take("groups"), group_info)?,
        lease: duration(fields.take("lease"))?,
        max_deliver: number(fields.take("maxdeliver"))?,
        backoff: list(fields.take("backoff"), duration)?,
        dead_letters: optional(fields.take("dlq"), bytes)?,
        dedup: duration(fields.take("dedup"))?,
        max_len: number(fields.take("maxlen"))?,
        key_limit: number(fields.take("keylimit"))?,
    })
}

fn group_info(reply: Reply) -> Result<GroupInfo, Error> {
    let mut fields = Fields::of(reply)?;
    let name = bytes(fields.take("group"))?;
    let mut count = |name| number(fields.take(name));
    Ok(GroupInfo {
        name,
        ready: count("ready")?,
        delayed: count("delayed")?,
        unacknowledged: count("unacknowledged")?,
        subscriptions: count("subscriptions")?,
        waiting: count("waiting")?,
    })
}

fn stored_message(reply: Reply) -> Result<StoredMessage, Error> {
    let mut fields = Fields::of(reply)?;
    let origin = optional(fields.take("topic"), |topic| {
        let group = bytes(fields.take("group"))?;
        Ok(Origin { topic: bytes(topic)?, group, failures: number(fields.take("failures"))? })
    })?;
    Ok(StoredMessage {
        id: number(fields.take("id"))?,
        body: bytes(fields.take("body"))?,
        key: optional(fields.take("key"), bytes)?,
        priority: number(fields.take("priority"))?,
        origin,
    })
}
