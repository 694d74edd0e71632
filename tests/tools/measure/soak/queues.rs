//! Load of queues: publishers and consumers use keys, priorities, delays, UNIQUE, NACK, two
//! consumer groups and dead letters. `message_audit.rs` checks what they receive.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_client::{Client, Error, Fetch, Message, Publish, TopicSettings};
use quorate_harness::millis;
use quorate_harness::rng::Rng;
use quorate_protocol::op::shard_of_topic;

use super::clients::{Clients, pause};
use super::message_audit::{GROUPS, Label, MAX_DELIVER, MessageAudit};
use super::results::{Ledger, Operation, Phase, lock};

const TOPICS: usize = 4;
/// A few messages have up to this size.
const LARGE_MESSAGE_BYTES: usize = 1 << 20;
const LEASE: Duration = Duration::from_secs(2);
/// FETCH waits for a message for this time.
const BLOCK: Duration = Duration::from_millis(400);
/// When a group has this many messages that no consumer has acknowledged, the publisher waits.
const OPEN_MAX: usize = 400;
/// Consumers do not acknowledge a message whose number is a multiple of this, until it has become a
/// dead letter. So the test always produces dead letters.
const NEVER_ACKED_EVERY: u64 = 16;
const DEFAULT_PRIORITY: u64 = 4;
/// The highest number of dead letters that PEEK returns.
const PEEK_MAX: u32 = 1000;

#[derive(Debug)]
struct Topic {
    name: String,
    dead: String,
    shard: u16,
    audit: Mutex<MessageAudit>,
}

impl Topic {
    fn new(at: usize, shards: u16) -> Self {
        let name = format!("jobs-{at}");
        let dead = format!("{{{name}}}dead");
        let shard = shard_of_topic(name.as_bytes(), shards).0;
        Self { name, dead, shard, audit: Mutex::default() }
    }

    /// Calls a check of the audit, and records a violation if it fails.
    fn check(&self, ledger: &Ledger, check: impl FnOnce(&mut MessageAudit) -> Result<(), String>) {
        let result = check(&mut lock(&self.audit));
        if let Err(problem) = result {
            ledger.violation(&format!("{}: {problem}", self.name));
        }
    }

    async fn publish(&self, client: &Client, retry_client: &Client, ledger: &Ledger, rng: &mut Rng) {
        let delay = if rng.chance(100) { rng.between(100..1500) } else { 0 };
        let (key, priority, is_unique) = match rng.below(4) {
            0 => (rng.between(1..4), DEFAULT_PRIORITY, false),
            1 => (0, rng.below(10), false),
            2 => (0, DEFAULT_PRIORITY, true),
            _ => (0, DEFAULT_PRIORITY, false),
        };
        let (label, unique) = lock(&self.audit).publishing(key, priority, delay);
        let n = label.n;
        let bytes_max = if rng.chance(5) { LARGE_MESSAGE_BYTES } else { 400 };
        let body = format!("{} {}", label.text(), "m".repeat(rng.index(bytes_max)));
        ledger.sends(body.len());
        let mut how = Publish::default().id(format!("publisher-{n}"));
        how = how.priority(u8::try_from(priority).expect("the priority is below 10"));
        if key > 0 {
            how = how.key(format!("key-{key}"));
        }
        if is_unique {
            how = how.unique(format!("unique-{unique}"));
        }
        if delay > 0 {
            how = how.delay(Duration::from_millis(delay));
        }
        let id = match client.publish(self.name.clone(), body.clone(), how.clone()).await {
            Ok(id) => id,
            Err(error) => {
                let in_doubt = ledger.failed("PUB", &error);
                return lock(&self.audit).publish_failed(n, in_doubt);
            }
        };
        ledger.served(self.shard);
        if is_unique && lock(&self.audit).is_duplicate(id) {
            ledger.acknowledged(Operation::NotUnique);
            return self.check(ledger, |audit| audit.not_stored(n));
        }
        ledger.acknowledged(Operation::Publish);
        self.check(ledger, |audit| audit.published(n, id, is_unique));
        if rng.chance(60) {
            match retry_client.publish(self.name.clone(), body, how).await {
                Ok(same) if same == id => ledger.acknowledged(Operation::Republish),
                Ok(other) => ledger.violation(&format!(
                    "message {n} of {} has ID {id}, but a retry with the same publisher's ID returned {other}",
                    self.name
                )),
                Err(error) => drop(ledger.failed("retry of PUB", &error)),
            }
        }
    }
}

