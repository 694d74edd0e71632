//! What a node does on macOS, which lacks the calls of `linux.rs`. That file describes the items.
#![allow(clippy::unnecessary_wraps, reason = "the signatures are those of linux.rs")]

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rustix::fs::OFlags;
use rustix::time::ClockId;
use tokio::net::TcpStream;

/// On macOS, this clock continues while the machine sleeps; see clock_gettime(3).
pub(crate) const LEASE_CLOCK: ClockId = ClockId::Monotonic;

/// The callers then write through the page cache, and sync. On macOS, only that sync is durable:
/// Rust makes it with F_FULLFSYNC, whereas O_DSYNC leaves the data in the cache of the disk.
pub(crate) fn open_uncached(_: &Path, _: OFlags) -> Option<File> {
    None
}

pub(crate) fn allocate(_: &File, _: u64) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Large files are then removed at once.
pub(crate) fn is_only_user(_: &File) -> bool {
    false
}

pub(crate) fn read_proc(_: &str) -> String {
    String::new()
}

pub(crate) fn avoid_huge_pages() {}

pub(crate) fn abstract_address(_: &[u8]) -> io::Result<SocketAddr> {
    Err(io::Error::new(ErrorKind::Unsupported, "only Linux has abstract sockets"))
}

/// The system's limits for retransmissions and keep-alive probes end the connection instead.
pub(crate) fn limit_silence(_: &TcpStream, _: u32) -> io::Result<()> {
    Ok(())
}

pub(crate) fn limit_unsent(_: &TcpStream, _: u32) -> io::Result<()> {
    Ok(())
}

pub(crate) fn is_silent(_: &TcpStream, _: Duration) -> io::Result<bool> {
    Ok(false)
}
