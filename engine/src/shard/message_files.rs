//! Moves queue messages from memory to message files, and removes files that are not needed.
//!
//! When the messages in memory need more than `Config::message_memory`, the replica packs them into
//! chunks (`queues/parts/messages/store.rs`) and writes these to a new file. When the file is
//! synced, the server maps it into memory (`Effect::Map`), and the mapping replaces the buffers of
//! the chunks. So after the journal, each message is written to the disk only once more: a snapshot
//! does not contain the messages in chunks, but only names them. For the same reason, the messages
//! in memory also move to a file when the log has grown enough for a snapshot, unless they are few.
//!
//! ```text
//!  Idle ──▶ Writing ──▶ Syncing ──▶ Idle
//! ```
//!
//! Invariants:
//! - A file is synced before a snapshot that names its chunks. The sync is queued before the
//!   snapshot begins, and the server executes file operations in order.
//! - A file is removed when neither the state nor a snapshot needs it, and the record of the newest
//!   snapshot is on stable storage. A snapshot that is being written or fetched counts, too.
//! - A turn of the engine does only a limited part of this work.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;

use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::snapshot_chunks::has_sound_messages;

use super::backup_piece::BackupPiece;
use super::config::ReplicaConfig;
use super::file_queue::{FileQueue, Synced};
use super::output::PendingOutput;
use crate::capacity::reclaim::compaction::compaction;
use crate::capacity::usage::{CompactionRoom, MessageFile, MessageFileUsage};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::{File, FilePart, Io};
use crate::page_load::Purpose;
use crate::state::State;
use crate::state::queues::{FileNumber, MappedChunk};
use crate::upkeep_pace::UpkeepPace;

/// When a message file is this many times as long as `Config::message_memory`, the next messages go
/// to a new file.
const FILE_LIMIT: usize = 2;
/// When a snapshot is due, the messages in memory first move to a file if they need more than a
/// quarter of `Config::message_memory`.
const SNAPSHOT_DIVISOR: usize = 4;
/// If this many files are unread, further ones bypass the page cache. There they would only
/// displace the messages that consumers need first.
const CACHED_FILES: usize = 16;

/// The progress of a new file to which queue messages move from memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Work {
    #[default]
    Idle,
    /// Each turn adds a chunk to the file.
    Writing(FileNumber),
    /// The file has all its chunks. The server still has to sync and map it.
    Syncing(FileNumber),
}

/// The files to which a replica has moved queue messages from memory.
#[derive(Debug, Default)]
pub(super) struct MessageFiles {
    shard: ShardId,
    /// `Config::message_memory`.
    memory_max_bytes: usize,
    bug: ActiveBug,
    /// The lengths of all message files on the disk.
    lengths: BTreeMap<FileNumber, u64>,
    /// The number of the newest message file. Numbers are not used again while the node runs.
    last: FileNumber,
    work: Work,
    /// The room of the node, while a file should be compacted.
    compaction: Option<CompactionRoom>,
    /// True while the server loads the chunk that moves back to memory next.
    is_loading: bool,
    /// True if a snapshot that is due has waited for a file. It then starts no further one.
    has_delayed_snapshot: bool,
    /// The message files of a snapshot that this replica fetches from another node.
    fetched: BTreeSet<FileNumber>,
    /// The parts (chunks) of message files that the newest snapshot names, in the order of their
    /// messages.
    snapshot: Vec<MappedChunk>,
    /// The total length of the chunks in `snapshot`.
    snapshot_bytes: u64,
    /// If another node could not load the newest snapshot, its messages are checked for damage.
    /// This is the position in `snapshot` of the next chunk to check.
    unchecked: Option<usize>,
    /// The parts (chunks) of message files that the snapshot in progress will name.
    next_snapshot: Vec<MappedChunk>,
    /// Message files that can be removed when the present replica record is on stable storage.
    unneeded: Vec<FileNumber>,
    unneeded_bytes: u64,
    /// The length of all files that `take_unneeded` has returned.
    removed_bytes: u64,
    damage: Option<String>,
}

