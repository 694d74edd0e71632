//! Writes a snapshot of the replica's own state, one slice in a turn.

use alloc::vec::Vec;

use super::file_queue::{FileQueue, Synced};
use super::log_size::LogSize;
use crate::capacity::usage::Shortage;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::{File, Io};
use crate::shard_time::TICK;
use crate::snapshot::{Header, Writer};
use crate::state::State;
use crate::upkeep_pace::UpkeepPace;

/// After a snapshot was given up, the next attempt waits this long.
pub(super) const POSTPONEMENT_US: u64 = 500 * TICK;

pub(super) struct OwnSnapshot {
    pub writer: Writer,
    /// The node's counter of written log bytes when the snapshot began. Entries that were written
    /// since then are not part of it.
    pub log_counter: LogSize,
    is_syncing: bool,
}

impl OwnSnapshot {
    fn file(&self) -> File {
        File::Snapshot(self.writer.header().shard, self.writer.header().index)
    }
}

#[derive(Default)]
pub(super) struct SnapshotWriter {
    writing: Option<OwnSnapshot>,
    postponed_until: u64,
    /// What has caused the last postponement, unless that was a defect.
    shortage: Option<Shortage>,
    /// Why the last snapshot would not have loaded.
    defect: Option<&'static str>,
}

impl SnapshotWriter {
    pub(super) fn begin(&mut self, header: Header, state: &mut State, log_counter: LogSize) {
        self.defect = None;
        self.writing =
            Some(OwnSnapshot { writer: Writer::new(header, state), log_counter, is_syncing: false });
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.writing.as_ref().map_or(0, |writing| writing.writer.len())
    }

    /// Queues the next slice, or the sync after the last one, if the pace allows that.
    pub(super) fn write_slice(
        &mut self,
        state: &mut State,
        queue: &mut FileQueue,
        pace: &mut UpkeepPace,
        bug: ActiveBug,
    ) {
        let Some(writing) = self.writing.as_mut().filter(|writing| !writing.is_syncing) else { return };
        let Some(slice_bytes) = pace.take_slice() else { return };
        let file = writing.file();
        if let Some((offset, bytes)) = writing.writer.slice_of(slice_bytes, state) {
            pace.spend(bytes.len());
            queue.push(Io::Write { file, offset, bytes });
        } else {
            writing.is_syncing = true;
            let sync = (!bug.is(Bug::SnapshotUnsynced)).then_some(Io::Sync { file });
            queue.push_sync(Synced::WrittenSnapshot, Vec::from_iter(sync));
        }
    }

    /// Called when the file is synced.
    pub(super) fn finish(&mut self) -> Option<OwnSnapshot> {
        self.writing.take_if(|writing| writing.is_syncing)
    }

    /// Returns true if the snapshot that is being written would not load.
    pub(super) fn finds_defect(&mut self) -> bool {
        let Some(writing) = &self.writing else { return false };
        self.defect = writing.writer.defect();
        self.defect.is_some()
    }

    pub(super) fn defect(&self) -> Option<&'static str> {
        self.defect
    }

    /// Gives up the snapshot and removes its file. Returns false if none was being written.
    pub(super) fn cancel(&mut self, queue: &mut FileQueue) -> bool {
        let Some(writing) = self.writing.take() else { return false };
        queue.remove_snapshot(writing.file(), Synced::WrittenSnapshot);
        true
    }

    pub(super) fn postpone(&mut self, now: u64, shortage: Option<Shortage>) {
        self.shortage = shortage;
        self.postponed_until = now + POSTPONEMENT_US;
    }

    pub(super) fn shortage(&self) -> Option<Shortage> {
        self.shortage
    }

    pub(super) fn is_postponed(&self, now: u64) -> bool {
        now < self.postponed_until
    }
}
