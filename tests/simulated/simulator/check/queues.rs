//! Checks of queues (docs/reference/commands/delivery.md):
//! - Every delivered message was published. Each body has one message ID. If a publisher gives the
//!   same ID to several PUBs (PUB … ID), they create only one message.
//! - Each delivery of a message has a higher attempt number than the one before.
//! - A message is acknowledged only once. After that it is not delivered again, neither from its
//!   topic nor as a dead letter.
//! - A dead letter arrives in exactly one topic, once.
//! - If a PUB succeeded, a consumer receives and acknowledges its message by the end of the run,
//!   possibly as a dead letter.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::op::{DEAD_LETTERS, Op};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Outcome, Record, message_of};
use crate::workload::names::{DEAD_TOPIC, DONE, JOBS, ORDERED, TURNS};
use crate::workload::redrives::REDRIVEN;

/// A message that a client received through a subscription: time, topic, message ID, attempt, body.
pub type Pushed = (u64, Bytes, u64, u32, Bytes);

/// A message: its topic and ID.
type Key = (Bytes, u64);

/// A delivery of a message to a client, by FETCH or by a subscription.
struct Delivery {
    key: Key,
    attempt: u32,
    body: Bytes,
    /// The time at which the client sent the FETCH, or 0 if the message came through a
    /// subscription.
    requested: u64,
    received: u64,
    /// The FETCH that returned the message, as its index in the history of all operations. `None`
    /// if the message came through a subscription.
    by: Option<u64>,
}

/// Checks all publications, deliveries and acknowledgements.
pub fn check(history: &History, pushed: &[Pushed]) -> CheckResult {
    let deliveries = deliveries(history, pushed);
    published_before_delivered(history, &deliveries)?;
    publisher_ids(history)?;
    attempts(&deliveries)?;
    let acknowledged = acknowledged(history)?;
    nothing_after_ack(&deliveries, &acknowledged)?;
    acknowledged_in_one_topic(&deliveries, &acknowledged)?;
    nothing_lost(history, &deliveries, &acknowledged)
}

fn deliveries(history: &History, pushed: &[Pushed]) -> Vec<Delivery> {
    let mut all = Vec::new();
    for record in history.records() {
        let (Op::Fetch(op), Some(Reply::Array(messages))) = (&record.op, record.reply()) else { continue };
        if is_checked_elsewhere(&op.topic) {
            continue;
        }
        for (id, attempt, body) in messages.iter().filter_map(message_of) {
            let (requested, received) = (record.invoked, record.ended);
            all.push(Delivery {
                key: (op.topic.clone(), id),
                attempt,
                body,
                requested,
                received,
                by: Some(record.id),
            });
        }
    }
    all.extend(pushed.iter().map(|(received, topic, id, attempt, body)| Delivery {
        key: (topic.clone(), *id),
        attempt: *attempt,
        body: body.clone(),
        requested: 0,
        received: *received,
        by: None,
    }));
    all
}

/// Returns true if another file checks the messages of this topic. The
/// checks in this file then skip them.
fn is_checked_elsewhere(topic: &Bytes) -> bool {
    let topic = topic.strip_suffix(DEAD_LETTERS).unwrap_or(topic);
    [JOBS, DONE, ORDERED, TURNS].contains(&topic) || topic.starts_with(REDRIVEN.as_bytes())
}

/// Returns the topic to which the messages in this topic were published. For a topic of dead
/// letters, this is the topic from which the dead letters came.
fn source(topic: &Bytes) -> &[u8] {
    let topic = topic.strip_suffix(DEAD_LETTERS).unwrap_or(topic);
    if topic == DEAD_TOPIC { b"q0" } else { topic }
}

fn published_before_delivered(history: &History, deliveries: &[Delivery]) -> CheckResult {
    let mut published: BTreeMap<&Bytes, Vec<(&Record, &Bytes)>> = BTreeMap::new();
    for record in history.records() {
        if let Op::Pub(op) = &record.op {
            published.entry(&op.body).or_default().push((record, &op.topic));
        }
    }
    let mut ids: BTreeMap<(&Bytes, &Bytes), u64> = BTreeMap::new();
    for delivery in deliveries {
        let Delivery { key: (topic, id), body, .. } = delivery;
        let by = published.get(body).map(|by| &by[..]).unwrap_or_default();
        let name = String::from_utf8_lossy(body);
        let could = |(record, of): &(&Record, &Bytes)| {
            !matches!(record.outcome, Outcome::Refused(_))
                && record.invoked <= delivery.received
                && of[..] == *source(topic)
        };
        if !by.iter().any(could) {
            return Err(format!("message {name} was delivered, but never published"));
        }
        let first = *ids.entry((topic, body)).or_insert(*id);
        if first != *id {
            return Err(format!("message {name} was delivered with two IDs, {first} and {id}"));
        }
        let replies = by.iter().filter_map(|(record, _)| record.reply());
        if topic[..] == *source(topic)
            && let Some(other) = replies
                .filter(|reply| matches!(reply, Reply::Int(_)))
                .find(|reply| **reply != Reply::int(*id))
        {
            return Err(format!(
                "message {name} was published with ID {other:?}, but delivered with ID {id}"
            ));
        }
    }
    Ok(())
}

