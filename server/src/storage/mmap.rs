//! Memory-mapped files: the operating system reads their pages from the disk on demand.
//!
//! Invariant: the bytes of a mapped file are neither cut off nor written as long as they are in
//! use. But the file may be deleted, because the operating system keeps its bytes until it is
//! unmapped. Only bytes that no longer change are mapped: snapshots, files with queue messages, and
//! segments (journal files), the open one only up to its last record. A start seals and shortens
//! the last segment behind its entries, when only these are still in use.
#![allow(
    unsafe_code,
    reason = "a mapping is sound only if the file does not change, and a disk error reaches its reader as a signal"
)]

use std::fs::File;
use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use memmap2::{Advice, Mmap, MmapOptions};
use parking_lot::Mutex;
use quorate_engine::journal::File as Name;

/// Mappings of at least this size are unmapped by a separate thread. Otherwise the engine might
/// have to wait, because the operating system needs a millisecond for each 100 MiB.
const BACKGROUND_UNMAP_MIN_BYTES: usize = 16 << 20;
/// The smallest size of a page of memory.
const PAGE_BYTES: usize = 4096;
/// Linux ignores the part of an advice that exceeds the read-ahead of the disk, by default this.
pub(super) const READ_BYTES_MAX: usize = 128 << 10;

struct Owner {
    map: Option<Mmap>,
    _held: Option<Arc<()>>,
}

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        self.map.as_deref().unwrap_or_default()
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if let Some(map) = self.map.take_if(|map| map.len() >= BACKGROUND_UNMAP_MIN_BYTES) {
            // If no thread can be created, the mapping is dropped here, which unmaps the file on
            // this thread.
            let _ = std::thread::Builder::new().name("unmap".into()).spawn(move || drop(map));
        }
    }
}

/// Maps a file into memory. The bytes are not checked: after a disk error, they may differ from the
/// bytes written.
///
/// # Errors
/// If the operating system returns an error.
pub fn map(file: &File) -> io::Result<Bytes> {
    map_held(file, None, None)
}

fn map_held(file: &File, end: Option<u64>, held: Option<Arc<()>>) -> io::Result<Bytes> {
    let len = file.metadata()?.len().min(end.unwrap_or(u64::MAX));
    let len = usize::try_from(len).map_err(io::Error::other)?;
    if len == 0 {
        return Ok(Bytes::new());
    }
    // SAFETY: the directory is locked, so no other node changes the file. This process does not
    // change the bytes while they are in use: see the module documentation and `is_held`.
    let map = unsafe { MmapOptions::new().len(len).map(file)? };
    if end.is_some() {
        // Read-ahead would cache the blocks after the end, while direct writes change them.
        map.advise(Advice::Random)?;
    }
    Ok(Bytes::from_owner(Owner { map: Some(map), _held: held }))
}

/// Begins to read the pages of a part of a mapped file from the disk. Without this advice, an
/// access would also read the pages around them, by default 128 KiB.
pub(super) fn request_pages(part: &[u8]) {
    // SAFETY: `sysconf` has no preconditions.
    let page_bytes = usize::try_from(unsafe { nix::libc::sysconf(nix::libc::_SC_PAGESIZE) });
    let before = part.as_ptr().addr() % page_bytes.unwrap_or(PAGE_BYTES);
    let start = part.as_ptr().wrapping_sub(before).cast_mut().cast();
    // SAFETY: the range begins at the page of `part` and ends with it, so it is mapped. This advice
    // changes no contents. After an error, `await_pages` reads the pages.
    unsafe { nix::libc::madvise(start, before + part.len(), nix::libc::MADV_WILLNEED) };
}

/// Waits until the pages of a part of a mapped file are in memory.
pub(super) fn await_pages(part: &[u8]) {
    for byte in part.iter().step_by(PAGE_BYTES).chain(part.last()) {
        _ = std::hint::black_box(*byte);
    }
}

/// The last line in the log file of the node after a disk error in a mapped file.
const DISK_ERROR_MESSAGE: &[u8] = b"this node stops: the disk cannot read a part of a mapped file in the data directory (SIGBUS); the system \
log names the disk. Repair or replace the disk and start the node again: the other nodes replace the damaged data\n";

/// Installs a signal handler: if the disk cannot read a page of a mapped file, the process logs a
/// last line and exits, as after every other disk error.
///
/// # Errors
/// If the operating system returns an error.
pub fn stop_on_unreadable_pages() -> io::Result<()> {
    let stop = || {
        // The write blocks if standard error is a full pipe. Then SIGALRM ends the process.
        // SAFETY: `alarm` has no preconditions, and is allowed in a signal handler.
        unsafe { nix::libc::alarm(1) };
        // An error is ignored: standard error may be closed, and the process exits in any case.
        let _ = rustix::io::write(rustix::stdio::stderr(), DISK_ERROR_MESSAGE);
        signal_hook::low_level::exit(70)
    };
    // SAFETY: the handler may run in any thread at any time. It only writes constant bytes and
    // exits, and both are allowed in a signal handler.
    unsafe { signal_hook::low_level::register(signal_hook::consts::SIGBUS, stop) }.map(drop)
}

/// The files that are mapped into memory and whose bytes are still in use.
#[derive(Debug, Default)]
pub(super) struct Mappings(Mutex<Vec<(Name, Weak<()>)>>);

impl Mappings {
    /// Maps a file into memory. `is_held` returns true for this file until its bytes are no longer
    /// in use.
    pub(super) fn map(&self, name: Name, file: &File) -> io::Result<Bytes> {
        map_held(file, None, Some(self.hold(name)))
    }

    /// Like `map`, for a file that is still written after `end`. Read it with `request_pages`.
    pub(super) fn map_start(&self, name: Name, file: &File, end: u64) -> io::Result<Bytes> {
        map_held(file, Some(end), Some(self.hold(name)))
    }

    fn hold(&self, name: Name) -> Arc<()> {
        let held = Arc::new(());
        self.0.lock().push((name, Arc::downgrade(&held)));
        held
    }

    /// Returns true if the bytes of a file are in use, so that the file must not be reused.
    pub(super) fn is_held(&self, name: Name) -> bool {
        let mut mappings = self.0.lock();
        mappings.retain(|(_, held)| held.strong_count() > 0);
        mappings.iter().any(|(other, _)| *other == name)
    }
}
