//! Snapshots of a shard: a replica writes them to a file, sends them to followers, and fetches them
//! from the leader.
//!
//! A replica writes at most one snapshot at a time, and fetches at most one. It does no I/O itself:
//! `background` returns batches of file operations for the server, and the server confirms each
//! with `background_done`. Messages to other nodes leave in `take_messages`.
//!
//! Invariants:
//! - A snapshot is used only when its file is synced to the disk. Before that, it is not named in
//!   the replica record, not offered to followers, and no log entries are deleted because of it.
//! - A fetched snapshot is verified before it replaces the state: the checksum of each chunk while
//!   it is loaded, and the digest of the whole state at the end.
//! - A turn of the engine writes and loads only a limited part of a snapshot. While much received
//!   data waits to be loaded or written, the replica requests no more. So a large snapshot neither
//!   blocks the node nor fills its memory.
//! - While a follower fetches the newest snapshot, or the log entries after it, the leader writes
//!   no new snapshot. This delay ends if the log becomes very long (`DELAYED_LOG_MIN`).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Index, NodeId, Term};
use quorate_protocol::peer::{RaftMessage, SnapshotAt, SnapshotFrame, SnapshotPiece};
use quorate_protocol::snapshot_chunks::MessageChunks;
use quorate_protocol::wire::Malformed;

use super::{Shard, ShardOutput};
use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::Bug;
use crate::effect::TICK;
use crate::journal::{File, FilePart, Io, Meta};
use crate::snapshot::{Header, Loader, Writer};
use crate::state::State;
use crate::state::queues::{FileNumber, MappedChunk};

/// The server executes at most this many batches of file operations of one shard at a time.
const BATCHES_IN_PROGRESS_MAX: usize = 2;
/// While this many batches of file operations wait, the replica requests no more data of a
/// snapshot. So a slow disk does not fill the memory.
const BATCHES_WAITING_MAX: usize = 4;
/// A snapshot is transferred in pieces of this size, in bytes.
pub(crate) const PIECE: u64 = 1 << 20;
/// The replicas of a node share this limit, in bytes, for snapshot data that was requested and has
/// not arrived yet. But each replica may always request one piece.
const WINDOW_BYTES: u64 = 8 * PIECE;
/// If a requested piece of a snapshot has not arrived after this time, in microseconds, the replica
/// requests it again.
const PIECE_RETRY_US: u64 = 10 * TICK;
/// If a follower needs a snapshot but has requested no piece for this time, in microseconds, the
/// leader offers the snapshot again.
const OFFER_RETRY_US: u64 = 150 * TICK;
/// If no piece has arrived for this time, in microseconds, the replica gives up the transfer and
/// waits for a new offer.
const SENDER_TIMEOUT_US: u64 = 500 * TICK;

/// After a snapshot was given up for lack of disk space or memory, the next attempt waits this
/// long, in microseconds.
const POSTPONEMENT_US: u64 = 500 * TICK;

/// A client copies a snapshot piece by piece. If it reads no piece for this time, in microseconds,
/// the snapshot may be replaced.
const COPY_TIMEOUT_US: u64 = 250 * TICK;

/// A report about the newest snapshot of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SnapshotReport {
    /// The index and term of the last log entry that the snapshot contains.
    pub at: (Index, Term),
    /// The shard time of the last log entry that the snapshot contains, in milliseconds.
    pub time: u64,
    /// The size of the snapshot file and of the queue messages that it names in other files, in
    /// bytes.
    pub bytes: u64,
}

/// The purpose of a batch of file operations. It determines what happens when the batch is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The batch writes or removes data. Nothing else happens when it is done.
    Bytes,
    /// The batch syncs a snapshot that this replica has written. When it is done, the snapshot is
    /// used.
    Written,
    /// The batch syncs a snapshot that this replica has fetched. When it is done, the snapshot is
    /// installed.
    Fetched,
    /// The batch syncs a file with queue messages. When it is done, the file is mapped into memory.
    Messages(FileNumber),
}

/// A snapshot that is being written.
struct Writing {
    writer: Writer,
    complete: bool,
}

