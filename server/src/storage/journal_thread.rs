//! The journal thread: writes and syncs all waiting batches as one commit. A batch contains the
//! changes of one engine turn.
//!
//! Invariants:
//! - Batches become durable in the order in which they were submitted. `durable` is called only
//!   after the sync.
//! - A disk error is reported once, and then the thread ends. A failed sync is never repeated,
//!   because the second sync may succeed although bytes are lost.
//! - A full disk is not an error: the commit waits for free space, and so do all later ones.
//! - Queue messages arrive no faster than the disk can store them twice: in the journal, and in the
//!   message files. Otherwise the messages in memory would need more and more space.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate_engine::effect::PageLoad;
use quorate_engine::journal::{File, Io, Journal, Persist};
use quorate_protocol::id::{Index, ShardId};

use super::background_thread::{Background, FULL_DISK_RETRY_DELAY, Remover};
use super::data_directory::DataDir;
use super::disk_space::{DiskSpace, Writer};
use super::file_operations::{LARGE_COMMIT_BYTES, is_full, prepare};
use super::listener::Listener;
use super::mmap::{READ_BYTES_MAX, request_pages};
use super::old_files::LITTLE_SPACE_BYTES;
use super::page_loader::PageLoader;
use crate::memory::allocator::release_if_requested;
use crate::os::clock;
use crate::os::threads;

/// If no further commit is written to the journal for this time, the thread writes a frontier
/// record, which proves that all earlier commits were synced. So recovery can distinguish a damaged
/// commit from one that a crash has interrupted.
const FRONTIER_DELAY: Duration = Duration::from_millis(10);
/// The longest pause. A node whose commits take a second would count as slow, and lose its
/// leadership.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The thread measures the free space of the disk after it has written this many bytes.
const MEASURE_INTERVAL_BYTES: usize = 2 << 20;

#[derive(Debug, Default)]
struct Queue {
    batches: Vec<Persist>,
    /// Requests of the engine to read log entries from the journal: the shard, and the index of the
    /// first entry to read.
    reads: Vec<(ShardId, Index)>,
    closed: bool,
}

type Shared = Arc<(Mutex<Queue>, Condvar)>;

/// Batches of writes to commit, and requests to read log entries: the shard and the first index.
type Work = (Vec<Persist>, Vec<(ShardId, Index)>);

/// Returns how long the journal thread pauses after a commit, while the queue messages that are not
/// in files need `percent` of their budget. The background thread then gets a larger share of the
/// disk, and moves them to files.
fn pause_after(commit: Duration, percent: usize) -> Duration {
    commit.mul_f64(percent.saturating_sub(100) as f64 / 50.0).min(PAUSE_MAX)
}

/// Takes the removals that are left to the background thread, because no commit should wait for
/// them.
fn take_late_removals(ios: &mut Vec<Io>) -> Vec<Io> {
    ios.extract_if(.., |io| matches!(io, Io::Remove { .. })).collect()
}

fn is_large_write(io: &Io) -> bool {
    matches!(io, Io::Write { bytes, .. } if bytes.len() as u64 >= LARGE_COMMIT_BYTES)
}

fn written_bytes(ios: &[Io]) -> usize {
    ios.iter().map(|io| if let Io::Write { bytes, .. } = io { bytes.len() } else { 0 }).sum()
}

/// A handle to the threads that read and write the data directory.
#[derive(Debug)]
pub struct StorageThreads {
    shared: Shared,
    message_percent: Arc<AtomicUsize>,
    thread: Option<std::thread::JoinHandle<()>>,
    background: Background,
    page_loader: PageLoader,
}

impl StorageThreads {
    /// Starts the journal thread, the thread that creates the next journal file in advance, and the
    /// background thread for snapshots. The directory stays locked until the journal thread ends.
    #[must_use]
    pub fn start(dir: DataDir, journal: Journal, listener: impl Listener) -> Self {
        let shared = Shared::default();
        let listener = Arc::new(listener);
        let disk_space = Arc::new(DiskSpace::new(dir.path(), Arc::clone(&listener)));
        let (path, mappings) = (dir.path().to_owned(), Arc::clone(&dir.disk.mappings));
        let background = Background::start(path, mappings, Arc::clone(&listener), Arc::clone(&disk_space));
        let remover = background.remover();
        let page_loader = PageLoader::start(&listener);
        let message_percent = Arc::<AtomicUsize>::default();
        let worker = Worker {
            dir,
            journal,
            shared: Arc::clone(&shared),
            message_percent: Arc::clone(&message_percent),
            listener,
            disk_space,
            remover,
            unmeasured_bytes: 0,
        };
        let thread = threads::start("journal", move || worker.run());
        Self { shared, message_percent, thread: Some(thread), background, page_loader }
    }

