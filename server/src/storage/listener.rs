//! How the storage threads report their results.

use bytes::Bytes;
use quorate_engine::effect::PageLoad;
use quorate_engine::journal::{Entry, File, JournalSize};
use quorate_protocol::id::{Index, ShardId};

/// Receives the results of the storage threads.
pub trait Listener: Send + Sync + 'static {
    /// All batches of journal writes up to this number are on stable storage.
    fn durable(&self, seq: u64);
    /// Writing and syncing the latest batches took this time.
    fn commit_timed(&self, _duration_us: u64) {}
    /// The journal may have got or lost a segment.
    fn journal_measured(&self, _size: JournalSize) {}
    /// The background operations with this number are done, and so are all earlier ones.
    fn background_done(&self, number: u64);
    /// A file with queue messages was mapped into memory, as the engine has requested. `bytes` is
    /// `None` if the file cannot be mapped or does not exist any more.
    fn mapped(&self, file: File, bytes: Option<Bytes>);
    /// These pages of message files are in the page cache.
    fn pages_loaded(&self, _load: PageLoad) {}
    /// Log entries were read from the journal, because the engine needs them and no longer has them
    /// in memory. `entries` is `None` if the journal does not have them any more.
    fn log_read(&self, shard: ShardId, from: Index, entries: Option<Vec<Entry>>);
    /// The node can still write this many bytes to its disk.
    fn free_space_changed(&self, free_bytes: u64);
    /// The used and the free space of the disk together are this many bytes.
    fn size_measured(&self, _size_bytes: u64) {}
    /// The disk has failed. No further batch of journal writes becomes durable.
    fn failed(&self, why: String);
}