/// The part of a fetched snapshot that is being received or loaded now.
enum Part {
    /// The snapshot file.
    State,
    /// The messages that the snapshot file names, with their total length. They are written to a
    /// new message file.
    Messages { file: FileNumber, length: u64 },
    /// All messages are in the message file, which is being mapped into memory and then loaded.
    Loading { file: FileNumber, chunks: Option<MessageChunks> },
    /// Everything is loaded. The snapshot file is being synced.
    Complete,
}

/// A snapshot that is being fetched.
struct Fetching {
    /// The message with which the leader has offered this snapshot most recently.
    offer: RaftMessage,
    loader: Loader,
    part: Part,
    /// The length of the snapshot file. 0 until all of the file has arrived.
    state_length: u64,
    /// `received` is the offset in the present `part` up to which data has arrived. `asked` is the
    /// offset up to which it was requested.
    received: u64,
    asked: u64,
    /// `heard` is the time since which the replica waits for data. `asked_at` is the time at which
    /// it last requested data.
    heard: u64,
    asked_at: u64,
}

impl Fetching {
    fn is_complete(&self) -> bool {
        matches!(self.part, Part::Complete)
    }

    /// Returns true if more data of the present `part` must arrive.
    fn lacks_data(&self) -> bool {
        match self.part {
            Part::State => true,
            Part::Messages { length, .. } => self.received < length,
            Part::Loading { .. } | Part::Complete => false,
        }
    }

    /// Returns the new message file for the messages of the snapshot, if it is being written or
    /// loaded.
    fn message_file(&self) -> Option<FileNumber> {
        match self.part {
            Part::Messages { file, .. } | Part::Loading { file, .. } => Some(file),
            Part::State | Part::Complete => None,
        }
    }
}

/// The snapshots that a replica writes, sends and fetches.
#[derive(Default)]
pub(super) struct SnapshotTransfer {
    /// For the newest snapshot: the size of its file in bytes, and the shard time of its state.
    size: u64,
    time: u64,
    /// This replica may request this many bytes that have not arrived yet: its share of
    /// `WINDOW_BYTES`.
    window: u64,
    /// The age of the oldest log entry that is not part of the newest snapshot. The node counts all
    /// log bytes that it writes, and this is the value of its counter when the entry was written.
    /// The older the entry, the sooner a new snapshot is due. `None` if there is no such entry.
    oldest: Option<u64>,
    /// The value of the node's counter of written log bytes when this replica began to write its
    /// last snapshot. Entries that were written since then are not part of that snapshot.
    begun: u64,
    writing: Option<Writing>,
    fetching: Option<Fetching>,
    /// The state of a fetched snapshot. It replaces the state of the replica when Raft installs the
    /// snapshot.
    loaded: Option<(Header, State)>,
    batches: VecDeque<Vec<Io>>,
    in_progress: VecDeque<Purpose>,
    purposes: VecDeque<Purpose>,
    words: Vec<(NodeId, SnapshotFrame)>,
    /// True if another node could not load the newest snapshot. The leader then replaces this
    /// snapshot.
    is_rejected: bool,
    /// The nodes that fetch a snapshot from here, with the time of their last request for a piece.
    /// If a node has requested none yet: the time at which the leader noticed that it needs a
    /// snapshot.
    asked: BTreeMap<NodeId, u64>,
    /// The time at which a client last read a piece of the newest snapshot. `None` if no client has
    /// read one, or if a client has read the last piece, so that its copy is complete.
    copied: Option<u64>,
    /// No snapshot is written before this time.
    write_after_us: u64,
    /// The snapshot with this index is not fetched before this time.
    fetch_after: (Index, u64),
    /// True if `batches` end with the removal of an unfinished file. They do not wait then, because
    /// on a full disk the writes in progress end only when the server sees the removal.
    is_removal_queued: bool,
}

impl SnapshotTransfer {
    /// Records the size and the time of the snapshot that was loaded when the node started.
    pub(super) fn found(&mut self, size: u64, header: &Header) {
        (self.size, self.time) = (size, header.time);
    }

    /// Called when the node starts. `has` is true if the log has entries after the snapshot.
    pub(super) fn has_entries(&mut self, has: bool) {
        self.oldest = has.then_some(0);
    }

