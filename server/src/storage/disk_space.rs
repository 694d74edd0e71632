//! Measures the free space of the disk. It includes the reserve, a file that keeps space for the
//! time when another program has filled the disk. The engine also counts the old files that go
//! when space gets short (`old_files.rs`), so that it refuses no write because of them.
//!
//! The engine decides what a node does with little space (`engine/resources.rs`). The threads here
//! only measure it, and take from the reserve when a write fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_engine::journal::SEGMENT_SIZE;

use super::file_operations::{free_bytes, reserve_path, size_bytes};
use super::listener::Listener;

/// The engine learns of changes of the free space in multiples of this size.
const GRANULARITY_BYTES: u64 = 256 << 10;

/// The threads that write to the disk.
#[derive(Debug, Clone, Copy)]
pub(super) enum Writer {
    Journal,
    Background,
}

#[derive(Debug, Default)]
struct State {
    /// The free bytes that the engine knows. `None` before the first report.
    reported: Option<u64>,
    /// The same without the old files.
    measured: Option<u64>,
    releasable_bytes: u64,
    /// For each `Writer`: true while it waits for space.
    waits: [bool; 2],
    /// True from a failed write until the reserve is whole again. The system may show free space
    /// meanwhile, if the limit is a quota.
    is_short: bool,
}

/// Reports the free space of the disk to the engine when it has changed.
pub(super) struct DiskSpace<L> {
    path: PathBuf,
    listener: Arc<L>,
    state: Mutex<State>,
}

impl<L: Listener> DiskSpace<L> {
    pub(super) fn new(path: &Path, listener: Arc<L>) -> Self {
        Self { path: path.to_owned(), listener, state: Mutex::default() }
    }

    /// The free bytes at the last measurement, including the reserve.
    pub(super) fn last_free_bytes(&self) -> u64 {
        self.state.lock().measured.unwrap_or(u64::MAX)
    }

    /// Notes that a write has found no space. `waits` is true if the reserve is used up too.
    pub(super) fn write_failed(&self, writer: Writer, waits: bool) {
        let mut state = self.state.lock();
        state.waits[writer as usize] = waits;
        state.is_short = true;
        self.report(&mut state);
    }

    /// Notes that a thread does not wait for space any more.
    pub(super) fn write_done(&self, writer: Writer) {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.waits[writer as usize]) {
            self.report(&mut state);
        }
    }

    /// Notes whether the reserve is whole and what old files would free, and measures the disk.
    pub(super) fn reserve_checked(&self, is_whole: bool, releasable_bytes: u64) {
        // An operator may enlarge the disk while the node runs.
        if let Ok(bytes) = size_bytes(&self.path) {
            self.listener.size_measured(bytes);
        }
        let mut state = self.state.lock();
        state.is_short = !is_whole;
        state.releasable_bytes = releasable_bytes;
        self.report(&mut state);
    }

    pub(super) fn measure(&self) {
        self.report(&mut self.state.lock());
    }

    fn report(&self, state: &mut State) {
        let Ok(free) = free_bytes(&self.path) else { return };
        let reserve = fs::metadata(reserve_path(&self.path)).map_or(0, |meta| meta.len());
        let free = if state.is_short { free.min(2 * SEGMENT_SIZE) } else { free };
        let free = if state.waits.contains(&true) { 0 } else { free.saturating_add(reserve) };
        state.measured = Some(free);
        let free =
            if state.is_short || free == 0 { free } else { free.saturating_add(state.releasable_bytes) };
        let free = if free == u64::MAX { free } else { free / GRANULARITY_BYTES * GRANULARITY_BYTES };
        if state.reported.replace(free) != Some(free) {
            self.listener.free_space_changed(free);
        }
    }
}
