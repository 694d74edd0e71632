//! Moves queue messages from memory to message files, and removes files that are not needed.
//!
//! When the messages in memory need more than `Config::message_memory`, the replica writes them to
//! a new file, syncs it, and lets the server map it into memory (`Effect::Map`). Then it replaces
//! the messages in memory by references into the file (`state/queues/message_store.rs`). So after
//! the journal, each message is written to the disk only once more: a snapshot does not contain the
//! messages in such files, but only names them. For the same reason, the messages in memory also
//! move to a file when the log has grown enough for a snapshot, unless they are few.
//!
//! ```text
//!  Idle ──▶ Writing ──▶ Syncing ──▶ Mapping ──▶ Moving ──▶ Idle
//! ```
//!
//! Invariants:
//! - A file is removed when neither the state nor a snapshot needs it, and the record of the newest
//!   snapshot is on stable storage. A snapshot that is being written or fetched counts, too.
//! - A turn of the engine does only a limited part of this work.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::{IntoIter, Vec};
use core::mem::take;

use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::snapshot_chunks::has_sound_messages;

use super::Shard;
use super::snapshot_transfer::Purpose;
use crate::journal::{File, FilePart, Io};
use crate::state::State;
use crate::state::queues::{FileNumber, MappedChunk, NewChunk};

/// When a message file is this many times as long as `Config::message_memory`, the next messages go
/// to a new file. The same length limits the wasted space: if the deleted messages in all files
/// take up this much more space than the others, the messages of the emptiest file move back to
/// memory. Then this file can be removed.
const FILE_LIMIT: usize = 2;
/// When a snapshot is due, the messages in memory first move to a file if they need more than a
/// quarter of `Config::message_memory`.
const SNAPSHOT_DIVISOR: usize = 4;
/// If this many files are unread, further ones bypass the page cache. There they would only
/// displace the messages that consumers need first.
const CACHED_FILES: usize = 16;

/// The progress of a new file to which queue messages move from memory.
#[derive(Debug, Default)]
enum Work {
    #[default]
    Idle,
    Writing(FileNumber, Vec<NewChunk>),
    Syncing(FileNumber, Vec<NewChunk>),
    Mapping(FileNumber, Vec<NewChunk>),
    /// The file is mapped into memory as `Bytes`. The chunks are those whose messages have not
    /// moved yet.
    Moving(FileNumber, Bytes, IntoIter<NewChunk>),
}

/// The files to which a replica has moved queue messages from memory.
#[derive(Debug, Default)]
pub(super) struct MessageFiles {
    /// The lengths of all message files on the disk.
    lengths: BTreeMap<FileNumber, u64>,
    /// The number of the newest message file. Numbers are not used again while the node runs.
    last: FileNumber,
    work: Work,
    /// The file for which a snapshot waits: the snapshot begins when the messages have moved to it.
    awaited: Option<FileNumber>,
    /// The message file of a snapshot that this replica fetches from another node.
    fetched: Option<FileNumber>,
    /// If the server could not map a file into memory, the replica tries again when the messages
    /// need more memory than this. Otherwise 0.
    raised_limit: usize,
    /// The parts (chunks) of message files that the newest snapshot names, in the order of their
    /// messages.
    snapshot: Vec<MappedChunk>,
    /// If another node could not load the newest snapshot, its messages are checked for damage.
    /// This is the position in `snapshot` of the next chunk to check.
    unchecked: Option<usize>,
    /// The parts (chunks) of message files that the snapshot in progress will name.
    next_snapshot: Vec<MappedChunk>,
    /// Message files that can be removed when the present replica record is on stable storage.
    unneeded: Vec<FileNumber>,
    damage: Option<String>,
}

impl MessageFiles {
    /// Returns the number for a new file with queue messages.
    fn next_file(&mut self) -> FileNumber {
        self.last += 1;
        self.lengths.insert(self.last, 0);
        self.last
    }

    /// Begins to move the messages in memory to a new file.
    fn begin_file(&mut self) {
        let file = self.next_file();
        self.work = Work::Writing(file, Vec::new());
    }

    /// Returns the number for the message file of a snapshot that this replica fetches.
    pub(super) fn begin_fetch(&mut self) -> FileNumber {
        let file = self.next_file();
        self.fetched = Some(file);
        file
    }

    /// Called when the replica gives up a snapshot that it has fetched. Returns the message file of
    /// this snapshot, which the caller must remove.
    pub(super) fn end_fetch(&mut self) -> Option<FileNumber> {
        let file = self.fetched.take()?;
        self.lengths.remove(&file);
        Some(file)
    }

    /// Records that a message file has grown.
    pub(super) fn add_length(&mut self, file: FileNumber, bytes: usize) {
        *self.lengths.entry(file).or_default() += bytes as u64;
    }