    /// Moves loaded data to `deferred`, which frees it in small steps, because freeing it at once
    /// would block the node.
    pub(super) fn discard(&mut self, deferred: &mut DeferredDrop) {
        if let Some(fetching) = self.fetching.take() {
            fetching.loader.discard(deferred);
        }
        if let Some((_, state)) = self.loaded.take() {
            state.discard(deferred);
        }
    }

    /// Lets nothing happen when the batches with this purpose are done. The sync of a snapshot that
    /// was given up must not be taken for the sync of the next one.
    fn ignore(&mut self, ignored: Purpose) {
        let purposes = self.in_progress.iter_mut().chain(&mut self.purposes);
        purposes.filter(|purpose| **purpose == ignored).for_each(|purpose| *purpose = Purpose::Bytes);
    }

    pub(super) fn queue_batch(&mut self, purpose: Purpose, batch: Vec<Io>) {
        self.batches.push_back(batch);
        self.purposes.push_back(purpose);
    }
}

impl Shard {
    /// Returns the size of the newest snapshot file in bytes. 0 without a snapshot.
    #[must_use]
    pub(crate) fn snapshot_size(&self) -> u64 {
        self.transfer.size
    }

    /// Returns a report about the newest snapshot that is synced to the disk.
    #[must_use]
    pub(crate) fn snapshot_report(&self) -> Option<SnapshotReport> {
        let bytes = self.transfer.size + self.message_files.snapshot_bytes();
        let report = SnapshotReport { at: self.row.snapshot, time: self.transfer.time, bytes };
        (report.at.0 > 0).then_some(report)
    }

    /// Returns the index of the newest snapshot, if the server has already got the replica record
    /// that names this snapshot. Returns 0 while a newer record must still be passed to the server.
    #[must_use]
    pub(crate) fn named_snapshot(&self) -> Index {
        if self.changed { 0 } else { self.row.snapshot.0 }
    }

    /// Records that a client reads the piece of the newest snapshot at `offset`. While a client
    /// copies the snapshot, it is not replaced.
    pub(crate) fn note_copied(&mut self, now: u64, offset: u64) {
        let length = self.transfer.size + self.message_files.snapshot_bytes();
        self.transfer.copied = (offset < length).then_some(now);
    }

    /// Returns the age of the oldest log entry that is not part of the newest snapshot: the value
    /// that the node's counter of written log bytes had when this entry was written.
    #[must_use]
    pub(crate) fn oldest_entry(&self) -> Option<u64> {
        self.transfer.oldest
    }

    /// Records that entries of this shard are being written. `counter` is the node's counter of
    /// written log bytes.
    pub(crate) fn note_written(&mut self, counter: u64) {
        self.transfer.oldest.get_or_insert(counter);
    }

    /// Returns true if a snapshot is being written.
    #[must_use]
    pub(crate) fn is_writing(&self) -> bool {
        self.transfer.writing.is_some()
    }

    /// Returns true if this replica can begin a new snapshot now.
    #[must_use]
    pub(crate) fn may_begin_snapshot(&self) -> bool {
        // No snapshot is written while another is fetched: if both had the same index, they would
        // use the same file.
        let files = &self.transfer;
        let free = files.writing.is_none() && files.fetching.is_none() && files.loaded.is_none();
        free && !self.is_state_dropped && self.applied > self.row.snapshot.0
    }

    /// Returns true if the leader should write a new snapshot, because a follower cannot use the
    /// present one.
    #[must_use]
    pub(crate) fn wants_snapshot(&self) -> bool {
        let wants = self.consensus.wants_snapshot() || self.transfer.is_rejected;
        self.consensus.leads() && wants && self.may_begin_snapshot()
    }

    /// Begins to write a snapshot of the applied state. `counter` is the node's counter of written
    /// log bytes.
    pub(crate) fn begin_snapshot(&mut self, counter: u64) {
        let (at, conf) = ((self.applied, self.applied_term), self.consensus.conf().clone());
        let header = Header::new(self.id, at, self.time, conf);
        let writer = Writer::new(header, &mut self.state);
        self.end_message_file();
        self.message_files.begin_snapshot(&self.state);
        self.footprint.forget_peak();
        self.measure();
        self.transfer.is_rejected = false;
        self.transfer.begun = counter;
        self.transfer.writing = Some(Writing { writer, complete: false });
    }

