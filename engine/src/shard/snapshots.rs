//! The work of a replica on snapshots and message files, as the engine's scheduler drives it.
//!
//! A replica writes at most one snapshot at a time, and fetches at most one. It does no I/O itself:
//! `background` returns batches of file operations for the server, and the server confirms each
//! with `background_done`. Messages to other nodes leave in `take_messages`.
//!
//! Invariant: a snapshot is used only when it was read back, and its file is synced to the disk.
//! Before that, it is not named in the replica record, not offered to followers, and no log entries
//! are deleted because of it.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{Index, NodeId};
use quorate_protocol::peer::{SnapshotAt, SnapshotFrame, SnapshotPiece};

use super::Shard;
use super::backup_piece::BackupPiece;
use super::file_queue::Synced;
use super::log_size::LogSize;
use super::newest_snapshot::SnapshotReport;
use super::snapshot_writer::OwnSnapshot;
use crate::capacity::usage::Shortage;
use crate::consensus::KeptFor;
use crate::deliberate_bugs::Bug;
use crate::journal::{File, FilePart, Io};
use crate::snapshot::Header;
use crate::state::queues::FileNumber;
use crate::upkeep_pace::UpkeepPace;

/// The newest snapshot.
impl Shard {
    /// Returns the size of the newest snapshot file in bytes. 0 without a snapshot.
    #[must_use]
    pub(crate) fn snapshot_size(&self) -> u64 {
        self.newest.file_bytes()
    }

    /// A sum that rises by the size of each snapshot or message file just before it is removed.
    #[must_use]
    pub(crate) fn removed_file_bytes(&self) -> u64 {
        self.newest.replaced_bytes() + self.message_files.removed_bytes()
    }

    #[must_use]
    pub(crate) fn snapshot_report(&self) -> Option<SnapshotReport> {
        self.newest.report(self.record.snapshot(), self.message_files.snapshot_bytes())
    }

    /// Returns the index of the newest snapshot, if the server has already got the replica record
    /// that names this snapshot. Returns 0 while a newer record must still be passed to the server.
    #[must_use]
    pub(crate) fn named_snapshot(&self) -> Index {
        if self.record.is_changed() { 0 } else { self.record.snapshot().0 }
    }

    /// Returns the value that the node's counter of written log bytes had when the first entry
    /// after the newest snapshot was written.
    #[must_use]
    pub(crate) fn oldest_entry(&self) -> Option<LogSize> {
        self.newest.oldest_entry()
    }

    /// Notes that entries of this shard are being written.
    pub(crate) fn note_written(&mut self, log_counter: LogSize) {
        self.newest.note_entries(log_counter);
    }

    /// Notes that a client reads the piece of the newest snapshot at `offset`.
    pub(crate) fn note_copied(&mut self, now: u64, offset: u64) {
        self.newest.note_copied(now, offset, self.message_files.snapshot_bytes());
    }

    /// Notes that another node requests a piece. Returns true if this replica still has it.
    pub(crate) fn note_piece_request(&mut self, now: u64, from: NodeId, at: &SnapshotAt) -> bool {
        self.newest.note_fetched(now, from);
        self.is_newest(at)
    }

    fn is_newest(&self, at: &SnapshotAt) -> bool {
        at.index == self.record.snapshot().0 && at.index > 0
    }

    /// Called when another node could not load a snapshot of this replica. Checks the queue
    /// messages of the snapshot for damage, and has the snapshot replaced as soon as possible.
    pub(crate) fn snapshot_rejected(&mut self, at: &SnapshotAt) {
        if self.is_newest(at) {
            self.newest.set_rejected(true);
            self.message_files.check_snapshot();
        }
    }

    /// Returns true if the newest snapshot should not be replaced yet: because another node or a
    /// client is copying it, or because a follower needs log entries that a newer snapshot would
    /// delete.
    #[must_use]
    pub(crate) fn is_snapshot_needed(&self, now: u64) -> bool {
        let is_awaited = |node| !self.newest.is_ignored_by(node);
        self.newest.is_fetched()
            || self.consensus.has_follower_far_behind(now, is_awaited)
            || self.newest.is_copied(now)
    }

    #[must_use]
    pub(crate) fn is_snapshot_copied(&self, now: u64) -> bool {
        self.newest.is_copied(now)
    }

