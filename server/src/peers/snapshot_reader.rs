//! Reads byte ranges of snapshot files, in the background, for other nodes and for clients.
//!
//! A byte range of a snapshot file is called a piece.
//!
//! Invariant: at most two reads run at the same time, and the number of pending reads is bounded.
//! Further requests are dropped. A node repeats a dropped request. A client receives an error
//! instead.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::effect::Input;
use quorate_engine::journal::FilePart;
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::{SnapshotAt, SnapshotFrame, SnapshotPiece};
use tokio::sync::Semaphore;

use super::Peers;
use super::log_throttle::WarningKind;
use super::send_queue::BoundedQueue;
use crate::storage::if_exists;

/// The maximum number of reads that run at the same time.
const CONCURRENT_READS_MAX: usize = 2;
/// If this number of reads is pending, further requests are dropped.
const PENDING_READS_MAX: usize = 256;
/// The node or client that has requested a piece (a byte range of a snapshot file).
#[derive(Debug, Clone, Copy)]
enum Requester {
    /// Another node, and the position of the byte range in the snapshot.
    Node(NodeId, SnapshotAt),
    /// The number of a client's connection, and the number of the request on this connection.
    Client(u64, u64),
}

#[derive(Debug)]
struct PieceRequest {
    to: Requester,
    parts: Vec<FilePart>,
}

/// The requests for pieces (byte ranges of snapshot files) that were not read yet.
#[derive(Debug)]
pub(super) struct PieceQueue(BoundedQueue<PieceRequest>);

impl Default for PieceQueue {
    fn default() -> Self {
        Self(BoundedQueue::new(PENDING_READS_MAX))
    }
}

impl PieceQueue {
    /// Requests a piece (a byte range of a snapshot file) for another node. If the queue is full,
    /// the request is dropped, because the other node repeats it.
    pub(super) fn send(&self, to: NodeId, at: SnapshotAt, parts: Vec<FilePart>) {
        self.0.push(PieceRequest { to: Requester::Node(to, at), parts }, 1);
    }

    /// Requests a piece (a byte range of a snapshot file) for a client. Returns false if the queue
    /// is full.
    pub(super) fn read(&self, (conn, request): (u64, u64), parts: Vec<FilePart>) -> bool {
        self.0.push(PieceRequest { to: Requester::Client(conn, request), parts }, 1)
    }
}

fn deliver(peers: &Peers, to: Requester, read: io::Result<Option<Bytes>>) {
    match (to, read) {
        (Requester::Client(conn, request), read) => {
            let weight = read.as_ref().map_or(0, |bytes| bytes.as_ref().map_or(0, Bytes::len));
            let bytes = read.map_err(|error| error.to_string());
            peers.engine_queue.post_urgent(Input::PieceRead { conn, request, bytes }, weight);
        }
        (Requester::Node(to, at), Ok(bytes)) => {
            let piece = SnapshotPiece { at, bytes: bytes.unwrap_or_default() };
            peers.send_snapshot(to, SnapshotFrame::Piece(piece));
        }
        (Requester::Node(_, at), Err(error)) => {
            let line = format!("cannot read the snapshot of shard {}: {error}", at.shard.0);
            peers.warn(WarningKind::Snapshot, NodeId(0), line);
        }
    }
}

/// Reads the requested pieces (byte ranges of the snapshot files in `dir`) and delivers them to
/// nodes and clients. Runs as long as the process.
pub async fn read_pieces(dir: PathBuf, peers: Arc<Peers>) {
    let readers = Arc::new(Semaphore::new(CONCURRENT_READS_MAX));
    while let Some(requests) = peers.pieces.0.take().await {
        for PieceRequest { to, parts } in requests {
            let Ok(permit) = Arc::clone(&readers).acquire_owned().await else { return };
            let (dir, peers) = (dir.clone(), Arc::clone(&peers));
            tokio::task::spawn_blocking(move || {
                deliver(&peers, to, read(&dir, &parts));
                drop(permit);
            });
        }
    }
}

/// Reads parts of files and joins them. Returns `None` if a file does not exist any more.
fn read(dir: &Path, parts: &[FilePart]) -> io::Result<Option<Bytes>> {
    let mut bytes = Vec::new();
    for part in parts {
        let path = dir.join(part.file.path());
        let Some(file) = if_exists(File::open(&path))? else { return Ok(None) };
        let left = file.metadata()?.len().saturating_sub(part.offset).min(part.length);
        let start = bytes.len();
        bytes.resize(start + usize::try_from(left).expect("a piece fits in memory"), 0);
        let result = file.read_exact_at(&mut bytes[start..], part.offset);
        // If the file was renamed meanwhile, it may have been overwritten (`spare_files.rs`).
        if !path.try_exists()? {
            return Ok(None);
        }
        result?;
    }
    Ok(Some(bytes.into()))
}
