//! Reads a backup file, for `quorate-server restore` and `quorate-server check`.
//!
//! A backup of the first release is converted into a backup with one shard, in memory.

use std::cmp::Ordering;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use quorate_engine::backup_restore::first_release;
use quorate_engine::journal::Meta;
use quorate_engine::snapshot::{Header, Loader, compare_version};
use quorate_engine::state::State;
use quorate_protocol::backup::{Head, NEWER_RELEASE, Part, Piece, Reader, format_utc};
use quorate_protocol::wire::Malformed;
use xxhash_rust::xxh3::Xxh3;

use super::progress;
use crate::storage::map;

const READ_BUFFER_BYTES: usize = 1 << 20;

/// A backup file that was checked completely.
pub(super) struct Backup {
    pub(super) head: Head,
    /// For each shard: the description of its snapshot, and the snapshot with its queue messages.
    pub(super) parts: Vec<(Part, Bytes)>,
    /// The hash of the whole file. The id of the new cluster depends on it.
    pub(super) hash: u64,
    /// Lines for the summary that describe a conversion.
    notes: Vec<String>,
}

impl Backup {
    /// Reads the file and verifies its checksums. A backup of the first release is converted.
    pub(super) fn open(path: &Path) -> Result<Self, String> {
        let failed =
            |why: &dyn std::fmt::Display| format!("{}: {why}; give a complete backup file", path.display());
        let refused = |error: Malformed| match error {
            NEWER_RELEASE => {
                format!("{}: {}; restore it with that release or a later one", path.display(), error.0)
            }
            _ => failed(&error.0),
        };
        let mut file =
            File::open(path).map_err(|error| format!("{}: {error}; check the path", path.display()))?;
        let (mut reader, mut input, mut hash) = (Reader::new(), BytesMut::new(), Xxh3::new());
        let (mut head, mut parts, mut at) = (None, Vec::new(), 0);
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        let progress =
            progress::of_bytes("checking the backup", file.metadata().map_or(0, |file| file.len()));
        loop {
            let length = file.read(&mut buffer).map_err(|error| failed(&error))?;
            if length == 0 {
                break;
            }
            at += length as u64;
            progress.set_position(at);
            hash.update(&buffer[..length]);
            input.extend_from_slice(&buffer[..length]);
            while let Some(piece) = reader.next(&mut input).map_err(refused)? {
                match piece {
                    Piece::Head(first) => head = Some(first),
                    Piece::Part(part) => parts.push((part, at - input.len() as u64)),
                    Piece::Bytes(_) | Piece::End => {}
                }
            }
        }
        let head = head.filter(|_| reader.is_done()).ok_or_else(|| failed(&"the backup ends early"))?;
        let file = map(&file).map_err(|error| format!("{}: {error}; give a regular file", path.display()))?;
        if file.len() as u64 != at {
            return Err(format!(
                "{}: cannot read it twice; give a regular file that does not change",
                path.display()
            ));
        }
        let offset = |at: u64| usize::try_from(at).expect("the mapped file fits the address space");
        let with_snapshot = |(part, at): (Part, u64)| (part, file.slice(offset(at)..offset(at + part.bytes)));
        let parts: Vec<(Part, Bytes)> = parts.into_iter().map(with_snapshot).collect();
        let is_newer = |(part, snapshot): &(Part, Bytes)| {
            compare_version(snapshot, part.shard, part.index) == Some(Ordering::Greater)
        };
        if parts.iter().any(is_newer) {
            return Err(refused(NEWER_RELEASE));
        }
        let backup = Self { head, parts, hash: hash.digest(), notes: Vec::new() };
        if backup.head.is_of_first_release() { backup.converted(path) } else { Ok(backup) }
    }

    /// Returns the lines that say which cluster was saved, and what a conversion has changed.
    pub(super) fn describe(&self, path: &Path) -> Vec<String> {
        let (path, cluster, saved) = (path.display(), self.head.cluster.0, format_utc(self.head.saved));
        let first = format!("{path} is a backup of cluster {cluster:016x}, saved at {saved}");
        [first].into_iter().chain(self.notes.clone()).collect()
    }

    /// Converts a backup of the first release into a backup with one shard.
    fn converted(self, path: &Path) -> Result<Self, String> {
        let converted = first_release::convert(&self.parts).map_err(|why| {
            format!(
                "{}: cannot read it as a backup of release 04eefe0: {}; save a new backup with that release",
                path.display(),
                why.0
            )
        })?;
        let mut notes = vec![format!(
            "release 04eefe0 has written it: its {} partitions become one shard, and its messages get new IDs",
            self.head.shards
        )];
        notes.extend(converted.warnings.iter().map(|warning| format!("warning: {warning}")));
        let head = Head::new(self.head.cluster, 1, self.head.saved);
        Ok(Self { head, parts: vec![(converted.part, converted.snapshot)], hash: self.hash, notes })
    }
}

/// Loads the snapshot of a shard from the backup at `path`. The third returned value contains the
/// queue messages of the shard, in the format of a message file.
pub(super) fn load(
    part: &Part,
    bytes: &Bytes,
    meta: &Meta,
    path: &Path,
) -> Result<(Header, State, Bytes), String> {
    let failed =
        |why| format!("{}: cannot read the snapshot of shard {}: {why}", path.display(), part.shard.0);
    let mut loader = Loader::new(part.shard, part.index, meta);
    loader.set_counter(progress::RESTORE_COUNTER);
    loader.copy_input();
    loader.take(bytes.clone());
    if !loader.work(&mut usize::MAX.clone()).map_err(|error| failed(error.0))? {
        return Err(failed("the snapshot ends early"));
    }
    let messages = bytes.slice(bytes.len() - loader.waiting()..);
    loader.load_messages(&[(1, messages.clone())].into()).map_err(|error| failed(error.0))?;
    let (header, state) = loader.into_state();
    if (header.term, header.time) != (part.term, part.time) {
        return Err(failed("the snapshot does not match its description in the backup"));
    }
    Ok((header, state, messages))
}

/// Describes what the snapshot of a shard holds.
pub(super) fn describe_shard(header: &Header, state: &State) -> String {
    let Header { shard, index, term, .. } = header;
    let (keys, topics, messages) = (state.keys.len(), state.queues.len(), state.queues.message_count());
    format!(
        "shard {}: index {index} (term {term}), feature level {}, {keys} keys, {topics} topics, {messages} messages, \
         last fencing token {}",
        shard.0,
        state.level(),
        state.locks.last_token()
    )
}
