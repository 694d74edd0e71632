//! The background thread: writes snapshots, writes, maps and removes files with queue messages, and
//! watches the free space of the disk.
//!
//! Invariants:
//! - A plan is a list of file operations. Plans are performed in order, and `background_done` is
//!   called after each plan.
//! - On a full disk, a write waits for space, unless a later plan removes its file.
//! - The bytes of a file are synced in slices. One large sync at the end would delay the
//!   commits of the journal.
//! - A new file never overwrites an existing file of the same name, because the old file may still
//!   be mapped into memory. The old name is removed first.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use quorate_engine::journal::{File as Name, Io};

use super::disk_space::{DiskSpace, Writer};
use super::file_operations::{
    SYNC_INTERVAL_BYTES, ensure_reserve, if_exists, is_full, remove_if_exists, use_reserve,
};
use super::listener::Listener;
use super::mmap::Mappings;
use super::old_files::{LITTLE_SPACE_BYTES, OldFiles};
use super::removals::STEP_INTERVAL_US;
use super::spare_files::limit_old_contents;
use super::uncached_file::UncachedFile;
use crate::memory::allocator::release_if_requested;
use crate::os::clock;
use crate::os::open_files::open_patiently;
use crate::os::threads;

/// Interval between two checks of the free space of the disk.
const FREE_SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The same interval while there are tasks.
const BUSY_CHECK_INTERVAL_US: u64 = STEP_INTERVAL_US;
/// If a write fails because the disk is full, it is repeated after this delay.
pub(super) const FULL_DISK_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A commit may wait for a sync of the file. The engine writes small slices if it is in no hurry.
fn sync_interval_bytes(io: &Io) -> usize {
    let Io::Write { bytes, .. } = io else { return SYNC_INTERVAL_BYTES };
    (2 * bytes.len()).clamp(SYNC_INTERVAL_BYTES / 4, SYNC_INTERVAL_BYTES)
}

#[derive(Debug)]
enum Task {
    /// File operations that the thread performs in order, and the number with which
    /// `background_done` reports them.
    Plan(u64, Vec<Io>),
    /// A file with queue messages that must be mapped into memory.
    Map(Name),
    /// A new file that should be written without the page cache.
    BypassCache(Name),
    /// Removals of files that are no longer needed.
    Remove(Vec<Io>),
}

#[derive(Debug, Default)]
struct Queue {
    tasks: VecDeque<Task>,
    closed: bool,
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    wake: Condvar,
}

impl Shared {
    fn submit(&self, task: Task) {
        self.queue.lock().tasks.push_back(task);
        self.wake.notify_one();
    }
}

/// Lets the background thread remove files. The removal of a large file can take 10 ms, which would
/// delay the commits of the journal thread.
pub(super) struct Remover(Arc<Shared>);

impl Remover {
    /// Passes these removals to the background thread and returns at once.
    pub(super) fn remove(&self, ios: Vec<Io>) {
        if !ios.is_empty() {
            self.0.submit(Task::Remove(ios));
        }
    }
}

/// A handle to the background thread.
#[derive(Debug)]
pub(super) struct Background {
    shared: Arc<Shared>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Background {
    pub(super) fn start<L: Listener>(
        path: PathBuf,
        mappings: Arc<Mappings>,
        listener: Arc<L>,
        disk_space: Arc<DiskSpace<L>>,
    ) -> Self {
        let shared = Arc::<Shared>::default();
        let worker = Worker {
            old_files: OldFiles::new(&path),
            path,
            shared: Arc::clone(&shared),
            listener,
            disk_space,
            mappings,
            check_at_us: 0,
            reused: BTreeMap::new(),
            next_uncached: None,
            uncached: None,
            open: None,
            unsynced_bytes: 0,
        };
        let thread = threads::start("background", move || worker.run());
        Self { shared, thread: Some(thread) }
    }

    pub(super) fn submit(&self, number: u64, ios: Vec<Io>) {
        self.submit_task(Task::Plan(number, ios));
    }

    pub(super) fn map(&self, file: Name) {
        self.submit_task(Task::Map(file));
    }

    pub(super) fn bypass_cache(&self, file: Name) {
        self.submit_task(Task::BypassCache(file));
    }

    fn submit_task(&self, task: Task) {
        self.shared.submit(task);
    }

    /// Returns a handle with which the journal thread lets the background thread remove files.
    pub(super) fn remover(&self) -> Remover {
        Remover(Arc::clone(&self.shared))
    }

    /// Ends the thread. Pending tasks are dropped, because nothing depends on an unfinished
    /// snapshot.
    pub(super) fn close(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.take() {
            // The result is ignored: a panic of the thread was already reported when it happened.
            let _ = thread.join();
        }
    }
}

struct Worker<L> {
    path: PathBuf,
    shared: Arc<Shared>,
    listener: Arc<L>,
    disk_space: Arc<DiskSpace<L>>,
    mappings: Arc<Mappings>,
    old_files: OldFiles,
    /// The time of the next check of the free space.
    check_at_us: u64,
    /// The unfinished files that overwrite a spare file, each with the length of its new contents.
    reused: BTreeMap<Name, u64>,
    /// The next file that bypasses the page cache, and the one that does so now.
    next_uncached: Option<Name>,
    uncached: Option<(Name, UncachedFile)>,
    /// The file that is being written.
    open: Option<(Name, File)>,
    unsynced_bytes: usize,
}

impl<L: Listener> Worker<L> {
    fn run(mut self) {
        while let Some(task) = self.next_task() {
            match task {
                Task::Map(file) => self.listener.mapped(file, self.map(file)),
                Task::BypassCache(file) => self.next_uncached = Some(file),
                Task::Remove(ios) => {
                    // Nothing depends on a removal, so an error is only logged. The next start of
                    // the node repeats the removal.
                    if let Err(error) = ios.iter().try_for_each(|io| self.perform_one(io)) {
                        tracing::warn!("cannot remove a file that is no longer needed: {error}");
                    }
                }
                Task::Plan(number, ios) => match self.perform(&ios) {
                    Ok(true) => self.listener.background_done(number),
                    Ok(false) => return,
                    Err(error) => {
                        let path = self.path.display();
                        let why = format!("the disk failed, so this node stops: {path}: {error}");
                        return self.listener.failed(why);
                    }
                },
            }
        }
        self.old_files.close();
    }

