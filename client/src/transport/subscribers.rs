//! Passes each push to the subscription or the task that waits for it.
//!
//! Invariant: a source has at most one subscription in a client, because a node sends a message
//! only once for each source of a connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::live_messages::{ChannelKind, LiveDelivery};
use quorate_protocol::peer::{EndedSubscription, FullDelivery, LostLock, Push};
use quorate_protocol::reply::{Code, Failure};

use super::inbox::Inbox;
use super::lost_locks::LostLocks;
use super::removals::Removals;
use crate::arguments::group_option;
use crate::error::Error;
use crate::message::Message;

/// What a client can subscribe to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Topic { topic: Bytes, group: Option<Bytes> },
    Live { kind: ChannelKind, name: Bytes },
}

/// All receivers of pushes in a client.
#[derive(Debug, Default)]
pub(crate) struct Subscribers {
    pub(crate) topics: Inboxes<Message>,
    pub(crate) channels: Inboxes<LiveDelivery>,
    pub(crate) lost_locks: LostLocks,
    pub(crate) removals: Removals,
}

impl Subscribers {
    /// Passes a push to its receiver. Without one, the push is dropped.
    pub(super) fn deliver(&self, push: Push) {
        match push {
            // Each subscription of this client has the option FULL.
            Push::Message(_) => {}
            Push::FullMessage(FullDelivery { topic, group, fields }) => {
                let group = group_option(group);
                let source = Source::Topic { topic: topic.clone(), group: group.clone() };
                let Some(inbox) = self.topics.get(&source) else { return };
                match Message::decode(topic, group, fields) {
                    Ok(message) => inbox.put(message),
                    Err(error) => inbox.end(error),
                }
            }
            Push::Live(delivery) => {
                let (kind, name) = match &delivery.pattern {
                    Some(pattern) => (ChannelKind::Pattern, pattern),
                    None if delivery.message.is_sharded => (ChannelKind::Sharded, &delivery.message.channel),
                    None => (ChannelKind::Channel, &delivery.message.channel),
                };
                if let Some(inbox) = self.channels.get(&Source::Live { kind, name: name.clone() }) {
                    inbox.put(delivery);
                }
            }
            Push::Ended(EndedSubscription { topic, group }) => {
                if let Some(inbox) = self.topics.get(&Source::Topic { topic, group }) {
                    let text = "the consumer group was deleted".to_owned();
                    inbox.end(Error::Refused(Failure { code: Code::NoGroup, text }));
                }
            }
            Push::Lost(LostLock { name, token }) => self.lost_locks.report(name, token),
            Push::Removed(job) => self.removals.report(&job),
        }
    }

    pub(super) fn has_subscriptions(&self) -> bool {
        let has_topics = !self.topics.0.lock().is_empty();
        has_topics || !self.channels.0.lock().is_empty()
    }

    /// Drops all queue messages, because the cluster delivers them again.
    pub(super) fn connection_lost(&self) {
        self.topics.0.lock().values().for_each(|inbox| inbox.clear());
    }

    pub(super) fn close(&self) {
        self.topics.0.lock().values().for_each(|inbox| inbox.end(Error::Closed));
        self.channels.0.lock().values().for_each(|inbox| inbox.end(Error::Closed));
        self.lost_locks.close();
    }
}

/// The inbox of each source to which the client has subscribed.
#[derive(Debug)]
pub(crate) struct Inboxes<M>(Arc<Mutex<BTreeMap<Source, Arc<Inbox<M>>>>>);

impl<M> Default for Inboxes<M> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<M> Inboxes<M> {
    /// Creates one inbox for these sources. Returns `None` if one of them has an inbox already.
    pub(crate) fn register(&self, sources: Vec<Source>) -> Option<Registration<M>> {
        let mut inboxes = self.0.lock();
        if sources.iter().any(|source| inboxes.contains_key(source)) {
            return None;
        }
        let inbox = Arc::new(Inbox::new());
        inboxes.extend(sources.iter().map(|source| (source.clone(), Arc::clone(&inbox))));
        Some(Registration { inbox, sources, inboxes: Self(Arc::clone(&self.0)) })
    }

    fn get(&self, source: &Source) -> Option<Arc<Inbox<M>>> {
        self.0.lock().get(source).cloned()
    }
}

/// While this value exists, the messages of its sources reach its inbox.
#[derive(Debug)]
pub(crate) struct Registration<M> {
    pub(crate) inbox: Arc<Inbox<M>>,
    sources: Vec<Source>,
    inboxes: Inboxes<M>,
}

impl<M> Drop for Registration<M> {
    fn drop(&mut self) {
        let mut inboxes = self.inboxes.0.lock();
        for source in &self.sources {
            inboxes.remove(source);
        }
    }
}
