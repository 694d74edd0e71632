//! NATS JetStream as a system under test. It is set up like a queue of Quorate: the stream has a
//! replica on three nodes, consumers fetch messages, and the server confirms each acknowledgement.

use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::stream::{Config, RetentionPolicy, StorageType};
use async_nats::jetstream::{Context, Message};
use async_nats::{Client, ConnectOptions};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;

use super::shared_clients::SharedClients;
use crate::system_under_test::{Disconnected, Outcome, Session, Target};

const CONSUMER: &str = "bench";
/// How long a fetch waits for the first message.
const FETCH_EXPIRES: Duration = Duration::from_millis(200);
/// The maximum number of unacknowledged messages. If it is reached, the server stops delivering
/// messages. So it is higher than any measurement needs.
const UNACKNOWLEDGED_MAX: i64 = 100_000;
/// The maximum number of fetches that wait at a time. The server refuses further ones, by default
/// beyond 512.
const WAITING_FETCHES_MAX: i64 = 100_000;

/// A NATS cluster.
#[derive(Debug, Clone)]
pub(crate) struct Nats {
    servers: Vec<String>,
    shared: SharedClients<Client>,
    retention: RetentionPolicy,
}

impl Nats {
    pub(crate) fn new(servers: Vec<String>, connections: usize) -> Self {
        Self { servers, shared: SharedClients::new(connections), retention: RetentionPolicy::Limits }
    }

    /// Lets streams delete acknowledged messages, so that a backlog keeps its size.
    pub(crate) fn with_work_queues(self) -> Self {
        Self { retention: RetentionPolicy::WorkQueue, ..self }
    }
}

impl Target for Nats {
    type Session = NatsSession;

    fn for_runtime(&self) -> Self {
        Self { retention: self.retention, ..Self::new(self.servers.clone(), self.shared.connections()) }
    }

    async fn connect(&self, client: usize) -> Result<NatsSession, Disconnected> {
        let connected =
            self.shared.get(&self.servers, client, |server| ConnectOptions::new().connect(server));
        let connected = connected.await.map_err(|error| disconnected(&error))?;
        let replicas = self.servers.len();
        Ok(NatsSession {
            context: async_nats::jetstream::new(connected),
            replicas,
            retention: self.retention,
            consumer: None,
            fetched: Vec::new(),
        })
    }
}

pub(crate) struct NatsSession {
    context: Context,
    replicas: usize,
    retention: RetentionPolicy,
    consumer: Option<PullConsumer>,
    fetched: Vec<Message>,
}

fn disconnected(error: &dyn std::fmt::Display) -> Disconnected {
    Disconnected(error.to_string())
}

fn text(topic: &Bytes) -> String {
    String::from_utf8_lossy(topic).into_owned()
}

impl Session for NatsSession {
    async fn create_topic(&mut self, topic: &Bytes) -> Result<(), Disconnected> {
        let config = Config {
            name: text(topic),
            subjects: vec![text(topic)],
            storage: StorageType::File,
            num_replicas: self.replicas,
            retention: self.retention,
            ..Config::default()
        };
        let stream = self.context.create_stream(config).await.map_err(|error| disconnected(&error))?;
        let config = pull::Config {
            durable_name: Some(CONSUMER.to_owned()),
            ack_policy: AckPolicy::Explicit,
            max_ack_pending: UNACKNOWLEDGED_MAX,
            max_waiting: WAITING_FETCHES_MAX,
            ..pull::Config::default()
        };
        stream.create_consumer(config).await.map_err(|error| disconnected(&error))?;
        Ok(())
    }

    async fn remove_topic(&mut self, topic: &Bytes) -> Result<(), Disconnected> {
        self.context.delete_stream(text(topic)).await.map_err(|error| disconnected(&error))?;
        Ok(())
    }

    async fn publish(
        &mut self,
        topic: &Bytes,
        message: &Bytes,
        count: usize,
        mut done: impl FnMut(Outcome),
    ) -> Result<(), Disconnected> {
        let subject = text(topic);
        let mut confirmations = Vec::with_capacity(count);
        for _ in 0..count {
            let published = self.context.publish(subject.clone(), message.clone()).await;
            confirmations.push(published.map_err(|error| disconnected(&error))?);
        }
        for confirmation in confirmations {
            done(match confirmation.await {
                Ok(_) => Outcome::Done,
                Err(error) => Outcome::Refused(error.to_string()),
            });
        }
        Ok(())
    }

    async fn fetch(
        &mut self,
        topic: &Bytes,
        (count, _): (usize, bool),
        mut message: impl FnMut(&[u8]),
    ) -> Result<Outcome, Disconnected> {
        if self.consumer.is_none() {
            let consumer = self.context.get_consumer_from_stream(CONSUMER, text(topic)).await;
            self.consumer = Some(consumer.map_err(|error| disconnected(&error))?);
        }
        let Some(consumer) = &self.consumer else { return Ok(Outcome::Empty) };
        let messages = consumer.fetch().max_messages(count).expires(FETCH_EXPIRES).messages().await;
        let mut messages = messages.map_err(|error| disconnected(&error))?;
        self.fetched.clear();
        while let Some(next) = messages.next().await {
            let next = next.map_err(|error| disconnected(&error))?;
            message(&next.payload);
            self.fetched.push(next);
        }
        Ok(if self.fetched.is_empty() { Outcome::Empty } else { Outcome::Done })
    }

    async fn acknowledge(&mut self, _: &Bytes) -> Result<Outcome, Disconnected> {
        let confirmed = join_all(self.fetched.iter().map(Message::double_ack)).await;
        let refused = confirmed.into_iter().find_map(Result::err);
        Ok(refused.map_or(Outcome::Done, |error| Outcome::Refused(error.to_string())))
    }
}
