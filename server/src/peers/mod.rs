//! Connections to the other nodes of the cluster: three channels to each node.
//!
//! Each node opens its own channels to every other member: one for Raft frames, one for forwarded
//! client requests (the work channel), and one for snapshots, which is open only while there is
//! something to send. A connection of the work channel is called a link. This module also accepts
//! the channels that other nodes open, checks the identity of these nodes, and handles their
//! requests to join. For each link, the engine receives `LinkUp`, then the frames, then `LinkDown`.
//!
//! Invariants:
//! - There is at most one link for each peer and direction. A newer link replaces the older one.
//!   After the `LinkUp` of the newer link, the engine receives nothing from the older one.
//! - A removed node is refused on every channel. A node with an unexpected data directory is
//!   refused too, because it may have forgotten votes or acknowledged entries. If this node learns
//!   of the removal or of the other directory only after it has accepted the node, it closes the
//!   open channels.
//! - Each channel has its own connection and queue. So a heartbeat never waits behind client
//!   requests or a snapshot.
//! - When a queue is full, Raft frames and snapshot frames are dropped, because the nodes repeat
//!   them if necessary. The frames of a link are not repeated. So if the queue of a link is full,
//!   the link is closed.

mod accept;
mod address_book;
mod channels;
mod dial;
mod framing;
mod handshake;
pub mod join;
pub mod log_throttle;
mod resolver;
mod send_queue;
mod snapshot_reader;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_engine::effect::{Input, Side};
use quorate_engine::journal::FilePart;
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::{LinkFrame, RaftFrame, SnapshotAt, SnapshotFrame};

pub use accept::accept_all;
pub use dial::dial_all;
pub use handshake::LocalNode;
pub use snapshot_reader::read_pieces;

use crate::clock;
use crate::engine_queue::EngineQueue;
use crate::output_queue::OutputQueues;
use address_book::AddressBook;
use log_throttle::{LogThrottle, WarningKind};
use resolver::Resolver;
use send_queue::BoundedQueue;
use snapshot_reader::PieceQueue;

/// Time limit for the handshake on an open connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which `log_suppressed_warnings` looks for warnings to log.
const SUPPRESSED_WARNINGS_INTERVAL: Duration = Duration::from_secs(5);

type RaftQueue = Arc<BoundedQueue<RaftFrame>>;
type LinkQueue = Arc<BoundedQueue<LinkFrame>>;
type SnapshotQueue = Arc<BoundedQueue<SnapshotFrame>>;

/// The state that the tasks of all connections with other nodes share, such as the queues of frames
/// to send.
#[derive(Debug)]
pub struct Peers {
    engine_queue: Arc<EngineQueue>,
    /// The output queues of all connections to the engine. To add a new node to the cluster, this
    /// module opens an internal connection to the engine, and gets the reply through such a queue.
    output_queues: Arc<OutputQueues>,
    /// Addresses and identities of other nodes.
    pub address_book: AddressBook,
    raft: Mutex<BTreeMap<NodeId, RaftQueue>>,
    links: Mutex<BTreeMap<(NodeId, Side), LinkQueue>>,
    /// For every other node, the frames of snapshot transfers to send. The queue exists even while
    /// the connection for these frames is closed, because a frame in the queue causes the
    /// connection to open.
    snapshots: Mutex<BTreeMap<NodeId, SnapshotQueue>>,
    pieces: PieceQueue,
    resolver: Resolver,
    log_throttle: Mutex<LogThrottle>,
}

impl Peers {
    /// Creates the state of a node that has no connections to other nodes yet.
    #[must_use]
    pub fn new(engine_queue: Arc<EngineQueue>, output_queues: Arc<OutputQueues>) -> Self {
        Self {
            engine_queue,
            output_queues,
            address_book: AddressBook::default(),
            raft: Mutex::default(),
            links: Mutex::default(),
            snapshots: Mutex::default(),
            pieces: PieceQueue::default(),
            resolver: Resolver::default(),
            log_throttle: Mutex::default(),
        }
    }

    /// Ends this node's part in the cluster, because a member knows it with another data directory.
    pub fn set_directory_refused(&self, reason: String) {
        if self.address_book.set_directory_refused(reason) {
            self.engine_queue.post_urgent(Input::DirectoryRefused, 0);
        }
    }

    /// Sends a Raft frame to another node. Drops it if the connection for Raft frames is closed or
    /// its queue is full.
    pub fn send_raft(&self, to: NodeId, frame: RaftFrame) {
        let weight = frame.weight();
        if let Some(queue) = self.raft.lock().get(&to) {
            queue.push(frame, weight);
        }
    }

    /// Sends another node a frame about a snapshot: a part of the snapshot, the request for one, or
    /// the report that the snapshot is damaged. Drops the frame if the queue is full.
    pub fn send_snapshot(&self, to: NodeId, frame: SnapshotFrame) {
        let weight = frame.weight();
        if let Some(queue) = self.snapshots.lock().get(&to) {
            queue.push(frame, weight);
        }
    }

    /// Reads parts of a snapshot in the background and sends them to a node. If too many reads are
    /// pending, this request is dropped, and the node sends it again.
    pub fn send_piece(&self, to: NodeId, at: SnapshotAt, parts: Vec<FilePart>) {
        self.pieces.send(to, at, parts);
    }

    /// Reads parts of a snapshot in the background for a client. `request` contains the number of
    /// the client's connection and the number of its request. Returns false if too many reads are
    /// pending.
    pub fn read_piece(&self, request: (u64, u64), parts: Vec<FilePart>) -> bool {
        self.pieces.read(request, parts)
    }

    /// Sends forwarded client requests to another node, on the link (connection for such requests)
    /// that this node opened.
    pub fn send_forward(&self, to: NodeId, frame: LinkFrame) {
        self.send_link(to, Side::Opener, frame);
    }

    /// Sends a frame to another node on the link (connection for forwarded requests) that the other
    /// node opened. Such frames carry the replies to its requests, and messages for its
    /// subscribers.
    pub fn send_back(&self, to: NodeId, frame: LinkFrame) {
        self.send_link(to, Side::Reached, frame);
    }

    fn send_link(&self, to: NodeId, side: Side, frame: LinkFrame) {
        let weight = frame.weight();
        if let Some(queue) = self.links.lock().get(&(to, side))
            && !queue.push(frame, weight)
        {
            queue.close();
        }
    }

    /// Logs a warning about a peer, unless a similar warning was logged shortly before.
    fn warn(&self, kind: WarningKind, node: NodeId, line: String) {
        let line = self.log_throttle.lock().record(clock::now().mono, kind, node, line);
        if let Some(line) = line {
            tracing::warn!("{line}");
        }
    }
}

/// Regularly logs how many warnings about peers were suppressed because similar ones had been
/// logged before. Runs as long as the process.
pub async fn log_suppressed_warnings(peers: Arc<Peers>) {
    loop {
        tokio::time::sleep(SUPPRESSED_WARNINGS_INTERVAL).await;
        let due = peers.log_throttle.lock().take_due(clock::now().mono);
        for line in due {
            tracing::warn!("{line}");
        }
    }
}
