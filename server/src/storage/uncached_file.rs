//! Writes a file from front to back without the page cache (`O_DIRECT`, see open(2)).
//!
//! The end of a long backlog is not read soon. To cache it would take processor time and memory.
//! A direct write must consist of whole blocks. So the bytes after the last whole block wait in a
//! buffer, and `finish` writes them through the page cache.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::OFlags;

use super::direct_io::ALIGNMENT;
use crate::os::platform::open_uncached;

/// The capacity of the buffer. The buffer never grows, because that would change its alignment.
const BUFFER_BYTES: usize = 1 << 20;

/// A file that is being written. It is durable only after `finish` and a sync.
#[derive(Debug)]
pub(super) struct UncachedFile {
    direct: File,
    cached: File,
    /// The bytes that are not written yet begin at `start`, whose address is aligned.
    buffer: Vec<u8>,
    start: usize,
    written: u64,
}

impl UncachedFile {
    /// Opens an existing file. Returns `None` if direct writes are not possible.
    pub(super) fn open(path: &Path) -> Option<Self> {
        let direct = open_uncached(path, OFlags::empty())?;
        let cached = OpenOptions::new().write(true).open(path).ok()?;
        let mut buffer: Vec<u8> = Vec::with_capacity(BUFFER_BYTES);
        let start = buffer.as_ptr().align_offset(ALIGNMENT);
        buffer.resize(start, 0);
        Some(Self { direct, cached, buffer, start, written: 0 })
    }

    /// Appends the bytes. Returns false if they do not continue the file, are too many, or cannot
    /// be written directly. The caller must then call `finish`, and write them through the page
    /// cache. After an error, the same call can be repeated.
    pub(super) fn append(&mut self, bytes: &[u8], offset: u64) -> io::Result<bool> {
        let before = self.buffer.len();
        let end = self.written + (before - self.start) as u64;
        if offset != end || before + bytes.len() > BUFFER_BYTES {
            return Ok(false);
        }
        self.buffer.extend_from_slice(bytes);
        let length = (self.buffer.len() - self.start) / ALIGNMENT * ALIGNMENT;
        let blocks = self.start..self.start + length;
        if let Err(error) = self.direct.write_all_at(&self.buffer[blocks.clone()], self.written) {
            self.buffer.truncate(before);
            return if error.kind() == ErrorKind::InvalidInput { Ok(false) } else { Err(error) };
        }
        self.buffer.drain(blocks);
        self.written += length as u64;
        Ok(true)
    }

    /// Writes the bytes after the last whole block.
    pub(super) fn finish(&self) -> io::Result<()> {
        self.cached.write_all_at(&self.buffer[self.start..], self.written)
    }
}