    /// Returns the parts of files that contain `length` bytes of the newest snapshot, from `at` on.
    pub(crate) fn parts_of_snapshot(&self, at: &SnapshotAt, length: u64) -> Vec<FilePart> {
        if at.of_messages {
            return self.message_files.parts(at.offset, length);
        }
        let length = length.min(self.newest.file_bytes().saturating_sub(at.offset));
        vec![FilePart { file: File::Snapshot(self.config.shard, at.index), offset: at.offset, length }]
    }

    /// Like `parts_of_snapshot`, but for a client (SNAPSHOT READ). Such a client reads the snapshot
    /// file and the queue messages outside of it as one sequence of bytes.
    pub(crate) fn parts_for_client(
        &self,
        at: &SnapshotAt,
        length: u64,
    ) -> (Vec<FilePart>, Option<BackupPiece>) {
        let in_messages = at.offset.checked_sub(self.newest.file_bytes());
        let (of_messages, offset) = (in_messages.is_some(), in_messages.unwrap_or(at.offset));
        // The previous release would not find a chunk whose checksum has changed.
        let may_blank = of_messages && self.level().has(LevelChange::BackupsBlanked);
        let piece = may_blank.then(|| self.message_files.backup_piece(offset, length)).flatten();
        let needed = piece.as_ref().map(BackupPiece::needed);
        let (offset, length) =
            needed.map_or((offset, length), |needed| (needed.start, needed.end - needed.start));
        (self.parts_of_snapshot(&SnapshotAt { of_messages, offset, ..*at }, length), piece)
    }

    /// Removes log entries that are part of the snapshot and that no other replica needs. A
    /// follower with a full disk takes no entries, but a snapshot may free its disk.
    pub(crate) fn compact(&mut self) {
        let kept_for = if self.resources.needs_snapshot_for_room {
            KeptFor::Nobody
        } else if self.resources.has_room_for_log && !self.config.bug.is(Bug::MissedLogDropped) {
            KeptFor::All
        } else {
            KeptFor::Responding
        };
        let kept_after = self.consensus.kept_after();
        self.consensus.compact(kept_for);
        if self.consensus.kept_after() != kept_after {
            self.record.set_changed();
        }
    }
}

/// Writing a snapshot.
impl Shard {
    #[must_use]
    pub(crate) fn is_writing(&self) -> bool {
        self.writer.is_writing()
    }

    #[must_use]
    pub(crate) fn may_begin_snapshot(&self) -> bool {
        // No snapshot is written while another is fetched: if both had the same index, they would
        // use the same file.
        let is_idle = !self.writer.is_writing() && self.fetcher.is_idle();
        is_idle && self.dropped.is_none() && self.applied.index > self.record.snapshot().0
    }

    /// Returns true if later entries must still remove something that has expired or was deleted.
    #[must_use]
    pub(crate) fn has_leftovers(&self) -> bool {
        self.applied.state.next_deadline().is_some_and(|deadline| deadline <= self.applied.time_ms)
    }

    /// Returns true if the leader should write a new snapshot, because a follower cannot use the
    /// present one.
    #[must_use]
    pub(crate) fn wants_snapshot(&self) -> bool {
        self.is_snapshot_unusable() && self.may_begin_snapshot()
    }

    fn is_snapshot_unusable(&self) -> bool {
        self.consensus.leads() && (self.consensus.wants_snapshot() || self.newest.is_rejected())
    }

    /// Returns true if a replica or a client waits for the files that this node writes. Who copies
    /// the newest snapshot must begin again when the next one is complete.
    #[must_use]
    pub(crate) fn is_upkeep_awaited(&self, now: u64) -> bool {
        self.is_snapshot_unusable()
            || self.newest.is_fetched()
            || self.newest.is_copied(now)
            || self.resources.needs_snapshot_for_room
            || self.awaits_snapshot()
            || !self.reports_outcomes()
    }

    /// The position of this replica among those of its shard.
    #[must_use]
    pub(crate) fn position(&self) -> usize {
        self.consensus.conf().voters.iter().filter(|voter| voter.node < self.consensus.me().node).count()
    }

    /// Returns true if a snapshot would have freed more than `bytes` at each call for `delay_us`.
    pub(crate) fn has_shrunk(&mut self, now: u64, bytes: u64, delay_us: u64) -> bool {
        self.footprint.has_shrunk(now, bytes, delay_us)
    }

    pub(crate) fn begin_snapshot(&mut self, log_counter: LogSize) {
        let (at, conf) = ((self.applied.index, self.applied.term), self.consensus.conf().clone());
        let header = Header::new(self.config.shard, at, self.applied.time_ms, conf);
        self.writer.begin(header, &mut self.applied.state, log_counter);
        self.message_files.begin_snapshot(&self.applied.state, &mut self.file_queue);
        self.footprint.forget_peak();
        self.footprint.measure(&mut self.applied, &self.message_files);
        self.newest.set_rejected(false);
    }

