//! The coherent cache: decides which node may answer which reads from its own memory.
//!
//! The leader of a shard is the *home* of the shard's keys. A cached key is a *line*. A node may
//! cache lines of a shard while it has a lease from the home.
//!
//! - `directory` is the part at the home. It knows which node has which line.
//! - `client` is the part on every node. It instructs the node's read cache by `CacheEffect`s.
//! - `mesi_states` is the table of line states.
//! - `broadcast_tracking` sends all written keys to nodes whose clients track keys by prefix.
//!
//! A client's read that hits the read cache does not pass through the engine. The server only
//! checks that the lease of the line has not ended. All other requests go to the home. In the
//! diagram, `epoch` is the number of the node's lease.
//!
//! ```text
//!   client ─GET─▶ read cache ──hit──▶ reply
//!                    │ miss
//!                    ▼ ForwardedRequest.line = epoch           grant in the response
//!   node ────────────────────────▶ home ────────────────────────▶ node ─Fill─▶ read cache
//!
//!   client ─SET─▶ home: close the key ─Invalid─▶ other nodes with the line ─Purged─▶ home:
//!                 propose the entry, apply it, open the key ─OK─▶ client
//! ```
//!
//! Invariants:
//! - A node's lease ends before the leader lease of the home, and the leader lease ends before
//!   another node can lead. So when a new leader starts, no node uses a line from the former
//!   leader, and the new leader has nothing to invalidate.
//! - A write of a key is proposed only when every other node has dropped its line of the key, or
//!   the lease of that node has ended. From the arrival of the write until it is applied or known
//!   to be lost, the key is *closed*: no node gets its line.
//! - Cache messages can be lost, duplicated and late. In each term, a home numbers its grants
//!   (permissions to cache a key) and its invalidations in one sequence. A node rejects a grant
//!   that is older than the last invalidation of the same key, and a grant under any lease except
//!   the current one.
//! - A lease that has expired is never renewed. The node must not use the lines that it got under
//!   this lease any more.
//!
//! Sources: Gray & Cheriton, "Leases", SOSP 1989; Papamarcos & Patel, ISCA 1984 (MESI); Cai et al.,
//! "GAM", PVLDB 2018.

pub mod broadcast_tracking;
mod cached_keys;
pub mod client;
pub mod directory;
pub mod lease_claim;
pub mod mesi_states;
pub mod model_fingerprint;
#[cfg(test)]
mod tests;

pub use crate::effect::{CacheEffect, TrackEffect, Tracked};
