//! Fetches the snapshot that the leader offers, writes it to the disk, and loads it.
//!
//! Invariants:
//! - A fetched snapshot is verified before it replaces the state: the checksum of each chunk while
//!   it is loaded, and the digest of the whole state at the end.
//! - A turn of the engine loads only a limited part of a snapshot. Data counts against the window
//!   from its request until it is loaded and written. So a large snapshot neither blocks the node
//!   nor fills its memory.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Index, NodeId, ShardId};
use quorate_protocol::peer::{RaftMessage, SnapshotAt, SnapshotFrame, SnapshotPiece};
use quorate_protocol::wire::Malformed;

use super::fetched_messages::FetchedMessages;
use super::file_queue::{FileQueue, Synced};
use super::message_files::MessageFiles;
use super::snapshot_writer::POSTPONEMENT_US;
use crate::capacity::admission::storage::{PIECE, WINDOW_BYTES};
use crate::collections::deferred_drop::DeferredDrop;
use crate::consensus::Consensus;
use crate::journal::{File, Io, Meta};
use crate::shard_time::TICK;
use crate::snapshot::{Header, Loader};
use crate::state::State;
use crate::state::queues::FileNumber;
use crate::timing::Timing;

/// If the sender has sent no piece to this node for this time, the replica requests the missing
/// pieces again. They are lost only if a connection fails, and one may take seconds on a slow link.
const PIECE_RETRY_US: u64 = 100 * TICK;
/// New connections in both directions, and TCP's slow start, delay the first piece so much.
const FIRST_PIECE_ROUND_TRIPS: u64 = 12;
/// After so many times as long, the replica gives up and waits for a new offer.
const RETRIES_MAX: u64 = 5;

/// Returns the response to a node that requests a snapshot which this node no longer has.
#[must_use]
pub(crate) fn snapshot_gone(at: SnapshotAt) -> SnapshotFrame {
    SnapshotFrame::Piece(SnapshotPiece { at, bytes: Bytes::new() })
}

/// Where the fetcher puts the data that it receives, and the data that it gives up.
pub(super) struct Storage<'a> {
    pub queue: &'a mut FileQueue,
    pub message_files: &'a mut MessageFiles,
    pub deferred: &'a mut DeferredDrop,
}

/// The part of a snapshot that is being received or loaded now.
enum Part {
    /// The snapshot file.
    State,
    /// The messages that the snapshot file names.
    Messages(FetchedMessages),
    /// The indexes of names, which are built when all rows and messages are loaded.
    Indexes,
    /// Everything is loaded. The snapshot file is being synced.
    Complete,
}

struct Fetch {
    /// The message with which the leader has offered this snapshot most recently.
    offer: RaftMessage,
    loader: Loader,
    part: Part,
    /// The length of the snapshot file, once all of it has arrived.
    file_bytes: u64,
    /// The offsets in `part` up to which data has arrived, and up to which it was requested.
    received: u64,
    requested: u64,
    /// The pieces that have arrived before an earlier one, by offset.
    early: BTreeMap<u64, Bytes>,
    waiting_since_us: u64,
    requested_us: u64,
}

impl Fetch {
    fn is_complete(&self) -> bool {
        matches!(self.part, Part::Complete)
    }

    fn lacks_data(&self) -> bool {
        match &self.part {
            Part::State => true,
            Part::Messages(messages) => self.received < messages.length(),
            Part::Indexes | Part::Complete => false,
        }
    }

    fn is_at_messages(&self) -> bool {
        matches!(self.part, Part::Messages(_))
    }

    fn has_data_to_load(&self) -> bool {
        match &self.part {
            Part::State => self.loader.has_work(),
            Part::Messages(messages) => messages.has_data_to_load(),
            Part::Indexes => true,
            Part::Complete => false,
        }
    }

    fn at(&self, shard: ShardId, offset: u64) -> SnapshotAt {
        SnapshotAt { shard, index: self.offer.index, of_messages: self.is_at_messages(), offset }
    }