    /// The disk space that the next snapshot, or the one in progress, still needs.
    #[must_use]
    pub(crate) fn unwritten_snapshot_bytes(&self) -> u64 {
        self.footprint.snapshot_bytes.saturating_sub(self.writer.written_bytes())
    }

    /// Gives up the snapshot that is being written, and begins no other for a while.
    pub(crate) fn postpone_writing(&mut self, now: u64, shortage: Option<Shortage>) {
        self.cancel_writing();
        self.writer.postpone(now, shortage);
    }

    #[must_use]
    pub(crate) fn is_writing_postponed(&self, now: u64) -> bool {
        self.writer.is_postponed(now)
    }

    /// Returns true while no snapshot is written, because the last one has lacked memory.
    #[must_use]
    pub(crate) fn lacks_memory_to_write(&self, now: u64) -> bool {
        self.writer.is_postponed(now) && matches!(self.writer.shortage(), Some(Shortage::Memory(_)))
    }

    /// Returns a text for the operator while no snapshot is written, because the last one would not
    /// have loaded.
    pub(crate) fn snapshot_defect(&self, now: u64) -> Option<String> {
        let why = self.writer.defect().filter(|_| self.writer.is_postponed(now))?;
        Some(format!(
            "the snapshot of shard {} would not load ({why}), so this node keeps its log; restart the node, and \
             report this as a bug",
            self.config.shard.0
        ))
    }

    pub(super) fn cancel_writing(&mut self) {
        if self.writer.cancel(&mut self.file_queue) {
            self.applied.state.cancel_snapshot_scan();
            self.message_files.cancel_snapshot();
            self.footprint.raise_peak(self.snapshot_report().map_or(0, |report| report.bytes));
        }
    }

    /// Makes a synced snapshot the one from which the replica would start after a restart.
    fn adopt_written(&mut self) {
        let Some(OwnSnapshot { writer, log_counter, .. }) = self.writer.finish() else { return };
        let header = writer.header();
        let at = (header.index, header.term);
        assert!(at.0 > self.record.snapshot().0, "a new snapshot has a higher index");
        let oldest_entry = (self.consensus.last_index() > at.0).then_some(log_counter);
        self.newest.replace(writer.len(), header.time, oldest_entry);
        self.record.set_snapshot(at);
        self.consensus.offer(at, header.conf.clone());
        self.compact();
        self.message_files.adopt_snapshot(&self.applied.state);
    }
}

/// Fetching a snapshot.
impl Shard {
    #[must_use]
    pub(crate) fn fetches(&self) -> bool {
        self.fetcher.is_fetching()
    }

    /// Like `fetches`, until the snapshot is installed.
    #[must_use]
    pub(crate) fn has_fetch(&self) -> bool {
        !self.fetcher.is_idle()
    }

    /// Returns true from the start of a fetch until a snapshot replaces the state.
    #[must_use]
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.has_fetch() || self.dropped.is_some()
    }

    /// See `SnapshotFetcher::set_window`.
    pub(crate) fn set_fetch_window(&mut self, now: u64, bytes: u64) {
        self.fetcher.set_window(now, bytes, &self.file_queue);
    }

    /// Returns the requests for pieces of a snapshot, and the reports of damaged ones.
    pub(crate) fn take_messages(&mut self) -> Vec<(NodeId, SnapshotFrame)> {
        self.fetcher.take_frames()
    }

    pub(crate) fn note_piece(&mut self, now: u64, from: NodeId) {
        self.fetcher.note_piece(now, from);
    }

    pub(crate) fn receive_piece(&mut self, now: u64, piece: &SnapshotPiece) {
        let (fetcher, mut storage, _) = self.fetcher();
        fetcher.receive_piece(now, piece, &mut storage);
    }

    #[must_use]
    pub(crate) fn has_rows_to_load(&self) -> bool {
        self.fetcher.has_data_to_load()
    }

    /// See `SnapshotFetcher::load`.
    pub(crate) fn load_rows(&mut self, now: u64, budget: &mut usize) {
        let (fetcher, mut storage, _) = self.fetcher();
        if let Err(malformed) = fetcher.load(now, budget, &mut storage) {
            let shard = self.config.shard.0;
            self.output
                .notice(format!("cannot load a snapshot of shard {shard} from another node: {malformed}"));
        }
    }

    /// Gives up the snapshot that is being fetched, and ignores offers of it for a while.
    pub(crate) fn postpone_fetching(&mut self, now: u64) {
        let (fetcher, mut storage, _) = self.fetcher();
        fetcher.postpone(now, &mut storage);
    }
}