impl MessageFiles {
    pub(super) fn new(config: &ReplicaConfig) -> Self {
        Self {
            shard: config.shard,
            memory_max_bytes: config.message_memory,
            bug: config.bug,
            ..Self::default()
        }
    }

    fn next_file(&mut self) -> FileNumber {
        self.last += 1;
        self.lengths.insert(self.last, 0);
        self.last
    }

    /// Begins to move the messages in memory to a new file.
    fn begin_file(&mut self) {
        let file = self.next_file();
        self.work = Work::Writing(file);
    }

    /// Returns the number for a further message file of a snapshot that this replica fetches.
    pub(super) fn add_fetched(&mut self) -> FileNumber {
        let file = self.next_file();
        self.fetched.insert(file);
        file
    }

    /// Removes the message files of a fetched snapshot that the replica gives up.
    pub(super) fn cancel_fetch(&mut self, queue: &mut FileQueue) {
        for file in take(&mut self.fetched) {
            if self.lengths.remove(&file).is_some_and(|length| length > 0) {
                queue.push(Io::Remove { file: File::Messages(self.shard, file) });
            }
        }
    }

    /// Notes that a message file has grown.
    pub(super) fn add_length(&mut self, file: FileNumber, bytes: usize) {
        *self.lengths.entry(file).or_default() += bytes as u64;
    }

    /// Returns the message file that is being written, if there is one.
    fn unfinished(&self) -> Option<FileNumber> {
        match self.work {
            Work::Idle => None,
            Work::Writing(file) | Work::Syncing(file) => Some(file),
        }
    }

    /// Returns all message files on the disk. They can be removed if the replica is removed.
    pub(super) fn all(&self) -> Vec<File> {
        self.lengths.keys().map(|file| File::Messages(self.shard, *file)).collect()
    }

    /// Returns the length of all messages that the newest snapshot names in message files, in
    /// bytes.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    /// Notes the chunks that the newest snapshot names. The files that only the former snapshot
    /// needed can then be removed.
    fn set_snapshot(&mut self, chunks: Vec<MappedChunk>, state: &State) {
        self.snapshot_bytes = chunks.iter().map(|chunk| chunk.place.length).sum();
        self.snapshot = chunks;
        self.unchecked = None;
        self.remove_unneeded(state);
    }

