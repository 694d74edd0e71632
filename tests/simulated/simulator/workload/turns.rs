//! The workload of clients whose messages compete for their turn: they have different keys and
//! priorities, and they fail often. `check/message_turns.rs` checks which message is next.

use bytes::Bytes;
use quorate_harness::rng::Rng;
use quorate_protocol::op::{Ack, Fetch, Nack, Op, Pub, QSet, Receipt};

use super::knowledge::Knowledge;
use super::names::{FAILURES_MAX, TURNS, name};

/// Chooses the next operation of a client that uses the topic `TURNS`.
pub(super) fn next_op(rng: &mut Rng, knowledge: &mut Knowledge, id: u64) -> Op {
    let topic = Bytes::from_static(TURNS);
    let received = knowledge.received_in_turns.as_mut();
    let Some(received) = received.filter(|_| !rng.chance(20)) else {
        let (key_limit, max_deliver) = (Some(rng.pick(&[1, 2, 3])), Some(FAILURES_MAX));
        // The lease only distinguishes this command from others in the log.
        let lease = Some(1000 + id);
        return Op::QSet(QSet { topic, key_limit, max_deliver, lease, ..QSet::default() }.into());
    };
    if !received.is_empty() && rng.chance(600) {
        let (id, attempt) = received.swap_remove(rng.index(received.len()));
        let receipt = Receipt { id, attempt: Some(attempt) };
        match rng.below(10) {
            // The client forgets the delivery, so its lease ends.
            0 => {}
            1..=3 => {
                return Op::Nack(
                    Nack { delay: Some(0), keep: rng.chance(400), ..Nack::new(topic, receipt) }.into(),
                );
            }
            _ => return Op::Ack(Ack::new(topic, None, vec![receipt])),
        }
    }
    if rng.chance(500) {
        let key = rng.chance(800).then(|| name("k", rng.below(4)));
        let priority = rng.pick(&[0, 4, 4, 4, 4, 9]);
        return Op::Pub(Pub { key, priority, ..Pub::new(topic, name("t", id)) }.into());
    }
    Op::Fetch(Fetch {
        detached: true,
        lease: Some(100 + id % 400),
        ..Fetch::new(topic, rng.pick(&[1, 1, 2, 3]))
    })
}
