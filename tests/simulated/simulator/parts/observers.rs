//! Simulated observers: clients that follow a key or a lock with waiting reads.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_harness::rng::Rng;
use quorate_protocol::op::{Op, WaitingRead};
use quorate_protocol::peer::{LinkFrame, Response};
use quorate_protocol::reply::Code;

use crate::check::waiting_reads::{Seen, SentRead, Sightings};

/// The connections of observers have numbers from this one on, below those of the administrator.
pub const FIRST_OBSERVER_CONN: u64 = 1 << 33;

/// What an observer follows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Key(Bytes),
    Lock(Bytes),
}

impl Subject {
    /// Returns the key or the lock that an operation may change.
    #[must_use]
    pub fn changed_by(op: &Op) -> Option<Self> {
        match op {
            Op::Lock(lock) => Some(Self::Lock(lock.name.clone())),
            op => op.writes().first().cloned().map(Self::Key),
        }
    }

    /// Returns the command for a read.
    #[must_use]
    pub fn op(&self, read: &SentRead) -> Op {
        let (after, wait_ms) = (read.after.revision, read.wait_us / 1000);
        match self.clone() {
            Self::Key(key) if wait_ms == 0 => Op::GetV(key),
            Self::Lock(name) if wait_ms == 0 => Op::LockInfo(name),
            Self::Key(name) => Op::GetVAfter(WaitingRead { name, after, wait_ms }),
            Self::Lock(name) => Op::LockInfoAfter(WaitingRead { name, after, wait_ms }),
        }
    }
}

/// An unanswered read. Each has a connection of its own.
#[derive(Debug)]
pub struct OpenRead {
    pub node: usize,
    /// `Node::life` at the time of the request.
    pub life: u64,
    pub subject: Subject,
    pub read: SentRead,
    /// True if a leader has refused an attempt with `-BUSY`.
    pub has_met_overload: bool,
}

/// All observers of a run.
pub struct Observers {
    pub rng: Rng,
    pub next_conn: u64,
    /// By the numbers of their connections.
    pub open: BTreeMap<u64, OpenRead>,
    /// What the observers without an open read have seen last.
    pub idle: Vec<(Subject, Seen)>,
    pub sightings: BTreeMap<Subject, Sightings>,
    /// Nothing has failed since this time. `None` while faults may happen.
    pub calm_since_us: Option<u64>,
    pub has_ended: bool,
    /// The number of waiting reads that were answered with a change.
    pub changes: u64,
}

impl Observers {
    #[must_use]
    pub fn new(rng: Rng) -> Self {
        Self {
            rng,
            next_conn: FIRST_OBSERVER_CONN,
            open: BTreeMap::new(),
            idle: Vec::new(),
            sightings: BTreeMap::new(),
            calm_since_us: None,
            has_ended: false,
            changes: 0,
        }
    }

    /// Notes which open reads a leader refuses in this frame because of its load.
    pub fn note_refusals(&mut self, frame: &LinkFrame) {
        let LinkFrame::Answers(answers) = frame else { return };
        for answer in answers {
            if let Response::Reply(reply) = &answer.response
                && let Some(open) = self.open.get_mut(&answer.conn.number())
            {
                open.has_met_overload |= reply.failure().is_some_and(|failure| failure.code == Code::Busy);
            }
        }
    }

    /// The connections of the open reads that may wait.
    #[must_use]
    pub fn waiting(&self) -> Vec<u64> {
        self.open.iter().filter(|(_, open)| open.read.wait_us > 0).map(|(conn, _)| *conn).collect()
    }
}
