//! The workload of a client that returns many dead letters and deletes their topic at once.
//! `check/redrives.rs` checks that no message is lost.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_protocol::op::{Commands, DEAD_LETTERS, Fetch, Multi, Op, Pub, QSet};

use super::history::Outcome;
use super::simulated_cluster::World;
use super::workload::name;

/// The name of each topic of this workload begins with this text. Every round has a new topic.
pub const REDRIVEN: &str = "redriven";

/// The operations of the present round that the client has not sent yet.
#[derive(Debug, Default)]
pub struct Round {
    operations: VecDeque<Op>,
    last_sent: Option<u64>,
}

impl World {
    /// Chooses the next operation of the client. `None` while it waits for a reply.
    pub fn next_redrive_op(&mut self, at: usize) -> Option<Op> {
        let (client, history) = (&mut self.clients[at], &self.checks.history);
        let round = &mut client.knowledge.redrive_round;
        // On an ordered connection, the deletions follow the REDRIVE in one pipeline.
        let is_pipelined = client.ordered && matches!(round.operations.front(), Some(Op::QDel(_)));
        if !is_pipelined && round.last_sent.is_some_and(|id| history.get(id).outcome == Outcome::Open) {
            return None;
        }
        if round.operations.is_empty() {
            round.operations =
                operations(name(REDRIVEN, history.next_id()), self.client_rng.pick(&[3, 40, 200]));
        }
        round.last_sent = Some(history.next_id());
        round.operations.pop_front()
    }
}

fn operations(topic: Bytes, count: u32) -> VecDeque<Op> {
    let dead: Bytes = [&topic, DEAD_LETTERS].concat().into();
    let publish = |_| Op::Pub(Pub::new(topic.clone(), topic.clone()).into());
    VecDeque::from([
        Op::QSet(QSet { topic: topic.clone(), max_deliver: Some(1), ..QSet::default() }.into()),
        Op::Multi(
            Multi { watched: Vec::new(), commands: Commands((0..count).map(publish).collect()) }.into(),
        ),
        // The messages become dead letters when this lease ends.
        Op::Fetch(Fetch { detached: true, lease: Some(1), ..Fetch::new(topic.clone(), count) }),
        Op::Redrive(dead.clone()),
        Op::QDel(dead.clone()),
        Op::QDel(topic),
        // Some leases may have ended after the REDRIVE.
        Op::Purge(dead),
    ])
}