    /// Submits a batch of journal writes and returns at once. `Listener::durable` reports when it
    /// is on stable storage.
    pub fn submit(&self, batch: Persist) {
        let (queue, wake) = &*self.shared;
        queue.lock().batches.push(batch);
        wake.notify_one();
    }

    /// Says how much memory the queue messages that are not in files need. Above `budget_bytes`,
    /// commits become slower until the messages have moved to files.
    pub fn set_message_bytes(&self, bytes: usize, budget_bytes: usize) {
        self.message_percent.store(bytes.saturating_mul(100) / budget_bytes, Ordering::Relaxed);
    }

    /// Requests the log entries of a shard from the index `from` on, and returns at once.
    /// `Listener::log_read` delivers them.
    pub fn submit_log_read(&self, shard: ShardId, from: Index) {
        let (queue, wake) = &*self.shared;
        queue.lock().reads.push((shard, from));
        wake.notify_one();
    }

    /// Submits operations on snapshots and on files with queue messages, and returns at once. The
    /// operations do not delay commits.
    pub fn submit_background(&self, number: u64, ios: Vec<Io>) {
        self.background.submit(number, ios);
    }

    /// Requests that a file with queue messages is mapped into memory, and returns at once.
    /// `Listener::mapped` delivers the result.
    pub fn submit_map(&self, file: File) {
        self.background.map(file);
    }

    /// Requests that the next background operations write a new file without the page cache.
    pub fn bypass_cache(&self, file: File) {
        self.background.bypass_cache(file);
    }

    /// Requests that parts of mapped files are loaded from the disk, and returns at once.
    /// `Listener::pages_loaded` reports when they are.
    pub fn submit_page_load(&self, load: PageLoad) {
        self.page_loader.submit(load);
    }

    /// Makes all submitted batches of journal writes durable and ends the threads. If the disk is
    /// full, this function does not wait for free space. Then the remaining batches are not stored,
    /// but they were not acknowledged either.
    pub fn close(mut self) {
        self.background.close();
        let (queue, wake) = &*self.shared;
        queue.lock().closed = true;
        wake.notify_one();
        if let Some(thread) = self.thread.take() {
            // The result is ignored: if the thread has panicked, this was already reported at that
            // time.
            let _ = thread.join();
        }
    }
}

struct Worker<L> {
    dir: DataDir,
    journal: Journal,
    shared: Shared,
    message_percent: Arc<AtomicUsize>,
    listener: Arc<L>,
    disk_space: Arc<DiskSpace<L>>,
    remover: Remover,
    /// The bytes that this thread has written since it measured the free space.
    unmeasured_bytes: usize,
}

impl<L: Listener> Worker<L> {
    fn run(mut self) {
        let preparer = Preparer::start(self.dir.path());
        let mut ios: Vec<Io> = Vec::new();
        let mut requested = None;
        let (mut was_large, mut commit_bytes) = (false, 0);
        loop {
            let next = self.journal.next_segment();
            // Large commits fill a segment before the next one could be prepared.
            let may_prepare = !was_large && self.journal.wants_next();
            if requested != Some(next) && may_prepare && preparer.request(next, commit_bytes) {
                requested = Some(next);
            }
            let Some((batches, reads)) = self.wait() else { return };
            for (shard, from) in reads {
                self.read_log(shard, from);
            }
            ios.clear();
            release_if_requested();
            if batches.is_empty() {
                self.journal.idle(&mut ios);
            } else {
                self.journal.plan(&batches, &mut ios);
            }
            was_large = ios.iter().any(is_large_write);
            commit_bytes = written_bytes(&ios);
            // While the disk is full, the background thread may wait for free space.
            let may_delay = self.disk_space.last_free_bytes() >= LITTLE_SPACE_BYTES;
            let late = if may_delay { take_late_removals(&mut ios) } else { Vec::new() };
            let begin = clock::mono();
            if let Err(error) = self.perform(&ios) {
                if is_full(&error) && self.shared.0.lock().closed {
                    return tracing::warn!(
                        "this node stops while its disk is full: the waiting writes are not stored and were not acknowledged"
                    );
                }
                let path = self.dir.path().display();
                return self.listener.failed(format!("the disk failed, so this node stops: {path}: {error}"));
            }
            self.journal.done();
            self.remove_later(late);
            if let Some(size) = self.journal.take_size() {
                self.listener.journal_measured(size);
            }
            let commit_us = clock::mono() - begin;
            if let Some(last) = batches.last() {
                self.listener.durable(last.seq);
                self.listener.commit_timed(commit_us);
            }
            let commit = Duration::from_micros(commit_us);
            let pause = pause_after(commit, self.message_percent.load(Ordering::Relaxed));
            if !pause.is_zero() {
                std::thread::sleep(pause);
            }
        }
    }

