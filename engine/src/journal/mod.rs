//! The journal of a node: one write-ahead log for all shards. This module does no I/O.
//!
//! The journal consists of numbered segment files. One commit (a write, then a sync) makes all
//! waiting changes durable. `Journal::plan` returns a list of I/O operations, and the caller
//! performs them in order. `recover` reads the files of a directory. docs/internals/storage.md
//! shows the format.
//!
//! Invariants:
//! - A disk block with synced records is never written again, because a power failure can destroy
//!   all of a block that is being written. So every write consists of whole, unused blocks.
//! - Every commit begins with a marker record. The marker says up to which segment and offset the
//!   journal was already synced, and where the previous record ends. If no commit follows for a
//!   while, a `Frontier` record in a separate block says the same. If the segment has no room for
//!   this record, the manifest says it. So when the node starts, it can distinguish two cases.
//!   Unreadable bytes before the last known synced offset are damage. Unreadable bytes after it are
//!   the rest of an interrupted write (a torn tail), and were never acknowledged.
//! - Segment numbers rise and are never used again. A restart seals the open segment at its
//!   recovered end and continues in the next one.
//! - The manifest names a segment, and is synced, before anything is committed to the segment.
//! - Replica records, which contain terms and votes, are synced in both copies before the entries
//!   of the same commit are written.
//! - A segment is removed when no replica needs its entries or those of earlier segments, because
//!   snapshots cover them and no other node lacks them. The manifest is updated first.

pub mod double_buffered_file;
mod files;
mod initialize;
mod inspect;
mod manifest;
mod persist;
mod reader;
pub mod record;
mod recover;
mod remains;
mod segment;
mod writer;

pub use files::{Damage, File, FilePart, Io};
pub use initialize::{found, found_with};
pub use inspect::{Inspection, SegmentReport, entries_at, inspect};
pub use manifest::HardFile;
pub use persist::Persist;
pub use reader::EntryPlace;
pub use recover::{Contents, Options, Recovered, Refusal, is_sound, read_meta, recover, unsound_at};
pub(crate) use remains::{Continuation, Remains};
pub use segment::{BLOCK, Marker, SECTOR, SEGMENT_SIZE};
pub use writer::{Journal, JournalSize};

pub use crate::persistent_types::{
    COMMANDS, CONFIGURATION, Configuration, Entry, HardState, Meta, RESET, ReplicaRecord, Standing,
};

#[cfg(test)]
mod tests;
