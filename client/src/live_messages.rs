//! Live messages: what a client publishes with PUBLISH reaches all clients that are subscribed at
//! this moment. Nothing is stored.

use bytes::Bytes;
use quorate_protocol::live_messages::{ChannelKind, LiveDelivery};

use crate::client::Client;
use crate::decode::number;
use crate::error::Error;
use crate::renewed_subscription::RenewedSubscription;
use crate::transport::{Request, RetryPolicy, Source};

/// A message of a channel, published with [`Client::publish_live`] or PUBLISH.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelMessage {
    /// The channel.
    pub channel: Bytes,
    /// The pattern that the channel matches; `None` if the client has subscribed to the channel
    /// itself.
    pub pattern: Option<Bytes>,
    /// The payload.
    pub body: Bytes,
}

/// A subscription of channels or patterns. It is renewed after a reconnect. Dropping this value
/// ends it.
#[derive(Debug)]
pub struct ChannelSubscription {
    /// Keeps the client open.
    _client: Client,
    renewed: RenewedSubscription<LiveDelivery>,
}

impl ChannelSubscription {
    async fn start(client: &Client, kind: ChannelKind, names: Vec<Bytes>) -> Result<Self, Error> {
        let usage = |text: &str| Err(Error::Usage(text.to_owned()));
        if names.is_empty() {
            return usage("give at least one channel or pattern");
        }
        let transport = client.transport();
        let sources = names.iter().map(|name| Source::Live { kind, name: name.clone() }).collect();
        let Some(registration) = transport.subscribers.channels.register(sources) else {
            return usage(
                "this client already has a subscription for one of these names; use it, or create another client",
            );
        };
        let verbs = match kind {
            ChannelKind::Pattern => ["PSUBSCRIBE", "PUNSUBSCRIBE"],
            _ => ["SUBSCRIBE", "UNSUBSCRIBE"],
        };
        let [subscribe, unsubscribe] =
            verbs.map(|verb| Request::new(verb, names.clone(), RetryPolicy::Never));
        let renewed = RenewedSubscription::start(transport, registration, subscribe, unsubscribe);
        let subscription = Self { _client: client.clone(), renewed };
        transport.in_time(subscription.renewed.inbox.active()).await??;
        Ok(subscription)
    }

    /// Waits for the next message. If the future is dropped, no message is lost.
    ///
    /// # Errors
    /// `Refused` with the code BUSY if 32 MiB of messages are waiting, because the caller reads
    /// them too slowly; `Closed` if the client is closed. A lost connection is not an error.
    pub async fn next(&mut self) -> Result<ChannelMessage, Error> {
        let LiveDelivery { pattern, message } = self.renewed.inbox.next().await?;
        Ok(ChannelMessage { channel: message.channel, pattern, body: message.body })
    }

    /// Ends the subscription. After that, the client can subscribe to the same names again.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn close(mut self) -> Result<(), Error> {
        self.renewed.unsubscribe().await
    }
}

impl Drop for ChannelSubscription {
    fn drop(&mut self) {
        self.renewed.unsubscribe_in_background(async {});
    }
}

impl Client {
    /// SUBSCRIBE: receives the live messages of these channels, which clients on any node publish
    /// with [`Client::publish_live`] or PUBLISH. When this function returns, the subscription is
    /// active.
    ///
    /// Nothing is stored: messages that are published while this client has no connection are lost.
    /// Use [`Client::subscribe`] for messages that must arrive.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let mut changes = client.subscribe_channels(["prices", "stock"]).await?;
    /// client.publish_live("prices", "apples").await?;
    /// let change = changes.next().await?;
    /// assert_eq!((&change.channel[..], &change.body[..]), (&b"prices"[..], &b"apples"[..]));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Usage` if this client already has a subscription for one of the channels; `Timeout` if no
    /// node accepts the subscription in time.
    pub async fn subscribe_channels<C: Into<Bytes>>(
        &self,
        channels: impl IntoIterator<Item = C>,
    ) -> Result<ChannelSubscription, Error> {
        let channels = channels.into_iter().map(Into::into).collect();
        ChannelSubscription::start(self, ChannelKind::Channel, channels).await
    }

    /// PSUBSCRIBE: like [`Client::subscribe_channels`], for all channels whose names match one of
    /// these patterns, for example `prices.*`. A message arrives once for each matching pattern.
    ///
    /// # Errors
    /// As [`Client::subscribe_channels`].
    pub async fn subscribe_patterns<P: Into<Bytes>>(
        &self,
        patterns: impl IntoIterator<Item = P>,
    ) -> Result<ChannelSubscription, Error> {
        let patterns = patterns.into_iter().map(Into::into).collect();
        ChannelSubscription::start(self, ChannelKind::Pattern, patterns).await
    }

    /// PUBLISH: sends a live message to all clients that are subscribed to the channel now, on all
    /// nodes. Returns the number of subscriptions that it reached.
    ///
    /// If subscribers read keys after the message, wait for the reply to your writes before you
    /// publish it.
    ///
    /// # Errors
    /// `InDoubt` if the connection broke: the client does not publish the message a second time.
    pub async fn publish_live(
        &self,
        channel: impl Into<Bytes>,
        body: impl Into<Bytes>,
    ) -> Result<u64, Error> {
        number(self.send("PUBLISH", vec![channel.into(), body.into()], RetryPolicy::IfRefused).await?)
    }
}
