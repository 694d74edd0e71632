//! The log of a replica, as the `raft` crate reads it.
//!
//! ```text
//!  removed: a snapshot      only in the journal:          in memory: the newest entries,
//!  replaces these entries   applied, and after the        and all that are not applied
//!                           snapshot or kept for others
//! ───────────────────────┬──────────────────────────────┬───────────────────────────────
//!                      base                           stored
//! ```
//!
//! The log knows the terms of the entries that are only in the journal, but not their data. The
//! leader needs the data for a follower that is far behind. Then the `raft` crate calls `entries`,
//! which notes the request and returns `LogTemporarilyUnavailable`. When the server has read the
//! entries, `Consensus::entries_read` lets the crate continue.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::{Cell, RefCell};
use quorate_protocol::id::{Index, Replica, Term};
use raft::eraftpb::{Entry as RawEntry, HardState, Snapshot};
use raft::storage::{GetEntriesContext, RaftState};
use raft::{Storage, StorageError};

use super::entries::{Entries, size_of_entry};
use super::raft_conversion::{is_change, raw_id, replica_of, to_raw_entry};
use super::setup::Setup;
use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::Configuration;

/// In one turn of the engine, a shard stops applying entries after this many bytes. The `raft`
/// crate also returns committed entries in batches of this size. So a turn applies less than twice
/// this size, or a single larger entry. The limit matters after a restart, when all entries of the
/// log are committed at once. Without it, a turn could last longer than an election timeout, and
/// the shard would elect another leader.
pub const APPLY_BYTES: usize = 32 << 10;
/// The size of the newest entries that stay in memory even if all followers have them. A new leader
/// may need them for a follower. With more bytes, the memory of the entries does not fit into the
/// processor's cache, which costs about 6 % more CPU time for each request.
const RECENT_BYTES: usize = 1 << 20;

/// Index, term and configuration of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SnapshotMeta {
    pub(super) at: (Index, Term),
    pub(super) conf: Configuration,
}

/// The log of one replica.
pub(super) struct Log {
    /// Index and term of the last entry that was removed, because a snapshot replaces it.
    base: (Index, Term),
    /// Index and term of the last entry that is not in memory. It equals `base` if all entries
    /// after `base` are in memory.
    stored: (Index, Term),
    /// The terms of the entries between `base` and `stored`, which are only in the journal. Each
    /// term has the index of its first entry.
    stored_terms: VecDeque<(Index, Term)>,
    /// The journal may delete the entries up to this index, which a snapshot has replaced.
    kept_after: Index,
    /// The entries in memory. The entry at position `i` has the log index `stored + 1 + i`.
    entries: Entries,
    /// If `entries` needs more than this many bytes, the oldest applied entries are removed from
    /// it, even if a follower still needs them.
    memory_bytes: usize,
    /// The requests of the `raft` crate for entries that are only in the journal: the index of the
    /// first entry, and the context of the request.
    missing: RefCell<Vec<(Index, GetEntriesContext)>>,
    /// Entries that were read from the journal for followers. They stay while a follower waits for
    /// them.
    fetched: Vec<RawEntry>,
    /// The indexes of the log entries that change the set of replicas.
    changes: VecDeque<Index>,
    hard: HardState,
    conf: Configuration,
    /// The newest snapshot that followers can fetch.
    offered: Option<SnapshotMeta>,
    /// True if a follower needs a snapshot but cannot use `offered`. The shard should then write a
    /// new one.
    pub(super) wanted: Cell<bool>,
    /// Removed entries whose memory is not freed yet. It is freed in slices, because freeing a
    /// long log at once would block the node.
    pub(super) deferred: DeferredDrop,
    pub(super) bug: ActiveBug,
}