    /// Returns the message file that is being written, if there is one.
    fn unfinished(&self) -> Option<FileNumber> {
        match &self.work {
            Work::Idle => None,
            Work::Writing(file, _)
            | Work::Syncing(file, _)
            | Work::Mapping(file, _)
            | Work::Moving(file, ..) => Some(*file),
        }
    }

    /// Returns all message files on the disk. They can be removed if the replica is removed.
    pub(super) fn all(&self) -> impl Iterator<Item = FileNumber> {
        self.lengths.keys().copied()
    }

    /// Returns the length of all messages that the newest snapshot names in message files, in
    /// bytes.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot.iter().map(|chunk| chunk.place.length).sum()
    }

    /// Returns the parts of message files that contain `length` bytes of the newest snapshot's
    /// messages. `offset` counts from the start of the first message that the snapshot names.
    pub(super) fn parts(&self, shard: ShardId, offset: u64, length: u64) -> Vec<FilePart> {
        let (end, mut start) = (offset + length, 0);
        let mut parts: Vec<FilePart> = Vec::new();
        for MappedChunk { place, .. } in &self.snapshot {
            let (from, to) = (start.max(offset), (start + place.length).min(end));
            if from < to {
                let part = FilePart {
                    file: File::Messages(shard, place.file),
                    offset: place.offset + from - start,
                    length: to - from,
                };
                match parts
                    .last_mut()
                    .filter(|last| (last.file, last.offset + last.length) == (part.file, part.offset))
                {
                    Some(last) => last.length += part.length,
                    None => parts.push(part),
                }
            }
            start += place.length;
            if start >= end {
                break;
            }
        }
        parts
    }

    /// Records the message files that the node has found on the disk when it started.
    pub(super) fn found(&mut self, files: &BTreeMap<FileNumber, Bytes>, state: &State) {
        self.lengths = files.iter().map(|(&file, bytes)| (file, bytes.len() as u64)).collect();
        self.last = files.last_key_value().map_or(0, |(&last, _)| last);
        self.snapshot = state.queues.chunks();
        self.remove_unneeded(state);
    }

    /// Records which parts of message files a new snapshot will name.
    pub(super) fn begin_snapshot(&mut self, state: &State) {
        self.next_snapshot = state.queues.chunks();
        self.awaited = None;
    }

    /// Called when a new snapshot is on stable storage, and the next replica record names it. The
    /// files that only the former snapshot needed can then be removed.
    pub(super) fn adopt_snapshot(&mut self, state: &State) {
        self.snapshot = take(&mut self.next_snapshot);
        self.unchecked = None;
        self.remove_unneeded(state);
    }

    /// Called when another node could not load the newest snapshot. The queue messages of the
    /// snapshot must then be checked for damage.
    pub(super) fn check_snapshot(&mut self) {
        self.unchecked = Some(0);
    }

    /// If another node could not load the newest snapshot, checks the next chunk of its messages
    /// for damage.
    fn check_next_chunk(&mut self, shard: ShardId) {
        let Some(at) = self.unchecked else { return };
        self.unchecked = self.snapshot.get(at).map(|_| at + 1);
        if let Some(MappedChunk { place, checksum, payload }) = self.snapshot.get(at)
            && !has_sound_messages(shard, payload, *checksum)
        {
            self.damage = Some(damage_report(shard, place.file, "the checksum of its messages is wrong"));
        }
    }

    /// Called when a snapshot of another node has replaced the state. Then only the message files
    /// of this snapshot are needed.
    pub(super) fn install_snapshot(&mut self, state: &State) {
        (self.work, self.unchecked, self.fetched, self.awaited) = (Work::Idle, None, None, None);
        self.next_snapshot = Vec::new();
        self.snapshot = state.queues.chunks();
        self.remove_unneeded(state);
    }

    fn remove_unneeded(&mut self, state: &State) {
        let snapshots = self.snapshot.iter().chain(&self.next_snapshot);
        let mut needed: BTreeSet<FileNumber> = snapshots.map(|chunk| chunk.place.file).collect();
        needed.extend(state.queues.files());
        needed.extend(self.unfinished().into_iter().chain(self.fetched));
        let unneeded: Vec<FileNumber> = self.all().filter(|file| !needed.contains(file)).collect();
        for file in unneeded {
            self.lengths.remove(&file);
            self.unneeded.push(file);
        }
    }
}

impl Shard {
    /// Returns true if there is work on message files: a file is being written or checked, the
    /// messages need too much memory, or the files contain too many deleted messages.
    #[must_use]
    pub(crate) fn has_files_to_write(&self) -> bool {
        let is_idle = matches!(self.message_files.work, Work::Idle);
        !is_idle
            || self.message_files.unchecked.is_some()
            || self.state.queues.memory_bytes() > self.memory_limit()
            || self.state.queues.has_garbage(self.file_limit())
    }

