//! Temporary directories.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// A temporary directory that is removed when the value is dropped.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    keep: bool,
}

impl Scratch {
    /// Creates an empty directory.
    ///
    /// # Panics
    /// If the directory cannot be created.
    #[allow(clippy::new_without_default, reason = "it creates a directory")]
    #[must_use]
    pub fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("quorate-test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).expect("the temporary directory is writable");
        Self { path, keep: false }
    }

    /// Uses a directory of another program, and never removes it.
    pub(super) fn existing(path: PathBuf) -> Self {
        Self { path, keep: true }
    }

    /// Prevents the removal of the directory.
    pub(super) fn keep(&mut self) {
        self.keep = true;
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !self.keep {
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}
