//! The coherent cache: decides which node may answer which reads from its own memory.
//!
//! A node may cache keys of a shard while it has a lease from the shard's leader. For each key, it
//! also needs a *grant*, which the leader sends with a reply.
//!
//! - `directory` is the part at the leader. It knows which node caches which key.
//! - `client` is the part on every node. It instructs the node's read cache by `CacheEffect`s.
//! - `mesi_states` is the table of the states of a cached key.
//! - `broadcast_tracking` sends all written keys to nodes whose clients track keys by prefix.
//!
//! A client's read that hits the read cache does not pass through the engine. The server only
//! checks that the lease of the cached key has not ended. All other requests go to the leader. The
//! *epoch* of a lease is its number.
//!
//! ```text
//!   client ─GET─▶ read cache ──hit──▶ reply
//!                    │ miss
//!                    ▼ LeaseClaim::Held { epoch }            grant in the response
//!   node ───────────────────────▶ leader ───────────────────────▶ node ─Fill─▶ read cache
//!
//!   client ─SET─▶ leader: close the key ─Invalid─▶ other nodes that cache it ─Purged─▶ leader:
//!                 propose the entry, apply it, open the key ─OK─▶ client
//! ```
//!
//! Invariants:
//! - A node's lease is at most the rest of the leader lease, which ends by every clock before
//!   another node can lead. So when a new leader starts, no node uses a cached key from the former
//!   leader, and the new leader has nothing to invalidate.
//! - A write of a key is proposed only when every other node has dropped its copy of the key, or
//!   the lease of that node has ended. From the arrival of the write until it is applied or known
//!   to be lost, the key is *closed*: no node gets a grant for it.
//! - Cache messages can be lost, duplicated and late. In each term, a leader numbers its grants and
//!   its invalidations in one sequence. A node rejects a grant that is older than the last
//!   invalidation of the same key, and a grant under any lease except the current one.
//! - A lease that has expired is never renewed. The node must not use the keys that it cached under
//!   this lease any more.
//!
//! Sources: Gray & Cheriton, "Leases", SOSP 1989; Papamarcos & Patel, ISCA 1984 (MESI); Cai et al.,
//! "GAM", PVLDB 2018.

mod answer_times;
pub mod broadcast_tracking;
mod cached_keys;
pub mod client;
pub mod directory;
mod key_map;
pub mod mesi_states;
pub mod model_fingerprint;
#[cfg(test)]
mod tests;

pub use crate::effect::{CacheEffect, TrackEffect, Tracked};
