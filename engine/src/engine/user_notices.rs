//! The leader of shard 0 tells nodes that a change of users waits for them (`user_copy.rs`).
//!
//! A notice takes the link on which the node gets the replies to its renewals. So a node that can
//! keep its session also learns of every change.

use quorate_protocol::id::NodeId;
use quorate_protocol::peer::LinkFrame;

use crate::effect::{Effect, Effects, Side};
use crate::shard::Shard;

/// A notice is repeated at this interval, because it is lost if its link fails.
const REPEAT_US: u64 = 100_000;

#[derive(Default)]
pub(super) struct UserNotices {
    sent_version: u64,
    repeat_at_us: u64,
}

impl UserNotices {
    /// Sends the notices that are due, and returns their version, which concerns this node too.
    /// `first` is the local replica of shard 0.
    pub(super) fn send(&mut self, now: u64, me: NodeId, first: &Shard, fx: &mut Effects) -> Option<u64> {
        let version = first.awaited_users_version().filter(|_| first.leading().is_some())?;
        if version == self.sent_version && now < self.repeat_at_us {
            return None;
        }
        *self = Self { sent_version: version, repeat_at_us: now + REPEAT_US };
        let notice =
            |peer| Effect::Link { peer, side: Side::Reached, frame: LinkFrame::UsersChanged(version) };
        fx.extend(first.nodes_with_old_users().filter(|node| *node != me).map(notice));
        Some(version)
    }
}
