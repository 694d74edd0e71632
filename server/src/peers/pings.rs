//! Measures the round trip to another node, on the connection of the heartbeats.
//!
//! The kernel knows a round trip too, but behind a proxy only that to the proxy.

use std::io;
use std::time::Duration;

use quorate_engine::effect::Input;
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::RaftFrame;
use quorate_protocol::wire::{Malformed, Wire};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::send_queue::BoundedQueue;
use super::stream::{PeerReader, PeerWriter};
use crate::handoff::engine_queue::EngineQueue;
use crate::os::clock;

const INTERVAL_US: u64 = 250_000;

/// What a node sends on the Raft channel. A ping has no bytes.
#[derive(Debug)]
pub(super) struct FrameOrPing(pub(super) Option<RaftFrame>);

impl Wire for FrameOrPing {
    fn put(&self, out: &mut Vec<u8>) {
        if let Some(frame) = &self.0 {
            frame.put(out);
        }
    }

    fn take(input: &mut bytes::Bytes) -> Result<Self, Malformed> {
        (!input.is_empty()).then(|| RaftFrame::take(input)).transpose().map(Self)
    }
}

/// Sends one ping at a time, until the connection ends.
pub(super) async fn ping(
    peer: NodeId,
    queue: &BoundedQueue<FrameOrPing>,
    reader: &mut PeerReader,
    engine_queue: &EngineQueue,
) {
    loop {
        let sent_us = clock::mono();
        if !queue.push(FrameOrPing(None), 0) || !matches!(reader.fill(1).await, Ok(true)) {
            return;
        }
        reader.buffer.clear();
        let sample_us = clock::mono() - sent_us;
        engine_queue.post_urgent(Input::RoundTrip { peer, sample_us }, 0);
        tokio::select! {
            () = sleep(Duration::from_micros(INTERVAL_US.saturating_sub(sample_us))) => {}
            _ = reader.fill(1) => return,
        }
    }
}

/// Answers pings until the connection fails.
pub(super) async fn answer(pinged: &Notify, writer: &mut PeerWriter) -> io::Result<()> {
    loop {
        pinged.notified().await;
        writer.write_all(&[0]).await?;
    }
}
