//! The replicas that lack entries which a snapshot has replaced. `compaction.rs` keeps them.

use quorate_protocol::id::Index;

/// For whom a replica keeps the entries that its snapshot has replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptFor {
    /// In the journal, for each replica that lacks them.
    All,
    /// Only in the memory of a leader, for the followers that respond.
    Responding,
    Nobody,
}

/// What the replicas of a shard lack, as far as this one knows.
pub(super) struct Laggards {
    /// No replica that can catch up by the log lacks an entry up to this index.
    pub(super) have: Index,
    /// `have` when it last covered all replicas. It stands for those that are silent in a new term.
    pub(super) had: Index,
}

impl Laggards {
    /// After a start, all entries in the journal may be needed, until a leader says otherwise.
    pub(super) fn unknown(kept_after: Index) -> Self {
        Self { have: kept_after, had: kept_after }
    }

    /// The field `index` of a heartbeat: the first entry that a replica may lack.
    pub(super) fn announcement(&self) -> Index {
        self.have.saturating_add(1)
    }

    pub(super) fn receive(&mut self, announcement: Index) {
        self.have = announcement.checked_sub(1).unwrap_or(Index::MAX);
        self.had = self.have;
    }
}