impl Log {
    pub(super) fn new(setup: &Setup) -> Self {
        let mut hard = HardState::default();
        hard.term = setup.hard.term;
        hard.vote = raw_id(setup.hard.vote);
        let last = setup.entries.last().map_or(setup.snapshot.0, |entry| entry.index);
        // The node does not store its commit index. But only committed entries are applied, so the
        // log is committed at least up to the last applied change of replicas.
        hard.commit = setup.snapshot.0.max(setup.conf.index.min(last));
        let offered = (setup.snapshot.0 > 0)
            .then(|| SnapshotMeta { at: setup.snapshot, conf: setup.snapshot_conf.clone() });
        // The first kept entry is the base, because the term before it is unknown.
        let base = setup.kept_terms.first().copied().unwrap_or(setup.snapshot);
        let mut log = Self {
            base,
            stored: setup.snapshot,
            stored_terms: setup.kept_terms.iter().copied().filter(|_| base != setup.snapshot).collect(),
            kept_after: base.0,
            entries: Entries::default(),
            memory_bytes: setup.log_memory,
            missing: RefCell::default(),
            fetched: Vec::new(),
            changes: VecDeque::new(),
            hard,
            conf: setup.conf.clone(),
            offered,
            wanted: Cell::new(false),
            deferred: DeferredDrop::default(),
            bug: ActiveBug::default(),
        };
        // A list of all entries at once would need as much memory as the log.
        for entries in setup.entries.chunks(1024) {
            log.append(entries.iter().map(to_raw_entry).collect());
        }
        log
    }

    /// Returns the position in `entries` of the entry at `index`. `None` if the entry is no longer
    /// in memory.
    fn place(&self, index: Index) -> Option<usize> {
        index.checked_sub(self.stored.0 + 1).and_then(|place| usize::try_from(place).ok())
    }

    pub(super) fn append(&mut self, entries: Vec<RawEntry>) {
        let Some(first) = entries.first() else { return };
        let keep = self.place(first.index).expect("applied entries are never overwritten");
        assert!(keep <= self.entries.len(), "the log has no gaps");
        self.entries.truncate(keep, &mut self.deferred);
        self.changes.retain(|&index| index < first.index);
        self.changes.extend(entries.iter().filter(|entry| is_change(entry)).map(|entry| entry.index));
        for entry in entries {
            self.entries.push(entry);
        }
    }

    pub(super) fn kept_after(&self) -> Index {
        self.kept_after
    }

    /// Gives up the entries in the journal up to and including `in_journal`, which is at most the
    /// index of the newest snapshot. Those in memory stay if they follow `upto`.
    pub(super) fn compact(&mut self, in_journal: Index, upto: Index) {
        self.kept_after = self.kept_after.max(in_journal);
        self.remove_stored(self.kept_after);
        let count = self.place(upto).map_or(0, |place| (place + 1).min(self.entries.len()));
        if let Some(last) = count.checked_sub(1).and_then(|place| self.entries.get(place)) {
            self.stored = (last.index, last.term);
            self.base = self.stored;
            self.entries.drop_front(count, &mut self.deferred);
        }
        self.changes.retain(|&index| index > upto);
    }

    /// Forgets those entries up to and including `upto` that are only in the journal. A snapshot
    /// has replaced them, so the journal may delete them.
    fn remove_stored(&mut self, upto: Index) {
        if upto <= self.base.0 || self.base == self.stored || self.bug.is(Bug::DeletedEntriesExpected) {
            return;
        }
        let upto = upto.min(self.stored.0);
        self.base = (upto, self.stored_term(upto));
        while self.stored_terms.get(1).is_some_and(|&(first, _)| first <= upto) {
            self.stored_terms.pop_front();
        }
        if self.base == self.stored {
            self.stored_terms.clear();
        }
    }

