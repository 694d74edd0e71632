//! Decides which entries that a snapshot has replaced stay in the log.
//!
//! A replica that lacks such entries would have to fetch the snapshot with all its messages. So the
//! others keep them in their journals, while their nodes have room (`engine/disk_space.rs`). The
//! leader knows what each replica has, and tells the followers in its heartbeats, because one of
//! them may lead when the absent replica returns.
//!
//! Invariants:
//! - The journal has each entry after `Consensus::kept_after`. This index never falls.
//! - No entries stay for a replica that is known to need a snapshot anyway.

use quorate_protocol::id::Index;
use raft::ProgressState;

use super::Consensus;
use super::laggards::KeptFor;
use super::raft_conversion::{raw_id, replica_of};

/// Entries that a snapshot has replaced stay in memory for a follower that is silent for an
/// election timeout and so many round trips, in which TCP repeats lost packets.
const PATIENT_ROUND_TRIPS: u64 = 16;

impl Consensus {
    /// The journal must keep the entries after this index. It is at most that of the snapshot.
    #[must_use]
    pub fn kept_after(&self) -> Index {
        self.raw.store().kept_after()
    }

    /// Removes the log entries that the snapshot replaces, except those that are `kept_for` others.
    pub fn compact(&mut self, kept_for: KeptFor) {
        let (snapshot, kept_after) = (self.offered(), self.kept_after());
        if self.leads() {
            self.update_laggards();
        }
        let is_of_use = kept_for == KeptFor::All && self.laggards.have >= kept_after;
        let in_journal = if is_of_use { self.laggards.have.min(snapshot) } else { snapshot };
        let in_memory = if kept_for == KeptFor::Nobody { snapshot } else { self.held_by_responding() };
        self.raw.mut_store().compact(in_journal, in_memory.min(in_journal));
    }

    /// The last entry that each other replica has or fetches, if it has responded in this term.
    fn follower_positions(&self) -> impl Iterator<Item = (u64, Option<Index>)> {
        let others = self.raw.raft.prs().iter().filter(|(id, _)| **id != raw_id(self.me));
        others.map(|(id, progress)| match progress.state {
            ProgressState::Snapshot => (*id, Some(progress.pending_snapshot)),
            _ => (*id, Some(progress.matched).filter(|matched| *matched > 0)),
        })
    }

    fn update_laggards(&mut self) {
        let (kept_after, had) = (self.kept_after(), self.laggards.had);
        let positions = self.follower_positions().map(|(_, position)| position.unwrap_or(had));
        self.laggards.have = positions.filter(|position| *position >= kept_after).min().unwrap_or(Index::MAX);
        if self.follower_positions().all(|(_, position)| position.is_some()) {
            self.laggards.had = self.laggards.have;
        }
    }

    /// On the leader: the last entry that all responding followers have.
    fn held_by_responding(&self) -> Index {
        let patience_us =
            self.timing().with_round_trips(self.timing().election_timeout_us, PATIENT_ROUND_TRIPS);
        let responds = |id: u64| {
            // The crate clears this flag in each election timeout, until the next response.
            self.raw.raft.prs().get(id).is_some_and(|progress| progress.recent_active)
                || self.matched_within(self.ticked_us, replica_of(id), patience_us).is_some()
        };
        let responding = self.follower_positions().filter(|(id, _)| self.leads() && responds(*id));
        responding.map(|(_, position)| position.unwrap_or(0)).min().unwrap_or(Index::MAX)
    }
}
