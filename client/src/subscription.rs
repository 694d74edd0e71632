//! Subscriptions of topics, which survive reconnects.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::arguments::{group_option, millis, option, option_bytes};
use crate::client::Client;
use crate::error::Error;
use crate::message::Message;
use crate::renewed_subscription::RenewedSubscription;
use crate::transport::{Request, RetryPolicy, Source};

/// Options of [`Client::subscribe`].
#[derive(Debug, Clone, Default)]
pub struct Subscribe {
    group: Option<Bytes>,
    prefetch: Option<u32>,
    lease: Option<Duration>,
}

impl Subscribe {
    /// Sets the consumer group ([`Client::add_group`]). Default: the default group, which every
    /// topic has.
    #[must_use]
    pub fn group(mut self, group: impl Into<Bytes>) -> Self {
        self.group = group_option(group);
        self
    }

    /// Sets the maximum number of messages that the client has received and not acknowledged, from
    /// 1 to 4096. Default: 64.
    #[must_use]
    pub fn prefetch(mut self, messages: u32) -> Self {
        self.prefetch = Some(messages);
        self
    }

    /// Sets the lease of each message, which is the time that this client has to acknowledge it.
    /// Default: the lease of the topic (30 s).
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = Some(lease);
        self
    }
}

/// A subscription of one topic and consumer group. It is renewed after a reconnect.
///
/// Dropping this value ends the subscription in the background. Other consumers then get the
/// messages that the client has received and that [`Subscription::next`] has not returned.
/// [`Subscription::close`] also waits for this.
#[derive(Debug)]
pub struct Subscription {
    client: Client,
    renewed: RenewedSubscription<Message>,
}

impl Client {
    /// Subscribes to a topic. The cluster then sends messages to this client without further
    /// requests. It pauses while `prefetch` messages are unacknowledged. A client can have one
    /// subscription for each topic and group.
    ///
    /// # Errors
    /// `Usage` if the client already has a subscription for the topic and group. If the cluster
    /// rejects the subscription, then [`Subscription::next`] returns the error.
    pub async fn subscribe(
        &self,
        topic: impl Into<Bytes>,
        options: Subscribe,
    ) -> Result<Subscription, Error> {
        let (topic, group) = (topic.into(), options.group);
        let mut args = vec![topic.clone()];
        option_bytes(&mut args, "GROUP", group.clone());
        let unsubscribe = Request::new("UNSUB", args.clone(), RetryPolicy::Never);
        option(&mut args, "PREFETCH", options.prefetch);
        option(&mut args, "LEASE", options.lease.map(millis));
        args.push("FULL".into());
        let subscribe = Request::new("SUB", args, RetryPolicy::Never);
        let sources = vec![Source::Topic { topic, group }];
        let Some(registration) = self.transport().subscribers.topics.register(sources) else {
            let text = "this client already has a subscription for the topic and group; use it, or create another client";
            return Err(Error::Usage(text.to_owned()));
        };
        let renewed = RenewedSubscription::start(self.transport(), registration, subscribe, unsubscribe);
        Ok(Subscription { client: self.clone(), renewed })
    }
}

impl Subscription {
    /// Waits for the next message. The client receives no further messages while `prefetch`
    /// messages are unacknowledged. Answer every message with [`Client::ack`], [`Client::nack`],
    /// [`Client::release`] or [`Client::reject`], even if its lease has ended. If you do not answer
    /// a message before its lease ends, the subscription gets no further messages until you do. If
    /// the future is dropped, no message is lost.
    ///
    /// # Errors
    /// `Refused` if the cluster rejected the subscription; `Closed` if the client is closed. A lost
    /// connection is not an error.
    pub async fn next(&mut self) -> Result<Message, Error> {
        self.renewed.inbox.next().await
    }

    /// Ends the subscription. Messages that the client has received and that [`Subscription::next`]
    /// has not returned are delivered again at once.
    ///
    /// # Errors
    /// See [`Error`]. After an error the remaining messages are delivered again when their leases
    /// end.
    pub async fn close(mut self) -> Result<(), Error> {
        let unsubscribed = self.renewed.unsubscribe().await;
        let unread = std::iter::from_fn(|| self.renewed.inbox.try_next()?.ok()).collect();
        self.client.release_all(unread).await.and(unsubscribed)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let client = self.client.clone();
        let inbox = Arc::clone(&self.renewed.inbox);
        self.renewed.unsubscribe_in_background(async move {
            let unread = std::iter::from_fn(|| inbox.try_next()?.ok()).collect();
            // After an error, the messages return when their leases end.
            client.release_all(unread).await
        });
    }
}