    /// Removes the oldest entries from memory if the log needs too much of it. Only applied entries
    /// are removed, because these are certainly in the journal. `replicated` is the last entry that
    /// no follower needs any more. Up to this entry, only the newest `RECENT_BYTES` stay.
    pub(super) fn limit_memory(&mut self, applied: Index, replicated: Index) {
        let (mut bytes, mut count) = (self.entries.bytes(), 0);
        while let Some(entry) = self.entries.get(count).filter(|entry| entry.index <= applied) {
            bytes -= size_of_entry(entry);
            let is_replicated = entry.index <= replicated;
            let max = if is_replicated { self.memory_bytes.min(RECENT_BYTES) } else { self.memory_bytes };
            if bytes < max {
                break;
            }
            if self.stored_terms.back().is_none_or(|&(_, term)| term != entry.term) {
                self.stored_terms.push_back((entry.index, entry.term));
            }
            self.stored = (entry.index, entry.term);
            count += 1;
        }
        if count > 0 {
            self.entries.drop_front(count, &mut self.deferred);
            self.remove_stored(self.kept_after);
        }
    }

    /// Returns the index of the last entry that is not in memory, but only in the journal or in a
    /// snapshot.
    pub(super) fn stored(&self) -> Index {
        self.stored.0
    }

    /// Returns the first entry that the `raft` crate has requested from the journal.
    pub(super) fn missing(&self) -> Option<Index> {
        self.missing.borrow().first().map(|(index, _)| *index)
    }

    /// Returns true if the entries from this index are being read from the journal.
    pub(super) fn is_missing(&self, from: Index) -> bool {
        self.missing.borrow().iter().any(|(index, _)| *index == from)
    }

    pub(super) fn has_fetched(&self, index: Index) -> bool {
        self.fetched.binary_search_by_key(&index, |entry| entry.index).is_ok()
    }

    /// Stores entries that the server has read from the journal. `drop_fetched` removes them again.
    /// Returns the requests of the `raft` crate that these entries answer. If the journal no longer
    /// has the entry `from`, requests for it are dropped. The crate repeats them after the next
    /// response of the follower, if they are still useful.
    pub(super) fn fetched(&mut self, from: Index, mut entries: Vec<RawEntry>) -> Vec<GetEntriesContext> {
        // Index and term identify an entry. If the log has changed since the request, the journal
        // may have returned an entry that was replaced.
        let is_current = |(index, entry): (Index, &RawEntry)| {
            // Entries in memory may yet be replaced.
            entry.index == index
                && index <= self.stored.0
                && self.term(index).is_ok_and(|term| term == entry.term)
        };
        let current = (from..).zip(&entries).take_while(|&pair| is_current(pair)).count();
        entries.truncate(current);
        let until = from + entries.len() as u64;
        self.fetched = entries;
        let requests = self.missing.get_mut();
        requests.retain(|(index, _)| until > from || *index != from);
        let answered = requests.extract_if(.., |(index, _)| (from..until).contains(index));
        answered.map(|(_, context)| context).collect()
    }

    /// Removes the entries that were read from the journal.
    pub(super) fn drop_fetched(&mut self) {
        self.fetched = Vec::new();
    }

    /// Replaces the log with a snapshot.
    pub(super) fn restart(&mut self, snapshot: SnapshotMeta) {
        self.forget();
        self.base = snapshot.at;
        self.stored = snapshot.at;
        self.kept_after = snapshot.at.0;
        self.offered = Some(snapshot);
    }

    /// Removes all entries.
    pub(super) fn forget(&mut self) {
        self.entries.truncate(0, &mut self.deferred);
        self.entries = Entries::default();
        self.stored_terms.clear();
        self.changes.clear();
    }

    /// Notes that a newer snapshot is ready for followers.
    pub(super) fn offer(&mut self, snapshot: SnapshotMeta) {
        self.offered = Some(snapshot);
        self.wanted.set(false);
    }

    /// Returns the term of an entry that is only in the journal: its index is between `base` and
    /// `stored`.
    fn stored_term(&self, index: Index) -> Term {
        let after = self.stored_terms.partition_point(|&(first, _)| first <= index);
        self.stored_terms[after - 1].1
    }

