//! The data directory: its files, and the threads that read and write them.
//!
//! `quorate_engine::journal` decides what is written where. This module performs the I/O.

mod background_thread;
mod backup_restore;
mod data_directory;
mod direct_io;
mod directory_lock;
mod disk_space;
mod file_operations;
mod file_sizes;
pub mod founding_record;
mod journal_thread;
mod listener;
mod mmap;
mod old_files;
mod page_loader;
mod quarantine;
mod removals;
mod spare_files;
mod spare_segments;
mod uncached_file;

pub use backup_restore::RestoreTarget;
pub use data_directory::{DataDir, Founding, OpenError, ReadOnlyDir, Unreadable, check_place};
pub use directory_lock::LockError;
pub(crate) use file_operations::if_exists;
pub use file_sizes::measure_files;
pub use journal_thread::StorageThreads;
pub use listener::Listener;
pub use mmap::{map, stop_on_unreadable_pages};
pub use quarantine::is_irreplaceable;

#[cfg(test)]
mod tests;
