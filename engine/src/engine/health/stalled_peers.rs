//! Remembers the stalls of other nodes' disks. Leadership does not return at once to a disk that
//! stalls now and then, because each return costs two elections and a pause.

use alloc::collections::BTreeMap;

use quorate_protocol::id::NodeId;

/// Two stalls that begin further apart are unrelated.
const INTERVAL_MAX_US: u64 = 600_000_000;

#[derive(Default)]
struct Stalls {
    /// When the last stall began.
    began_us: Option<u64>,
    /// The time from the beginning of the stall before it; 0 if there was none.
    interval_us: u64,
    is_stalled: bool,
    distrusted_until_us: u64,
}

#[derive(Default)]
pub(super) struct StalledPeers(BTreeMap<NodeId, Stalls>);

impl StalledPeers {
    /// Notes what a report of a node says.
    pub(super) fn note(&mut self, now: u64, node: NodeId, is_stalled: bool) {
        let stalls = self.0.entry(node).or_default();
        if is_stalled == core::mem::replace(&mut stalls.is_stalled, is_stalled) {
            return;
        }
        if is_stalled {
            let interval_us = stalls.began_us.replace(now).map(|began_us| now - began_us);
            stalls.interval_us = interval_us.filter(|us| *us <= INTERVAL_MAX_US).unwrap_or(0);
        } else {
            stalls.distrusted_until_us = stalls.distrusted_until_us.max(now + 2 * stalls.interval_us);
        }
    }

    /// Returns true until a disk has worked for twice the time between its last two stalls.
    pub(super) fn may_stall_again(&self, now: u64, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|stalls| now < stalls.distrusted_until_us)
    }
}
