//! The record of a replica in the manifest, and whether the server has still to write it.

use quorate_protocol::id::{Index, Term};

use crate::consensus::Consensus;
use crate::journal::ReplicaRecord;

pub(super) struct TrackedReplicaRecord {
    record: ReplicaRecord,
    is_changed: bool,
    /// The journal must drop the log of this replica, and start a new one after this index and
    /// term.
    log_reset: Option<(Index, Term)>,
}

impl TrackedReplicaRecord {
    pub(super) fn stored(record: ReplicaRecord) -> Self {
        Self { record, is_changed: false, log_reset: None }
    }

    /// The journal may still contain the log of an earlier incarnation.
    pub(super) fn unstored(record: ReplicaRecord) -> Self {
        Self { log_reset: (record.incarnation > 0).then_some((0, 0)), record, is_changed: true }
    }

    /// Returns the index and term of the newest snapshot, which are 0 without one.
    pub(super) fn snapshot(&self) -> (Index, Term) {
        self.record.snapshot
    }

    pub(super) fn set_snapshot(&mut self, at: (Index, Term)) {
        self.record.snapshot = at;
        self.is_changed = true;
    }

    /// Like `set_snapshot`, for a snapshot that replaces the log.
    pub(super) fn install_snapshot(&mut self, at: (Index, Term)) {
        self.set_snapshot(at);
        self.log_reset = Some(at);
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Called when the term, the vote, the configuration or the kept entries have changed.
    pub(super) fn set_changed(&mut self) {
        self.is_changed = true;
    }

    pub(super) fn current(&self, consensus: &Consensus) -> ReplicaRecord {
        ReplicaRecord { hard: consensus.hard(), conf: consensus.conf().clone(), ..self.record }
    }

    pub(super) fn take_changed(&mut self, consensus: &Consensus) -> Option<ReplicaRecord> {
        core::mem::take(&mut self.is_changed).then(|| self.current(consensus))
    }

    pub(super) fn take_log_reset(&mut self) -> Option<(Index, Term)> {
        self.log_reset.take()
    }
}
