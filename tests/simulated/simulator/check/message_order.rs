//! Checks of queue messages with keys (PUB … KEY), unique messages (PUB … UNIQUE) and consumer
//! groups (docs/reference/commands/delivery.md):
//! - A message with a key is not delivered to a consumer group before the group has settled the
//!   earlier messages with this key: they are acknowledged or dead letters. The same holds for
//!   messages with the same UNIQUE text.
//! - If PUB … UNIQUE returns the ID of an earlier message, then a consumer receives that earlier
//!   message after the PUB.
//! - If a group existed when a message was published, then the group gets the message, even if
//!   another group has settled it.
//! - A subscription never has more than PREFETCH deliveries that the client has not answered, even
//!   after their leases have ended. This holds if no node or link fails and the leader stays.
//!   Otherwise it can get more, because the shard does not know if the earlier ones have reached
//!   the client.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::op::{Op, Pub, Receipt};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Record, message_of};
use crate::workload::names::{ORDERED, ORDERED_PREFETCH, SECOND_GROUP};

/// At this time, all nodes of a new cluster have connected to each other. Before that, a message
/// can get lost on its way to its subscriber, as after a failure.
const ALL_CONNECTED_US: u64 = 1_000_000;
/// Without faults, the last messages of a former leader reach their subscribers within this time.
const FORMER_LEADER_US: u64 = 50_000;

/// A message of the topic `ORDERED` that a client has received through a subscription.
#[derive(Debug, Clone)]
pub struct Push {
    pub time: u64,
    pub conn: u64,
    pub id: u64,
    pub attempt: u32,
    pub body: Bytes,
}

/// A message as a consumer group sees it: the group (`None` for the default group) and the message
/// ID.
type Key = (Option<Bytes>, u64);

/// What the clients have observed about the messages of the topic `ORDERED`.
pub struct Observed<'a> {
    /// The time at which a client received each delivery. A message can be delivered several times,
    /// so the key also contains the number of the attempt.
    pub deliveries: BTreeMap<(Key, u32), u64>,
    /// For each message, the earliest time at which a client may have acknowledged it.
    settled: BTreeMap<Key, u64>,
    /// For each message whose ACK certainly succeeded: the attempt (the number of the delivery)
    /// that the ACK named.
    acknowledged: BTreeMap<Key, u32>,
    /// Successful PUBs and the IDs that they returned.
    published: Vec<(&'a Record, &'a Pub, u64)>,
    bodies: BTreeMap<u64, Bytes>,
}

impl Observed<'_> {
    /// Returns true if a client has received the message in this group.
    fn is_received(&self, key: &Key) -> bool {
        self.deliveries.range((key.clone(), 0)..=(key.clone(), u32::MAX)).next().is_some()
    }
}

/// Checks the messages of the topic `ORDERED`. `pushes` contains those that clients received
/// through subscriptions. Those that clients fetched are in `history`. `reliable` is true if no
/// node or link has failed. `leader_changes` are the times at which the topic got a new leader.
pub fn check(history: &History, pushes: &[Push], reliable: bool, leader_changes: &[u64]) -> CheckResult {
    let observed = observe(history, pushes);
    in_order(&observed)?;
    duplicates_wait(&observed)?;
    second_group_is_complete(history, &observed)?;
    if reliable { prefetch(history, pushes, leader_changes) } else { Ok(()) }
}

/// Collects what the clients have observed.
pub fn observe<'a>(history: &'a History, pushes: &[Push]) -> Observed<'a> {
    let mut observed = Observed {
        deliveries: BTreeMap::new(),
        settled: BTreeMap::new(),
        acknowledged: BTreeMap::new(),
        published: Vec::new(),
        bodies: BTreeMap::new(),
    };
    for push in pushes {
        observed.deliveries.insert(((None, push.id), push.attempt), push.time);
        observed.bodies.insert(push.id, push.body.clone());
    }
    for record in history.records() {
        match (&record.op, record.reply()) {
            (Op::Fetch(fetch), Some(Reply::Array(messages))) if fetch.topic == ORDERED => {
                for (id, attempt, body) in messages.iter().filter_map(message_of) {
                    observed.deliveries.insert(((fetch.group.clone(), id), attempt), record.ended);
                    observed.bodies.insert(id, body);
                }
            }
            (Op::Ack(ack), reply) if ack.topic == ORDERED => {
                for Receipt { id, attempt } in &ack.receipts {
                    let key = (ack.group.clone(), *id);
                    let settled = observed.settled.entry(key.clone()).or_insert(record.invoked);
                    *settled = record.invoked.min(*settled);
                    let is_sole = ack.receipts.len() == 1 && reply == Some(&Reply::Int(1));
                    observed.acknowledged.extend(attempt.filter(|_| is_sole).map(|attempt| (key, attempt)));
                }
            }
            (Op::Pub(publish), Some(Reply::Int(id))) if publish.topic == ORDERED => {
                observed.published.push((record, publish, u64::try_from(*id).unwrap_or(0)));
            }
            _ => {}
        }
    }
    observed
}

