//! The state that the tasks of all connections with other nodes share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_engine::effect::{Input, Side};
use quorate_engine::journal::FilePart;
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::{LinkFrame, RaftFrame, SnapshotAt, SnapshotFrame};
use tokio::sync::Notify;

use super::address_book::AddressBook;
use super::clones::Clones;
use super::link_output::LinkOutput;
use super::log_throttle::{LogThrottle, WarningKind};
use super::peer_tls::PeerTls;
use super::pings::FrameOrPing;
use super::resolver::Resolver;
use super::send_queue::BoundedQueue;
use crate::handoff::engine_queue::EngineQueue;
use crate::handoff::output_queue::OutputQueues;
use crate::os::clock;
use crate::security::Security;

/// If this number of reads of snapshot pieces is pending, further requests are dropped.
const PENDING_READS_MAX: usize = 256;
/// Interval at which `log_suppressed_warnings` looks for warnings to log.
const SUPPRESSED_WARNINGS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) type RaftQueue = Arc<BoundedQueue<FrameOrPing>>;
pub(super) type SnapshotQueue = Arc<BoundedQueue<SnapshotFrame>>;

/// The two connections of the Raft channel. The receiver treats them alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RaftLane {
    Urgent,
    Bulk,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Requester {
    Node(NodeId, SnapshotAt),
    Client { conn: u64, request: u64 },
}

/// A request for a byte range of a snapshot.
#[derive(Debug)]
pub(super) struct PieceRequest {
    pub(super) to: Requester,
    pub(super) parts: Vec<FilePart>,
}

/// The queues of frames to send, and what this node knows of the others.
#[derive(Debug)]
pub struct Peers {
    pub(super) engine_queue: Arc<EngineQueue>,
    /// The output queues of all connections to the engine. To add a new node to the cluster, this
    /// module opens an internal connection to the engine, and gets the reply through such a queue.
    pub(super) output_queues: Arc<OutputQueues>,
    pub(super) tls: PeerTls,
    /// Addresses and identities of other nodes.
    pub address_book: AddressBook,
    pub(super) clones: Clones,
    /// Signals that a node has connected to this one, so that a new attempt may reach it.
    pub(super) node_arrived: Notify,
    pub(super) raft: Mutex<BTreeMap<(NodeId, RaftLane), RaftQueue>>,
    pub(super) links: Mutex<BTreeMap<(NodeId, Side), Arc<LinkOutput>>>,
    /// For every other node, the frames of snapshot transfers to send. The queue exists even while
    /// the connection for these frames is closed, because a frame in the queue causes the
    /// connection to open.
    pub(super) snapshots: Mutex<BTreeMap<NodeId, SnapshotQueue>>,
    pub(super) pieces: BoundedQueue<PieceRequest>,
    pub(super) resolver: Resolver,
    pub(super) log_throttle: Mutex<LogThrottle>,
}

impl Peers {
    /// Creates the state of a node that has no connections to other nodes yet.
    #[must_use]
    pub fn new(
        engine_queue: Arc<EngineQueue>,
        output_queues: Arc<OutputQueues>,
        security: Arc<Security>,
    ) -> Self {
        Self {
            engine_queue,
            output_queues,
            tls: PeerTls::start(security),
            address_book: AddressBook::default(),
            clones: Clones::new(),
            node_arrived: Notify::new(),
            raft: Mutex::default(),
            links: Mutex::default(),
            snapshots: Mutex::default(),
            pieces: BoundedQueue::new(PENDING_READS_MAX),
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
        let lane = if frame.is_bulk() { RaftLane::Bulk } else { RaftLane::Urgent };
        if let Some(queue) = self.raft.lock().get(&(to, lane)) {
            queue.push(FrameOrPing(Some(frame)), weight);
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
        self.pieces.push(PieceRequest { to: Requester::Node(to, at), parts }, 1);
    }

    /// Reads parts of a snapshot in the background for a request of a client. Returns false if too
    /// many reads are pending.
    pub fn read_piece(&self, conn: u64, request: u64, parts: Vec<FilePart>) -> bool {
        self.pieces.push(PieceRequest { to: Requester::Client { conn, request }, parts }, 1)
    }

    /// Sends a frame on the link on which this node has this `side`. Closes the link if its queue
    /// is full.
    pub fn send_link(&self, to: NodeId, side: Side, frame: LinkFrame) {
        if let Some(output) = self.links.lock().get(&(to, side)) {
            output.push(frame);
        }
    }

    /// Logs a warning about a peer, unless a similar warning was logged shortly before.
    pub(super) fn warn(&self, kind: WarningKind, node: Option<NodeId>, line: String) {
        let line = self.log_throttle.lock().note(clock::now().mono, kind, node, line);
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