    /// The disk space that the next snapshot, or the one in progress, still needs.
    #[must_use]
    pub(crate) fn unwritten_snapshot_bytes(&self) -> u64 {
        let written = self.transfer.writing.as_ref().map_or(0, |writing| writing.writer.len());
        self.footprint.snapshot_bytes.saturating_sub(written)
    }

    /// Gives up the snapshot that is being written, and begins no other for a while.
    pub(crate) fn postpone_writing(&mut self, now: u64) {
        self.cancel_writing();
        self.transfer.write_after_us = now + POSTPONEMENT_US;
    }

    #[must_use]
    pub(crate) fn is_writing_postponed(&self, now: u64) -> bool {
        now < self.transfer.write_after_us
    }

    pub(super) fn cancel_writing(&mut self) {
        let Some(Writing { writer, .. }) = self.transfer.writing.take() else { return };
        self.transfer.ignore(Purpose::Written);
        self.state.end_walk();
        self.message_files.cancel_snapshot();
        self.footprint.raise_peak(self.snapshot_report().map_or(0, |report| report.bytes));
        self.drop_file(writer.header().index);
    }

    /// Gives up the snapshot that is being fetched, and ignores offers of it for a while.
    pub(crate) fn postpone_fetching(&mut self, now: u64) {
        if let Some(fetching) = &self.transfer.fetching {
            self.transfer.fetch_after = (fetching.offer.index, now + POSTPONEMENT_US);
        }
        self.give_up_fetching();
    }

    /// Returns the next batch of file operations, unless too many are in progress. `may_slice` is
    /// `true` while this turn may still write a part of a snapshot, and becomes `false` when one
    /// was written.
    pub(crate) fn background(&mut self, may_slice: &mut bool) -> Option<Vec<Io>> {
        self.transfer.is_removal_queued &= !self.transfer.batches.is_empty();
        if self.transfer.in_progress.len() >= BATCHES_IN_PROGRESS_MAX && !self.transfer.is_removal_queued {
            return None;
        }
        if self.transfer.batches.is_empty() && *may_slice {
            self.write_slice();
            *may_slice = self.transfer.batches.is_empty();
        }
        let batch = self.transfer.batches.pop_front()?;
        let purpose = self.transfer.purposes.pop_front().expect("every batch has a purpose");
        self.transfer.in_progress.push_back(purpose);
        Some(batch)
    }

    fn write_slice(&mut self) {
        let Some(writing) = self.transfer.writing.as_mut().filter(|writing| !writing.complete) else {
            return;
        };
        let header = writing.writer.header();
        let file = File::Snapshot(header.shard, header.index);
        if let Some((offset, bytes)) = writing.writer.slice(&mut self.state) {
            self.transfer.queue_batch(Purpose::Bytes, alloc::vec![Io::Write { file, offset, bytes }]);
        } else {
            writing.complete = true;
            let is_synced = !self.config.bug.is(Bug::SnapshotUnsynced);
            let sync = if is_synced { alloc::vec![Io::Sync { file }] } else { Vec::new() };
            self.transfer.queue_batch(Purpose::Written, sync);
        }
    }

    /// Called when the server has executed the oldest batch of file operations.
    pub(crate) fn background_done(&mut self, now: u64) {
        match self.transfer.in_progress.pop_front() {
            Some(Purpose::Written) => self.adopt(),
            Some(Purpose::Fetched) => self.install(now),
            Some(Purpose::Messages(file)) => self.wanted_maps.push(File::Messages(self.id, file)),
            Some(Purpose::Bytes) | None => {}
        }
    }