    /// Returns the size of the entries in memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.entries.bytes()
    }

    pub(super) fn offered(&self) -> Option<&SnapshotMeta> {
        self.offered.as_ref()
    }

    /// Returns the commands of the entries after `index`, newest first.
    pub(super) fn data_after(&self, index: Index) -> impl Iterator<Item = &Bytes> {
        let all = self.entries.range(0..self.entries.len());
        let after = all.rev().take_while(move |entry| entry.index > index);
        after.filter(|entry| !is_change(entry)).map(|entry| &entry.data)
    }

    /// Returns the entries after `applied`, up to and including `last`.
    pub(super) fn unapplied(&self, applied: Index, last: Index) -> impl Iterator<Item = &RawEntry> {
        let place = |index| self.place(index).expect("entries that are not applied are in memory");
        self.entries.range(place(applied + 1)..place(last + 1))
    }

    /// Returns the index of the newest entry that changes the replicas.
    pub(super) fn last_change(&self) -> Option<Index> {
        self.changes.back().copied()
    }
}

/// Returns as many of the first entries as fit into `max_bytes`, but at least one.
fn first_of<'a>(
    entries: impl Iterator<Item = &'a RawEntry>,
    max_bytes: Option<u64>,
) -> raft::Result<Vec<RawEntry>> {
    let mut room = max_bytes.unwrap_or(u64::MAX);
    let mut is_first = true;
    let fits = |entry: &&RawEntry| {
        room = room.saturating_sub(size_of_committed(entry) as u64);
        core::mem::take(&mut is_first) || room > 0
    };
    Ok(entries.take_while(fits).cloned().collect())
}

/// An entry without commands contains only a timestamp, and has fewer bytes than this. Entries with
/// commands are larger.
const TIMESTAMP_ENTRY_BYTES: usize = 16;

/// The size that an entry counts towards `APPLY_BYTES`, the limit for the entries that a shard
/// applies in one turn. This size estimates the work of applying the entry. An entry with only a
/// timestamp counts as the work of a whole turn, because the shard removes many expired locks, keys
/// and leases when it applies this entry.
pub(super) fn size_of_committed(entry: &RawEntry) -> usize {
    if (1..TIMESTAMP_ENTRY_BYTES).contains(&entry.data.len()) { APPLY_BYTES } else { 32 + entry.data.len() }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState { hard_state: self.hard.clone(), conf_state: self.conf.to_raw() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<RawEntry>> {
        if low <= self.base.0 {
            return Err(StorageError::Compacted.into());
        }
        let max_size = max_size.into();
        if let Some(from) = self.place(low) {
            let to = self.place(high).expect("a range ends after its start");
            return first_of(self.entries.range(from..to), max_size);
        }
        let after_low = self.fetched.iter().skip_while(|entry| entry.index < low);
        let mut fetched = after_low.take_while(|entry| entry.index < high).peekable();
        if fetched.peek().is_some_and(|entry| entry.index == low) {
            return first_of(fetched, max_size);
        }
        assert!(context.can_async(), "entries that are not applied are in memory");
        self.missing.borrow_mut().push((low, context));
        Err(StorageError::LogTemporarilyUnavailable.into())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.base.0 {
            return Err(StorageError::Compacted.into());
        }
        if index <= self.stored.0 {
            return Ok(if index == self.base.0 { self.base.1 } else { self.stored_term(index) });
        }
        let entry = self.place(index).and_then(|place| self.entries.get(place));
        entry.map(|entry| entry.term).ok_or(StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.stored.0 + self.entries.len() as u64)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let to: Replica = replica_of(to);
        // The snapshot is usable only under two conditions. Its configuration must contain the
        // receiver, which would reject it otherwise. And the log must contain all entries after the
        // snapshot. A follower that has asked for a snapshot may need an even newer one.
        let least = self.base.0.max(request_index);
        let usable =
            |snapshot: &&SnapshotMeta| snapshot.at.0 >= least && snapshot.conf.replicas().contains(&to);
        let Some(offered) = self.offered.as_ref().filter(usable) else {
            self.wanted.set(true);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        };
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = offered.at;
        metadata.set_conf_state(offered.conf.to_raw());
        Ok(snapshot)
    }
}
