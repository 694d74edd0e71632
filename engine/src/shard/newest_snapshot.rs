//! The newest snapshot of a replica that is on the disk, and who still reads it.
//!
//! Invariant: while a follower fetches the newest snapshot, or the log entries after it, the leader
//! writes no new snapshot. This delay ends if the log becomes very long (`DELAYED_LOG_MIN_BYTES`),
//! or the disk nearly full (`may_await_followers`).

use alloc::collections::{BTreeMap, BTreeSet};
use quorate_protocol::id::{Index, NodeId, Term};

use super::log_size::LogSize;
use crate::consensus::Consensus;
use crate::shard_time::TICK;

/// If a follower needs a snapshot but has requested no piece for this time, the leader offers the
/// snapshot again.
const OFFER_RETRY_US: u64 = 150 * TICK;
/// A client copies a snapshot piece by piece. If it reads no piece for this time, the snapshot may
/// be replaced.
const COPY_TIMEOUT_US: u64 = 250 * TICK;

/// A report about the newest snapshot of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SnapshotReport {
    /// The index and term of the last log entry that the snapshot contains.
    pub at: (Index, Term),
    /// The shard time of this entry, in milliseconds.
    pub time: u64,
    /// The size of the snapshot file and of the queue messages that it names in other files.
    pub bytes: u64,
}

#[derive(Default)]
pub(super) struct NewestSnapshot {
    file_bytes: u64,
    /// The size of all snapshot files that this replica has replaced.
    replaced_bytes: u64,
    time_ms: u64,
    /// The node's counter of written log bytes when the first entry after the snapshot was written.
    /// The older this entry, the sooner a new snapshot is due.
    oldest_entry: Option<LogSize>,
    /// True if another node could not load the snapshot. The leader then replaces it.
    is_rejected: bool,
    /// The nodes that fetch a snapshot from here, with the time of their last request for a piece.
    /// Before the first request: the time at which the leader noticed that they need a snapshot.
    fetchers: BTreeMap<NodeId, u64>,
    /// The nodes that have requested a piece of this snapshot.
    requesters: BTreeSet<NodeId>,
    /// When an offer to any other node has last timed out. Such a node may wait for room for ever,
    /// so it delays no snapshot.
    ignored_us: BTreeMap<NodeId, u64>,
    /// When a client last read a piece, unless this piece has completed its copy.
    copied_us: Option<u64>,
}

impl NewestSnapshot {
    pub(super) fn replace(&mut self, file_bytes: u64, time_ms: u64, oldest_entry: Option<LogSize>) {
        self.replaced_bytes += core::mem::replace(&mut self.file_bytes, file_bytes);
        self.time_ms = time_ms;
        self.oldest_entry = oldest_entry;
        self.copied_us = None;
        self.requesters.clear();
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    pub(super) fn replaced_bytes(&self) -> u64 {
        self.replaced_bytes
    }

    pub(super) fn report(&self, at: (Index, Term), message_bytes: u64) -> Option<SnapshotReport> {
        (at.0 > 0).then_some(SnapshotReport {
            at,
            time: self.time_ms,
            bytes: self.file_bytes + message_bytes,
        })
    }

    pub(super) fn oldest_entry(&self) -> Option<LogSize> {
        self.oldest_entry
    }

    pub(super) fn note_entries(&mut self, log_counter: LogSize) {
        self.oldest_entry.get_or_insert(log_counter);
    }

    pub(super) fn is_rejected(&self) -> bool {
        self.is_rejected
    }

    pub(super) fn set_rejected(&mut self, is_rejected: bool) {
        self.is_rejected = is_rejected;
    }

    pub(super) fn note_fetched(&mut self, now: u64, by: NodeId) {
        self.fetchers.insert(by, now);
        self.requesters.insert(by);
        self.ignored_us.remove(&by);
    }

    pub(super) fn is_fetched(&self) -> bool {
        self.fetchers.keys().any(|node| !self.is_ignored_by(*node))
    }

    pub(super) fn is_ignored(&self) -> bool {
        !self.ignored_us.is_empty()
    }

    pub(super) fn is_ignored_by(&self, node: NodeId) -> bool {
        self.ignored_us.contains_key(&node)
    }

    /// Called when a client reads the piece at `offset`.
    pub(super) fn note_copied(&mut self, now: u64, offset: u64, message_bytes: u64) {
        self.copied_us = (offset < self.file_bytes + message_bytes).then_some(now);
    }

    pub(super) fn is_copied(&self, now: u64) -> bool {
        self.copied_us.is_some_and(|copied_us| now < copied_us + COPY_TIMEOUT_US)
    }

    /// Offers the snapshot again to followers that need it but do not request it.
    pub(super) fn tick(&mut self, now: u64, consensus: &mut Consensus) {
        let mut followers = consensus.fetching();
        self.fetchers.retain(|node, _| followers.iter().any(|follower| follower.node == *node));
        followers
            .retain(|follower| now > *self.fetchers.entry(follower.node).or_insert(now) + OFFER_RETRY_US);
        self.ignored_us.retain(|_, at_us| now < *at_us + 2 * OFFER_RETRY_US);
        for silent in followers {
            self.fetchers.remove(&silent.node);
            if !self.requesters.contains(&silent.node) {
                self.ignored_us.insert(silent.node, now);
            }
            consensus.offer_again(silent);
        }
    }
}