/// Message files. `MessageFiles` describes these functions.
impl Shard {
    #[must_use]
    pub(crate) fn has_files_to_write(&self) -> bool {
        self.message_files.has_work(&self.applied.state)
    }

    /// Returns true if messages do not leave the memory in time, for example behind a snapshot.
    #[must_use]
    pub(crate) fn has_overdue_messages(&self) -> bool {
        self.message_bytes() / 5 > self.config.message_memory / 4
    }

    /// Lets the replay of the log wait for the file to which its messages move, if it is far ahead.
    /// No commit slows a replay down, so it would bring the whole log into memory.
    pub(super) fn pauses_replay_for_file(&mut self) -> bool {
        let has_many = self.applied.state.queues.store().memory_bytes() > self.config.message_memory;
        self.is_replay_paused = has_many && !self.reports_outcomes() && !self.message_files.is_idle();
        if self.is_replay_paused {
            self.consensus.set_applying(false);
        }
        self.is_replay_paused
    }

    #[must_use]
    pub(crate) fn checks_messages(&self) -> bool {
        self.message_files.is_checking()
    }

    #[must_use]
    pub(crate) fn message_bytes(&self) -> usize {
        self.message_files.memory_bytes(&self.applied.state)
    }

    #[must_use]
    pub(crate) fn wants_to_remove_files(&self) -> bool {
        self.message_files.has_large_unused_files(&self.applied.state)
    }

    pub(crate) fn write_messages(&mut self, has_space: bool, pace: &mut UpkeepPace) -> bool {
        let may_begin = has_space && !self.fetcher.is_fetching();
        let Self { message_files, applied, file_queue, output, .. } = self;
        message_files.work(&mut applied.state, file_queue, output, may_begin, pace)
    }

    pub(crate) fn moves_messages_before_snapshot(&mut self, has_space: bool) -> bool {
        self.message_files.delay_snapshot(&self.applied.state, has_space)
    }

    pub(crate) fn message_file_mapped(&mut self, now: u64, file: FileNumber, bytes: Option<Bytes>) {
        if self.message_files.is_syncing(file) {
            if core::mem::take(&mut self.is_replay_paused) {
                self.consensus.set_applying(true);
            }
            return self.message_files.mapped(&mut self.applied.state, file, bytes);
        }
        let (fetcher, mut storage, _) = self.fetcher();
        fetcher.mapped(now, file, bytes, &mut storage);
    }

    pub(crate) fn new_cold_file(&self) -> Option<File> {
        self.message_files.new_cold_file(&self.applied.state)
    }

    pub(crate) fn all_message_files(&self) -> Vec<File> {
        self.message_files.all()
    }
}

/// The exchange with the server.
impl Shard {
    /// Returns the next batch of file operations, unless too many are in progress.
    pub(crate) fn background(&mut self, pace: &mut UpkeepPace) -> Option<Vec<Io>> {
        self.file_queue
            .pop(|queue| self.writer.write_slice(&mut self.applied.state, queue, pace, self.config.bug))
    }

    /// Called when the server has executed the oldest batch of file operations.
    pub(crate) fn background_done(&mut self, now: u64) {
        let synced = self.file_queue.done();
        if self.writer.finds_defect() {
            self.postpone_writing(now, None);
            if let Some(line) = self.snapshot_defect(now) {
                self.output.notice(line);
            }
        }
        match synced {
            Some(Synced::WrittenSnapshot) => self.adopt_written(),
            Some(Synced::FetchedSnapshot) => {
                let applied = self.applied.index;
                let (fetcher, mut storage, consensus) = self.fetcher();
                if fetcher.install(now, applied, consensus, &mut storage) {
                    self.writer.cancel(&mut self.file_queue);
                }
            }
            Some(Synced::Messages(file)) => self.file_queue.map(File::Messages(self.config.shard, file)),
            None => {}
        }
    }

    pub(crate) fn take_wanted_maps(&mut self) -> Vec<File> {
        self.file_queue.take_wanted_maps()
    }

    /// If the replica cannot continue, returns a text for the operator. The engine then stops.
    pub(crate) fn take_damage(&mut self) -> Option<String> {
        let damage = self.message_files.take_damage(&mut self.applied.state);
        damage.or_else(|| self.describe_stranding())
    }
}

#[cfg(test)]
mod tests;
