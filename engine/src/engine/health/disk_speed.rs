//! Watches how long the writes of the journal take, and tells the operator of a slow disk.

use alloc::format;
use alloc::string::String;

use crate::effect::Level;

/// A disk is slow if `SLOW_WRITES` writes in a row each take longer than this.
const SLOW_WRITE_US: u64 = 100_000;
const SLOW_WRITES: usize = 3;
/// The least time between two warnings of a slow disk.
const WARNING_INTERVAL_US: u64 = 60_000_000;
/// A disk has stalled if one write takes longer than this.
const STALLED_WRITE_US: u64 = 1_000_000;
/// After such a write, the node avoids leadership for this time.
const RECOVERY_US: u64 = 10_000_000;

/// The speed of this node's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskSpeed {
    /// The durations of the last writes, the newest first.
    writes_us: [u64; SLOW_WRITES],
    /// While the log says that the disk is slow: the time of the next line.
    next_line_us: Option<u64>,
    stalled_until: Option<u64>,
}

impl DiskSpeed {
    /// Notes the time that a write has taken.
    pub(crate) fn note_write(&mut self, duration_us: u64) {
        self.writes_us.rotate_right(1);
        self.writes_us[0] = duration_us;
    }

    /// Returns the least duration of the recent writes if they all were slow, and otherwise 0.
    pub(super) fn slow_write_us(&self) -> u64 {
        self.writes_us.into_iter().min().filter(|least_us| *least_us > SLOW_WRITE_US).unwrap_or(0)
    }

    pub(super) fn is_slow(&self) -> bool {
        self.slow_write_us() > 0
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
        if self.next_line_us.is_some_and(|due_us| now < due_us) {
            return None;
        }
        if !self.is_slow() {
            return self.next_line_us.take().map(|_| (Level::Info, "the disk is no longer slow".into()));
        }
        self.next_line_us = Some(now + WARNING_INTERVAL_US);
        let ms = self.writes_us[0] / 1000;
        let text = format!(
            "slow disk: a write took {ms} ms, which delays commands and elections; use a faster volume"
        );
        Some((Level::Warn, text))
    }
}