    /// Called when the snapshot that this replica wrote is synced. From now on, the replica record
    /// names it, and the replica would start from it after a restart.
    fn adopt(&mut self) {
        let Some(Writing { writer, .. }) = self.transfer.writing.take_if(|writing| writing.complete) else {
            return;
        };
        let header = writer.header();
        let at = (header.index, header.term);
        assert!(at.0 > self.row.snapshot.0, "a new snapshot has a higher index");
        (self.transfer.size, self.transfer.time) = (writer.len(), header.time);
        self.transfer.copied = None;
        self.transfer.oldest = (self.consensus.last_index() > at.0).then_some(self.transfer.begun);
        self.row.snapshot = at;
        self.changed = true;
        self.consensus.offer(at, header.conf.clone());
        self.message_files.adopt_snapshot(&self.state);
    }

    /// Returns the messages that must be sent to other nodes: requests for pieces of a snapshot,
    /// and reports of damaged ones.
    pub(crate) fn take_messages(&mut self) -> Vec<(NodeId, SnapshotFrame)> {
        core::mem::take(&mut self.transfer.words)
    }

    /// Records that another node requests a piece of a snapshot. Returns true if this replica still
    /// has this snapshot.
    pub(crate) fn is_asked(&mut self, now: u64, from: NodeId, at: &SnapshotAt) -> bool {
        self.transfer.asked.insert(from, now);
        at.index == self.row.snapshot.0 && at.index > 0
    }

    /// Called when another node could not load a snapshot of this replica. Checks the queue
    /// messages of the snapshot for damage, and has the snapshot replaced by a new one as soon as
    /// possible.
    pub(crate) fn snapshot_rejected(&mut self, at: &SnapshotAt) {
        if at.index == self.row.snapshot.0 && at.index > 0 {
            self.transfer.is_rejected = true;
            self.message_files.check_snapshot();
        }
    }

    /// Processes the offer of a snapshot by the leader: starts to fetch the snapshot, or declines
    /// it if it is not newer than the local state.
    pub(super) fn receive_offer(&mut self, now: u64, offer: RaftMessage, meta: &Meta) {
        if offer.to != self.consensus.me() || offer.term < self.consensus.term() {
            return;
        }
        if offer.index <= self.applied {
            return self.consensus.decline(now, offer);
        }
        if offer.index == self.transfer.fetch_after.0 && now < self.transfer.fetch_after.1 {
            return;
        }
        match &mut self.transfer.fetching {
            Some(fetching) if (fetching.offer.index, fetching.offer.from) == (offer.index, offer.from) => {
                fetching.offer = offer;
                return;
            }
            _ => {}
        }
        self.give_up_fetching();
        let loader = Loader::new(self.id, offer.index, meta);
        self.transfer.fetching = Some(Fetching {
            offer,
            loader,
            part: Part::State,
            state_length: 0,
            received: 0,
            asked: 0,
            heard: now,
            asked_at: now,
        });
        self.ask_for_pieces(now);
    }

    fn ask_for_pieces(&mut self, now: u64) {
        let waits = self.transfer.batches.len() >= BATCHES_WAITING_MAX;
        let Some(fetching) = self.transfer.fetching.as_mut().filter(|fetching| fetching.lacks_data()) else {
            return;
        };
        let window = self.transfer.window.max(PIECE);
        // If enough received data waits to be loaded, no more is requested. But if only an
        // incomplete part is left, which cannot be loaded yet, more data must be requested.
        let is_loading = fetching.loader.waiting() as u64 >= window && fetching.loader.has_work();
        if waits || is_loading {
            // This replica requests nothing now, so it must not take the silence of the sender for
            // a failure.
            fetching.heard = now;
            return;
        }
        let of_messages = fetching.message_file().is_some();
        let end = if let Part::Messages { length, .. } = fetching.part { length } else { u64::MAX };
        while fetching.asked < (fetching.received + window).min(end) {
            let index = fetching.offer.index;
            let at = SnapshotAt { shard: self.id, index, of_messages, offset: fetching.asked };
            self.transfer.words.push((fetching.offer.from.node, SnapshotFrame::Request(at)));
            fetching.asked += PIECE;
            fetching.asked_at = now;
        }
    }

