//! The messages for a client that are not replies. It receives each as an array whose first element
//! names its kind.
//!
//! RESP and binary frames carry the same arrays:
//!
//! | push | array |
//! |---|---|
//! | `Message` | `message topic id attempt body [group]` |
//! | `FullMessage` | `delivery topic group map` |
//! | `Lost` | `lost name token` |
//! | `Removed` | `removed topic group id attempt` |
//! | `Ended` | `ended topic [group]` |
//! | `Live` | `message channel body`, `smessage channel body` or `pmessage pattern channel body` |

use bytes::Bytes;

use crate::limits::MESSAGE_OVERHEAD_BYTES;
use crate::live_messages::{LiveDelivery, LiveMessage};
use crate::reply::Reply::{self, Bulk, Int};
use crate::{wire_enum, wire_struct};

wire_struct! {
    /// A queue message that is delivered to a subscriber (SUB).
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Delivery {
        /// The topic.
        pub topic: Bytes,
        /// The consumer group; `None` for the default group.
        pub group: Option<Bytes>,
        /// The message id.
        pub id: u64,
        /// The number of this delivery. It is 1 when the message is delivered for the first time.
        pub attempt: u32,
        /// The body.
        pub body: Bytes,
    }
}

wire_struct! {
    /// Tells the former holder of a lock that it has lost the lock (LOCK NOTIFY).
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct LostLock {
        /// The lock's name.
        pub name: Bytes,
        /// The fencing token of the former holder, which is stale now.
        pub token: u64,
    }
}

wire_struct! {
    /// Tells a subscriber that its consumer group was deleted.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct EndedSubscription {
        /// The topic.
        pub topic: Bytes,
        /// The deleted consumer group; `None` for the default group.
        pub group: Option<Bytes>,
    }
}

wire_enum! {
    /// A message for a client that is not a reply.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Push {
        /// A queue message for a client that has subscribed to the topic (SUB).
        Message(delivery: Delivery) = 1,
        /// The client has lost a lock that it held.
        Lost(lock: LostLock) = 2,
        /// The consumer group of a subscription was deleted, so no more messages follow.
        Ended(subscription: EndedSubscription) = 3,
        /// A message of PUBLISH or SPUBLISH for a client that has subscribed to the channel.
        Live(delivery: LiveDelivery) = 4,
        /// A queue message for SUB FULL.
        FullMessage(delivery: FullDelivery) = 5,
        /// A job that the client has was removed.
        Removed(job: JobDelivery) = 6,
    }
}

wire_struct! {
    /// Names one delivery of a job.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct JobDelivery {
        /// The topic.
        pub topic: Bytes,
        /// The name of the consumer group, also of the default one.
        pub group: Bytes,
        /// The message id.
        pub id: u64,
        /// The number of the delivery.
        pub attempt: u32,
    }
}

wire_struct! {
    /// A delivery to a subscription with the option FULL.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct FullDelivery {
        /// The topic.
        pub topic: Bytes,
        /// The name of the consumer group, also of the default one.
        pub group: Bytes,
        /// The map that FETCH FULL would return.
        pub fields: Reply,
    }
}

