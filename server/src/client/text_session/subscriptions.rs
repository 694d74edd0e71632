//! The subscriptions of a connection with the text protocol (RESP and inline commands).
//!
//! RESP2 has no push messages: a client would mistake them for replies. So a connection that may
//! have a subscription must not switch to RESP2. This module refuses every command that would cause
//! the switch.
//!
//! Invariant: a topic counts as subscribed from the reply to SUB until the reply to UNSUB.
//! Unanswered SUBs are counted separately. If the outcome of a SUB or UNSUB is unknown, the topic
//! counts as subscribed, because the subscription may exist.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::{Command, ConnectionCommand};
use quorate_protocol::limits::SUBSCRIPTIONS_MAX;
use quorate_protocol::live_messages::{ChannelKind, LiveCommand};
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Failure, Reply};
use quorate_protocol::resp::Dialect;

/// How the reply to a request changes the subscriptions.
#[derive(Debug)]
pub(super) enum SubscriptionChange {
    /// The request is a SUB. If it succeeds, this subscription is added.
    Sub(Subscription),
    /// The request is an UNSUB. If it succeeds, this subscription is removed.
    Unsub(Subscription),
    /// The request is a SUBSCRIBE, an UNSUBSCRIBE or a related command for this kind of channels.
    /// The reply contains the new number of subscriptions.
    Channels(ChannelKind),
}

/// A subscription: the topic, and the consumer group if the client has named one.
type Subscription = (Bytes, Option<Bytes>);

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    topics: BTreeSet<Subscription>,
    /// The number of SUB commands that have no reply yet.
    pending_subs: usize,
    /// The number of subscriptions to channels (live messages): first those of SUBSCRIBE and
    /// PSUBSCRIBE, then those of SSUBSCRIBE.
    channels: [i64; 2],
    /// True if a SUBSCRIBE, an UNSUBSCRIBE or a related command has no reply yet. Until the reply,
    /// `channels` is out of date, and the connection decodes no further request.
    awaits_channels: bool,
}

impl Subscriptions {
    /// Returns true if a subscription of SUB may exist.
    pub(super) fn has_topics(&self) -> bool {
        self.pending_subs > 0 || !self.topics.is_empty()
    }

    /// Returns true if a subscription of SUBSCRIBE or a related command exists.
    pub(super) fn has_channels(&self) -> bool {
        self.channels != [0, 0]
    }

    pub(super) fn awaits_channels(&self) -> bool {
        self.awaits_channels
    }

    /// Returns the special reply to a command on a RESP2 connection that has subscribed to
    /// channels. Returns `None` if the command runs as usual. As in Redis, most commands are
    /// refused on such a connection, and PING has another reply. Otherwise the client could mistake
    /// a message for a reply.
    pub(super) fn resp2_reply(&self, name: &Bytes, command: &Result<Command, Failure>) -> Option<Reply> {
        let Ok(command) = command else { return None };
        match command {
            _ if !self.has_channels() => None,
            Command::Connection(ConnectionCommand::Ping(message)) => {
                let message = message.clone().unwrap_or_default();
                Some(Reply::Array(vec![Reply::text("pong"), Reply::Bulk(message)]))
            }
            Command::Live(
                LiveCommand::Subscribe(_) | LiveCommand::SubscribeToEvents(_) | LiveCommand::Unsubscribe(_),
            )
            | Command::Connection(ConnectionCommand::Quit | ConnectionCommand::Reset) => None,
            _ => {
                let text = format!(
                    "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                     this context",
                    name.to_ascii_lowercase().escape_ascii()
                );
                Some(Reply::error(Code::Err, text))
            }
        }
    }

    /// Notes that a request was sent to the engine, and returns how its reply will change the
    /// subscriptions.
    pub(super) fn request_sent(&mut self, kind: &RequestKind) -> Option<SubscriptionChange> {
        // The names are copied. Without a copy, they would keep the whole read buffer in memory.
        let copy = |name: &Bytes| Bytes::copy_from_slice(name);
        match (kind, kind.op()) {
            (_, Some(Op::Sub(sub))) => {
                self.pending_subs += 1;
                Some(SubscriptionChange::Sub((copy(&sub.topic), sub.group.as_ref().map(copy))))
            }
            (_, Some(Op::Unsub(op))) => {
                Some(SubscriptionChange::Unsub((copy(&op.topic), op.group.as_ref().map(copy))))
            }
            (
                RequestKind::Live(
                    LiveCommand::Subscribe(channels)
                    | LiveCommand::SubscribeToEvents(channels)
                    | LiveCommand::Unsubscribe(channels),
                ),
                _,
            ) => {
                self.awaits_channels = true;
                Some(SubscriptionChange::Channels(channels.kind))
            }
            _ => None,
        }
    }

