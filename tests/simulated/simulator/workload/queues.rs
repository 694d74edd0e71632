//! The workload of clients that publish and consume messages of queues.

use bytes::Bytes;
use quorate_harness::rng::Rng;
use quorate_protocol::op::{Ack, DEAD_LETTERS, Fetch, Group, Nack, Op, Pub, QSet, Receipt, Start, Sub};
use quorate_protocol::wire::Added;

use super::knowledge::Knowledge;
use super::names::{DEAD_TOPIC, PREFETCH, TOPICS, name};

pub(super) fn next_op(rng: &mut Rng, knowledge: &mut Knowledge, id: u64) -> Op {
    let topic = name("q", rng.below(TOPICS));
    if !knowledge.received.is_empty() && rng.chance(600) {
        let (topic, message, attempt) = knowledge.received.swap_remove(rng.index(knowledge.received.len()));
        let receipt = Receipt { id: message, attempt: Some(attempt) };
        if rng.chance(800) {
            let attempt = rng.chance(800).then_some(attempt);
            return Op::Ack(Ack::new(topic, None, vec![Receipt { id: message, attempt }]));
        }
        let delay = Some(rng.below(3) * 1000 + id % 900);
        return Op::Nack(
            Nack { delay, dead: rng.chance(150), keep: rng.chance(100), ..Nack::new(topic, receipt) }.into(),
        );
    }
    match rng.below(20) {
        0..=8 => {
            if !knowledge.published.is_empty() && rng.chance(250) {
                return Op::Pub(knowledge.published[rng.index(knowledge.published.len())].clone().into());
            }
            let publisher_id = rng.chance(400).then(|| name("d", id));
            let start = if rng.chance(200) { Start::After(1 + rng.below(2000)) } else { Start::Now };
            let op = Pub { id: publisher_id, start, ..Pub::new(topic, name("m", id)) };
            if op.id.is_some() {
                knowledge.published.push(op.clone());
            }
            Op::Pub(op.into())
        }
        9..=14 => Op::Fetch(Fetch {
            topic: if rng.chance(100) { Bytes::from_static(DEAD_TOPIC) } else { topic },
            group: None,
            detached: rng.chance(100),
            count: u32::try_from(1 + rng.below(4)).expect("small"),
            block: if rng.chance(400) { rng.below(2000) } else { 0 },
            lease: Some(rng.below(3) * 1000 + 100 + id % 900),
            worker: Added(None),
            full: false,
            isolates: false,
        }),
        15 | 16 if !knowledge.subscribed.contains(&topic) => {
            knowledge.subscribed.push(topic.clone());
            Op::Sub(Sub { lease: Some(rng.below(3) * 1000 + 100 + id % 900), ..Sub::new(topic, PREFETCH) })
        }
        17 if !knowledge.subscribed.is_empty() => {
            let topic = knowledge.subscribed.swap_remove(rng.index(knowledge.subscribed.len()));
            Op::Unsub(Group { topic, group: None })
        }
        18 => {
            let max_deliver = Some(u32::try_from(2 + rng.below(4)).expect("small"));
            let own = || Bytes::from([&topic[..], DEAD_LETTERS].concat());
            let dlq = match rng.below(4) {
                0 => None,
                1 => Some(own()),
                _ => Some(Bytes::from_static(DEAD_TOPIC)),
            };
            let dlq = dlq.filter(|_| topic == name("q", 0));
            Op::QSet(QSet { topic, lease: Some(1000 + id % 900), max_deliver, dlq, ..QSet::default() }.into())
        }
        _ => Op::QInfo(topic),
    }
}
