//! Frees the space of removed files in steps.
//!
//! Commits wait while the file system frees the blocks of a large file, above all with the mount
//! option `discard`. So a file loses its name at once, but stays open and is shortened step by
//! step. After a crash, the file system frees the rest.
//!
//! Invariant: a file is shortened only if it has no other name, and nobody else has it open or
//! mapped. A reader would lose bytes, or get SIGBUS.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::file_operations::remove_if_exists;
use crate::os::platform;

pub(super) const STEP_INTERVAL_US: u64 = 20_000;
const STEP_MIN_BYTES: u64 = 1 << 20;
/// Steps grow so that all waiting files are gone after this many, which take about 20 s.
const STEPS_MAX: u64 = 1024;
/// Each file needs a descriptor. Further ones are freed at once.
const FILES_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Removals {
    /// Each file with its present length.
    files: VecDeque<(File, u64)>,
    step_bytes: u64,
    step_at_us: u64,
}

impl Removals {
    /// Removes a file, if it exists. This process must not have it mapped, because an overlay file
    /// system hides mappings from `is_only_user`.
    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path);
        remove_if_exists(path)?;
        if let Ok(file) = file
            && let Ok(meta) = file.metadata()
            && meta.len() > STEP_MIN_BYTES
            && meta.nlink() == 0
            && self.has_room()
            && platform::is_only_user(&file)
        {
            self.files.push_back((file, meta.len()));
            self.step_bytes = (STEP_MIN_BYTES * self.files.len() as u64).max(self.bytes() / STEPS_MAX);
        }
        Ok(())
    }

    pub(super) fn has_room(&self) -> bool {
        self.files.len() < FILES_MAX
    }

    /// The space that is not freed yet.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Takes the next step, if it is due.
    pub(super) fn advance(&mut self, now_us: u64) {
        let Some((file, bytes)) = self.files.front_mut().filter(|_| now_us >= self.step_at_us) else {
            return;
        };
        self.step_at_us = now_us + STEP_INTERVAL_US;
        *bytes = bytes.saturating_sub(self.step_bytes);
        // Without the sync, the file system would discard the blocks of many steps together.
        if file.set_len(*bytes).and_then(|()| file.sync_data()).is_err() || *bytes == 0 {
            self.files.pop_front();
        }
    }

    /// Frees all space at once.
    pub(super) fn finish(&mut self) {
        self.files.clear();
    }
}
