//! Sends and receives the frames on open connections to other nodes, until a connection ends.
//!
//! Each function returns when its connection fails, or when the future `until` returns a reason to
//! close it, for example that the other node was removed from the cluster.
//!
//! Invariant: `until` is polled first. So a frame that was queued after a rise of the feature level
//! never reaches a node without this level.

use std::sync::Arc;
use std::time::Duration;

use quorate_engine::effect::{Input, Side};
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::PEER_OUTPUT_MAX;
use quorate_protocol::peer::{LinkFrame, SnapshotFrame};
use quorate_protocol::wire::Wire;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::framing::{read_frames, write_all};
use super::handshake::RemoteNode;
use super::link_output::LinkOutput;
use super::log_throttle::WarningKind;
use super::pings::{self, FrameOrPing};
use super::send_queue::BoundedQueue;
use super::state::{Peers, RaftLane, RaftQueue, SnapshotQueue};
use super::stream::{PeerReader, PeerStream};
use crate::handoff::engine_queue::Priority;
use crate::os::sockets;

/// The connection for snapshot transfers is closed if no frame is sent on it for this time.
const SNAPSHOT_IDLE_TIMEOUT: Duration =
    if cfg!(test) { Duration::from_millis(200) } else { Duration::from_secs(10) };
/// A small frame of a link waits behind at most this much in the kernel.
const LINK_UNSENT_BYTES: u32 = 256 << 10;

fn log_closed(node: NodeId, why: &str, peers: &Peers) {
    let line = format!("closed a connection with node {}: {why}", node.0);
    peers.warn(WarningKind::Disconnected, Some(node), line);
}

/// Decodes frames and passes them to `handle`, until `handle` returns false, a frame is malformed,
/// or the connection ends.
async fn receive_frames<T: Wire>(
    reader: &mut PeerReader,
    node: NodeId,
    peers: &Peers,
    room: Priority,
    mut handle: impl FnMut(T, usize) -> bool,
) {
    let log_malformed = |why: &dyn std::fmt::Display| {
        let line = format!("node {} sent a frame that cannot be read: {why}", node.0);
        peers.warn(WarningKind::Frame, Some(node), line);
    };
    let end = read_frames(reader, (&peers.engine_queue, room), |frame| {
        let weight = frame.len();
        match T::from_wire(frame) {
            Ok(frame) => handle(frame, weight),
            Err(malformed) => {
                log_malformed(&malformed);
                false
            }
        }
    });
    if let Err(why) = end.await {
        log_malformed(&why);
    }
}

/// Waits until the peer closes the connection. This is for connections on which the peer sends
/// nothing.
async fn until_closed(reader: &mut PeerReader) {
    let _ = reader.fill(1).await;
}

/// Sends this node's Raft frames to a peer, until the connection ends.
pub(super) async fn send_raft(
    stream: PeerStream,
    remote: &RemoteNode,
    lane: RaftLane,
    peers: &Peers,
    until: impl Future<Output = String>,
) {
    let (node, queue) = (remote.hello.node, RaftQueue::new(BoundedQueue::new(PEER_OUTPUT_MAX)));
    peers.raft.lock().insert((node, lane), Arc::clone(&queue));
    let (mut reader, mut writer) = stream.into_split();
    let send = async {
        let mut out = Vec::new();
        while write_all(&mut writer, queue.take().await, &mut out).await.is_ok() {}
    };
    let receive = async {
        if lane == RaftLane::Urgent {
            pings::ping(node, &queue, &mut reader, &peers.engine_queue).await;
        } else {
            until_closed(&mut reader).await;
        }
    };
    tokio::select! {
        biased;
        why = until => log_closed(node, &why, peers),
        () = send => {}
        () = receive => {}
    }
    peers.raft.lock().retain(|_, current| !Arc::ptr_eq(current, &queue));
}