/// A consumer of a topic or of its dead letters.
struct Consumer {
    topic: Arc<Topic>,
    clients: Arc<Clients>,
    client_index: usize,
    ledger: Arc<Ledger>,
    rng: Rng,
}

impl Consumer {
    /// The client for the next call.
    fn client(&self) -> Client {
        self.clients.at(self.client_index)
    }

    /// Fetches some messages. Acknowledges most of them, and returns or ignores the others.
    async fn consume(&mut self, group: usize) {
        let count = u32::try_from(self.rng.between(1..6)).expect("the number is small");
        let how = Fetch::default().group(GROUPS[group]).count(count).block(BLOCK).lease(LEASE);
        let asked = millis();
        let messages = match self.client().fetch(self.topic.name.clone(), how).await {
            Ok(messages) => messages,
            Err(error) => {
                self.ledger.failed("FETCH", &error);
                return;
            }
        };
        self.ledger.served(self.topic.shard);
        self.topic.check(&self.ledger, |audit| audit.fetched(group, &messages, asked));
        for message in messages {
            self.ledger.acknowledged(Operation::Deliver);
            let never_acked = Label::of(&message.body).n.is_multiple_of(NEVER_ACKED_EVERY);
            let is_working = self.ledger.phase() == Phase::Work;
            match self.rng.below(20) {
                // At the end all messages are acknowledged, so that the topics become empty.
                _ if !is_working => self.acknowledge(group, &message).await,
                // The message returns when its lease ends or the connection closes.
                0 => {}
                1 => self.return_message(group, &message, false).await,
                2 => self.return_message(group, &message, true).await,
                _ if never_acked => self.return_message(group, &message, true).await,
                _ => self.acknowledge(group, &message).await,
            }
        }
    }

    async fn acknowledge(&self, group: usize, message: &Message) {
        let n = Label::of(&message.body).n;
        match self.client().ack(message).await {
            Ok(true) => {
                lock(&self.topic.audit).settled(group, n);
                self.ledger.acknowledged(Operation::Ack);
                self.ledger.served(self.topic.shard);
            }
            // The lease of the message or the connection has ended before the ACK. So the ACK had
            // no effect, and the message will be delivered again.
            Ok(false) => {}
            Err(error) => {
                if self.ledger.failed("ACK", &error) {
                    lock(&self.topic.audit).maybe_settled(group, n);
                }
            }
        }
    }

    /// Sends NACK. If this is not a failure, it has the option KEEP.
    async fn return_message(&mut self, group: usize, message: &Message, is_failure: bool) {
        let delay = self.rng.below(2) * self.rng.between(50..500);
        let (sent, client) = (millis(), self.client());
        let duration = Duration::from_millis(delay);
        let result = match is_failure {
            true => client.nack(message, Some(duration)).await,
            false => client.release(message, duration).await,
        };
        match result {
            Ok(true) => {
                lock(&self.topic.audit).returned(group, message, is_failure, sent + delay);
                self.ledger.acknowledged(if is_failure { Operation::Nack } else { Operation::NackKeep });
            }
            Ok(false) => {}
            Err(error) => drop(self.ledger.failed("NACK", &error)),
        }
    }

    /// Acknowledges some dead letters, or returns all of them to the topic.
    async fn consume_dead_letters(&mut self) {
        if self.ledger.phase() == Phase::Work && self.rng.chance(50) {
            return self.redrive().await;
        }
        // FETCH does not say in which group a message has failed, but PEEK does.
        let letters = match self.client().peek(self.topic.dead.clone(), PEEK_MAX).await {
            Ok(letters) => letters,
            Err(error) => {
                self.ledger.failed("PEEK", &error);
                return;
            }
        };
        let asked = millis();
        let how = Fetch::default().count(5).block(BLOCK).lease(LEASE);
        let messages = match self.client().fetch(self.topic.dead.clone(), how).await {
            Ok(messages) => messages,
            Err(error) => {
                self.ledger.failed("FETCH", &error);
                return;
            }
        };
        for message in messages {
            let letter = letters.iter().find(|letter| letter.id == message.id);
            let Some(origin) = letter.and_then(|letter| letter.origin.as_ref()) else {
                // The message became a dead letter after PEEK.
                if let Err(error) = self.client().release(&message, Duration::ZERO).await {
                    self.ledger.failed("NACK", &error);
                }
                continue;
            };
            let group = GROUPS.iter().position(|group| origin.group == *group).expect("the group exists");
            let n = Label::of(&message.body).n;
            self.topic.check(&self.ledger, |audit| audit.dead_letter(group, n, asked));
            self.ledger.acknowledged(Operation::DeliverDead);
            if self.ledger.phase() != Phase::Work || !self.rng.chance(80) {
                self.acknowledge(group, &message).await;
            }
        }
    }

