//! Check of message leases (docs/reference/commands/delivery.md): a message that a subscription
//! has delivered is not delivered again before its lease has ended. The lease begins with the
//! delivery, and begins again when the client answers an earlier delivery of the subscription.
//! After an EXTEND, it lasts at least as long as the extended one.
//!
//! The check is for runs without faults. Otherwise a message can return earlier, because the shard
//! has lost the connection of its consumer.

use std::collections::BTreeMap;
use std::slice;

use quorate_protocol::op::{Op, Receipt};
use quorate_protocol::reply::Reply;

use super::message_order::{Push, observe};
use super::violation::CheckResult;
use crate::history::History;
use crate::workload::names::ORDERED;

/// Without faults, a message reaches its client within this time after the beginning of its lease.
const DELIVERY_MAX_US: u64 = 60_000;

/// An answer of a client to a delivery.
struct Answer {
    receipt: Receipt,
    invoked: u64,
    ended: u64,
    /// If the answer restarts the leases of later deliveries: the time that they last at least, in
    /// simulated microseconds. 0 for ACK and NACK.
    restarts: Option<u64>,
    /// True for a NACK or EXTEND. The message can be delivered again before its first lease ends.
    may_end_lease: bool,
}

/// Checks the messages that clients have received through subscriptions to the topic `ORDERED`.
/// `conn_ends` contains the time at which each connection ended.
pub fn check(history: &History, pushes: &[Push], conn_ends: &BTreeMap<u64, u64>) -> CheckResult {
    let answers = answers(history);
    let lease_ends = lease_ends(history, pushes, &answers);
    let deliveries = observe(history, pushes).deliveries;
    for (push, lease_end) in pushes.iter().zip(lease_ends) {
        let next_attempts = ((None, push.id), push.attempt + 1)..=((None, push.id), u32::MAX);
        let Some(&next) = deliveries.range(next_attempts).map(|(_, time)| time).min() else { continue };
        let may_return =
            |answer: &Answer| answer.may_end_lease && is_for(&answer.receipt, push) && answer.invoked < next;
        let is_disconnected = conn_ends.get(&push.conn).is_some_and(|&end| end < next);
        if next < lease_end && !is_disconnected && !answers.iter().any(may_return) {
            return Err(format!(
                "attempt {} of message {} was leased until {lease_end} or later, but the message was delivered again at {next}",
                push.attempt, push.id
            ));
        }
    }
    Ok(())
}

fn is_for(receipt: &Receipt, push: &Push) -> bool {
    (receipt.id, receipt.attempt) == (push.id, Some(push.attempt))
}

/// Returns all answers to deliveries of the default group, in the order in which they were sent.
fn answers(history: &History) -> Vec<Answer> {
    let mut answers = Vec::new();
    for record in history.records() {
        let (topic, group, receipts, extension) = match &record.op {
            Op::Ack(op) => (&op.topic, &op.group, &op.receipts[..], None),
            Op::Nack(op) => (&op.topic, &op.group, slice::from_ref(&op.receipt), None),
            Op::Extend(op) => (&op.topic, &op.group, slice::from_ref(&op.receipt), Some(op.lease)),
            _ => continue,
        };
        if topic != ORDERED || group.is_some() {
            continue;
        }
        let is_successful =
            receipts.len() == 1 && record.reply() == Some(&Reply::int(extension.unwrap_or(1)));
        answers.extend(receipts.iter().map(|&receipt| Answer {
            receipt,
            invoked: record.invoked,
            ended: record.ended,
            restarts: is_successful.then(|| history.rates.shortest_us(extension.unwrap_or(0) * 1000)),
            may_end_lease: !matches!(record.op, Op::Ack(_)),
        }));
    }
    answers
}

/// Returns for each message of `pushes` a time before which its lease cannot end.
fn lease_ends(history: &History, pushes: &[Push], answers: &[Answer]) -> Vec<u64> {
    // The shortest lease of the subscriptions on each connection, in simulated time.
    let mut leases: BTreeMap<u64, u64> = BTreeMap::new();
    for record in history.records() {
        let Op::Sub(sub) = &record.op else { continue };
        if let (true, Some(ms)) = (sub.topic == ORDERED, sub.lease) {
            let lease = history.rates.shortest_us(ms * 1000);
            leases.entry(record.conn).and_modify(|known| *known = lease.min(*known)).or_insert(lease);
        }
    }
    let lease_of = |push: &Push| leases.get(&push.conn).copied().unwrap_or(0);
    let mut ends: Vec<u64> =
        pushes.iter().map(|push| (push.time + lease_of(push)).saturating_sub(DELIVERY_MAX_US)).collect();
    for answer in answers {
        let Some(at_least) = answer.restarts else { continue };
        let Some(answered) = pushes.iter().position(|push| is_for(&answer.receipt, push)) else { continue };
        if ends[answered] < answer.ended {
            // The answer may have come after the end of the lease. Then it restarts nothing.
            continue;
        }
        if at_least > 0 {
            ends[answered] = answer.invoked + at_least;
        }
        for (push, end) in pushes.iter().zip(&mut ends).skip(answered + 1) {
            if push.conn == pushes[answered].conn && push.time < answer.invoked {
                *end = (*end).max(answer.invoked + lease_of(push).max(at_least));
            }
        }
    }
    ends
}
