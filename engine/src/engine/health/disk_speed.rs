//! Watches how long the writes of the journal take, and tells the operator of a slow disk.

use alloc::format;
use alloc::string::String;

use crate::effect::Level;
use crate::timing::Timing;

/// A disk is slow if `SLOW_WRITES` writes in a row each take longer than this.
const SLOW_WRITE_US: u64 = 100_000;
const SLOW_WRITES: usize = 3;
/// The least time between two warnings of a slow disk.
const WARNING_INTERVAL_US: u64 = 60_000_000;
/// A disk has stalled if one write takes longer than this.
const STALLED_WRITE_US: u64 = 1_000_000;
/// The other nodes have got the same entry. This long after the beginning of a stall, they have
/// reported whether their disks have stalled too.
const COMPARISON_US: u64 = 300_000;
/// A disk hangs if one write takes longer than this. Then the clients of its leader get errors.
const HUNG_WRITE_US: u64 = 5_000_000;
/// After a stalled write, the node avoids leadership for this time, and until a write is quick.
const RECOVERY_US: u64 = 10_000_000;

#[derive(Debug, Clone, Copy)]
struct Stall {
    since_us: u64,
    until_us: u64,
}

/// The speed of this node's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskSpeed {
    /// The durations of the last writes, the newest first.
    writes_us: [u64; SLOW_WRITES],
    /// While the log says that the disk is slow: the time of the next line.
    next_line_us: Option<u64>,
    stall: Option<Stall>,
    /// For how long the oldest unfinished write has lasted.
    unfinished_us: Option<u64>,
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

    pub(in crate::engine) fn is_slow(&self) -> bool {
        self.slow_write_us() > 0
    }

    /// Returns true if the node should not lead, because it would delay all writes of its shards.
    pub(super) fn is_stalled(&self) -> bool {
        self.stall.is_some()
    }

    /// Returns true if the other nodes have had time to report a stall that began with this one.
    pub(crate) fn can_compare(&self, now: u64, timing: Timing) -> bool {
        self.stall.is_some_and(|stall| now > timing.with_round_trips(stall.since_us + COMPARISON_US, 1))
    }

    pub(super) fn hangs(&self) -> bool {
        self.unfinished_us.is_some_and(|us| us > HUNG_WRITE_US)
    }

    /// Returns true if the node must write something. An idle disk does not show its speed.
    pub(crate) fn needs_test(&self, now: u64) -> bool {
        self.unfinished_us.is_none() && self.stall.is_some_and(|stall| now > stall.until_us)
    }

    /// Processes a tick, and returns a line for the log if one is due. `oldest_write` is the time
    /// at which the oldest unfinished write began.
    pub(super) fn tick(&mut self, now: u64, oldest_write: Option<u64>) -> Option<(Level, String)> {
        self.unfinished_us = oldest_write.map(|since| now - since);
        let is_quick = self.writes_us[0] <= STALLED_WRITE_US;
        if self.unfinished_us.is_some_and(|us| us > STALLED_WRITE_US) {
            let since_us = self.stall.map_or(now, |stall| stall.since_us);
            if self.stall.replace(Stall { since_us, until_us: now + RECOVERY_US }).is_none() {
                let text = "slow disk: transferring leadership to other nodes, if their disks are faster";
                return Some((Level::Warn, text.into()));
            }
        } else if self.stall.take_if(|stall| now > stall.until_us && is_quick).is_some() {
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