    /// Updates the subscriptions when the reply to a SUB, SUBSCRIBE or related command arrives.
    /// `change` is the value that `request_sent` has returned for this command.
    pub(super) fn reply_received(&mut self, change: SubscriptionChange, reply: &Reply) {
        match (change, reply) {
            (SubscriptionChange::Sub(topic), reply) => {
                self.pending_subs -= 1;
                if reply.failure().is_none_or(|failure| failure.code == Code::InDoubt) {
                    self.topics.insert(topic);
                }
            }
            (SubscriptionChange::Unsub(topic), Reply::Int(_)) => {
                self.topics.remove(&topic);
            }
            (SubscriptionChange::Unsub(_), _) => {}
            (SubscriptionChange::Channels(kind), reply) => {
                self.awaits_channels = false;
                // The reply has one notice for each channel. The last value of the last notice is
                // the new number of subscriptions.
                if let Reply::Array(notices) = reply
                    && let Some(Reply::Array(values)) = notices.last()
                    && let Some(Reply::Int(count)) = values.last()
                {
                    self.channels[usize::from(kind == ChannelKind::Sharded)] = *count;
                }
            }
        }
    }

    /// Returns an error for the client if a command is not allowed because of the subscriptions of
    /// this connection.
    ///
    /// `dialect` is the dialect of the command. `switches` is true if the connection would change
    /// from inline commands to RESP2 with this command. RESP2 has no push messages.
    pub(super) fn refusal(
        &self,
        command: &Result<Command, Failure>,
        dialect: Dialect,
        switches: bool,
    ) -> Option<Reply> {
        if let Ok(Command::Op(Op::Sub(sub))) = command
            && self.topics.len() + self.pending_subs >= SUBSCRIPTIONS_MAX
            && !self.topics.contains(&(sub.topic.clone(), sub.group.clone()))
        {
            let text = format!(
                "this connection has {SUBSCRIPTIONS_MAX} subscriptions, the maximum; send UNSUB for some \
                 topics, or open another connection"
            );
            return Some(Reply::error(Code::Err, text));
        }
        if !self.has_topics() {
            return None;
        }
        let text = match command {
            Ok(Command::Connection(ConnectionCommand::Reset)) => return None,
            Ok(Command::Connection(ConnectionCommand::Hello { version: Some(3), .. })) => {
                return None;
            }
            Ok(Command::Connection(ConnectionCommand::Hello { version, .. }))
                if version.is_some() || dialect != Dialect::Resp3 =>
            {
                "RESP2 cannot carry the messages of the subscriptions on this connection; send HELLO 3, \
                 or UNSUB for each topic first"
            }
            _ if switches => {
                "this connection has subscriptions from inline commands, and RESP2 cannot carry their \
                 messages; first send HELLO 3, or an inline UNSUB for each topic"
            }
            _ => return None,
        };
        Some(Reply::error(Code::Err, text))
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::command::parse;

    use super::*;

    fn op(line: &str) -> RequestKind {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        match parse(&words) {
            Ok(Command::Op(op)) => RequestKind::from(op),
            other => panic!("{other:?}"),
        }
    }

    fn run(subscriptions: &mut Subscriptions, line: &str, reply: &Reply) {
        let change = subscriptions.request_sent(&op(line)).expect("the command changes subscriptions");
        subscriptions.reply_received(change, reply);
    }

    #[test]
    fn a_topic_with_unknown_outcome_counts_as_subscribed() {
        let mut all = Subscriptions::default();
        let change = all.request_sent(&op("SUB t")).expect("the command changes subscriptions");
        assert!(all.has_topics(), "the reply to SUB may come at any time");
        all.reply_received(change, &Reply::error(Code::ClusterDown, ""));
        assert!(!all.has_topics(), "SUB was refused");
        run(&mut all, "SUB t", &Reply::error(Code::InDoubt, ""));
        assert!(all.has_topics());
        run(&mut all, "SUB t", &Reply::error(Code::ClusterDown, ""));
        assert!(all.has_topics(), "the refusal of the second SUB does not end the first subscription");
        run(&mut all, "UNSUB t", &Reply::error(Code::InDoubt, ""));
        assert!(all.has_topics());
        run(&mut all, "UNSUB t", &Reply::Int(0));
        assert!(!all.has_topics());
    }

    #[test]
    fn the_number_of_subscriptions_is_limited() {
        let mut all = Subscriptions::default();
        for n in 0..SUBSCRIPTIONS_MAX {
            run(&mut all, &format!("SUB t{n}"), &Reply::OK);
        }
        let refusal = |line: &str| match op(line) {
            RequestKind::Op(op) => {
                all.refusal(&Ok(Command::Op(op.op().unwrap().clone())), Dialect::Resp3, false)
            }
            _ => None,
        };
        assert!(refusal("SUB another").is_some());
        assert!(refusal("SUB t0").is_none(), "the connection has this subscription already");
    }
}