    /// Returns true if the next turn should start at once, because it can continue to check
    /// messages, or to replace messages in memory by references to a file.
    #[must_use]
    pub(crate) fn moves_messages(&self) -> bool {
        let is_moving = matches!(self.message_files.work, Work::Moving(..));
        self.message_files.unchecked.is_some() || (is_moving && !self.state.queues.is_walking())
    }

    /// The memory of the messages that are not in files, in bytes.
    #[must_use]
    pub(crate) fn message_bytes(&self) -> usize {
        self.state.queues.memory_bytes()
    }

    fn file_limit(&self) -> u64 {
        (FILE_LIMIT * self.config.message_memory) as u64
    }

    fn memory_limit(&self) -> usize {
        self.message_files.raised_limit.max(self.config.message_memory)
    }

    /// Returns true if a new snapshot would allow the removal of large message files, because only
    /// the present snapshot still needs them.
    #[must_use]
    pub(crate) fn wants_to_remove_files(&self) -> bool {
        let used: BTreeSet<FileNumber> = self.state.queues.files().collect();
        let lengths = self.message_files.lengths.iter();
        let unused: u64 = lengths.filter(|(file, _)| !used.contains(file)).map(|(_, length)| length).sum();
        matches!(self.message_files.work, Work::Idle) && unused > self.file_limit()
    }

    /// Continues the work on message files. `may_slice` is `true` while this turn may still write
    /// to a file. If the function writes, it sets `may_slice` to `false`.
    pub(crate) fn write_messages(&mut self, may_slice: &mut bool) {
        self.message_files.check_next_chunk(self.id);
        let (is_walking, limit) = (self.state.queues.is_walking(), self.file_limit());
        let may_begin = !is_walking && !self.fetches();
        match &mut self.message_files.work {
            Work::Idle if may_begin => self.begin_message_file(),
            Work::Writing(number, chunks) if take(may_slice) => {
                let (number, from) = (*number, chunks.last().map_or(0, NewChunk::next_id));
                let offset = self.message_files.lengths[&number];
                let chunk =
                    if offset < limit { self.state.queues.encode_chunk(self.id, from, offset) } else { None };
                let file = File::Messages(self.id, number);
                if let Some((bytes, chunk)) = chunk {
                    chunks.push(chunk);
                    self.message_files.add_length(number, bytes.len());
                    let write = Io::Write { file, offset, bytes: bytes.into() };
                    self.transfer.queue_batch(Purpose::Bytes, alloc::vec![write]);
                } else {
                    self.message_files.work = Work::Syncing(number, take(chunks));
                    self.transfer.queue_batch(Purpose::Messages(number), alloc::vec![Io::Sync { file }]);
                }
            }
            Work::Moving(file, bytes, chunks) if !is_walking => {
                let Some(chunk) = chunks.next() else {
                    self.message_files.work = Work::Idle;
                    return self.message_files.remove_unneeded(&self.state);
                };
                if let Err(why) = self.state.queues.move_to_chunk(*file, bytes, chunk) {
                    self.message_files.damage = Some(damage_report(self.id, *file, why.0));
                    self.message_files.work = Work::Idle;
                }
            }
            _ => {}
        }
    }

    fn begin_message_file(&mut self) {
        if self.state.queues.reclaim(self.file_limit()) {
            return;
        }
        if self.state.queues.memory_bytes() > self.memory_limit() {
            self.message_files.begin_file();
        }
    }

    /// Called when a snapshot is due. Returns true if it must wait, because many messages are in
    /// memory and move to a file first. The snapshot waits for one file only, even if more messages
    /// arrive. `has_space` is false if the disk is full; then no new file begins.
    pub(crate) fn moves_messages_before_snapshot(&mut self, has_space: bool) -> bool {
        let few = self.message_files.raised_limit.max(self.config.message_memory / SNAPSHOT_DIVISOR);
        let has_many = self.state.queues.memory_bytes() > few;
        let files = &mut self.message_files;
        if files.awaited.is_none() {
            if has_many && has_space && matches!(files.work, Work::Idle) {
                files.begin_file();
            }
            files.awaited = files.unfinished();
        }
        files.awaited.is_some() && files.awaited == files.unfinished()
    }

    /// Called when a new message file is synced to the disk. The server must then map it into
    /// memory.
    pub(super) fn message_file_synced(&mut self, synced: FileNumber) {
        if let Work::Syncing(file, chunks) = &mut self.message_files.work
            && *file == synced
        {
            self.message_files.work = Work::Mapping(synced, take(chunks));
        }
        self.wanted_maps.push(File::Messages(self.id, synced));
    }

