//! The workload of live messages: between their other requests, clients publish messages with
//! PUBLISH and SPUBLISH, and change their subscriptions.
//!
//! Only ordered clients (RESP) do so. `check/live_messages.rs` checks what they receive.

use bytes::Bytes;
use quorate_protocol::live_messages::{ChannelKind, ChannelNames, LiveCommand, LiveMessage};

use super::World;
use crate::workload::names::name;

/// The number of channels (`live0`, `live1`).
const CHANNELS: u64 = 2;
/// The patterns of PSUBSCRIBE. The first one matches both channels, the second one matches `live1`.
const PATTERNS: [&str; 2] = ["live*", "live1*"];
/// If nothing fails, a message reaches all subscribers within this time.
const DELIVERY_MAX_US: u64 = 2_000_000;
/// After the last fault, nodes may still be connecting to each other, so messages may be lost. Then
/// the clients publish new ones, up to this many times.
const ATTEMPTS_MAX: usize = 5;

impl World {
    /// Sends a client's next command about live messages, if the client sends one now.
    pub fn send_next_live_command(&mut self, at: usize) {
        if !self.plan.live_messages || !self.clients[at].ordered || self.client_rng.chance(500) {
            return;
        }
        let rng = &mut self.client_rng;
        let kind = rng.pick(&[ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Sharded]);
        let channel = name("live", rng.below(CHANNELS));
        let names = match kind {
            ChannelKind::Pattern => vec![rng.pick(&PATTERNS).into()],
            _ => vec![channel.clone()],
        };
        match rng.below(10) {
            0..=2 => self.send_live_command(at, LiveCommand::Subscribe(ChannelNames { kind, names })),
            3 => self.send_live_command(at, LiveCommand::Unsubscribe(ChannelNames { kind, names })),
            _ => self.publish_live_message(at, kind == ChannelKind::Sharded, channel),
        }
    }

    fn publish_live_message(&mut self, at: usize, is_sharded: bool, channel: Bytes) {
        let body = self.checks.live_messages.next_body();
        self.send_live_command(at, LiveCommand::Publish(LiveMessage { is_sharded, channel, body }));
    }

    /// Checks that messages reach all subscribers after all faults have ended. Returns false if a
    /// check fails.
    pub fn live_messages_arrive(&mut self) -> bool {
        if !self.plan.live_messages {
            return true;
        }
        for attempt in 1.. {
            let since = self.time;
            for at in 0..self.clients.len() {
                if self.clients[at].ordered && self.clients[at].conn.is_some() {
                    self.publish_live_message(at, false, name("live", 1));
                    self.publish_live_message(at, true, name("live", 0));
                }
            }
            let later = self.time + DELIVERY_MAX_US;
            if !self.run_until(later) {
                return false;
            }
            match self.checks.live_messages.all_arrived(since) {
                Err(text) if attempt == ATTEMPTS_MAX => {
                    self.fail("live messages reach all subscribers", text);
                    return false;
                }
                Err(_) => {}
                Ok(()) => break,
            }
        }
        true
    }
}