fn publisher_ids(history: &History) -> CheckResult {
    let mut first: BTreeMap<(&Bytes, &Bytes), (&Reply, &Record)> = BTreeMap::new();
    for record in history.records().iter().filter(|record| record.succeeded()) {
        let (Op::Pub(op), Some(reply)) = (&record.op, record.reply()) else { continue };
        let Some(dedupe) = &op.id else { continue };
        let (known, earlier) = *first.entry((&op.topic, dedupe)).or_insert((reply, record));
        if known != reply {
            return Err(format!(
                "a publisher's ID has two messages: {}; and {}",
                earlier.describe(),
                record.describe()
            ));
        }
    }
    Ok(())
}

fn attempts(deliveries: &[Delivery]) -> CheckResult {
    let mut delivered: BTreeMap<(&Key, u32), Option<u64>> = BTreeMap::new();
    let mut by_message: BTreeMap<&Key, Vec<&Delivery>> = BTreeMap::new();
    for delivery in deliveries {
        let Delivery { key, attempt, by, .. } = delivery;
        if delivered.insert((key, *attempt), *by).is_some() {
            return Err(format!("attempt {attempt} of {key:?} was delivered twice"));
        }
        by_message.entry(key).or_default().push(delivery);
    }
    for all in by_message.values() {
        for late in all.iter().filter(|delivery| delivery.by.is_some()) {
            if let Some(early) =
                all.iter().find(|early| early.received < late.requested && early.attempt > late.attempt)
            {
                return Err(format!(
                    "attempt {} of {:?} was delivered after attempt {}",
                    late.attempt, late.key, early.attempt
                ));
            }
        }
    }
    Ok(())
}

/// For each acknowledged message: the successful ACK, and the attempt (the number of the delivery)
/// that the ACK named.
type Acknowledged<'a> = BTreeMap<Key, (&'a Record, Option<u32>)>;

fn acknowledged(history: &History) -> Result<Acknowledged<'_>, String> {
    let mut acknowledged: Acknowledged<'_> = BTreeMap::new();
    for record in history.records() {
        let (Op::Ack(op), Some(Reply::Int(count))) = (&record.op, record.reply()) else { continue };
        if usize::try_from(*count) != Ok(op.receipts.len()) || is_checked_elsewhere(&op.topic) {
            continue;
        }
        for receipt in &op.receipts {
            let key = (op.topic.clone(), receipt.id);
            if let Some((earlier, _)) = acknowledged.insert(key, (record, receipt.attempt)) {
                return Err(format!(
                    "a message was acknowledged twice: {}; and {}",
                    earlier.describe(),
                    record.describe()
                ));
            }
        }
    }
    Ok(acknowledged)
}

fn nothing_after_ack(deliveries: &[Delivery], acknowledged: &Acknowledged<'_>) -> CheckResult {
    for delivery in deliveries {
        let Some((record, attempt)) = acknowledged.get(&delivery.key) else { continue };
        let later = attempt.is_some_and(|attempt| delivery.attempt > attempt);
        if later || delivery.requested > record.ended {
            return Err(format!(
                "attempt {} of {:?} was delivered, although {}",
                delivery.attempt,
                delivery.key,
                record.describe()
            ));
        }
    }
    Ok(())
}

/// Checks that each message was acknowledged in one topic only. At the end of the run, the auditor
/// acknowledges all messages, so it would also acknowledge a copy in another topic.
fn acknowledged_in_one_topic(deliveries: &[Delivery], acknowledged: &Acknowledged<'_>) -> CheckResult {
    let mut places: BTreeMap<&Bytes, &Key> = BTreeMap::new();
    for delivery in deliveries.iter().filter(|delivery| acknowledged.contains_key(&delivery.key)) {
        let first = *places.entry(&delivery.body).or_insert(&delivery.key);
        if *first != delivery.key {
            let name = String::from_utf8_lossy(&delivery.body);
            return Err(format!("message {name} was acknowledged as {first:?} and as {:?}", delivery.key));
        }
    }
    Ok(())
}

/// Checks that every published message was acknowledged by a consumer. At the end of the run, the
/// auditor has fetched and acknowledged all remaining messages.
fn nothing_lost(history: &History, deliveries: &[Delivery], acknowledged: &Acknowledged<'_>) -> CheckResult {
    let mut maybe_acknowledged: BTreeSet<Key> = acknowledged.keys().cloned().collect();
    for record in history.records().iter().filter(|record| !record.places.is_empty()) {
        // An ACK of several messages may have settled only some of them. Its reply does not say
        // which.
        let may_have_settled = !record.succeeded() || record.reply() != Some(&Reply::Int(0));
        if let (Op::Ack(op), true) = (&record.op, may_have_settled) {
            maybe_acknowledged.extend(op.receipts.iter().map(|receipt| (op.topic.clone(), receipt.id)));
        }
    }
    let mut ends: BTreeSet<&Bytes> = BTreeSet::new();
    for delivery in deliveries.iter().filter(|delivery| maybe_acknowledged.contains(&delivery.key)) {
        ends.insert(&delivery.body);
    }
    // `ends` contains the bodies of all messages that a consumer may have acknowledged. Every
    // published message must be among them. A lost reply to a FETCH does not matter, because its
    // messages were delivered again later.
    for record in history.records().iter().filter(|record| record.succeeded()) {
        let Op::Pub(op) = &record.op else { continue };
        if !is_checked_elsewhere(&op.topic) && !ends.contains(&op.body) {
            return Err(format!(
                "{}, but the message was never acknowledged by a consumer",
                record.describe()
            ));
        }
    }
    Ok(())
}
