//! The workload with live messages: clients publish to one channel, and subscribers receive each
//! message. An operation is one delivery.
//!
//! Invariant: the publishers are at most one pipeline each ahead of the subscribers. Otherwise the
//! server would close the subscribers as too slow.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use tokio::time::timeout;

use crate::client::{Client, Shared};
use crate::connection::{EXCHANGE_TIMEOUT, OwnConnection};
use crate::encoding::Verb;
use crate::message::{age_ns, stamped};
use crate::recorder::Recorder;
use crate::system_under_test::{Disconnected, Outcome, RespServers, Session};

/// Quorate limits the subscriptions of a connection.
const PATTERNS_PER_CONNECTION: usize = quorate_protocol::limits::SUBSCRIPTIONS_MAX;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Live {
    pub(crate) subscribers: usize,
    /// The number of subscribed patterns. None of them matches the channel.
    pub(crate) patterns: usize,
    pub(crate) pipeline: usize,
    pub(crate) value_bytes: usize,
}

impl Live {
    /// The number of deliveries that one pipeline causes.
    pub(crate) fn deliveries(&self) -> usize {
        self.pipeline.saturating_mul(self.subscribers)
    }

    /// The number of connections that subscribe, to the channel or to patterns.
    pub(crate) fn connections(&self) -> usize {
        self.subscribers + self.patterns.div_ceil(PATTERNS_PER_CONNECTION)
    }

    /// Opens connection number `number`, and returns when its subscriptions are confirmed.
    pub(crate) async fn subscribe(
        &self,
        servers: &RespServers,
        channel: &str,
        number: usize,
    ) -> Result<OwnConnection, Disconnected> {
        let mut connection = OwnConnection::open_resp(servers, number).await?;
        match number.checked_sub(self.subscribers) {
            None => connection.push(Verb("SUBSCRIBE", 0), &[Bytes::from(channel.to_owned())]),
            Some(part) => {
                // Each pattern begins like the channel, so that no index of prefixes can skip it.
                for pattern in (part * PATTERNS_PER_CONNECTION..self.patterns).take(PATTERNS_PER_CONNECTION) {
                    connection.push(Verb("PSUBSCRIBE", 0), &[format!("{channel}*:{pattern}").into()]);
                }
            }
        }
        let refusal = timeout(EXCHANGE_TIMEOUT, connection.first_refusal()).await;
        match refusal.map_err(|_| Disconnected("a subscription has no reply".to_owned()))?? {
            Some(reason) => Err(Disconnected(format!("a subscription is refused: {reason}"))),
            None => Ok(connection),
        }
    }

    /// Runs one publisher until the measurement ends or the connection is lost.
    pub(crate) async fn publish(
        &self,
        session: &mut impl Session,
        client: &mut Client,
    ) -> Result<(), Disconnected> {
        while let Some(start) = client.next_deliveries().await {
            let mut unsent = self.deliveries();
            let done = |outcome: Outcome, receivers: usize| {
                let receivers = receivers.min(self.subscribers);
                unsent -= receivers;
                client.recorder.outcome(1, start, &outcome);
                if outcome == Outcome::Done {
                    let missed = (self.subscribers - receivers) as u64;
                    client.recorder.errors("MISSED a subscriber is not among the receivers", missed);
                }
            };
            let message = stamped(self.value_bytes, start);
            let published = session.publish_live(&client.shared.name, &message, self.pipeline, done).await;
            client.shared.return_permits(unsent);
            published?;
        }
        Ok(())
    }
}

/// Records the deliveries to one subscriber until its connection ends.
pub(crate) async fn receive(mut connection: OwnConnection, recorder: Rc<Recorder>, shared: Arc<Shared>) {
    loop {
        match connection.next_push().await {
            Ok(Reply::Array(fields)) => {
                if let [_, _, Reply::Bulk(message)] = &fields[..]
                    && let Some(latency_ns) = age_ns(message)
                {
                    recorder.latency(0, latency_ns);
                    shared.return_permits(1);
                }
            }
            Ok(_) => {}
            Err(Disconnected(reason)) => {
                return recorder.error(&format!("DISCONNECTED subscriber: {reason}"));
            }
        }
    }
}
