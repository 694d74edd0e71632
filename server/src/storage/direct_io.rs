//! Direct writes to the segment (journal file) that receives the commits. They bypass the page
//! cache and are durable when they return.
//!
//! They use `O_DIRECT` and `O_DSYNC`, see open(2). A direct write stores only its own blocks, and
//! needs no second system call for the sync.
//!
//! Invariant: only whole blocks are written, as the journal plans them. So a disk never has to read
//! a physical sector and write its old bytes again.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_engine::journal::{BLOCK, File as Name};
use rustix::fs::OFlags;

use crate::os::platform::open_uncached;

/// A direct write needs a buffer whose address is a multiple of this number of bytes. No device
/// requires a larger one.
pub(super) const ALIGNMENT: usize = 4096;
/// If a large write has made the write buffer larger than this, the buffer is freed afterwards.
const BUFFER_BYTES_MAX: usize = 1 << 20;

/// A segment (journal file) that is open for direct writes, which do not use the page cache and are
/// durable when they return.
#[derive(Debug)]
pub(super) struct DirectSegment {
    name: Name,
    /// `None` if the file system or the device does not support direct writes of single blocks.
    file: Option<File>,
    /// True if all bytes that were written to this journal file through the page cache are on
    /// stable storage. Then the next sync can be skipped.
    pub(super) is_synced: bool,
    buffer: Vec<u8>,
}

impl DirectSegment {
    /// Opens an existing segment for direct writes, if its file system supports them.
    pub(super) fn open(name: Name, path: &Path) -> Self {
        Self { name, file: open_uncached(path, OFlags::DSYNC), is_synced: false, buffer: Vec::new() }
    }

    pub(super) fn is_for(&self, name: Name) -> bool {
        self.name == name
    }

    /// Writes the bytes durably. Returns false if nothing was written because direct writes are not
    /// supported. Then the caller must write through the page cache.
    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) -> io::Result<bool> {
        let Some(file) = &self.file else { return Ok(false) };
        let length = bytes.len();
        if !offset.is_multiple_of(BLOCK) || !(length as u64).is_multiple_of(BLOCK) {
            return Ok(false);
        }
        if self.buffer.len() < length + ALIGNMENT {
            self.buffer.resize(length + ALIGNMENT, 0);
        }
        let start = self.buffer.as_ptr().align_offset(ALIGNMENT);
        let blocks = &mut self.buffer[start..start + length];
        blocks.copy_from_slice(bytes);
        match file.write_all_at(blocks, offset) {
            Ok(()) => {}
            // The device has larger sectors, so it cannot write these bytes directly. All further
            // writes use the page cache.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                self.file = None;
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        if self.buffer.capacity() > BUFFER_BYTES_MAX {
            self.buffer = Vec::new();
        }
        Ok(true)
    }
}

#[cfg(test)]
impl DirectSegment {
    /// Creates a segment as on a file system that does not support direct writes.
    pub(super) fn unsupported(name: Name) -> Self {
        Self { name, file: None, is_synced: false, buffer: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_blocks_are_written_directly() {
        let path = std::env::temp_dir().join(format!("quorate-direct-{}", std::process::id()));
        std::fs::write(&path, [1; 3 * 4096]).unwrap();
        let mut segment = DirectSegment::open(Name::Segment(1), &path);
        let wrote = segment.write(&[2; 4096], 4096).unwrap();
        assert!(!segment.write(&[3; 4096], 512).unwrap(), "the offset is not the beginning of a block");
        assert!(!segment.write(&[3; 512], 0).unwrap(), "the bytes do not fill a block");
        let bytes = std::fs::read(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        // The file system of the temporary directory may not support direct writes. Then the file
        // is unchanged.
        let expected = [[1; 4096], [1 + u8::from(wrote); 4096], [1; 4096]].concat();
        assert_eq!(bytes, expected);
    }
}
