//! The files that a node no longer needs. While the disk has much space, they are kept for reuse
//! or removed slowly. Otherwise they go at once, so their space can count as free.

use std::io;
use std::path::{Path, PathBuf};

use quorate_engine::journal::File as Name;

use super::removals::Removals;
use super::spare_files::SpareFiles;
use super::spare_segments::{self, SpareSegments};

/// With less free space than this, only one spare segment stays.
const MUCH_SPACE_BYTES: u64 = 1 << 30;
/// With less free space than this, no file is kept or removed later to save time.
pub(super) const LITTLE_SPACE_BYTES: u64 = 128 << 20;

#[derive(Debug)]
pub(super) struct OldFiles {
    directory: PathBuf,
    messages: SpareFiles,
    segments: SpareSegments,
    removals: Removals,
}

impl OldFiles {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            messages: SpareFiles::default(),
            segments: SpareSegments::default(),
            removals: Removals::default(),
        }
    }

    /// The file must not be mapped into memory.
    pub(super) fn add(&mut self, now_us: u64, name: Name) -> io::Result<()> {
        let path = self.directory.join(name.path());
        let is_spare = match name {
            Name::Messages(..) => self.messages.add(now_us, &path)?,
            Name::Segment(number) => spare_segments::add(&path, number),
            _ => false,
        };
        if is_spare { Ok(()) } else { self.removals.remove(&path) }
    }

    /// See `SpareFiles::reuse`.
    pub(super) fn reuse_for_messages(&mut self, path: &Path) -> io::Result<bool> {
        self.messages.reuse(path)
    }

    /// Removes the spare files that are not worth their space, and continues the removals.
    pub(super) fn tidy(&mut self, now_us: u64, free_bytes: u64) {
        let has_space = free_bytes >= MUCH_SPACE_BYTES;
        for path in self.messages.take_expired(if has_space { now_us } else { u64::MAX }) {
            self.remove_spare(&path);
        }
        let count_max = if has_space { usize::MAX } else { usize::from(free_bytes >= LITTLE_SPACE_BYTES) };
        for path in self.segments.surplus(&self.directory, now_us, count_max) {
            if self.removals.has_room() || !has_space {
                self.remove_spare(&path);
                self.segments.note_removed();
            }
        }
        if has_space { self.removals.advance(now_us) } else { self.removals.finish() }
    }

    /// Called when the node stops. Only segments are reused after a start.
    pub(super) fn close(mut self) {
        for path in self.messages.take_expired(u64::MAX) {
            self.remove_spare(&path);
        }
    }

    fn remove_spare(&mut self, path: &Path) {
        if let Err(error) = self.removals.remove(path) {
            tracing::warn!("cannot remove a file that is no longer needed: {error}");
        }
    }

    pub(super) fn is_removing(&self) -> bool {
        self.removals.bytes() > 0
    }

    /// The space that `tidy` frees long before the disk is full.
    pub(super) fn releasable_bytes(&self) -> u64 {
        self.removals.bytes() + self.segments.releasable_bytes()
    }
}
