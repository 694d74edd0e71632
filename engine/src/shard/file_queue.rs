//! The operations on snapshots and message files that a replica wants the server to execute.
//!
//! The server executes the batches in their order, and confirms each one.

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

use crate::journal::{File, Io};
use crate::state::queues::FileNumber;

/// The server executes at most this many batches of one shard at a time.
const IN_PROGRESS_MAX: usize = 2;

/// The file that a batch syncs. The replica can use this file when the batch is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Synced {
    WrittenSnapshot,
    FetchedSnapshot,
    Messages(FileNumber),
}

#[derive(Default)]
pub(super) struct FileQueue {
    waiting: VecDeque<(Vec<Io>, Option<Synced>)>,
    /// Each batch with the number of bytes that it writes.
    in_progress: VecDeque<(u64, Option<Synced>)>,
    /// True if the removal of an unfinished snapshot waits. `IN_PROGRESS_MAX` does not apply then,
    /// because on a full disk the writes in progress end only when the server sees the removal.
    has_removal: bool,
    wanted_maps: Vec<File>,
}

impl FileQueue {
    pub(super) fn push(&mut self, io: Io) {
        self.waiting.push_back((vec![io], None));
    }

    pub(super) fn push_sync(&mut self, synced: Synced, batch: Vec<Io>) {
        self.waiting.push_back((batch, Some(synced)));
    }

    /// Removes an unfinished snapshot. Its sync must not be taken for the sync of the next one.
    pub(super) fn remove_snapshot(&mut self, file: File, sync: Synced) {
        let in_progress = self.in_progress.iter_mut().map(|(_, synced)| synced);
        for synced in in_progress.chain(self.waiting.iter_mut().map(|(_, synced)| synced)) {
            synced.take_if(|synced| *synced == sync);
        }
        self.push(Io::Remove { file });
        self.has_removal = true;
    }

    /// The bytes that stay in memory until the server has written them.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        let waiting = self.waiting.iter().map(|(batch, _)| written_bytes(batch));
        waiting.chain(self.in_progress.iter().map(|(bytes, _)| *bytes)).sum()
    }

    /// Returns the next batch, unless too many are in progress. If none waits, `refill` may add
    /// one.
    pub(super) fn pop(&mut self, refill: impl FnOnce(&mut Self)) -> Option<Vec<Io>> {
        self.has_removal &= !self.waiting.is_empty();
        if self.in_progress.len() >= IN_PROGRESS_MAX && !self.has_removal {
            return None;
        }
        if self.waiting.is_empty() {
            refill(self);
        }
        let (batch, synced) = self.waiting.pop_front()?;
        self.in_progress.push_back((written_bytes(&batch), synced));
        Some(batch)
    }

    /// Called when the server has executed the oldest batch.
    pub(super) fn done(&mut self) -> Option<Synced> {
        self.in_progress.pop_front()?.1
    }

    /// Asks the server to map a file into memory (`Effect::Map`).
    pub(super) fn map(&mut self, file: File) {
        self.wanted_maps.push(file);
    }

    pub(super) fn take_wanted_maps(&mut self) -> Vec<File> {
        core::mem::take(&mut self.wanted_maps)
    }
}

fn written_bytes(batch: &[Io]) -> u64 {
    batch.iter().map(|io| if let Io::Write { bytes, .. } = io { bytes.len() as u64 } else { 0 }).sum()
}
