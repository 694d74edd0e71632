//! Holds a starting node while it reads its data directory.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use quorate_harness::{Cluster, poll};
use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat, open};

/// A file of a data directory whose place a pipe has taken.
pub(crate) struct SlowFile {
    path: PathBuf,
    original: PathBuf,
}

impl SlowFile {
    /// Returns a cluster of one stopped node, whose next start waits for the file.
    pub(crate) fn with_cluster() -> (Cluster, Self) {
        let mut cluster = Cluster::start(1);
        assert_eq!(cluster.stop(1), Some(0));
        let (path, original) = (cluster.data_dir(1).join("members"), cluster.data_dir(1).join(".original"));
        fs::rename(&path, &original).expect("the node has written the file");
        mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).expect("the directory is writable");
        (cluster, Self { path, original })
    }

    /// Waits until the node reads the file, and returns what lets it continue.
    pub(crate) fn wait_for_reader(self) -> impl FnOnce() {
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let pipe = poll("the node reads its files", || open(&self.path, flags, Mode::empty()).ok());
        fs::rename(&self.original, &self.path).expect("the directory is writable");
        // An error only means that the node has ended.
        move || _ = File::from(pipe).write_all(&fs::read(&self.path).expect("the file is back"))
    }
}