/// Receives a peer's Raft frames and passes them to the engine, until the connection ends.
pub(super) async fn receive_raft(
    stream: PeerStream,
    node: NodeId,
    peers: &Peers,
    until: impl Future<Output = String>,
) {
    peers.node_arrived.notify_waiters();
    let ((mut reader, mut writer), pinged) = (stream.into_split(), Notify::new());
    let receive = receive_frames(&mut reader, node, peers, Priority::Urgent, |FrameOrPing(frame), weight| {
        match frame {
            Some(frame) => {
                peers.engine_queue.post_urgent(Input::Raft { from: node, frame: Box::new(frame) }, weight)
            }
            None => pinged.notify_one(),
        }
        true
    });
    tokio::select! {
        biased;
        why = until => log_closed(node, &why, peers),
        () = receive => {}
        _ = pings::answer(&pinged, &mut writer) => {}
    }
}

/// Sends a peer the frames of snapshot transfers, until there has been no frame to send for
/// `SNAPSHOT_IDLE_TIMEOUT`.
pub(super) async fn send_snapshots(
    stream: PeerStream,
    node: NodeId,
    queue: &SnapshotQueue,
    peers: &Peers,
    until: impl Future<Output = String>,
) {
    let (mut reader, mut writer) = stream.into_split();
    let send = async {
        let mut out = Vec::new();
        while let Ok(frames) = timeout(SNAPSHOT_IDLE_TIMEOUT, queue.take()).await {
            if write_all(&mut writer, frames, &mut out).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        why = until => log_closed(node, &why, peers),
        () = send => {}
        () = until_closed(&mut reader) => {}
    }
}

/// Receives the frames of snapshot transfers from a peer and passes them to the engine, until the
/// connection ends.
pub(super) async fn receive_snapshots(
    stream: PeerStream,
    node: NodeId,
    peers: &Peers,
    until: impl Future<Output = String>,
) {
    let (mut reader, _writer) = stream.into_split();
    let receive = receive_frames(&mut reader, node, peers, Priority::Work, |frame: SnapshotFrame, weight| {
        peers.engine_queue.post(Input::Snapshot { from: node, frame }, weight);
        true
    });
    tokio::select! {
        biased;
        why = until => log_closed(node, &why, peers),
        () = receive => {}
    }
}

/// Sends and receives the frames of a link, until the link is closed or a newer one replaces it. A
/// link is a connection for forwarded client requests and their replies.
pub(super) async fn run_link(
    stream: PeerStream,
    peer: NodeId,
    side: Side,
    peers: &Peers,
    until: impl Future<Output = String>,
) {
    sockets::limit_unsent(stream.tcp(), LINK_UNSENT_BYTES);
    let queue = Arc::new(LinkOutput::new(peer, side, Arc::clone(&peers.engine_queue)));
    {
        let mut links = peers.links.lock();
        if let Some(old) = links.insert((peer, side), Arc::clone(&queue)) {
            old.close();
        }
        // `links` is still locked while `LinkUp` is posted here. The task of an older connection
        // (link) with this peer needs the same mutex to pass a frame to the engine. So the engine
        // gets no frame of the older link after this `LinkUp`.
        peers.engine_queue.post(Input::LinkUp { peer, side }, 64);
    }
    let (mut reader, mut writer) = stream.into_split();
    let receive = receive_frames(&mut reader, peer, peers, Priority::Work, |frame: LinkFrame, weight| {
        let links = peers.links.lock();
        let is_current = links.get(&(peer, side)).is_some_and(|current| Arc::ptr_eq(current, &queue));
        if is_current {
            peers.engine_queue.post(Input::Link { peer, side, frame }, weight);
        }
        is_current
    });
    tokio::select! {
        biased;
        why = until => log_closed(peer, &why, peers),
        () = receive => {}
        _ = queue.write(&mut writer) => {}
    }
    queue.close();
    let mut links = peers.links.lock();
    if links.get(&(peer, side)).is_some_and(|current| Arc::ptr_eq(current, &queue)) {
        links.remove(&(peer, side));
        peers.engine_queue.post(Input::LinkDown { peer, side }, 64);
    }
}
