//! Live messages (PUBLISH): a subscriber receives only messages that were published to its channel,
//! each at most once, and those of one publisher in their order. A message leaves after the earlier
//! writes of its connection. If nothing fails, every subscriber gets every message.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::live_messages::{ChannelKind, LiveCommand, LiveDelivery, LiveMessage};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::History;

/// A subscription: the client's connection, and the channel or pattern.
type Subscription = (u64, ChannelKind, Bytes);

#[derive(Debug)]
struct Published {
    conn: u64,
    request: u64,
    sent_at: u64,
    message: LiveMessage,
    reply: Option<Reply>,
    deliveries: u64,
    first_received_at: Option<u64>,
}

/// All messages that clients have published, and the present subscriptions.
#[derive(Debug, Default)]
pub struct LiveMessages {
    /// The position of each message is also its content.
    messages: Vec<Published>,
    /// The commands without a reply, by connection and request number.
    pending: BTreeMap<(u64, u64), LiveCommand>,
    /// For each subscription and each connection of a publisher: the last message that the
    /// subscriber has received from it.
    subscriptions: BTreeMap<Subscription, BTreeMap<u64, usize>>,
}

impl LiveMessages {
    /// Returns the content of the next message, which no other message has.
    #[must_use]
    pub fn next_body(&self) -> Bytes {
        self.messages.len().to_string().into()
    }

    /// Records a command that a client sends. `id` contains the connection and the request number.
    pub fn sent(&mut self, id: (u64, u64), time: u64, command: &LiveCommand) {
        if let LiveCommand::Publish(message) = command {
            self.messages.push(Published {
                conn: id.0,
                request: id.1,
                sent_at: time,
                message: message.clone(),
                reply: None,
                deliveries: 0,
                first_received_at: None,
            });
        }
        self.pending.insert(id, command.clone());
    }

    /// Records the reply to a command.
    pub fn answered(&mut self, id: (u64, u64), reply: &Reply) {
        match self.pending.remove(&id) {
            // A node whose memory is exhausted refuses it.
            Some(LiveCommand::Subscribe(_)) if reply.failure().is_some() => {}
            Some(LiveCommand::Subscribe(channels)) => {
                for name in channels.names {
                    self.subscriptions.entry((id.0, channels.kind, name)).or_default();
                }
            }
            Some(LiveCommand::Unsubscribe(channels)) => {
                for name in channels.names {
                    self.subscriptions.remove(&(id.0, channels.kind, name));
                }
            }
            Some(LiveCommand::Publish(message)) => {
                let at = position(&message.body).expect("the client has sent this message");
                self.messages[at].reply = Some(reply.clone());
            }
            _ => {}
        }
    }

    /// Ends the subscriptions of a connection.
    pub fn disconnected(&mut self, conn: u64) {
        self.subscriptions.retain(|(subscriber, ..), _| *subscriber != conn);
    }

    /// Checks a message that a client has received.
    pub(super) fn received(&mut self, time: u64, conn: u64, delivery: &LiveDelivery) -> CheckResult {
        let at = position(&delivery.message.body).filter(|&at| at < self.messages.len());
        let Some(at) = at.filter(|&at| self.messages[at].message == delivery.message) else {
            return Err(format!("connection {conn} received {delivery:?}, which nobody has published"));
        };
        let message = &delivery.message;
        let subscription = match &delivery.pattern {
            Some(pattern) => (conn, ChannelKind::Pattern, pattern.clone()),
            None if message.is_sharded => (conn, ChannelKind::Sharded, message.channel.clone()),
            None => (conn, ChannelKind::Channel, message.channel.clone()),
        };
        let last = self.subscriptions.get_mut(&subscription).filter(|_| matches(&subscription, message));
        let Some(last) = last else {
            return Err(format!("connection {conn} received {delivery:?} without a subscription"));
        };
        let published = &mut self.messages[at];
        published.deliveries += 1;
        published.first_received_at.get_or_insert(time);
        match last.insert(published.conn, at) {
            Some(last) if last >= at => Err(format!(
                "connection {conn} received message {at} after message {last} of the same publisher"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that all messages since this time have reached all present subscriptions, and that
    /// the publishers were told their number.
    ///
    /// # Errors
    /// Describes a message that has not.
    pub fn all_arrived(&self, since: u64) -> CheckResult {
        for (at, published) in self.messages.iter().enumerate().filter(|(_, one)| one.sent_at >= since) {
            let fits = |subscription: &&Subscription| matches(subscription, &published.message);
            let expected = self.subscriptions.keys().filter(fits).count() as u64;
            if published.deliveries != expected || published.reply != Some(Reply::int(expected)) {
                return Err(format!(
                    "message {at} has {expected} subscribers, but arrived {} times and was answered with {:?}",
                    published.deliveries, published.reply
                ));
            }
        }
        Ok(())
    }

    /// Checks that no subscriber received a message before the earlier writes of its connection
    /// were committed. So a subscriber can read what the publisher had written.
    pub(super) fn follow_writes(&self, history: &History) -> CheckResult {
        let received = |one: &Published| Some(((one.conn, one.request), one.first_received_at?));
        let received: BTreeMap<(u64, u64), u64> = self.messages.iter().filter_map(received).collect();
        // If the client got no definite reply, the write may take effect at any later time.
        for record in history.records().iter().filter(|record| record.reply().is_some()) {
            let Some(place) = record.places.first() else { continue };
            let later_requests = (record.conn, record.request)..=(record.conn, u64::MAX);
            if let Some((id, time)) = received.range(later_requests).find(|(_, time)| **time < place.time) {
                return Err(format!(
                    "{} was committed at {}, but the message of the later request {} was received at {time}",
                    record.describe(),
                    place.time,
                    id.1
                ));
            }
        }
        Ok(())
    }
}

/// Returns the position of the message with this content.
fn position(body: &Bytes) -> Option<usize> {
    std::str::from_utf8(body).ok()?.parse().ok()
}

/// Returns true if the subscription gets the message. All patterns are a prefix and an asterisk.
fn matches((_, kind, name): &Subscription, message: &LiveMessage) -> bool {
    match kind {
        ChannelKind::Channel => !message.is_sharded && *name == message.channel,
        ChannelKind::Pattern => !message.is_sharded && message.channel.starts_with(&name[..name.len() - 1]),
        ChannelKind::Sharded => message.is_sharded && *name == message.channel,
    }
}