    /// Maps a file into memory. Returns `None` if the file was removed or cannot be mapped.
    fn map(&self, file: Name) -> Option<Bytes> {
        let path = self.path.join(file.path());
        let map = |open: &File| self.mappings.map(file, open);
        match if_exists(File::open(&path)).and_then(|file| file.as_ref().map(map).transpose()) {
            Ok(bytes) => bytes,
            Err(error) => {
                let path = path.display();
                tracing::warn!("cannot map {path}, so its messages stay in memory: {error}");
                None
            }
        }
    }

    fn check_free_space(&mut self) {
        let free = self.disk_space.last_free_bytes();
        self.old_files.tidy(clock::mono(), free);
        if free < LITTLE_SPACE_BYTES {
            // Now the journal thread removes files itself. An open file would keep its space.
            let is_removed = |name: &Name| matches!(self.path.join(name.path()).try_exists(), Ok(false));
            self.uncached.take_if(|(name, _)| is_removed(name));
            self.open.take_if(|(name, _)| is_removed(name));
        }
        self.disk_space
            .reserve_checked(ensure_reserve(&self.path).unwrap_or(false), self.old_files.releasable_bytes());
    }

    /// Writes and syncs of an open file still succeed after its removal. Without this check, the
    /// node would acknowledge writes that no start can find.
    fn check_directory(&self) {
        let journal = self.path.join("journal");
        if matches!(journal.try_exists(), Ok(false)) {
            let why =
                "was removed or moved, so this node stops; put it back, or see docs/operating/disasters.md";
            self.listener.failed(format!("{} {why}", journal.display()));
        }
    }

    /// Returns the next task. If there is none, checks the free space and waits for one. Returns
    /// `None` if the thread must end.
    fn next_task(&mut self) -> Option<Task> {
        loop {
            let is_due = clock::mono() >= self.check_at_us;
            if is_due {
                self.check_directory();
                self.check_free_space();
                self.check_at_us = clock::mono() + BUSY_CHECK_INTERVAL_US;
                release_if_requested();
            }
            let mut queue = self.shared.queue.lock();
            if queue.tasks.is_empty() && !queue.closed {
                let is_idle = is_due && !self.old_files.is_removing();
                let pause = if is_idle {
                    FREE_SPACE_CHECK_INTERVAL
                } else {
                    Duration::from_micros(BUSY_CHECK_INTERVAL_US)
                };
                let _ = self.shared.wake.wait_for(&mut queue, pause);
            }
            if queue.closed || !queue.tasks.is_empty() {
                return queue.tasks.pop_front().filter(|_| !queue.closed);
            }
        }
    }

    /// Returns true if a waiting task removes the file that `io` writes.
    fn is_abandoned(&self, io: &Io) -> bool {
        let (Io::Create { file, .. } | Io::Write { file, .. } | Io::Sync { file }) = io else { return false };
        let removal = Io::Remove { file: *file };
        let removes = |task: &Task| matches!(task, Task::Plan(_, ios) if ios.contains(&removal));
        self.shared.queue.lock().tasks.iter().any(removes)
    }

