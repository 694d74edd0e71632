//! How far a replica has applied its log. `applying.rs` advances it.

use quorate_protocol::id::Index;
use quorate_protocol::peer::RaftMessage;

pub(super) struct Applying {
    pub(super) applied: Index,
    /// The entries up to this index are committed, and on the disk of this node.
    pub(super) released: Index,
    pub(super) is_paused: bool,
    /// The newest acknowledgement, while the follower is far behind in applying.
    pub(super) delayed: Option<RaftMessage>,
}

impl Applying {
    /// The state after a snapshot with this index.
    pub(super) fn after(index: Index) -> Self {
        Self { applied: index, released: index, is_paused: false, delayed: None }
    }

    pub(super) fn has_entries(&self) -> bool {
        !self.is_paused && self.applied < self.released
    }
}