impl Push {
    /// The approximate memory that the message holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        MESSAGE_OVERHEAD_BYTES
            + match self {
                Self::Message(delivery) => delivery.topic.len() + delivery.body.len(),
                Self::FullMessage(delivery) => {
                    delivery.topic.len() + delivery.group.len() + delivery.fields.weight()
                }
                Self::Lost(lock) => lock.name.len(),
                Self::Removed(job) => job.topic.len() + job.group.len(),
                Self::Live(delivery) => delivery.message.channel.len() + delivery.message.body.len(),
                Self::Ended(ended) => ended.topic.len() + ended.group.as_ref().map_or(0, Bytes::len),
            }
    }

    /// Returns the elements of the array.
    #[must_use]
    pub fn encode(self) -> Vec<Reply> {
        let kind = |name| Bulk(Bytes::from_static(name));
        match self {
            Self::Message(Delivery { topic, group, id, attempt, body }) => {
                let values = [kind(b"message"), Bulk(topic), Reply::int(id), Int(attempt.into()), Bulk(body)];
                values.into_iter().chain(group.map(Bulk)).collect()
            }
            Self::FullMessage(FullDelivery { topic, group, fields }) => {
                vec![kind(b"delivery"), Bulk(topic), Bulk(group), fields]
            }
            Self::Lost(LostLock { name, token }) => vec![kind(b"lost"), Bulk(name), Reply::int(token)],
            Self::Removed(JobDelivery { topic, group, id, attempt }) => {
                vec![kind(b"removed"), Bulk(topic), Bulk(group), Reply::int(id), Int(attempt.into())]
            }
            Self::Ended(EndedSubscription { topic, group }) => {
                [kind(b"ended"), Bulk(topic)].into_iter().chain(group.map(Bulk)).collect()
            }
            Self::Live(LiveDelivery { pattern, message: LiveMessage { is_sharded, channel, body } }) => {
                match pattern {
                    Some(pattern) => vec![kind(b"pmessage"), Bulk(pattern), Bulk(channel), Bulk(body)],
                    None if is_sharded => vec![kind(b"smessage"), Bulk(channel), Bulk(body)],
                    None => vec![kind(b"message"), Bulk(channel), Bulk(body)],
                }
            }
        }
    }

    /// Decodes the elements of an array. Returns `None` for an unknown kind or form. Clients ignore
    /// such a push, because later releases may add kinds.
    #[must_use]
    pub fn decode(values: &[Reply]) -> Option<Self> {
        let [Bulk(kind), fields @ ..] = values else { return None };
        let live = |pattern: Option<&Bytes>, channel: &Bytes, body: &Bytes| {
            let message =
                LiveMessage { is_sharded: kind == "smessage", channel: channel.clone(), body: body.clone() };
            Self::Live(LiveDelivery { pattern: pattern.cloned(), message })
        };
        Some(match (&kind[..], fields) {
            (b"message", [Bulk(topic), Int(id), Int(attempt), Bulk(body), rest @ ..]) => {
                let (id, attempt) = (u64::try_from(*id).ok()?, u32::try_from(*attempt).ok()?);
                let group = optional_group(rest)?;
                Self::Message(Delivery { topic: topic.clone(), group, id, attempt, body: body.clone() })
            }
            (b"delivery", [Bulk(topic), Bulk(group), map @ Reply::Map(_)]) => {
                Self::FullMessage(FullDelivery {
                    topic: topic.clone(),
                    group: group.clone(),
                    fields: map.clone(),
                })
            }
            (b"lost", [Bulk(name), Int(token)]) => {
                Self::Lost(LostLock { name: name.clone(), token: u64::try_from(*token).ok()? })
            }
            (b"removed", [Bulk(topic), Bulk(group), Int(id), Int(attempt)]) => {
                let (id, attempt) = (u64::try_from(*id).ok()?, u32::try_from(*attempt).ok()?);
                Self::Removed(JobDelivery { topic: topic.clone(), group: group.clone(), id, attempt })
            }
            (b"ended", [Bulk(topic), rest @ ..]) => {
                Self::Ended(EndedSubscription { topic: topic.clone(), group: optional_group(rest)? })
            }
            (b"message" | b"smessage", [Bulk(channel), Bulk(body)]) => live(None, channel, body),
            (b"pmessage", [Bulk(pattern), Bulk(channel), Bulk(body)]) => live(Some(pattern), channel, body),
            _ => return None,
        })
    }
}

/// Decodes the end of an array, which names the consumer group unless it is the default group.
fn optional_group(values: &[Reply]) -> Option<Option<Bytes>> {
    match values {
        [] => Some(None),
        [Bulk(group)] => Some(Some(group.clone())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn array(text: &str) -> Vec<Reply> {
        text.split_whitespace().map(|word| word.parse().map_or_else(|_| Reply::text(word), Int)).collect()
    }

    #[test]
    fn each_push_has_its_documented_array() {
        let message = |group| Delivery { topic: "t".into(), group, id: 7, attempt: 2, body: "b".into() };
        let ended = |group| EndedSubscription { topic: "t".into(), group };
        let live = |pattern, is_sharded| LiveDelivery {
            pattern,
            message: LiveMessage { is_sharded, channel: "c".into(), body: "b".into() },
        };
        for (text, push) in [
            ("message t 7 2 b", Push::Message(message(None))),
            ("message t 7 2 b g", Push::Message(message(Some("g".into())))),
            ("lost l 9", Push::Lost(LostLock { name: "l".into(), token: 9 })),
            (
                "removed t g 7 2",
                Push::Removed(JobDelivery { topic: "t".into(), group: "g".into(), id: 7, attempt: 2 }),
            ),
            ("ended t", Push::Ended(ended(None))),
            ("ended t g", Push::Ended(ended(Some("g".into())))),
            ("message c b", Push::Live(live(None, false))),
            ("smessage c b", Push::Live(live(None, true))),
            ("pmessage c* c b", Push::Live(live(Some("c*".into()), false))),
        ] {
            assert_eq!(push.clone().encode(), array(text));
            assert_eq!(Push::decode(&array(text)), Some(push));
        }
    }

    #[test]
    fn unknown_and_malformed_pushes_are_not_decoded() {
        for text in
            ["", "1", "new t", "lost l -1", "ended t g h", "message t -7 2 b", "message t 7 4294967296 b"]
        {
            assert_eq!(Push::decode(&array(text)), None, "{text}");
        }
    }
}
