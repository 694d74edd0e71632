//! Sends the frames of a link in the order of its `LinkQueue`.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_engine::effect::{Input, Side};
use quorate_engine::flow_control::{LinkQueue, TURN_BYTES};
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::PEER_OUTPUT_MAX;
use quorate_protocol::peer::LinkFrame;
use quorate_protocol::peer_framing::{put_frame, put_piece};
use quorate_protocol::wire::Wire;
use tokio::sync::Notify;

use super::stream::PeerWriter;
use crate::handoff::engine_queue::EngineQueue;

#[derive(Debug)]
pub(super) struct LinkOutput {
    peer: NodeId,
    side: Side,
    engine_queue: Arc<EngineQueue>,
    /// `None` when the link is closed.
    queue: Mutex<Option<LinkQueue>>,
    changed: Notify,
}

impl LinkOutput {
    pub(super) fn new(peer: NodeId, side: Side, engine_queue: Arc<EngineQueue>) -> Self {
        let queue = Mutex::new(Some(LinkQueue::new(TURN_BYTES)));
        Self { peer, side, engine_queue, queue, changed: Notify::new() }
    }

    /// Returns `None` if the link is closed.
    fn change<T>(&self, change: impl FnOnce(&mut LinkQueue) -> T) -> Option<T> {
        let mut guard = self.queue.lock();
        let queue = guard.as_mut()?;
        let result = change(queue);
        if let Some(is_full) = queue.take_fullness().filter(|_| self.side == Side::Reached) {
            self.engine_queue.post_urgent(Input::LinkFull { peer: self.peer, is_full }, 0);
        }
        Some(result)
    }

    /// Closes the link if too much waits, because no frame may be lost without notice.
    pub(super) fn push(&self, frame: LinkFrame) {
        match self.change(|queue| (queue.bytes() <= PEER_OUTPUT_MAX).then(|| queue.push(frame))).flatten() {
            Some(()) => self.changed.notify_one(),
            None => self.close(),
        }
    }

    pub(super) fn close(&self) {
        self.change(LinkQueue::clear);
        *self.queue.lock() = None;
        self.changed.notify_one();
    }

    /// Writes frames until the link is closed or the connection fails.
    pub(super) async fn write(&self, writer: &mut PeerWriter) -> io::Result<()> {
        let (mut out, mut large) = (Vec::new(), bytes::Bytes::new());
        while let Some((small, next_large)) = self.change(|queue| (queue.take_small(), queue.take_large())) {
            for frame in small {
                put_frame(&frame, &mut out);
            }
            if let Some(frame) = next_large {
                large = frame.to_wire();
            }
            if !large.is_empty() {
                let piece = large.split_to(TURN_BYTES.min(large.len()));
                put_piece(&piece, !large.is_empty(), &mut out);
                if large.is_empty() {
                    self.change(LinkQueue::finish_large);
                }
            }
            if out.is_empty() {
                self.changed.notified().await;
            } else {
                writer.write_all(&out).await?;
                out.clear();
            }
        }
        Ok(())
    }
}
