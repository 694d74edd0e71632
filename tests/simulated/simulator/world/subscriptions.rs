//! The check that subscriptions to topics (SUB) survive all faults: after the last one, each
//! subscriber that acknowledges its messages receives further ones.

use bytes::Bytes;
use quorate_protocol::op::{Ack, Op, Pub, Receipt};

use super::World;
use crate::check::verdicts::Verdict;
use crate::history::Outcome;
use crate::workload::names::{ORDERED, PREFETCH, name};

const PROPERTY: &str = "subscribers receive messages";
/// If nothing fails, a message reaches a subscriber within this time.
const DELIVERY_MAX_US: u64 = 2_000_000;
/// After the last fault, nodes may still be connecting to each other, and a shard may still reject
/// writes. Then the clients publish new messages, up to this many times.
const ATTEMPTS_MAX: usize = 5;

impl World {
    /// Checks that every subscriber receives a message. Returns false if a check fails.
    pub fn subscribers_receive_messages(&mut self) -> bool {
        for attempt in 1..=ATTEMPTS_MAX {
            let subscriptions = self.subscriptions();
            if subscriptions.is_empty() {
                return self.record_verdict(PROPERTY, Verdict::NotApplicable);
            }
            let pushed: Vec<usize> =
                self.clients.iter().map(|client| client.knowledge.pushes.len()).collect();
            let mut sent = Vec::new();
            for (at, topic) in &subscriptions {
                // A shard with a low limit of commands in progress refuses a pipeline.
                let waits = attempt > 1;
                for ack in self.acks_of_pushes(*at, topic) {
                    sent.push(self.send_operation(*at, ack, waits));
                }
                // A subscriber gets at most PREFETCH messages, so the others get the rest.
                for _ in 0..PREFETCH {
                    let body = name("m", self.checks.history.next_id());
                    sent.push(self.send_operation(*at, Op::Pub(Pub::new(topic.clone(), body).into()), waits));
                }
            }
            let later = self.time + DELIVERY_MAX_US;
            if !self.run_until(later) {
                return false;
            }
            // If the client has lost its connection, then its subscription has ended.
            let is_served = |(at, topic): &&(usize, Bytes)| {
                let pushes = self.clients[*at].knowledge.pushes.get(pushed[*at]..);
                self.clients[*at].conn.is_none()
                    || pushes.is_none_or(|pushes| pushes.iter().any(|(of, ..)| of == topic))
            };
            let Some((client, topic)) = subscriptions.iter().find(|of| !is_served(of)) else {
                return self.record_verdict(PROPERTY, Verdict::Passed);
            };
            let has_succeeded =
                |id: &Option<u64>| id.is_some_and(|id| self.checks.history.get(id).succeeded());
            if attempt == ATTEMPTS_MAX && sent.iter().all(has_succeeded) {
                let text = format!("client {client} receives no message from topic {topic:?}");
                return self.record_verdict(PROPERTY, Verdict::Failed(text));
            }
        }
        // A shard has rejected some of the commands until now.
        self.record_verdict(PROPERTY, Verdict::Undecided)
    }

    /// Returns the subscriptions of all connected clients, as client and topic. A message of the
    /// topic `ORDERED` may have to wait for earlier ones, so its subscriptions are left out. The
    /// same holds for clients whose commands may take effect in another order than they were sent.
    fn subscriptions(&self) -> Vec<(usize, Bytes)> {
        let mut subscriptions = Vec::new();
        for record in self.checks.history.records() {
            let client = &self.clients[record.client];
            if !client.ordered || client.conn != Some(record.conn) {
                continue;
            }
            match &record.op {
                Op::Sub(sub) if record.succeeded() && sub.topic != ORDERED => {
                    subscriptions.push((record.client, sub.topic.clone()));
                }
                Op::Unsub(group) => {
                    subscriptions.retain(|of| *of != (record.client, group.topic.clone()));
                }
                _ => {}
            }
        }
        subscriptions.sort_unstable();
        subscriptions.dedup();
        subscriptions
    }

    /// Returns ACKs for all messages that the client has received through this subscription, also
    /// those that it has answered before.
    fn acks_of_pushes(&self, at: usize, topic: &Bytes) -> Vec<Op> {
        let pushes = self.clients[at].knowledge.pushes.iter().filter(|(of, ..)| of == topic);
        // Each message has an ACK of its own, because the reply only counts the messages.
        let ack = |(topic, id, attempt)| {
            Op::Ack(Ack::new(topic, None, vec![Receipt { id, attempt: Some(attempt) }]))
        };
        pushes.cloned().map(ack).collect()
    }

    /// Sends an operation if the client is connected, and returns its number. With `waits`, time
    /// passes until the reply.
    fn send_operation(&mut self, at: usize, op: Op, waits: bool) -> Option<u64> {
        self.clients[at].conn?;
        let id = self.checks.history.invoke(at, op, self.clients[at].ordered, self.time);
        self.send_operations(at, &[id]);
        let deadline = self.time + DELIVERY_MAX_US;
        while waits && self.time < deadline && self.checks.history.get(id).outcome == Outcome::Open {
            self.run_until(self.time + 1000).then_some(())?;
        }
        Some(id)
    }
}