    /// Returns the parts of message files that contain `length` bytes of the newest snapshot's
    /// messages. `offset` counts from the start of the first message that the snapshot names.
    pub(super) fn parts(&self, offset: u64, length: u64) -> Vec<FilePart> {
        let (end, mut start) = (offset + length, 0);
        let mut parts: Vec<FilePart> = Vec::new();
        for MappedChunk { place, .. } in &self.snapshot {
            let (from, to) = (start.max(offset), (start + place.length).min(end));
            if from < to {
                let part = FilePart {
                    file: File::Messages(self.shard, place.file),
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

    /// See `BackupPiece::new`.
    pub(super) fn backup_piece(&self, offset: u64, length: u64) -> Option<BackupPiece> {
        BackupPiece::new(self.shard, &self.snapshot, offset..offset.saturating_add(length))
    }

    /// Notes the message files that the node has found on the disk when it started.
    pub(super) fn found(&mut self, files: &BTreeMap<FileNumber, Bytes>, state: &State) {
        self.lengths = files.iter().map(|(&file, bytes)| (file, bytes.len() as u64)).collect();
        self.last = files.last_key_value().map_or(0, |(&last, _)| last);
        self.set_snapshot(state.queues.store().chunks(), state);
    }

    /// Notes which parts of message files a new snapshot will name.
    pub(super) fn begin_snapshot(&mut self, state: &State, queue: &mut FileQueue) {
        // A snapshot names only complete files.
        self.end_file(queue);
        self.next_snapshot = state.queues.store().chunks();
        self.has_delayed_snapshot = false;
    }

    /// Called when the snapshot in progress is given up.
    pub(super) fn cancel_snapshot(&mut self) {
        self.next_snapshot = Vec::new();
    }

    /// Called when a new snapshot is on stable storage, and the next replica record names it.
    pub(super) fn adopt_snapshot(&mut self, state: &State) {
        let chunks = take(&mut self.next_snapshot);
        self.set_snapshot(chunks, state);
    }

    /// Called when another node could not load the newest snapshot. The queue messages of the
    /// snapshot must then be checked for damage.
    pub(super) fn check_snapshot(&mut self) {
        self.unchecked = Some(0);
    }

    /// If another node could not load the newest snapshot, checks the next chunk of its messages
    /// for damage.
    fn check_next_chunk(&mut self) {
        let Some(at) = self.unchecked else { return };
        self.unchecked = self.snapshot.get(at).map(|_| at + 1);
        if let Some(MappedChunk { place, checksum, payload, .. }) = self.snapshot.get(at)
            && !has_sound_messages(self.shard, payload, *checksum)
        {
            self.damage =
                Some(damage_report(self.shard, place.file, "the checksum of its messages is wrong"));
        }
    }

    /// Called when a snapshot of another node has replaced the state. Then only the message files
    /// of this snapshot are needed.
    pub(super) fn install_snapshot(&mut self, state: &State) {
        self.work = Work::Idle;
        self.fetched.clear();
        self.has_delayed_snapshot = false;
        self.next_snapshot = Vec::new();
        self.set_snapshot(state.queues.store().chunks(), state);
    }

    fn remove_unneeded(&mut self, state: &State) {
        let snapshots = self.snapshot.iter().chain(&self.next_snapshot);
        let mut named: Vec<FileNumber> = snapshots.map(|chunk| chunk.place.file).collect();
        named.dedup();
        let mut needed = BTreeSet::from_iter(named);
        needed.extend(state.queues.store().files());
        needed.extend(self.unfinished());
        needed.extend(&self.fetched);
        let unneeded: Vec<FileNumber> =
            self.lengths.keys().copied().filter(|file| !needed.contains(file)).collect();
        for file in unneeded {
            self.unneeded_bytes += self.lengths.remove(&file).unwrap_or(0);
            self.unneeded.push(file);
        }
    }

    /// Returns true if there is work on message files: a file is being written or checked, the
    /// messages need too much memory, or the files contain too many deleted messages.
    pub(super) fn has_work(&self, state: &State) -> bool {
        self.work != Work::Idle
            || self.unchecked.is_some()
            || state.queues.store().memory_bytes() > self.memory_max_bytes
            || self.compaction.is_some()
    }

    /// Returns true while the messages of the newest snapshot are checked for damage.
    pub(super) fn is_checking(&self) -> bool {
        self.unchecked.is_some()
    }

    /// The memory of the messages that are not in mapped files yet, in bytes.
    pub(super) fn memory_bytes(&self, state: &State) -> usize {
        let buffered = self.unfinished().map_or(0, |file| self.lengths[&file]);
        state.queues.store().memory_bytes() + usize::try_from(buffered).expect("the buffers are in memory")
    }

    /// Leaves out the files that are being written or fetched.
    pub(super) fn usage(&self, state: &State) -> MessageFileUsage {
        let mut usage = MessageFileUsage {
            unused_bytes: self.unneeded_bytes,
            file_max_bytes: self.file_limit(),
            ..MessageFileUsage::default()
        };
        for (&number, &length) in &self.lengths {
            if Some(number) == self.unfinished() || self.fetched.contains(&number) {
                continue;
            }
            match state.queues.store().live_bytes_in(number) {
                Some(live_bytes) => usage.add(MessageFile {
                    number,
                    live_bytes,
                    deleted_bytes: length.saturating_sub(live_bytes),
                }),
                None => usage.unused_bytes += length,
            }
        }
        usage
    }

    /// Starts or stops the compaction. Returns the file to compact.
    pub(super) fn plan_compaction(
        &mut self,
        usage: MessageFileUsage,
        room: CompactionRoom,
    ) -> Option<FileNumber> {
        let is_due = compaction(usage, room).is_some() && !self.bug.is(Bug::DeletedMessagesKept);
        self.compaction = is_due.then_some(room);
        usage.emptiest.filter(|_| is_due).map(|file| file.number)
    }

    pub(super) fn removed_bytes(&self) -> u64 {
        self.removed_bytes
    }

    pub(super) fn is_idle(&self) -> bool {
        self.work == Work::Idle
    }

    pub(super) fn is_syncing(&self, file: FileNumber) -> bool {
        self.work == Work::Syncing(file)
    }

    pub(super) fn usual_file_bytes(&self) -> u64 {
        self.memory_max_bytes as u64
    }

    fn file_limit(&self) -> u64 {
        (FILE_LIMIT * self.memory_max_bytes) as u64
    }

    /// Returns true if a new snapshot would allow the removal of large message files, because only
    /// the present snapshot still needs them.
    pub(super) fn has_large_unused_files(&self, state: &State) -> bool {
        let used: BTreeSet<FileNumber> = state.queues.store().files().collect();
        let lengths = self.lengths.iter();
        let unused: u64 = lengths.filter(|(file, _)| !used.contains(file)).map(|(_, length)| length).sum();
        self.is_idle() && unused > self.file_limit()
    }

    /// Continues the work on message files. Returns true if it has completed a file, for which a
    /// snapshot may have waited.
    pub(super) fn work(
        &mut self,
        state: &mut State,
        queue: &mut FileQueue,
        output: &mut PendingOutput,
        may_begin: bool,
        pace: &mut UpkeepPace,
    ) -> bool {
        self.check_next_chunk();
        match self.work {
            Work::Idle if may_begin && !state.queues.store().is_being_scanned() => {
                // The file that is being reclaimed can be far larger than the memory.
                if state.queues.store().memory_bytes() > self.memory_max_bytes {
                    self.begin_file();
                } else if !self.is_loading && pace.has_credit() {
                    self.reclaim(state, output, pace);
                }
            }
            Work::Writing(number) if pace.take_slice().is_some() => {
                self.write_chunk(state, queue, number, pace);
                let is_full = self.lengths[&number] >= self.file_limit();
                if is_full || state.queues.store().memory_bytes() == 0 {
                    self.end_file(queue);
                    return true;
                }
            }
            _ => {}
        }
        false
    }

    /// Moves a chunk of the emptiest file back to memory, or has it loaded first.
    fn reclaim(&mut self, state: &mut State, output: &mut PendingOutput, pace: &mut UpkeepPace) {
        let Some(room) = self.compaction else { return };
        let Some(file) = self.plan_compaction(self.usage(state), room) else { return };
        let store = state.queues.store_mut();
        let Some(chunk) = store.first_chunk_in(file) else { return };
        let ids = store.ids_in_chunk(chunk);
        self.is_loading = ids.iter().any(|id| store.is_cold(*id));
        if self.is_loading {
            output.load_pages(Purpose::Reclaim, store.slices_of(ids));
        } else {
            let before = store.memory_bytes();
            store.reclaim(chunk);
            pace.spend(store.memory_bytes().saturating_sub(before));
        }
    }

    pub(super) fn pages_loaded(&mut self) {
        self.is_loading = false;
    }

    fn write_chunk(
        &mut self,
        state: &mut State,
        queue: &mut FileQueue,
        number: FileNumber,
        pace: &mut UpkeepPace,
    ) {
        let offset = self.lengths[&number];
        let Some(bytes) = state.queues.store_mut().move_to_chunk(self.shard, number, offset) else { return };
        pace.spend(bytes.len());
        self.add_length(number, bytes.len());
        queue.push(Io::Write { file: File::Messages(self.shard, number), offset, bytes });
    }

    /// Queues the sync of the file that is being written, if there is one. The file gets no further
    /// chunks.
    fn end_file(&mut self, queue: &mut FileQueue) {
        let Work::Writing(number) = self.work else { return };
        self.work = Work::Syncing(number);
        let sync = Io::Sync { file: File::Messages(self.shard, number) };
        let is_synced = !self.bug.is(Bug::MessageFileUnsynced);
        queue.push_sync(Synced::Messages(number), is_synced.then_some(sync).into_iter().collect());
    }

    /// Called when a snapshot is due. Returns true if it must wait, because many messages are in
    /// memory and move to a file first. The snapshot starts only one file, even if more messages
    /// arrive. `has_space` is false if the disk is full; then no new file begins.
    pub(super) fn delay_snapshot(&mut self, state: &State, has_space: bool) -> bool {
        let has_many = state.queues.store().memory_bytes() > self.memory_max_bytes / SNAPSHOT_DIVISOR;
        let needs_file = has_many && has_space && !self.has_delayed_snapshot;
        if needs_file && self.work == Work::Idle {
            self.begin_file();
        }
        let is_writing = matches!(self.work, Work::Writing(_));
        self.has_delayed_snapshot |= is_writing;
        is_writing || needs_file
    }

    /// Called when the server has mapped the synced file into memory, or has failed to (`None`).
    /// After a failure, the chunks of the file keep their buffers.
    pub(super) fn mapped(&mut self, state: &mut State, file: FileNumber, bytes: Option<Bytes>) {
        self.work = Work::Idle;
        match bytes {
            Some(bytes) if (bytes.len() as u64) < self.lengths[&file] => {
                self.damage = Some(damage_report(self.shard, file, "the file is too short"));
            }
            Some(bytes) => {
                state.queues.store_mut().use_mapping(file, &bytes);
                let named = self.snapshot.iter_mut().chain(&mut self.next_snapshot);
                for chunk in named {
                    chunk.use_mapping(file, &bytes);
                }
            }
            None => {}
        }
        self.remove_unneeded(state);
    }

    /// Returns the message file whose first write is next, if it will not be read soon: the backlog
    /// is long, and this replica has read from none of the recent files.
    pub(super) fn new_cold_file(&self, state: &State) -> Option<File> {
        let Self { work: Work::Writing(file), lengths, .. } = self else {
            return None;
        };
        let mut unread = lengths.range(state.queues.store().newest_read_file() + 1..);
        (lengths[file] == 0 && unread.nth(CACHED_FILES).is_some())
            .then_some(File::Messages(self.shard, *file))
    }

    /// Returns the message files that this replica does not need any more. They can be removed when
    /// its new record in the manifest is on the disk, because the old one names a snapshot that
    /// needs them.
    pub(super) fn take_unneeded(&mut self) -> Vec<File> {
        self.removed_bytes += take(&mut self.unneeded_bytes);
        take(&mut self.unneeded).into_iter().map(|file| File::Messages(self.shard, file)).collect()
    }

    /// If a message file has returned wrong data, returns a text for the operator. The engine then
    /// stops.
    pub(super) fn take_damage(&mut self, state: &mut State) -> Option<String> {
        let wrong = "the checksum of a message is wrong";
        let damage =
            state.queues.store_mut().take_damage().map(|file| damage_report(self.shard, file, wrong));
        damage.or_else(|| self.damage.take())
    }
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
            MappedChunk { place, checksum: 0, payload: Bytes::new(), deleted: None }
        };
        let mut files = MessageFiles {
            lengths: [(1, 10), (2, 10), (3, 10), (4, 10)].into(),
            fetched: [4].into(),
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