    /// Loads data until `budget` is used up. Returns true when the whole snapshot is loaded.
    fn load(&mut self, message_files: &mut MessageFiles, budget: &mut usize) -> Result<bool, Malformed> {
        if !matches!(self.part, Part::Indexes) && !self.load_data(message_files, budget)? {
            return Ok(false);
        }
        self.part = Part::Indexes;
        Ok(self.loader.state().queues.finish_load(budget))
    }

    /// Returns true when all rows and messages are loaded.
    fn load_data(&mut self, message_files: &mut MessageFiles, budget: &mut usize) -> Result<bool, Malformed> {
        if let Part::Messages(messages) = &mut self.part {
            return messages.load(self.loader.state(), budget);
        }
        if !self.loader.work(budget)? {
            return Ok(false);
        }
        self.file_bytes = self.received;
        let has_messages = self.loader.state().queues.store().lacks_chunks();
        if has_messages {
            self.part =
                Part::Messages(FetchedMessages::new(self.offer.shard, self.loader.state(), message_files));
            self.received = 0;
            self.requested = 0;
            self.early.clear();
        }
        Ok(!has_messages)
    }
}

/// A snapshot that Raft has accepted. It replaces the state when Raft reports it as installed.
pub(super) struct FetchedSnapshot {
    pub header: Header,
    pub state: State,
    pub file_bytes: u64,
}

#[derive(Default)]
pub(super) struct SnapshotFetcher {
    shard: ShardId,
    fetch: Option<Fetch>,
    accepted: Option<FetchedSnapshot>,
    /// See `set_window`.
    window_bytes: u64,
    /// The snapshot with this index is not fetched before this time.
    postponed: Option<(Index, u64)>,
    frames: Vec<(NodeId, SnapshotFrame)>,
}