    /// Performs the operations in order. Returns false if the node stops while the disk is full and
    /// some operations are not done.
    fn perform(&mut self, ios: &[Io]) -> io::Result<bool> {
        for io in ios {
            while let Err(error) = self.perform_one(io) {
                // A failed sync is never repeated. If the file is still in `uncached`, then the
                // write of its last bytes has failed, and the sync has not begun.
                let is_sync = matches!(io, Io::Sync { file } if !self.is_uncached(*file));
                if is_sync || !is_full(&error) {
                    return Err(error);
                }
                if self.is_abandoned(io) {
                    break;
                }
                self.old_files.tidy(clock::mono(), 0);
                let waits = !use_reserve(&self.path)?;
                self.disk_space.write_failed(Writer::Background, waits);
                if waits {
                    std::thread::sleep(FULL_DISK_RETRY_DELAY);
                }
                if self.shared.queue.lock().closed {
                    return Ok(false);
                }
            }
            self.disk_space.write_done(Writer::Background);
            if self.unsynced_bytes >= sync_interval_bytes(io)
                && let Some((_, file)) = &self.open
            {
                file.sync_data()?;
                self.unsynced_bytes = 0;
            }
        }
        Ok(true)
    }

    fn perform_one(&mut self, io: &Io) -> io::Result<()> {
        match io {
            Io::Create { file, size } => {
                self.open = None;
                remove_if_exists(&self.path.join(file.path()))?;
                self.file(*file)?.set_len(*size)
            }
            Io::Write { file, offset, bytes } => {
                if !self.write_uncached(*file, bytes, *offset)? {
                    self.file(*file)?.write_all_at(bytes, *offset)?;
                    self.unsynced_bytes += bytes.len();
                }
                if let Some(length) = self.reused.get_mut(file) {
                    *length = (*length).max(offset + bytes.len() as u64);
                }
                Ok(())
            }
            Io::Sync { file } => {
                if self.is_uncached(*file) {
                    self.finish_uncached()?;
                }
                if let Some(length) = self.reused.remove(file) {
                    limit_old_contents(self.file(*file)?, length)?;
                }
                self.file(*file)?.sync_data()?;
                self.unsynced_bytes = 0;
                let path = self.path.join(file.path());
                open_patiently(|| File::open(path.parent().expect("the file is in a directory")))?.sync_all()
            }
            Io::Remove { file } => {
                self.open.take_if(|(open, _)| open == file);
                self.uncached.take_if(|(open, _)| open == file);
                self.reused.remove(file);
                self.check_at_us = 0;
                if self.mappings.is_held(*file) {
                    remove_if_exists(&self.path.join(file.path()))
                } else {
                    self.old_files.add(clock::mono(), *file)
                }
            }
        }
    }

    fn is_uncached(&self, name: Name) -> bool {
        self.uncached.as_ref().is_some_and(|(open, _)| *open == name)
    }

    /// Returns false if the caller must write the bytes through the page cache.
    fn write_uncached(&mut self, name: Name, bytes: &[u8], offset: u64) -> io::Result<bool> {
        if self.next_uncached == Some(name) {
            self.finish_uncached()?;
            self.file(name)?;
            self.uncached = UncachedFile::open(&self.path.join(name.path())).map(|file| (name, file));
            self.next_uncached = None;
        }
        let Some((_, file)) = self.uncached.as_mut().filter(|(open, _)| *open == name) else {
            return Ok(false);
        };
        let is_written = file.append(bytes, offset)?;
        if !is_written {
            self.finish_uncached()?;
        }
        Ok(is_written)
    }

    fn finish_uncached(&mut self) -> io::Result<()> {
        self.uncached.iter().try_for_each(|(_, file)| file.finish())?;
        self.uncached = None;
        Ok(())
    }

    fn file(&mut self, name: Name) -> io::Result<&File> {
        let is_allowed = matches!(name, Name::Snapshot(..) | Name::Messages(..));
        assert!(is_allowed, "the background thread writes only snapshots and messages");
        if self.open.as_ref().is_none_or(|(open, _)| *open != name) {
            if let Some((_, file)) = self.open.take() {
                // `unsynced_bytes` counts only bytes of the open file. So the previous file must be
                // synced before the counter begins at zero again. The error must not look like a
                // full disk, because the caller would then repeat its operation without this sync.
                file.sync_data().map_err(io::Error::other)?;
                self.unsynced_bytes = 0;
            }
            let path = self.path.join(name.path());
            if matches!(name, Name::Messages(..)) && self.old_files.reuse_for_messages(&path)? {
                self.reused.insert(name, 0);
            }
            let options = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).clone();
            self.open = Some((name, open_patiently(|| options.open(&path))?));
        }
        Ok(&self.open.as_ref().expect("the file was just opened").1)
    }
}
