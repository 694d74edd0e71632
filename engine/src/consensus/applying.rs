//! Passes committed entries to the replica, which may pause between two of them.
//!
//! The `raft` crate returns each committed entry once. So it only says here how far the log may be
//! applied, and the entries come from the log.
//!
//! A follower that stores entries faster than it applies them would fill its memory. So it delays
//! its acknowledgements, and the leader's window (`appends.rs`) stops further entries.
//!
//! Invariant: a change of the replicas is the first entry of its batch. So it takes effect when all
//! earlier entries are applied, and no pause comes between that and the entry itself.

use quorate_protocol::id::Index;

use super::log::{APPLY_BYTES, size_of_committed};
use super::raft_conversion::{from_raw_entry, is_acknowledgement, is_change};
use super::{Change, Consensus, Progress};
use crate::journal::CONFIGURATION;

/// The log of a follower may take this part of the free memory, and two of the smallest windows.
const FREE_MEMORY_PARTS: u64 = 32;

impl Consensus {
    /// While this is false, `Progress::committed` stays empty. A snapshot of another node ends the
    /// pause.
    pub fn set_applying(&mut self, is_applying: bool) {
        self.applying.is_paused = !is_applying;
    }

    /// Called when the entries of `Progress::committed` are applied up to `index`. The next
    /// `Progress` repeats the others.
    pub fn note_applied(&mut self, index: Index) {
        self.applying.applied = index;
        self.raw.advance_apply_to(index);
        let replicated = self.replicated().unwrap_or(index);
        self.raw.mut_store().limit_memory(index, replicated);
    }

    fn is_far_behind(&self) -> bool {
        let least_bytes = 2 * self.appends.window_bytes as u64;
        self.applying.applied < self.commit()
            && self.log_bytes() as u64 > least_bytes + self.appends.free_memory_bytes / FREE_MEMORY_PARTS
    }

    /// Returns true if entries can be applied, or a delayed acknowledgement can be sent.
    pub(super) fn can_apply_or_acknowledge(&self) -> bool {
        self.applying.has_entries() || (self.applying.delayed.is_some() && !self.is_far_behind())
    }

    /// Delays or releases the acknowledgement. No other message in `after_persist` overtakes it.
    pub(super) fn pace_leader(&mut self, progress: &mut Progress) {
        let messages = &mut progress.after_persist;
        if self.is_far_behind() && messages.iter().all(is_acknowledgement) {
            self.applying.delayed = messages.pop().or(self.applying.delayed.take());
            messages.clear();
        } else if let Some(delayed) = self.applying.delayed.take() {
            messages.insert(0, delayed);
        }
    }

    /// On the leader: returns the index of the last entry that all replicas have.
    fn replicated(&self) -> Option<Index> {
        // A learner that has nothing yet may wait for room for ever.
        let replicas = self.raw.raft.prs();
        let served = replicas
            .iter()
            .filter(|(id, progress)| progress.matched > 0 || !replicas.conf().learners().contains(id));
        let progress = served.map(|(_, progress)| progress.matched);
        if self.leads() { progress.min() } else { None }
    }

    /// Adds the next entries to apply: as many as fit into `APPLY_BYTES`, but at least one.
    pub(super) fn add_committed(&mut self, progress: &mut Progress) {
        let mut bytes = 0;
        if self.applying.has_entries() {
            for entry in self.raw.store().unapplied(self.applying.applied, self.applying.released) {
                let size = size_of_committed(entry);
                if bytes > 0 && (bytes + size >= APPLY_BYTES || is_change(entry)) {
                    break;
                }
                bytes += size;
                progress.committed.push(from_raw_entry(self.shard, entry));
            }
        }
        progress.committed_bytes = progress.committed_bytes.max(bytes);
        self.apply_change(progress);
    }

    /// Applies a committed change of replicas. After a restart, the configuration may already
    /// contain it. Then it is skipped.
    fn apply_change(&mut self, progress: &mut Progress) {
        if let Some(entry) = progress.committed.first()
            && entry.kind == CONFIGURATION
            && entry.index > self.conf.index
        {
            let change = Change::read(&entry.data);
            let raw =
                self.raw.apply_conf_change(&change.to_raft(&self.conf)).expect("a committed change is valid");
            self.conf = self.conf.after(entry.index, &change);
            assert!(self.conf.matches(&raw), "the crate has the same configuration");
            self.lease.note_change_of_voters();
            progress.is_record_changed = true;
        }
        if self.leads() && !self.conf.voters.contains(&self.me) && !self.conf.outgoing.contains(&self.me) {
            // This leader is no longer a voter: an earlier leader has started the change that
            // removes it, and the change is now complete. So it must stop leading.
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
        }
    }
}