    fn remove_later(&mut self, removals: Vec<Io>) {
        for io in &removals {
            if let Io::Remove { file } = io {
                self.dir.disk.forget(*file);
            }
        }
        self.remover.remove(removals);
    }

    fn perform(&mut self, ios: &[Io]) -> io::Result<()> {
        let (disk_space, shared) = (&self.disk_space, &self.shared);
        self.dir.perform(ios, &mut |wait| {
            disk_space.write_failed(Writer::Journal, wait);
            if wait {
                std::thread::sleep(FULL_DISK_RETRY_DELAY);
            }
            !(wait && shared.0.lock().closed)
        })?;
        disk_space.write_done(Writer::Journal);
        self.unmeasured_bytes += written_bytes(ios);
        if self.unmeasured_bytes >= MEASURE_INTERVAL_BYTES {
            self.unmeasured_bytes = 0;
            disk_space.measure();
        }
        Ok(())
    }

    /// Reads entries of a log in a thread of its own, so that no commit waits for it. The segment
    /// (journal file) is mapped here, before a later commit can remove it.
    fn read_log(&self, shard: ShardId, from: Index) {
        let listener = Arc::clone(&self.listener);
        let Some(place) = self.journal.locate(shard, from) else {
            return listener.log_read(shard, from, None);
        };
        let result = self.dir.map_segment(&place).and_then(|segment| {
            let read = move || {
                segment.chunks(READ_BYTES_MAX).for_each(request_pages);
                listener.log_read(shard, from, Some(place.read(&segment)));
            };
            std::thread::Builder::new().name("log-reader".into()).spawn(read)
        });
        if let Err(error) = result {
            tracing::warn!("cannot read the journal: {error}");
            self.listener.log_read(shard, from, None);
        }
    }

    /// Waits for batches of journal writes, or for requests to read log entries. Returns `None` if
    /// the thread must end. Returns two empty lists if a frontier record is due, which proves that
    /// all earlier commits were synced.
    fn wait(&self) -> Option<Work> {
        let (queue, wake) = &*self.shared;
        let mut queue = queue.lock();
        while queue.batches.is_empty() && queue.reads.is_empty() {
            if queue.closed {
                return None;
            }
            if self.journal.has_news() {
                if wake.wait_for(&mut queue, FRONTIER_DELAY).timed_out() {
                    break;
                }
            } else {
                wake.wait(&mut queue);
            }
        }
        Some((std::mem::take(&mut queue.batches), std::mem::take(&mut queue.reads)))
    }
}

/// A thread that creates the next segment (journal file) before it is needed.
struct Preparer {
    requests: std::sync::mpsc::SyncSender<(File, u64, usize)>,
}

impl Preparer {
    fn start(path: &Path) -> Self {
        let (requests, receiver) = std::sync::mpsc::sync_channel(1);
        let path = path.to_owned();
        let work = move || {
            while let Ok((file, size, commit_bytes)) = receiver.recv() {
                if let Err(error) = prepare(&path, file, size, commit_bytes) {
                    tracing::warn!("cannot prepare the next journal segment: {error}");
                }
            }
        };
        threads::start("journal-ahead", work);
        Self { requests }
    }

    /// Requests the creation of a segment file. Returns false if the thread is still busy with the
    /// previous one; then the next commit requests it again.
    fn request(&self, (file, size): (File, u64), commit_bytes: usize) -> bool {
        self.requests.try_send((file, size, commit_bytes)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_messages_in_memory_slow_commits_down() {
        let commit = Duration::from_millis(10);
        assert_eq!(pause_after(commit, 100), Duration::ZERO);
        assert_eq!(pause_after(commit, 200), 2 * commit);
        assert_eq!(pause_after(commit, usize::MAX), PAUSE_MAX);
    }
}
