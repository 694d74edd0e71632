//! The states of a cached key on a node, and the transitions between them.
//!
//! ```text
//!  I           ── read, other nodes cache the key ───────────────────▶ S
//!  I           ── read, no other node caches the key ────────────────▶ E
//!  I, S, E, M  ── write of this node, no other node caches the key ──▶ M
//!  E, M        ── read of another node ──────────────────────────────▶ S
//!  S, E, M     ── invalidation, eviction, end of the lease ──────────▶ I
//! ```
//!
//! M does not mean that only this node has the newest value: a write is on the disks of a majority
//! before its reply. M means that the last write came from this node, and that no other node caches
//! the key. So the next write of this node does not have to wait for an invalidation.
//!
//! While a node's own write is in progress, the key is in state I on this node. With the reply to
//! the write, the node can cache the key again.
//!
//! Source: Papamarcos & Patel, "A Low-Overhead Coherence Solution for Multiprocessors with Private
//! Cache Memories", ISCA 1984.

/// The state of a cached key on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The node does not cache the key.
    Invalid,
    /// The node may answer reads of the key from its cache. Other nodes may cache the key too.
    Shared,
    /// The node may answer reads of the key from its cache. No other node caches the key.
    Exclusive,
    /// The node may answer reads of the key from its cache. No other node caches the key, and the
    /// last write of the key came from this node.
    Modified,
}

/// An event that changes the state of a cached key on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// This node has read the key, which other nodes cache too.
    ReadShared,
    /// This node has read the key, which no other node caches.
    ReadAlone,
    /// A write of this node is applied, and no other node caches the key.
    Written,
    /// This node sends a write of the key. Before that, it drops its own cached value.
    Writes,
    /// Another node has read the key, and may cache it too now.
    OtherReads,
    /// Another node writes the key, so this node must drop the cached value.
    Invalidated,
    /// The node has dropped the key from its cache to free memory.
    Evicted,
    /// The cache lease of the node has ended.
    Lapsed,
}

impl State {
    /// The state after an event, or `None` if the event cannot happen in this state.
    #[must_use]
    pub fn after(self, event: Event) -> Option<Self> {
        use Event as E;
        use State as S;
        match (self, event) {
            (S::Invalid, E::ReadShared) => Some(S::Shared),
            (S::Invalid, E::ReadAlone) => Some(S::Exclusive),
            // The node already caches the key, because two of its reads were in progress at the
            // same time.
            (S::Shared | S::Exclusive | S::Modified, E::ReadShared) => Some(S::Shared),
            (S::Shared, E::ReadAlone) => Some(S::Exclusive),
            (S::Exclusive | S::Modified, E::ReadAlone) => Some(self),
            (_, E::Written) => Some(S::Modified),
            (S::Exclusive | S::Modified | S::Shared, E::OtherReads) => Some(S::Shared),
            (S::Invalid, E::OtherReads) => None,
            (_, E::Writes | E::Invalidated | E::Evicted | E::Lapsed) => Some(S::Invalid),
        }
    }

    /// Returns the letter that stands for the state in the reply to CACHEINFO and in log lines.
    #[must_use]
    pub fn letter(self) -> &'static str {
        match self {
            Self::Invalid => "I",
            Self::Shared => "S",
            Self::Exclusive => "E",
            Self::Modified => "M",
        }
    }
}