    /// Processes a piece of the snapshot that is being fetched: queues it for the disk and for the
    /// loader.
    pub(crate) fn receive_piece(&mut self, now: u64, piece: &SnapshotPiece) {
        let Some(fetching) = &mut self.transfer.fetching else { return };
        let SnapshotAt { index, offset, of_messages, .. } = piece.at;
        let is_next = index == fetching.offer.index && offset == fetching.received;
        if !is_next || of_messages != fetching.message_file().is_some() || !fetching.lacks_data() {
            return;
        }
        if piece.bytes.is_empty() {
            // If received data still waits to be loaded, an empty piece only means that the file
            // ends here, and the transfer continues. Otherwise it means that the sender no longer
            // has this snapshot and will offer a newer one, so this transfer ends.
            if of_messages || !fetching.loader.has_work() {
                self.give_up_fetching();
            }
            return;
        }
        fetching.heard = now;
        fetching.received += piece.bytes.len() as u64;
        let (file, sync) = match fetching.part {
            Part::Messages { file, length } => {
                self.message_files.add_length(file, piece.bytes.len());
                (File::Messages(self.id, file), (fetching.received >= length).then_some(file))
            }
            _ => {
                fetching.loader.take(piece.bytes.clone());
                (File::Snapshot(self.id, index), None)
            }
        };
        let write = Io::Write { file, offset, bytes: piece.bytes.clone() };
        if let Some(number) = sync {
            fetching.part = Part::Loading { file: number, chunks: None };
            self.transfer.queue_batch(Purpose::Messages(number), alloc::vec![write, Io::Sync { file }]);
        } else {
            self.transfer.queue_batch(Purpose::Bytes, alloc::vec![write]);
        }
        self.ask_for_pieces(now);
    }

    /// Called when the server has mapped the file with the messages of a fetched snapshot into
    /// memory, or has failed to (`None`).
    pub(super) fn fetched_messages_mapped(&mut self, now: u64, mapped: FileNumber, bytes: Option<Bytes>) {
        let Some(fetching) = &mut self.transfer.fetching else { return };
        let Part::Loading { file, chunks } = &mut fetching.part else { return };
        match bytes {
            Some(bytes) if *file == mapped => {
                *chunks = Some(MessageChunks::new(self.id, bytes));
                fetching.heard = now;
            }
            _ => self.give_up_fetching(),
        }
    }

    /// Returns true if data of a fetched snapshot has arrived and waits to be loaded.
    #[must_use]
    pub(crate) fn has_rows_to_load(&self) -> bool {
        self.transfer.fetching.as_ref().is_some_and(|fetching| match &fetching.part {
            Part::State => fetching.loader.has_work(),
            Part::Loading { chunks, .. } => chunks.is_some(),
            Part::Messages { .. } | Part::Complete => false,
        })
    }

    /// Returns true if a snapshot is being fetched.
    #[must_use]
    pub(crate) fn fetches(&self) -> bool {
        self.transfer.fetching.as_ref().is_some_and(|fetching| !fetching.is_complete())
    }

    /// Loads data of a fetched snapshot that has arrived. `room` limits the work in this turn and
    /// is reduced by the work done. `fetching` is the number of local replicas that fetch a
    /// snapshot; they share `WINDOW_BYTES`.
    pub(crate) fn load_rows(&mut self, now: u64, fetching: usize, room: &mut usize) {
        self.transfer.window = WINDOW_BYTES / fetching.max(1) as u64;
        if !self.has_rows_to_load() {
            return;
        }
        let fetching = self.transfer.fetching.as_mut().expect("has_rows_to_load is true");
        fetching.heard = now;
        if let Part::Loading { file, chunks: Some(chunks) } = &mut fetching.part {
            match load_chunks(*file, chunks, fetching.loader.state(), room) {
                Err(malformed) => self.reject_fetched(&malformed),
                Ok(true) => self.fetched_all(),
                Ok(false) => {}
            }
            return;
        }
        match fetching.loader.work(room) {
            Err(malformed) => self.reject_fetched(&malformed),
            Ok(false) => self.ask_for_pieces(now),
            Ok(true) => {
                fetching.state_length = fetching.received;
                let length = fetching.loader.state().queues.missing_bytes();
                if length == 0 {
                    return self.fetched_all();
                }
                let file = self.message_files.begin_fetch();
                fetching.part = Part::Messages { file, length };
                (fetching.received, fetching.asked) = (0, 0);
                self.ask_for_pieces(now);
            }
        }
    }

