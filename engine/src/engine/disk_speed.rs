//! Watches how long the writes of the journal take, and tells the operator of a slow disk.

use alloc::format;
use alloc::string::String;

use crate::effect::Level;

/// A disk is slow if `SLOW_WRITES` writes in a row each take longer than this.
const SLOW_WRITE_US: u64 = 100_000;
const SLOW_WRITES: u32 = 3;
/// The least time between two warnings of a slow disk.
const WARNING_INTERVAL_US: u64 = 60_000_000;
/// A disk has stalled if one write takes longer than this.
const STALLED_WRITE_US: u64 = 1_000_000;
/// After such a write, the node avoids leadership for this time.
const RECOVERY_US: u64 = 10_000_000;

/// The speed of this node's disk.
#[derive(Debug, Default)]
pub(super) struct DiskSpeed {
    /// The number of slow writes since the last fast one.
    slow_writes: u32,
    last_write_us: u64,
    next_warning: u64,
    stalled_until: Option<u64>,
}

impl DiskSpeed {
    /// Records the time that a write has taken.
    pub(super) fn record_write(&mut self, duration_us: u64) {
        self.slow_writes = if duration_us > SLOW_WRITE_US { self.slow_writes.saturating_add(1) } else { 0 };
        self.last_write_us = duration_us;
    }

    /// Returns true if the recent writes all were slow.
    pub(super) fn is_slow(&self) -> bool {
        self.slow_writes >= SLOW_WRITES
    }

    /// Returns true if the node should not lead, because it would delay all writes of its shards.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled_until.is_some()
    }

    /// Processes a tick, and returns a line for the log if one is due. `oldest_write` is the time
    /// at which the oldest unfinished write began.
    pub(super) fn tick(&mut self, now: u64, oldest_write: Option<u64>) -> Option<(Level, String)> {
        if oldest_write.is_some_and(|since| now > since + STALLED_WRITE_US) {
            if self.stalled_until.replace(now + RECOVERY_US).is_none() {
                return Some((Level::Warn, "slow disk: transferring leadership to other nodes".into()));
            }
        } else if self.stalled_until.take_if(|until| now > *until).is_some() {
            return Some((Level::Info, "the disk has recovered: this node accepts leadership again".into()));
        }
        if !self.is_slow() || now < self.next_warning {
            return None;
        }
        self.next_warning = now + WARNING_INTERVAL_US;
        let ms = self.last_write_us / 1000;
        let text = format!(
            "slow disk: a write took {ms} ms, which delays commands and elections; use a faster volume"
        );
        Some((Level::Warn, text))
    }
}
