//! Converts a backup of the first release (`04eefe0`) into a snapshot of one shard at feature
//! level 1. The restore then treats this snapshot like that of any other backup.
//!
//! The first release has one replicated log for locks and sessions (part 0 of its backups), and 16
//! *partitions* for keys and topics (the other parts). Each part has its own log indexes and its
//! own clock.
//!
//! | file | purpose |
//! |---|---|
//! | `read.rs` | decodes the snapshot of a part (format 2) |
//! | `merge.rs` | joins the parts: one clock, one series of message IDs, no message in transit |
//! | `write.rs` | encodes the snapshot of the shard (format 9) |
//!
//! Invariants:
//! - Both formats are released, so this module never changes. It uses no type of the state and no
//!   limit of today, only the encodings of integers, strings and chunks.
//! - The result depends on the backup alone, so all nodes of the new cluster compute the same one.
//! - Malformed input causes an error, never a panic.

mod merge;
mod read;
mod write;

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::backup::Part;
use quorate_protocol::id::ShardId;
use quorate_protocol::wire::Malformed;

/// A double, the number type of JavaScript, holds all integers below this one exactly.
const EXACT_DOUBLES_END: u64 = 1 << 53;

/// A converted backup.
#[derive(Debug)]
pub struct Converted {
    /// The description of the snapshot. Its shard is shard 0.
    pub part: Part,
    /// The snapshot file, followed by the chunks of its queue messages, as in a backup.
    pub snapshot: Bytes,
    /// Sentences for the operator.
    pub warnings: Vec<String>,
}

/// Converts all parts of a backup. Each part comes with its snapshot file.
///
/// # Errors
/// If the first release cannot have written these parts.
pub fn convert(parts: &[(Part, Bytes)]) -> Result<Converted, Malformed> {
    let parts = parts.iter().map(|(part, file)| read::snapshot(part, file.clone()));
    let shard = merge::merge(parts.collect::<Result<_, _>>()?)?;
    let mut warnings = Vec::new();
    if shard.last_message >= EXACT_DOUBLES_END {
        warnings.push(
            "message IDs and versions of the new cluster exceed 2^53; clients that store numbers as \
             doubles (JavaScript) must read them as text"
                .into(),
        );
    }
    let snapshot = write::snapshot(&shard);
    let (index, term, time, bytes) = (shard.index, shard.term, shard.time, snapshot.len() as u64);
    Ok(Converted { part: Part { shard: ShardId(0), index, term, time, bytes }, snapshot, warnings })
}

#[cfg(test)]
mod tests;
