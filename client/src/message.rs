//! The deliveries of FETCH and SUB.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::arguments::{millis, option, option_bytes};
use crate::decode::{Fields, bytes, duration, headers, number, optional, small_number, unexpected};
use crate::error::Error;

/// A delivered message. If it is not acknowledged ([`Client::ack`](crate::Client::ack)) before its
/// lease ends, then it is delivered again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The topic of the delivery.
    pub topic: Bytes,
    /// The consumer group of the delivery; `None` is the default group.
    pub group: Option<Bytes>,
    /// The id of the message. Later messages of a topic have higher ids.
    pub id: u64,
    /// The number of this delivery of the message: 1 for the first one, 2 for the second, and so
    /// on.
    pub attempt: u32,
    /// The payload.
    pub body: Bytes,
    /// The id that the publisher got. `id` changes when a job dies, and when it returns.
    pub first_id: u64,
    /// How often the message has failed in this group.
    pub failures: u32,
    /// The number of failures that make it a dead letter; `None` if it is one.
    pub max_deliver: Option<u32>,
    /// The time from its publication to this delivery, if the cluster knows it.
    pub age: Option<Duration>,
    /// See [`Publish::key`](crate::Publish::key).
    pub key: Option<Bytes>,
    /// See [`Publish::tenant`](crate::Publish::tenant).
    pub tenant: Option<Bytes>,
    /// See [`Publish::header`](crate::Publish::header).
    pub headers: BTreeMap<String, Bytes>,
    /// Where and why it has died, if it is a dead letter.
    pub dead_letter: Option<DeadLetter>,
    /// The time from this delivery to the end of [`Publish::ttl`](crate::Publish::ttl). `None`
    /// without a TTL.
    pub expires_in: Option<Duration>,
    /// What the topic does with the message after `expires_in`, if that is known.
    pub on_expiry: Option<OnExpiry>,
}

impl Message {
    /// Returns the name of the delivery for ACK, NACK and EXTEND: `id@attempt`.
    #[must_use]
    pub fn receipt(&self) -> Bytes {
        Bytes::from(format!("{}@{}", self.id, self.attempt))
    }

    /// Takes a delivery of FETCH or SUB with the option FULL.
    pub(crate) fn decode(topic: Bytes, group: Option<Bytes>, reply: Reply) -> Result<Self, Error> {
        Self::take_from(topic, group, &mut Fields::of(reply)?)
    }

    /// Leaves the fields that only a worker uses.
    pub(crate) fn take_from(topic: Bytes, group: Option<Bytes>, fields: &mut Fields) -> Result<Self, Error> {
        Ok(Self {
            topic,
            group,
            id: number(fields.take("id"))?,
            attempt: small_number(fields.take("attempt"))?,
            body: bytes(fields.take("body"))?,
            first_id: number(fields.take("first_id"))?,
            failures: small_number(fields.take("failures"))?,
            max_deliver: optional(fields.take("max_deliver"), small_number)?,
            age: optional(fields.take("age"), duration)?,
            key: optional(fields.take("key"), bytes)?,
            tenant: optional(fields.take("tenant"), bytes)?,
            headers: headers(fields.take("headers"))?,
            dead_letter: optional(fields.take("topic"), |topic| {
                let (topic, group) = (bytes(topic)?, bytes(fields.take("group"))?);
                Ok(DeadLetter { topic, group, reason: optional(fields.take("reason"), bytes)? })
            })?,
            expires_in: optional(fields.take("expires_in"), duration)?,
            on_expiry: optional(fields.take("on_expiry"), OnExpiry::decode)?,
        })
    }

    /// The arguments of ACK, and the first arguments of NACK and EXTEND.
    pub(crate) fn args(&self) -> Vec<Bytes> {
        let mut args = vec![self.topic.clone(), self.receipt()];
        option_bytes(&mut args, "GROUP", self.group.clone());
        args
    }

    pub(crate) fn nack_args(&self, delay: Option<Duration>) -> Vec<Bytes> {
        let mut args = self.args();
        option(&mut args, "DELAY", delay.map(millis));
        args
    }

    pub(crate) fn extend_args(&self, lease: Duration) -> Vec<Bytes> {
        let mut args = self.args();
        option(&mut args, "LEASE", Some(millis(lease)));
        args
    }
}

/// What happens to a message at the end of its [`Publish::ttl`](crate::Publish::ttl).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum OnExpiry {
    /// It is deleted.
    Drop,
    /// It becomes a dead letter.
    Dead,
}

impl OnExpiry {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Drop => "drop",
            Self::Dead => "dead",
        }
    }

    pub(crate) fn decode(reply: Reply) -> Result<Self, Error> {
        let name = bytes(reply)?;
        [Self::Drop, Self::Dead]
            .into_iter()
            .find(|one| name == one.name())
            .ok_or_else(|| unexpected(Reply::Bulk(name)))
    }
}

/// Where and why a message has died.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The topic.
    pub topic: Bytes,
    /// The consumer group.
    pub group: Bytes,
    /// The last reason ([`Nack::reason`](crate::Nack::reason)).
    pub reason: Option<Bytes>,
}