fn in_order(observed: &Observed<'_>) -> CheckResult {
    // A PUB with UNIQUE may return the ID of an earlier message instead of storing its own. Such a
    // PUB has no place in the order, so it is left out.
    let stored = observed
        .published
        .iter()
        .filter(|(_, op, id)| observed.bodies.get(id).is_some_and(|body| *body == op.body));
    let mut series: BTreeMap<(&Option<Bytes>, &Option<Bytes>), BTreeSet<u64>> = BTreeMap::new();
    for (_, op, id) in stored.filter(|(_, op, _)| op.key.is_some() || op.unique.is_some()) {
        series.entry((&op.key, &op.unique)).or_default().insert(*id);
    }
    for ((group, later), time) in observed.deliveries.iter().map(|((key, _), time)| (key, time)) {
        let Some(ids) = series.values().find(|ids| ids.contains(later)) else { continue };
        for earlier in ids.range(..later) {
            let key = (group.clone(), *earlier);
            // A group does not get the messages that were published before the group was added. So
            // the check skips messages that the group has never received.
            let is_settled = observed.settled.get(&key).is_some_and(|settled| settled <= time);
            if !is_settled && observed.is_received(&key) {
                return Err(format!(
                    "message {later} was delivered to group {group:?} before message {earlier} with the same key was settled"
                ));
            }
        }
    }
    Ok(())
}

fn duplicates_wait(observed: &Observed<'_>) -> CheckResult {
    for (record, op, id) in observed.published.iter().filter(|(_, op, _)| op.unique.is_some()) {
        let key = (None, *id);
        let Some(attempt) = observed.acknowledged.get(&key) else { continue };
        let Some(received) = observed.deliveries.get(&(key, *attempt)) else { continue };
        if *received < record.invoked && observed.bodies.get(id) != Some(&op.body) {
            return Err(format!(
                "{} stands for message {id}, which was delivered for the last time before that",
                record.describe()
            ));
        }
    }
    Ok(())
}

fn second_group_is_complete(history: &History, observed: &Observed<'_>) -> CheckResult {
    let added = history
        .records()
        .iter()
        .filter(|record| matches!(&record.op, Op::GroupAdd(op) if op.topic == ORDERED) && record.succeeded());
    let Some(since) = added.map(|record| record.ended).min() else { return Ok(()) };
    let group = Some(Bytes::from_static(SECOND_GROUP));
    for (record, _, id) in observed.published.iter().filter(|(record, ..)| record.invoked > since) {
        if !observed.is_received(&(group.clone(), *id)) {
            return Err(format!("{}, but the second group never got the message", record.describe()));
        }
    }
    Ok(())
}

fn prefetch(history: &History, pushes: &[Push], leader_changes: &[u64]) -> CheckResult {
    let mut answers: BTreeMap<u64, Vec<(u64, Receipt)>> = BTreeMap::new();
    for record in history.records() {
        let receipts = match &record.op {
            Op::Ack(op) if op.topic == ORDERED && op.group.is_none() => op.receipts.clone(),
            Op::Nack(op) if op.topic == ORDERED && op.group.is_none() => vec![op.receipt],
            Op::Extend(op) if op.topic == ORDERED && op.group.is_none() => vec![op.receipt],
            _ => continue,
        };
        let answered = receipts.into_iter().map(|receipt| (record.invoked, receipt));
        answers.entry(record.conn).or_default().extend(answered);
    }
    for push in pushes {
        let answers = answers.get(&push.conn).map(Vec::as_slice).unwrap_or_default();
        let last_change = leader_changes.iter().rfind(|time| **time <= push.time);
        let counted_from = last_change.map_or(0, |time| time + FORMER_LEADER_US).max(ALL_CONNECTED_US);
        let is_open = |earlier: &&Push| {
            earlier.conn == push.conn
                && earlier.time >= counted_from
                && earlier.time <= push.time
                && !answers.iter().any(|(time, receipt)| {
                    *time <= push.time && receipt.id == earlier.id && receipt.attempt == Some(earlier.attempt)
                })
        };
        let open = pushes.iter().filter(is_open).count();
        if open > ORDERED_PREFETCH as usize {
            return Err(format!(
                "connection {} has {open} unanswered messages at message {}, but PREFETCH is {ORDERED_PREFETCH}",
                push.conn, push.id
            ));
        }
    }
    Ok(())
}