    /// Called when the server has mapped a message file into memory, or has failed to (`None`).
    pub(crate) fn message_file_mapped(&mut self, now: u64, mapped: FileNumber, bytes: Option<Bytes>) {
        let chunks = match &mut self.message_files.work {
            Work::Mapping(file, chunks) if *file == mapped => take(chunks),
            _ => return self.fetched_messages_mapped(now, mapped, bytes),
        };
        self.message_files.work = if let Some(bytes) = bytes {
            Work::Moving(mapped, bytes, chunks.into_iter())
        } else {
            // The messages stay in memory. The next attempt follows when there are more of them.
            self.message_files.raised_limit = 2 * self.state.queues.memory_bytes();
            Work::Idle
        };
    }

    /// Returns the message file whose first write is next, if it will not be read soon: the backlog
    /// is long, and this replica has read from none of the recent files.
    pub(crate) fn new_cold_file(&self) -> Option<File> {
        let Work::Writing(file, chunks) = &self.message_files.work else { return None };
        let mut unread = self.message_files.lengths.range(self.state.queues.newest_read_file() + 1..);
        (chunks.is_empty() && unread.nth(CACHED_FILES).is_some()).then_some(File::Messages(self.id, *file))
    }

    /// Returns the parts of message files that the server should load in advance.
    pub(crate) fn take_read_ahead(&mut self) -> Option<Vec<Bytes>> {
        Some(self.state.queues.take_read_ahead()).filter(|parts| !parts.is_empty())
    }

    /// Returns the files that the server must map into memory.
    pub(crate) fn take_wanted_maps(&mut self) -> Vec<File> {
        take(&mut self.wanted_maps)
    }

    /// Returns the message files that this replica does not need any more. They can be removed when
    /// its new record in the manifest is on the disk, because the old one names a snapshot that
    /// needs them.
    pub(super) fn take_unneeded_files(&mut self) -> Vec<File> {
        let files = take(&mut self.message_files.unneeded);
        files.into_iter().map(|file| File::Messages(self.id, file)).collect()
    }

    /// Returns all message files of the replica.
    pub(crate) fn all_message_files(&self) -> Vec<File> {
        self.message_files.all().map(|file| File::Messages(self.id, file)).collect()
    }

    /// If a message file has returned wrong data, or the log has lost entries, returns a text for
    /// the operator. The engine then stops.
    pub(crate) fn take_damage(&mut self) -> Option<String> {
        let wrong = "the checksum of a message is wrong";
        let damage = self.state.queues.take_damage().map(|file| damage_report(self.id, file, wrong));
        let is_old_copy = || self.consensus.has_lost_entries.then(|| lost_entries_report(self.id));
        damage.or_else(|| self.message_files.damage.take()).or_else(is_old_copy)
    }
}

fn lost_entries_report(shard: ShardId) -> String {
    format!(
        "the data directory has lost log entries of shard {} that this node had acknowledged. Probably it is an older copy. This \
         node stops. Remove the node from the cluster, and let it join again with an empty directory",
        shard.0
    )
}

fn damage_report(shard: ShardId, file: FileNumber, why: &str) -> String {
    let file = File::Messages(shard, file).path();
    format!(
        "the disk returned wrong data: {file} is damaged ({why}). This node stops before it sends any of it. Start the node \
         again: it fetches the lost data from the other nodes. If the error returns, replace the disk. A cluster of one node \
         needs a backup (quorate-server restore)"
    )
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use quorate_protocol::id::{Boot, ClusterId, Identity, NodeId};

    use super::*;
    use crate::persistent_types::Meta;
    use crate::state::queues::ChunkPlace;

    #[test]
    fn a_file_that_only_an_unfinished_snapshot_needs_is_not_removed() {
        let meta = Meta {
            cluster: ClusterId(1),
            node: NodeId(1),
            identity: Identity(1),
            boot: Boot(1),
            shards: 1,
            founders: Vec::new(),
        };
        let state = State::new(ShardId(0), &meta);
        let chunk = |file| {
            let place = ChunkPlace { file, offset: 0, length: 10 };
            MappedChunk { place, checksum: 0, payload: Bytes::new() }
        };
        let mut files = MessageFiles {
            lengths: [(1, 10), (2, 10), (3, 10), (4, 10)].into(),
            fetched: Some(4),
            snapshot: vec![chunk(1)],
            next_snapshot: vec![chunk(2)],
            ..MessageFiles::default()
        };
        files.remove_unneeded(&state);
        assert_eq!(files.unneeded, [3]);
        files.adopt_snapshot(&state);
        assert_eq!(files.unneeded, [3, 1]);
    }
}
