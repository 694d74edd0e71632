//! Keeps segments that the journal no longer needs, for reuse.
//!
//! A new segment is first filled with zeros, which doubles the writes of the log. A snapshot frees
//! about as many segments as the log needs until the next one. So they stay, up to the size of the
//! snapshots, and the log with its spare segments takes no more space than it did before.
//!
//! Several threads add and take spare segments. Each does so with one rename.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_engine::journal::SEGMENT_SIZE;

const PREFIX: &str = "spare-";
/// Beyond the size of the snapshots, this many stay while the journal adds or takes one within
/// `BUSY_US`. Otherwise one stays.
const BUSY_COUNT: usize = 4;
const BUSY_US: u64 = 10_000_000;

pub(super) fn is_spare(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// Returns the spare segments of a data directory, or none if it cannot be listed.
pub(super) fn spare_paths(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory.join("journal")).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| is_spare(path))
}

/// Makes a segment that is not mapped a spare one. Returns false if it has holes, or a second name,
/// which preserves its contents after damage.
pub(super) fn add(segment: &Path, number: u64) -> bool {
    let is_whole = |meta: fs::Metadata| {
        meta.len() == SEGMENT_SIZE && meta.blocks() * 512 >= meta.len() && meta.nlink() == 1
    };
    let spare = segment.with_file_name(format!("{PREFIX}{number}.next"));
    fs::metadata(segment).is_ok_and(is_whole) && fs::rename(segment, spare).is_ok()
}

/// Renames a spare segment to `to`. Returns false if there is none.
pub(super) fn take(directory: &Path, to: &Path) -> io::Result<bool> {
    // After a power failure, a file may have its name again although its removal had shortened it.
    let is_whole = |spare: &PathBuf| fs::metadata(spare).is_ok_and(|meta| meta.len() == SEGMENT_SIZE);
    for spare in spare_paths(directory).filter(is_whole) {
        match fs::rename(spare, to) {
            Ok(()) => return Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// Decides how many spare segments are worth their space.
#[derive(Debug, Default)]
pub(super) struct SpareSegments {
    count: usize,
    changed_at_us: u64,
}

impl SpareSegments {
    /// Returns the spare segments that should be removed, so that at most `count_max` stay.
    pub(super) fn surplus(&mut self, directory: &Path, now_us: u64, count_max: usize) -> Vec<PathBuf> {
        let mut spares = Vec::from_iter(spare_paths(directory));
        if std::mem::replace(&mut self.count, spares.len()) != spares.len() {
            self.changed_at_us = now_us;
        }
        let mut useful = if now_us > self.changed_at_us + BUSY_US { 1 } else { BUSY_COUNT };
        if spares.len() > useful {
            let snapshots = fs::read_dir(directory.join("snapshots")).into_iter().flatten().flatten();
            let bytes: u64 = snapshots.filter_map(|entry| entry.metadata().ok()).map(|meta| meta.len()).sum();
            useful += usize::try_from(bytes / SEGMENT_SIZE).unwrap_or(0);
        }
        spares.split_off(useful.min(count_max).min(spares.len()))
    }

    pub(super) fn note_removed(&mut self) {
        self.count -= 1;
    }

    /// The space of all but one, which stays until the disk is almost full.
    pub(super) fn releasable_bytes(&self) -> u64 {
        self.count.saturating_sub(1) as u64 * SEGMENT_SIZE
    }
}
