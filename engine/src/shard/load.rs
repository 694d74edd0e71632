//! Decodes the stored data of a replica when its node starts.
//!
//! Invariant: data with correct checksums is never treated as damage. Another release may have
//! written it to all nodes, and to drop it there would lose every copy.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::id::{Index, ShardId, Term};
use quorate_protocol::wire::{Malformed, Wire};

use crate::consensus::Change;
use crate::journal::{COMMANDS, CONFIGURATION, Entry, File, Meta, ReplicaRecord};
use crate::snapshot::{Header, LoadCounter, Loader};
use crate::state::State;
use crate::state::command_batch::Batch;
use crate::state::queues::FileNumber;

/// A replica as loaded from the data directory.
#[derive(Debug)]
pub(crate) struct LoadedReplica {
    /// The record of the replica in the manifest (term, vote, configuration, snapshot).
    pub record: ReplicaRecord,
    /// The bytes of the replica's snapshot file, mapped into memory if possible. Empty without a
    /// snapshot.
    pub snapshot: Bytes,
    /// The replica's files with queue messages, mapped into memory.
    pub messages: BTreeMap<FileNumber, Bytes>,
    /// See `Recovered::kept_terms`.
    pub kept_terms: Vec<(Index, Term)>,
    /// The log entries after the snapshot.
    pub entries: Vec<Entry>,
}

/// Why a replica cannot start.
#[derive(Debug)]
pub(crate) enum LoadError {
    /// A message file is damaged or missing. Other replicas must replace this one.
    Damaged(Malformed),
    /// The node must refuse the data directory. The text says which data it cannot decode.
    Undecodable(String),
}

/// Checks that this release can apply an entry. Otherwise the node would stop when the entry is
/// committed, after it has changed its files.
pub(super) fn check_entry(entry: &Entry) -> Result<(), LoadError> {
    let decoded = match entry.kind {
        COMMANDS if entry.data.is_empty() => Ok(()),
        COMMANDS => Batch::check(entry.data.clone()),
        CONFIGURATION => Change::from_wire(entry.data.clone()).map(drop),
        _ => Err(Malformed("unknown kind of entry")),
    };
    let (index, shard) = (entry.index, entry.shard.0);
    decoded.map_err(|why| LoadError::Undecodable(format!("entry {index} of shard {shard} ({})", why.0)))
}

/// Loads a snapshot file, whose checksums the journal has checked, and the messages that it names.
pub(super) fn load_snapshot(
    (shard, index): (ShardId, Index),
    snapshot: &Bytes,
    messages: &BTreeMap<FileNumber, Bytes>,
    meta: &Meta,
    counter: LoadCounter,
) -> Result<(Header, State), LoadError> {
    let undecodable = |why: Malformed| {
        LoadError::Undecodable(format!("{} ({})", File::Snapshot(shard, index).path(), why.0))
    };
    let mut loader = Loader::new(shard, index, meta);
    loader.set_counter(counter);
    loader.copy_input();
    loader.take(snapshot.clone());
    if !loader.work(&mut usize::MAX.clone()).map_err(undecodable)? {
        return Err(undecodable(Malformed("the snapshot ends without its footer")));
    }
    loader.load_sound_messages(messages).map_err(undecodable)?;
    loader.check_messages().map_err(LoadError::Damaged)?;
    Ok(loader.into_state())
}

/// Copies an entry out of its mapped journal file before it is applied. A long value would
/// otherwise stay in this file, whose pages the system may read again without a check.
pub(super) fn copy_entry(entry: Entry) -> Entry {
    Entry { data: Bytes::copy_from_slice(&entry.data), ..entry }
}

/// Copies the entries that stay in memory after the replay. The others stay in the mapped journal
/// files until they are applied, because the log may be larger than the memory.
pub(super) fn copy_newest(entries: &mut [Entry], kept_bytes: usize) {
    let mut copied_bytes = 0;
    for entry in entries.iter_mut().rev() {
        if copied_bytes > kept_bytes {
            return;
        }
        copied_bytes += entry.data.len();
        entry.data = Bytes::copy_from_slice(&entry.data);
    }
}
