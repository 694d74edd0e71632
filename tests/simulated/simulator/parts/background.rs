//! The disk work of a node besides the commits of its journal.

use std::collections::VecDeque;

use quorate_engine::journal::Io;
use quorate_harness::rng::Rng;
use quorate_protocol::peer::SnapshotAt;

use super::disk::Disk;

/// The plans that the node has not completed yet. A plan is a list of disk operations, for example
/// to write a snapshot.
pub struct Background {
    plans: VecDeque<(u64, VecDeque<Io>)>,
    /// The number of the last plan that the engine has submitted. The engine numbers its plans from
    /// 1.
    last: u64,
    rng: Rng,
}

impl Background {
    /// Returns an empty queue of plans. A plan is a list of disk operations.
    #[must_use]
    pub fn new(rng: Rng) -> Self {
        Self { plans: VecDeque::new(), last: 0, rng }
    }

    /// Adds a plan. Returns the number that it should have.
    pub fn push(&mut self, number: u64, ios: &[Io]) -> u64 {
        self.plans.push_back((number, ios.iter().cloned().collect()));
        std::mem::replace(&mut self.last, number) + 1
    }

    /// Returns true if all plans are complete.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.plans.is_empty()
    }

    /// Returns true if the next operation is a sync.
    #[must_use]
    pub fn syncs_next(&self) -> bool {
        self.plans.front().is_some_and(|(_, left)| matches!(left.front(), Some(Io::Sync { .. })))
    }

    /// Executes the first plan up to its next sync. Returns its number if it is complete.
    pub fn advance(&mut self, disk: &mut Disk) -> Option<u64> {
        while let Some(io) = self.plans.front_mut()?.1.pop_front() {
            disk.perform(&io);
            if self.syncs_next() {
                return None;
            }
        }
        self.plans.pop_front().map(|(number, _)| number)
    }

    /// Drops all work that is not complete, because the process of the node has ended.
    pub fn stop(&mut self) {
        self.plans.clear();
        self.last = 0;
    }

    /// Returns a random duration for disk work that needs no sync: a few writes or one read.
    pub fn latency(&mut self) -> u64 {
        if self.rng.chance(50) { self.rng.between(1_000..30_000) } else { self.rng.between(20..800) }
    }
}

/// Where a node sends a piece of a snapshot file after it has read the piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PieceReceiver {
    /// Another node, which needs the snapshot for its own replica, and the position of the piece in
    /// the snapshot.
    Node(usize, SnapshotAt),
    /// A client that makes a backup: its connection and the number of its request.
    Client(u64, u64),
}
