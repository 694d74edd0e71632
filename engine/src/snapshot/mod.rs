//! Writes and loads snapshots of a shard's state.
//!
//! A snapshot is written in slices while the state changes, and loaded in pieces.
//!
//! ```text
//!  file: chunks (protocol/src/snapshot_chunks.rs): header, rows, rows, …, footer
//!
//!  header (kind 1): "QSNP", version u8, shard u16, index u64, term u64, shard time u64,
//!                   configuration
//!  rows   (kind 2): sections of one table each: table u64, rows u64,
//!                   the rows (key, value) in key order
//!  footer (kind 3): rows u64 in the whole file, digest u64 of the state
//! ```
//!
//! Integers are little-endian. All fields use the encoding of `protocol/src/wire.rs`. A chunk is
//! valid only in the file of its shard and index. The file does not contain messages that are in
//! message files (`queues/parts/messages/store.rs`). It names them instead.
//!
//! Invariants:
//! - The rows are those of the state at the index in the header, even if the state changes while
//!   they are written.
//! - A snapshot is valid only with its footer, and only if the loaded state has the digest of the
//!   footer.

mod check;
mod header;
mod loader;
mod read_back;
mod sections;
mod writer;

pub(crate) use check::chunk_at;
pub use check::{check, check_until_damage, compare_version, read_header};
pub use header::Header;
pub(crate) use loader::load_chunks;
pub use loader::{LoadCounter, Loader};
pub(crate) use sections::Sections;
pub use writer::Writer;

#[cfg(test)]
mod tests;
