//! The file descriptors of a node: how many each port may use, and what happens if none is free.
//!
//! Invariant: connections cannot use up the descriptors that the files of the node need.

use std::fs::File;
use std::io;
use std::time::Duration;

use quorate_protocol::limits::{ADMIN_CONNECTIONS_MAX, NODES_MAX, PEER_CONNECTIONS_MAX};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The number of file descriptors that are reserved for everything except the sockets of accepted
/// clients.
const OTHER_FILES: usize = 1024;
/// The number of file descriptors that are reserved for the journal, the listening sockets and the
/// runtime. It is a part of `OTHER_FILES`. The rest of `OTHER_FILES` is for connections of other
/// nodes, of the admin port and of refused clients.
const OWN_FILES: usize = 256;
/// `OWN_FILES` is reduced to a quarter of a low limit, but not below this number.
const OWN_FILES_MIN: usize = 32;
/// With fewer descriptors than this, the other ports get less than their full limits.
const FILES_MIN: usize = 8 * PEER_CONNECTIONS_MAX;
/// The file descriptors of the event loop of a client thread.
const CLIENT_THREAD_FILES: usize = 4;
/// A client above the connection limit gets an error message. If more than this number of refused
/// clients are connected at the same time, the others are disconnected without a message.
const REFUSED_MAX: usize = 128;
/// macOS reports no hard limit, but may refuse more than this (OPEN_MAX). Its default is only 256.
const MACOS_FILES: usize = 10_240;
/// `open_patiently` repeats a failed attempt after this pause, for a minute in all.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RETRIES_MAX: usize = 600;

const _: () = assert!(
    OWN_FILES + REFUSED_MAX + ADMIN_CONNECTIONS_MAX + PEER_CONNECTIONS_MAX + 4 * NODES_MAX <= OTHER_FILES,
    "the journal has its file descriptors even if all ports and the channels to all nodes are in use"
);

/// The number of connections of each kind that the limit of open files allows.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Connections of clients.
    pub clients: usize,
    /// True if `clients` is below `--max-clients`.
    pub lacks_files: bool,
    /// Connections of clients above the limit. They get an error message and are closed.
    pub refused: usize,
    /// Connections of other nodes.
    pub peers: usize,
    /// Connections to the admin port.
    pub admin: usize,
}

/// Raises the limit of open files (`ulimit -n`) as far as the operating system allows, and divides
/// it among the ports.
///
/// # Errors
/// If the limit leaves no descriptor for a client. The text says what to do.
pub fn connection_limits(max_clients: usize, client_threads: usize) -> Result<ConnectionLimits, String> {
    let thread_files = if client_threads > 1 { client_threads * CLIENT_THREAD_FILES } else { 0 };
    let wanted = max_clients + OTHER_FILES + thread_files;
    let limit = raise_limit(wanted.max(FILES_MIN + thread_files));
    let files = limit.saturating_sub(thread_files);
    let refused = REFUSED_MAX.min(files / 16);
    let peers = PEER_CONNECTIONS_MAX.min(files / 8);
    let admin = ADMIN_CONNECTIONS_MAX.min(files / 16);
    let left = files.saturating_sub(OWN_FILES_MIN + refused + peers + admin);
    let clients = files.saturating_sub(OTHER_FILES).max(files / 2).min(left).min(max_clients);
    if clients == 0 {
        return Err(format!(
            "the limit of open files is {limit}, which is too low for a node; raise it to {wanted} (ulimit -n \
             or LimitNOFILE)"
        ));
    }
    let lacks_files = clients < max_clients;
    if lacks_files {
        tracing::warn!(
            "only {clients} clients can be served: the limit of open files is {limit} (ulimit -n)"
        );
    }
    Ok(ConnectionLimits { clients, lacks_files, refused, peers, admin })
}

/// Tries to raise the limit of open files to `wanted`. Returns the limit, but at most `wanted`.
fn raise_limit(wanted: usize) -> usize {
    let capped = |limit: Option<u64>| {
        limit.and_then(|limit| usize::try_from(limit).ok()).map_or(wanted, |limit| limit.min(wanted))
    };
    let limit = getrlimit(Resource::Nofile);
    if capped(limit.current) < capped(limit.maximum) {
        let raise =
            |files: usize| setrlimit(Resource::Nofile, Rlimit { current: Some(files as u64), ..limit });
        let less = capped(limit.maximum).min(MACOS_FILES).max(capped(limit.current));
        if let Err(error) = raise(capped(limit.maximum)).or_else(|error| raise(less).and(Err(error))) {
            tracing::warn!("cannot raise the limit of open files (ulimit -n): {error}");
        }
    }
    capped(getrlimit(Resource::Nofile).current)
}

/// Opens a file without which the node would have to stop. If no file descriptor is free, for
/// example because other processes have used up those of the machine, waits for one.
///
/// # Errors
/// Any error of `open`; the lack of descriptors only if it lasts for a minute.
pub fn open_patiently(mut open: impl FnMut() -> io::Result<File>) -> io::Result<File> {
    for retry in 0..RETRIES_MAX {
        match open() {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
                if retry == 0 {
                    tracing::warn!(
                        "no file descriptor is free, so writes to the disk wait: {error}; raise ulimit -n or \
                         fs.file-max"
                    );
                }
                std::thread::sleep(RETRY_PAUSE);
            }
            result => return result,
        }
    }
    open()
}
