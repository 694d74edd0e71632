//! The workload of clients that publish messages with keys (PUB … KEY) and unique messages (PUB …
//! UNIQUE), and consume them in two consumer groups. Messages with the same key are delivered in
//! order. Of the messages with the same UNIQUE text, only one waits at a time.
//!
//! All these messages go to one topic. `check/message_order.rs` checks their order, and that both
//! groups get every message.

use bytes::Bytes;
use quorate_harness::rng::Rng;
use quorate_protocol::op::{Ack, Extend, Fetch, GroupAdd, Nack, Op, Pub, QSet, Receipt, Sub};
use quorate_protocol::wire::Added;

use super::knowledge::Knowledge;
use super::names::{ORDERED, ORDERED_PREFETCH, SECOND_GROUP, name};

/// Chooses the next operation of a client that uses the topic `ORDERED`.
pub(super) fn next_op(rng: &mut Rng, knowledge: &mut Knowledge, id: u64) -> Op {
    let received = &mut knowledge.received_in_groups;
    let topic = Bytes::from_static(ORDERED);
    if !received.is_empty() && rng.chance(600) {
        let (group, message, attempt) = received.swap_remove(rng.index(received.len()));
        let receipt = Receipt { id: message, attempt: Some(attempt) };
        return match rng.below(10) {
            0 => Op::Nack(Nack { group, keep: rng.chance(500), ..Nack::new(topic, receipt) }.into()),
            1 => Op::Extend(Extend { topic, is_alone: Added(None), group, receipt, lease: 500 + id % 900 }),
            _ => Op::Ack(Ack::new(topic, group, vec![receipt])),
        };
    }
    let group = rng.chance(400).then(|| Bytes::from_static(SECOND_GROUP));
    match rng.below(20) {
        0..=7 => {
            let mut publish = Pub::new(topic, name("o", id));
            match rng.below(4) {
                0 => publish.unique = Some(name("u", rng.below(2))),
                1 => publish.priority = 9,
                _ => publish.key = Some(name("k", rng.below(3))),
            }
            Op::Pub(publish.into())
        }
        8 => {
            Op::GroupAdd(GroupAdd { topic, group: Some(Bytes::from_static(SECOND_GROUP)), from_start: false })
        }
        // A message becomes a dead letter after `max_deliver` failed deliveries. It would then
        // leave the order that is checked. So the limit is too high to be reached.
        9 => Op::QSet(
            QSet { topic, lease: Some(1000 + id % 900), max_deliver: Some(16_000), ..QSet::default() }.into(),
        ),
        10 => {
            let lease = Some(if rng.chance(500) { 100 + id % 100 } else { 100 + id % 1900 });
            Op::Sub(Sub { lease, ..Sub::new(topic, ORDERED_PREFETCH) })
        }
        _ => Op::Fetch(Fetch {
            group,
            block: if rng.chance(300) { rng.below(1000) } else { 0 },
            lease: Some(rng.below(3) * 1000 + 100 + id % 900),
            ..Fetch::new(topic, u32::try_from(1 + rng.below(4)).expect("small"))
        }),
    }
}