    async fn redrive(&self) {
        lock(&self.topic.audit).redriving();
        match self.client().redrive(self.topic.dead.clone()).await {
            Ok(_) => self.ledger.acknowledged(Operation::Redrive),
            Err(error) if self.ledger.failed("REDRIVE", &error) => return,
            Err(_) => {}
        }
        lock(&self.topic.audit).redriven();
    }
}

/// All topics.
#[derive(Debug)]
pub(super) struct Queues(Vec<Arc<Topic>>);

impl Queues {
    pub(super) fn new(shards: u16) -> Self {
        Self((0..TOPICS).map(|at| Arc::new(Topic::new(at, shards))).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds the second group of each topic. Also configures after how many failures its messages
    /// become dead letters, and to which topic they then move.
    pub(super) async fn prepare(&self, client: &Client) -> Result<(), Error> {
        for topic in &self.0 {
            let settings = TopicSettings::default().max_deliver(MAX_DELIVER).dead_letters(topic.dead.clone());
            client.set_topic(topic.name.clone(), settings).await?;
            client.add_group(topic.name.clone(), GROUPS[1], true).await?;
        }
        Ok(())
    }

    /// Publishes messages to a topic. Each topic has one publisher.
    pub(super) async fn publish(
        self: Arc<Self>,
        at: usize,
        clients: Arc<Clients>,
        ledger: Arc<Ledger>,
        mut rng: Rng,
    ) {
        while ledger.phase() == Phase::Work {
            if lock(&self.0[at].audit).open() < OPEN_MAX {
                let (client, retry_client) = (clients.at(at), clients.at(at + 1));
                self.0[at].publish(&client, &retry_client, &ledger, &mut rng).await;
            }
            pause(&mut rng, 30..120).await;
        }
    }

    /// Consumes the messages of a topic and group until the test ends, or the topic's dead letters
    /// if `group` is `None`. The dead letters have only one consumer, because it also sends
    /// REDRIVE.
    pub(super) async fn consume(
        self: Arc<Self>,
        at: usize,
        group: Option<usize>,
        client_index: usize,
        clients: Arc<Clients>,
        ledger: Arc<Ledger>,
        rng: Rng,
    ) {
        let topic = Arc::clone(&self.0[at]);
        let mut consumer = Consumer { topic, clients, client_index, ledger, rng };
        while consumer.ledger.phase() != Phase::End {
            match group {
                Some(group) => consumer.consume(group).await,
                None => consumer.consume_dead_letters().await,
            }
        }
    }

    /// Returns a description of the topics that still have messages, or `None` if all topics are
    /// empty.
    pub(super) async fn remaining(&self, client: &Client) -> Option<String> {
        let mut remaining = Vec::new();
        for name in self.0.iter().flat_map(|topic| [&topic.name, &topic.dead]) {
            match client.topic_info(name.clone()).await {
                Ok(Some(info)) if info.messages > 0 => remaining.push(format!("{name}: {info:?}")),
                // The topic is empty, or does not exist yet. A topic of dead letters is created
                // with its first message.
                Ok(_) => {}
                Err(error) => remaining.push(format!("{name}: {error}")),
            }
        }
        (!remaining.is_empty()).then(|| remaining.join("; "))
    }

    /// Checks that no message is lost. This is called when the topics are empty.
    pub(super) fn audit(&self, ledger: &Ledger) {
        for topic in &self.0 {
            for lost in lock(&topic.audit).lost() {
                topic.check(ledger, |_| Err(lost));
            }
        }
    }

    /// To test the audit, records a message as published although it was never sent. The audit must
    /// report it as lost.
    pub(super) fn record_false_ack(&self) {
        lock(&self.0[0].audit).publishing(0, DEFAULT_PRIORITY, 0);
    }
}
