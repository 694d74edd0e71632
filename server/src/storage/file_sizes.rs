//! Measures the disk space of the files in a data directory, for reports.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_engine::usage::MeasuredFiles;

use super::file_operations::{free_bytes, reserve_path, size_bytes};

/// The unit of `st_blocks`; see stat(2).
const BLOCK_BYTES: u64 = 512;
/// A quarantine has its files at this depth, as in `damaged/7/journal/1.seg`.
const DEPTH_MAX: usize = 4;

/// Files that cannot be read count as empty. This may block, so the event loop must not call it.
#[must_use]
pub fn measure_files(path: &Path) -> MeasuredFiles {
    let reserve_bytes = fs::metadata(reserve_path(path)).map_or(0, |meta| meta.blocks() * BLOCK_BYTES);
    let mut files = MeasuredFiles { reserve_bytes, ..MeasuredFiles::default() };
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        let bytes = used_bytes(&entry, DEPTH_MAX);
        match entry.file_name().to_str() {
            Some("journal") => files.log_bytes = bytes.saturating_sub(reserve_bytes),
            Some("snapshots" | "messages") => files.data_bytes += bytes,
            _ => files.other_bytes += bytes,
        }
    }
    if let (Ok(size), Ok(free)) = (size_bytes(path), free_bytes(path)) {
        files.file_system_bytes = size.saturating_sub(free);
    }
    files
}

/// Follows no symbolic link, so it stays within the directory.
fn used_bytes(entry: &fs::DirEntry, depth: usize) -> u64 {
    let Ok(meta) = entry.metadata() else { return 0 };
    if !meta.is_dir() {
        return meta.blocks() * BLOCK_BYTES;
    }
    let inner = fs::read_dir(entry.path()).into_iter().flatten().flatten().take_while(|_| depth > 1);
    inner.map(|entry| used_bytes(&entry, depth - 1)).sum()
}
