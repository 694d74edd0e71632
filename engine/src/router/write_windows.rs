//! Limits the bytes of the unanswered writes that this node has sent to each leader.
//!
//! A shard commits in order, so each byte that a leader accepts delays all later writes. Therefore
//! a backlog waits here, where connections take turns, and where no time-out runs.

use alloc::collections::BTreeMap;

use quorate_protocol::id::NodeId;

use super::wait::WaitReason;
use crate::flow_control::{Turns, Window};
use crate::timing::Timing;

/// Writes of a connection up to this part of the smallest window need no room: 4 KiB. So most
/// clients never wait here.
const FREE_PARTS: usize = 256;
/// In its turn, a connection sends one write, or writes up to this part of the smallest window.
const TURN_PARTS: usize = 16;
/// The largest window, as a multiple of the smallest.
const GROWTH_MAX: usize = 16;
/// Longer than the target for proposals, so that a leader always has the next commands.
const TARGET_LATENCY_US: u64 = 200_000;

/// An unanswered write.
#[derive(Debug, Clone, Copy)]
pub(super) struct InFlight {
    pub(super) to: NodeId,
    pub(super) bytes: usize,
    pub(super) sent_us: u64,
}

/// What a request needs of the window of its leader.
#[derive(Debug, Clone, Copy)]
pub(super) enum Claim {
    /// It takes no room, but must not pass the writes of its connection that wait for room.
    Turn,
    Room(InFlight),
}

/// The part of one connection in the windows.
#[derive(Debug, Default)]
pub(super) struct WindowShare {
    /// The size of the writes that were sent and are unanswered.
    in_flight_bytes: usize,
    /// True if the connection is queued in `WriteWindows`.
    awaits_turn: bool,
}

impl WindowShare {
    pub(super) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Returns the write that the caller must later pass to `answered` or `forget`.
    #[inline]
    pub(super) fn find_room(
        &mut self,
        conn: u64,
        claim: Claim,
        windows: &mut WriteWindows,
    ) -> Result<Option<InFlight>, WaitReason> {
        match claim {
            _ if self.awaits_turn => Err(WaitReason::WindowFull),
            Claim::Turn => Ok(None),
            Claim::Room(write) if windows.try_send(conn, write, self.in_flight_bytes) => {
                self.in_flight_bytes += write.bytes;
                Ok(Some(write))
            }
            Claim::Room(_) => {
                self.awaits_turn = true;
                Err(WaitReason::WindowFull)
            }
        }
    }

    pub(super) fn take_turn(&mut self) {
        self.awaits_turn = false;
    }

    pub(super) fn answered(
        &mut self,
        now: u64,
        write: InFlight,
        windows: &mut WriteWindows,
        (me, timing): (NodeId, Timing),
    ) {
        self.in_flight_bytes -= write.bytes;
        windows.answered(now, write, me, timing);
    }

    pub(super) fn forget(&mut self, write: InFlight, windows: &mut WriteWindows) {
        self.in_flight_bytes -= write.bytes;
        windows.forget(write);
    }
}

struct Leader {
    window: Window,
    waiting: Turns<u64>,
}

pub(super) struct WriteWindows {
    min_bytes: usize,
    leaders: BTreeMap<NodeId, Leader>,
    /// The leader for which a connection has its turn now, and what is left of this turn.
    turn: Option<(NodeId, usize)>,
}

impl WriteWindows {
    pub(super) fn new(min_bytes: usize) -> Self {
        Self { min_bytes, leaders: BTreeMap::new(), turn: None }
    }

    /// Counts a write and returns true, or queues its connection for `next_turn`. `conn_bytes` is
    /// the size of the other unanswered writes of the connection.
    fn try_send(&mut self, conn: u64, write: InFlight, conn_bytes: usize) -> bool {
        let (min_bytes, turn_bytes) = (self.min_bytes, self.min_bytes / TURN_PARTS);
        let needs_room = conn_bytes + write.bytes > min_bytes / FREE_PARTS;
        let Some(leader) = self.leaders.get_mut(&write.to) else {
            let window = Window::new(min_bytes, 2 * min_bytes, GROWTH_MAX * min_bytes);
            self.leaders.insert(write.to, Leader { window, waiting: Turns::default() });
            return self.try_send(conn, write, conn_bytes);
        };
        match &mut self.turn {
            Some((to, left_bytes)) if *to == write.to && *left_bytes >= write.bytes.min(turn_bytes) => {
                *left_bytes = left_bytes.saturating_sub(write.bytes);
            }
            _ if !needs_room || (leader.window.has_room() && leader.waiting.is_empty()) => {}
            _ => {
                leader.waiting.push(conn, write.bytes.max(turn_bytes));
                return false;
            }
        }
        leader.window.sent(write.bytes);
        true
    }

    /// Returns a waiting connection that may send now. The caller repeats this until `None`.
    pub(super) fn next_turn(&mut self) -> Option<u64> {
        let mut open = self.leaders.iter_mut().filter(|(_, leader)| leader.window.has_room());
        let next = open.find_map(|(node, leader)| Some((*node, leader.waiting.pop()?)));
        self.turn = next.map(|(node, _)| (node, self.min_bytes / TURN_PARTS));
        next.map(|(_, conn)| conn)
    }

    fn answered(&mut self, now: u64, write: InFlight, me: NodeId, timing: Timing) {
        let target_us = timing.with_round_trips(TARGET_LATENCY_US, if write.to == me { 2 } else { 3 });
        if let Some(leader) = self.leaders.get_mut(&write.to) {
            leader.window.confirmed(write.bytes, now.saturating_sub(write.sent_us), target_us);
        }
    }

    /// Removes a write that gets no reply from its leader.
    pub(super) fn forget(&mut self, write: InFlight) {
        if let Some(leader) = self.leaders.get_mut(&write.to) {
            leader.window.forget(write.bytes);
        }
    }
}