    /// Called when all data of a fetched snapshot is loaded. The snapshot file must still be
    /// synced.
    fn fetched_all(&mut self) {
        let Some(fetching) = &mut self.transfer.fetching else { return };
        fetching.part = Part::Complete;
        let file = File::Snapshot(self.id, fetching.offer.index);
        self.transfer.queue_batch(Purpose::Fetched, alloc::vec![Io::Sync { file }]);
    }

    /// Gives up a fetched snapshot that cannot be loaded. Logs the reason, and reports the damage
    /// to the node that has sent the snapshot.
    fn reject_fetched(&mut self, malformed: &Malformed) {
        let line = format!("cannot load a snapshot of shard {} from another node: {malformed}", self.id.0);
        self.outputs.push(ShardOutput::Notice(line));
        if let Some(fetching) = &self.transfer.fetching {
            let (index, of_messages) = (fetching.offer.index, fetching.message_file().is_some());
            let at = SnapshotAt { shard: self.id, index, of_messages, offset: 0 };
            self.transfer.words.push((fetching.offer.from.node, SnapshotFrame::Damaged(at)));
        }
        self.give_up_fetching();
    }

    fn give_up_fetching(&mut self) {
        let Some(fetching) = self.transfer.fetching.take() else { return };
        self.transfer.ignore(Purpose::Fetched);
        self.remove_fetched(fetching.offer.index);
        fetching.loader.discard(&mut self.deferred);
    }

    /// Removes the files of a snapshot that the replica has fetched, but does not install.
    fn remove_fetched(&mut self, index: Index) {
        if let Some(file) = self.message_files.end_fetch() {
            let file = File::Messages(self.id, file);
            self.transfer.queue_batch(Purpose::Bytes, alloc::vec![Io::Remove { file }]);
        }
        self.drop_file(index);
    }

    fn drop_file(&mut self, index: Index) {
        let file = File::Snapshot(self.id, index);
        self.transfer.queue_batch(Purpose::Bytes, alloc::vec![Io::Remove { file }]);
        self.transfer.is_removal_queued = true;
    }

    /// Called when a fetched snapshot is synced. Asks Raft to install it, or discards it if it is
    /// no longer newer than the local state.
    fn install(&mut self, now: u64) {
        let Some(fetching) = self.transfer.fetching.take_if(|fetching| fetching.is_complete()) else {
            return;
        };
        let Fetching { offer, loader, state_length, .. } = fetching;
        let (header, state) = loader.into_state();
        let at = (header.index, header.term);
        let fits = offer.log_term == at.1 && at.0 > self.applied;
        if !fits || !self.consensus.install(now, offer, header.conf.clone()) {
            state.discard(&mut self.deferred);
            return self.remove_fetched(at.0);
        }
        if let Some(Writing { writer, .. }) = self.transfer.writing.take() {
            self.drop_file(writer.header().index);
        }
        self.transfer.size = state_length;
        self.transfer.loaded = Some((header, state));
    }

    /// Replaces the state of the replica by that of the fetched snapshot, after Raft has installed
    /// the snapshot.
    pub(super) fn take_installed(&mut self, at: (Index, Term)) {
        let (header, state) = self.transfer.loaded.take().expect("Raft installs only a loaded snapshot");
        assert!((header.index, header.term) == at, "Raft installs the loaded snapshot");
        core::mem::replace(&mut self.state, self.config.configure(state)).discard(&mut self.deferred);
        (self.applied, self.applied_term, self.time) = (header.index, header.term, header.time);
        self.replayed = self.replayed.max(header.index);
        self.row.snapshot = at;
        (self.transfer.time, self.transfer.copied) = (header.time, None);
        self.reset = Some(at);
        self.transfer.oldest = None;
        self.is_state_dropped = false;
        self.footprint.forget_peak();
        self.message_files.install_snapshot(&self.state);
    }

