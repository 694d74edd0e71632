//! Live messages: what a client publishes with PUBLISH reaches all clients that are subscribed at
//! that moment, on any node. Nothing is stored.
//!
//! Each node knows only the subscriptions of its own clients. So PUBLISH and PUBSUB send a
//! `LiveRequest` to every node, and combine the replies.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::reply::Reply;
use crate::{wire_enum, wire_struct};

wire_enum! {
    /// The kind of a subscription to live messages (PUBLISH and SPUBLISH).
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum ChannelKind {
        /// SUBSCRIBE: one channel of PUBLISH.
        Channel = 1,
        /// PSUBSCRIBE: all channels of PUBLISH whose names match a pattern.
        Pattern = 2,
        /// SSUBSCRIBE: a channel of SPUBLISH. Messages of PUBLISH do not reach it, even if they are
        /// sent to a channel with the same name.
        Sharded = 3,
    }
}

wire_struct! {
    /// A message of PUBLISH or SPUBLISH.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct LiveMessage {
        /// True if the message was published with SPUBLISH, and not with PUBLISH.
        pub is_sharded: bool,
        /// The channel.
        pub channel: Bytes,
        /// The content of the message.
        pub body: Bytes,
    }
}

wire_struct! {
    /// A message of PUBLISH or SPUBLISH, with the information that one subscriber needs.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct LiveDelivery {
        /// The pattern, if the client has subscribed with PSUBSCRIBE. `None` if it has subscribed
        /// to the channel itself.
        pub pattern: Option<Bytes>,
        /// The message.
        pub message: LiveMessage,
    }
}

wire_struct! {
    /// Selects the channels that PUBSUB CHANNELS or SHARDCHANNELS lists.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ChannelFilter {
        /// The kind of channels to list: `Channel` for PUBSUB CHANNELS, `Sharded` for PUBSUB
        /// SHARDCHANNELS.
        pub kind: ChannelKind,
        /// If set, only channels whose names match this pattern are listed.
        pub pattern: Option<Bytes>,
    }
}

wire_struct! {
    /// The names in a command about channels, such as SUBSCRIBE.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ChannelNames {
        /// What the names are: channels of SUBSCRIBE, patterns, or channels of SSUBSCRIBE.
        pub kind: ChannelKind,
        /// The names.
        pub names: Vec<Bytes>,
    }
}

impl ChannelNames {
    /// The approximate memory that the names hold, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.names.iter().map(|name| 32 + name.len()).sum()
    }
}

wire_enum! {
    /// A request about live messages that a node sends to every node. Each node answers for its own
    /// clients, with an array.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum LiveRequest {
        /// Deliver these messages to the subscribers. The reply contains the number of receivers of
        /// each message.
        Publish(messages: Vec<LiveMessage>) = 1,
        /// Count the subscribers of these channels. The reply contains one number for each channel.
        Subscribers(channels: ChannelNames) = 2,
        /// List the channels that have at least one subscriber.
        Channels(filter: ChannelFilter) = 3,
        /// List the patterns that have at least one subscriber.
        Patterns = 4,
    }
}

impl LiveRequest {
    /// The approximate memory that the request holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        64 + match self {
            Self::Publish(messages) => {
                messages.iter().map(|message| 64 + message.channel.len() + message.body.len()).sum()
            }
            Self::Subscribers(channels) => channels.weight(),
            Self::Channels(filter) => filter.pattern.as_ref().map_or(0, Bytes::len),
            Self::Patterns => 0,
        }
    }
}

/// Combines the replies of two nodes to the same `LiveRequest`. If the replies contain numbers,
/// adds them. If they contain names, returns all names without duplicates.
#[must_use]
pub fn combine(one: Vec<Reply>, other: Vec<Reply>) -> Vec<Reply> {
    if let Some(Reply::Int(_)) = one.first() {
        let sum = |(a, b): (Reply, Reply)| match (a, b) {
            (Reply::Int(a), Reply::Int(b)) => Reply::Int(a.saturating_add(b)),
            (a, _) => a,
        };
        return one.into_iter().zip(other).map(sum).collect();
    }
    let name = |reply| if let Reply::Bulk(name) = reply { Some(name) } else { None };
    let names: BTreeSet<Bytes> = one.into_iter().chain(other).filter_map(name).collect();
    names.into_iter().map(Reply::Bulk).collect()
}

/// A command about live messages, which reach only the clients that are subscribed at that moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LiveCommand {
    /// SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE. For each name, the client gets an array: the name of
    /// the command, the channel or pattern, and the present number of subscriptions of the
    /// connection.
    Subscribe(ChannelNames),
    /// `Subscribe` of a user who lacks the right to it. The client gets only the events of
    /// Sentinels, whatever else its patterns match.
    SubscribeToEvents(ChannelNames),
    /// UNSUBSCRIBE, PUNSUBSCRIBE or SUNSUBSCRIBE. Without names, all subscriptions of this kind
    /// end. The client gets the same arrays as for `Subscribe`.
    Unsubscribe(ChannelNames),
    /// PUBLISH or SPUBLISH. The reply is the number of receivers.
    Publish(LiveMessage),
    /// PUBSUB NUMSUB or SHARDNUMSUB. The reply contains the name of each channel, followed by its
    /// number of subscribers.
    NumSub(ChannelNames),
    /// PUBSUB CHANNELS or SHARDCHANNELS. The reply contains the channels that have a subscriber.
    Channels(ChannelFilter),
    /// PUBSUB NUMPAT. The reply is the number of different patterns that have a subscriber.
    NumPat,
}