impl SnapshotFetcher {
    pub(super) fn new(shard: ShardId) -> Self {
        Self { shard, ..Self::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.fetch.is_none() && self.accepted.is_none()
    }

    /// Returns true while data must still arrive or be loaded.
    pub(super) fn is_fetching(&self) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| !fetch.is_complete())
    }

    /// The bytes that have arrived, and the whole size once it is known.
    pub(super) fn progress(&self) -> Option<(u64, Option<u64>)> {
        let Fetch { part, file_bytes, received, .. } = self.fetch.as_ref()?;
        match part {
            Part::State => Some((*received, None)),
            Part::Messages(messages) => Some((file_bytes + received, Some(file_bytes + messages.length()))),
            Part::Indexes | Part::Complete => None,
        }
    }

    pub(super) fn has_data_to_load(&self) -> bool {
        self.fetch.as_ref().is_some_and(Fetch::has_data_to_load)
    }

    /// The offer of the snapshot that is being fetched.
    pub(super) fn offer(&self) -> Option<&RaftMessage> {
        self.fetch.as_ref().map(|fetch| &fetch.offer)
    }

    /// Sets how many bytes may be on their way to the state and the disk. 0 pauses the fetch.
    pub(super) fn set_window(&mut self, now: u64, bytes: u64, queue: &FileQueue) {
        self.window_bytes = bytes;
        self.request_pieces(now, queue);
    }

    pub(super) fn take_frames(&mut self) -> Vec<(NodeId, SnapshotFrame)> {
        core::mem::take(&mut self.frames)
    }

    pub(super) fn receive_offer(
        &mut self,
        now: u64,
        offer: RaftMessage,
        meta: &Meta,
        storage: &mut Storage<'_>,
    ) {
        if self.postponed.is_some_and(|(index, until)| index == offer.index && now < until) {
            return;
        }
        if let Some(fetch) = &mut self.fetch
            && (fetch.offer.index, fetch.offer.from) == (offer.index, offer.from)
        {
            fetch.offer = offer;
            return;
        }
        self.cancel(storage);
        self.fetch = Some(Fetch {
            loader: Loader::new(self.shard, offer.index, meta),
            offer,
            part: Part::State,
            file_bytes: 0,
            received: 0,
            requested: 0,
            early: BTreeMap::new(),
            waiting_since_us: now,
            requested_us: now,
        });
    }

    fn request_pieces(&mut self, now: u64, queue: &FileQueue) {
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.lacks_data()) else { return };
        // An incomplete chunk does not count, because only more data lets it be loaded.
        let unloaded_bytes = if fetch.loader.has_work() { fetch.loader.waiting() as u64 } else { 0 };
        let window = self.window_bytes.saturating_sub(unloaded_bytes.max(queue.unwritten_bytes()));
        if window == 0 {
            // This replica requests nothing now, so it must not take the silence of the sender for
            // a failure.
            fetch.waiting_since_us = now;
            return;
        }
        let end = if let Part::Messages(messages) = &fetch.part { messages.length() } else { u64::MAX };
        while fetch.requested < (fetch.received + window).min(end) {
            let at = fetch.at(self.shard, fetch.requested);
            if !fetch.early.contains_key(&at.offset) {
                self.frames.push((fetch.offer.from.node, SnapshotFrame::Request(at)));
            }
            fetch.requested += PIECE;
            fetch.requested_us = now;
        }
    }

    pub(super) fn receive_piece(&mut self, now: u64, piece: &SnapshotPiece, storage: &mut Storage<'_>) {
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.lacks_data()) else { return };
        let SnapshotAt { index, offset, of_messages, .. } = piece.at;
        let is_expected = (fetch.received..fetch.received + WINDOW_BYTES).contains(&offset);
        if (index, of_messages) != (fetch.offer.index, fetch.is_at_messages()) || !is_expected {
            return;
        }
        fetch.early.insert(offset, piece.bytes.clone());
        while let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.lacks_data())
            && let Some(bytes) = fetch.early.remove(&fetch.received)
        {
            self.store_piece(now, bytes, storage);
        }
        self.request_pieces(now, storage.queue);
    }

    /// Called for each piece that arrives at this node. Those of this replica may be behind it.
    pub(super) fn note_piece(&mut self, now: u64, from: NodeId) {
        if let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.offer.from.node == from) {
            fetch.waiting_since_us = now;
        }
    }

    fn store_piece(&mut self, now: u64, bytes: Bytes, storage: &mut Storage<'_>) {
        let Some(fetch) = &mut self.fetch else { return };
        let SnapshotAt { index, offset, of_messages, .. } = fetch.at(self.shard, fetch.received);
        if bytes.is_empty() {
            // If received data still waits to be loaded, an empty piece only means that the file
            // ends here. Otherwise the sender no longer has this snapshot and will offer a newer
            // one.
            if of_messages || !fetch.loader.has_work() {
                self.cancel(storage);
            }
            return;
        }
        fetch.waiting_since_us = now;
        fetch.received += bytes.len() as u64;
        if let Part::Messages(messages) = &fetch.part {
            messages.write(offset, bytes, storage.message_files, storage.queue);
        } else {
            fetch.loader.take(bytes.clone());
            storage.queue.push(Io::Write { file: File::Snapshot(self.shard, index), offset, bytes });
        }
    }

    /// Called when the server has mapped a message file into memory, or has failed to (`None`).
    pub(super) fn mapped(
        &mut self,
        now: u64,
        mapped: FileNumber,
        bytes: Option<Bytes>,
        storage: &mut Storage<'_>,
    ) {
        let Some(fetch) = &mut self.fetch else { return };
        let Part::Messages(messages) = &mut fetch.part else { return };
        match bytes {
            // The file belongs to an earlier fetch.
            _ if !messages.has_file(mapped) => {}
            Some(bytes) => {
                messages.set_mapping(mapped, &bytes);
                fetch.waiting_since_us = now;
            }
            None => self.cancel(storage),
        }
    }

    /// Loads data that has arrived, and reduces `budget` by the work done.
    ///
    /// # Errors
    /// If the snapshot is damaged. It is then given up, and the sender learns of the damage.
    pub(super) fn load(
        &mut self,
        now: u64,
        budget: &mut usize,
        storage: &mut Storage<'_>,
    ) -> Result<(), Malformed> {
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.has_data_to_load()) else { return Ok(()) };
        fetch.waiting_since_us = now;
        match fetch.load(storage.message_files, budget) {
            Ok(false) => self.request_pieces(now, storage.queue),
            Ok(true) => {
                fetch.part = Part::Complete;
                let file = File::Snapshot(self.shard, fetch.offer.index);
                storage.queue.push_sync(Synced::FetchedSnapshot, vec![Io::Sync { file }]);
            }
            Err(malformed) => {
                self.frames.push((fetch.offer.from.node, SnapshotFrame::Damaged(fetch.at(self.shard, 0))));
                self.cancel(storage);
                return Err(malformed);
            }
        }
        Ok(())
    }

    /// Called when the snapshot is synced. Returns true if Raft accepts it. Otherwise it is no
    /// longer newer than the local state, and is removed.
    pub(super) fn install(
        &mut self,
        now: u64,
        applied: Index,
        consensus: &mut Consensus,
        storage: &mut Storage<'_>,
    ) -> bool {
        let Some(fetch) = self.fetch.take_if(|fetch| fetch.is_complete()) else { return false };
        let Fetch { offer, loader, file_bytes, .. } = fetch;
        let (header, state) = loader.into_state();
        let fits = offer.log_term == header.term && header.index > applied;
        if !fits || !consensus.install(now, offer, header.conf.clone()) {
            state.discard(storage.deferred);
            self.remove_files(header.index, storage);
            return false;
        }
        self.accepted = Some(FetchedSnapshot { header, state, file_bytes });
        true
    }

    pub(super) fn take_accepted(&mut self) -> Option<FetchedSnapshot> {
        self.accepted.take()
    }

    /// Requests missing pieces again, or gives up the snapshot.
    pub(super) fn tick(&mut self, now: u64, applied: Index, timing: Timing, storage: &mut Storage<'_>) {
        let Some(fetch) = self.fetch.as_mut().filter(|fetch| !fetch.is_complete()) else { return };
        let retry_us = timing.with_round_trips(PIECE_RETRY_US, FIRST_PIECE_ROUND_TRIPS);
        if fetch.offer.index <= applied || now > fetch.waiting_since_us + RETRIES_MAX * retry_us {
            return self.cancel(storage);
        }
        if now > fetch.requested_us.max(fetch.waiting_since_us) + retry_us {
            fetch.requested = fetch.received;
        }
        self.request_pieces(now, storage.queue);
    }

    /// Gives up the snapshot, and ignores offers of it for a while.
    pub(super) fn postpone(&mut self, now: u64, storage: &mut Storage<'_>) {
        if let Some(fetch) = &self.fetch {
            self.postponed = Some((fetch.offer.index, now + POSTPONEMENT_US));
        }
        self.cancel(storage);
    }

    fn cancel(&mut self, storage: &mut Storage<'_>) {
        let Some(fetch) = self.fetch.take() else { return };
        self.remove_files(fetch.offer.index, storage);
        fetch.loader.discard(storage.deferred);
    }

    fn remove_files(&self, index: Index, storage: &mut Storage<'_>) {
        storage.message_files.cancel_fetch(storage.queue);
        storage.queue.remove_snapshot(File::Snapshot(self.shard, index), Synced::FetchedSnapshot);
    }

    pub(super) fn discard(self, deferred: &mut DeferredDrop) {
        if let Some(fetch) = self.fetch {
            fetch.loader.discard(deferred);
        }
        if let Some(accepted) = self.accepted {
            accepted.state.discard(deferred);
        }
    }
}