    /// On the leader: offers the snapshot again to followers that need it but do not request it. On
    /// a follower that fetches a snapshot: requests missing pieces again, or gives up the transfer.
    pub(super) fn watch_transfers(&mut self, now: u64) {
        let mut again = Vec::new();
        let fetching = self.consensus.fetching();
        self.transfer.asked.retain(|node, _| fetching.iter().any(|replica| replica.node == *node));
        for replica in fetching {
            let since = *self.transfer.asked.entry(replica.node).or_insert(now);
            if now > since + OFFER_RETRY_US {
                again.push(replica);
            }
        }
        for replica in again {
            self.transfer.asked.remove(&replica.node);
            self.consensus.offer_again(replica);
        }
        let Some(fetching) = self.transfer.fetching.as_mut().filter(|fetching| !fetching.is_complete())
        else {
            return;
        };
        if fetching.offer.index <= self.applied || now > fetching.heard + SENDER_TIMEOUT_US {
            self.give_up_fetching();
        } else if fetching.lacks_data() && now > fetching.asked_at.max(fetching.heard) + PIECE_RETRY_US {
            fetching.asked = fetching.received;
            self.ask_for_pieces(now);
        }
    }

    /// Returns true if the newest snapshot should not be replaced yet: because another node or a
    /// client is copying it, or because a follower needs log entries that a newer snapshot would
    /// delete.
    #[must_use]
    pub(crate) fn is_snapshot_needed(&self, now: u64) -> bool {
        !self.transfer.asked.is_empty()
            || self.consensus.has_follower_far_behind(now)
            || self.is_snapshot_copied(now)
    }

    /// Returns true while a client copies the newest snapshot.
    #[must_use]
    pub(crate) fn is_snapshot_copied(&self, now: u64) -> bool {
        self.transfer.copied.is_some_and(|at| now < at + COPY_TIMEOUT_US)
    }

    /// Returns the parts of files that contain the next `length` bytes of the newest snapshot. `at`
    /// says where they begin.
    pub(crate) fn parts_of_snapshot(&self, at: &SnapshotAt, length: u64) -> Vec<FilePart> {
        if at.of_messages {
            return self.message_files.parts(self.id, at.offset, length);
        }
        let length = length.min(self.transfer.size.saturating_sub(at.offset));
        alloc::vec![FilePart { file: File::Snapshot(self.id, at.index), offset: at.offset, length }]
    }

    /// Like `parts_of_snapshot`, but for a client (SNAPSHOT READ). Such a client reads the snapshot
    /// file and the queue messages outside of it as one sequence of bytes.
    pub(crate) fn parts_for_client(&self, at: &SnapshotAt, length: u64) -> Vec<FilePart> {
        let of_messages = at.offset >= self.transfer.size;
        let offset = if of_messages { at.offset - self.transfer.size } else { at.offset };
        self.parts_of_snapshot(&SnapshotAt { of_messages, offset, ..*at }, length)
    }

    /// Removes log entries that are part of the snapshot and that no follower needs. A follower
    /// with a full disk takes no entries, but a snapshot may free its disk.
    pub(crate) fn compact(&mut self) {
        if self.resources.has_full_replica {
            self.consensus.compact_fully()
        } else {
            self.consensus.compact()
        }
    }
}

/// Loads chunks of messages until `room` is used up. Returns true when no chunk is left.
fn load_chunks(
    file: FileNumber,
    chunks: &mut MessageChunks,
    state: &mut State,
    room: &mut usize,
) -> Result<bool, Malformed> {
    while *room > 0 {
        let Some(chunk) = chunks.next() else {
            let lacks_chunks = state.queues.lacks_chunks();
            return if lacks_chunks { Err(Malformed("messages are missing")) } else { Ok(true) };
        };
        *room = room.saturating_sub(chunk.payload.len());
        state.queues.load_chunk(MappedChunk::new(file, chunk))?;
    }
    Ok(false)
}

/// Returns the response to a node that requests a snapshot which this node no longer has: an empty
/// piece.
#[must_use]
pub(crate) fn gone(at: SnapshotAt) -> SnapshotFrame {
    SnapshotFrame::Piece(SnapshotPiece { at, bytes: Bytes::new() })
}

#[cfg(test)]
mod tests;
