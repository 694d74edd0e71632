//! Limits how fast a node writes snapshots and message files, so that clients hardly notice them.
//!
//! This upkeep earns credit with the time, and with each byte of the log. So it keeps up with any
//! load: while a snapshot is written, its pace lets the log grow by only an eighth of its size.
//! Urgent upkeep needs no credit (`engine/snapshot_scheduler.rs`).
//!
//! Invariant: a turn writes at most one slice, also of urgent upkeep.

use quorate_protocol::limits::SNAPSHOT_SLICE;

const BYTES_PER_US: u64 = 8;
pub(crate) const BYTES_PER_LOG_BYTE: u64 = 8;
/// Upkeep begins with this credit, so a small state is written at once.
pub(crate) const UNPACED_BYTES: u64 = SNAPSHOT_SLICE as u64;
/// Smaller slices would cost more for their system calls than for their rows.
const SLICE_MIN_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub(crate) struct UpkeepPace {
    /// Both only rise. Their difference is the credit, or the debt after a long row.
    earned_bytes: u64,
    spent_bytes: u64,
    is_urgent: bool,
    has_written: bool,
}

impl Default for UpkeepPace {
    fn default() -> Self {
        Self { earned_bytes: UNPACED_BYTES, spent_bytes: 0, is_urgent: false, has_written: false }
    }
}

impl UpkeepPace {
    /// `log_bytes` is all that the node has written to its log. A node without upkeep saves no
    /// credit, because the next snapshot would spend it at full speed.
    pub(crate) fn begin_turn(&mut self, now_us: u64, log_bytes: u64, has_upkeep: bool) {
        self.earned_bytes = UNPACED_BYTES + now_us * BYTES_PER_US + log_bytes * BYTES_PER_LOG_BYTE;
        self.has_written = false;
        if !has_upkeep || self.is_urgent {
            self.spent_bytes = self.earned_bytes - UNPACED_BYTES;
        }
    }

    pub(crate) fn set_urgent(&mut self, is_urgent: bool) {
        self.is_urgent = is_urgent;
    }

    fn credit_bytes(&self) -> u64 {
        if self.is_urgent { u64::MAX } else { self.earned_bytes.saturating_sub(self.spent_bytes) }
    }

    pub(crate) fn has_credit(&self) -> bool {
        self.credit_bytes() >= SLICE_MIN_BYTES
    }

    /// Returns the size of the slice that this turn may write, at most once. The caller must then
    /// `spend` what it has written.
    pub(crate) fn take_slice(&mut self) -> Option<usize> {
        if !self.has_credit() || core::mem::replace(&mut self.has_written, true) {
            return None;
        }
        Some(usize::try_from(self.credit_bytes()).unwrap_or(usize::MAX).min(SNAPSHOT_SLICE))
    }

    pub(crate) fn spend(&mut self, bytes: usize) {
        self.spent_bytes += bytes as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the MB that are written in the thousand turns of this second.
    fn written_mb(pace: &mut UpkeepPace, second: u64, log_bytes_per_turn: u64) -> usize {
        let mut written = 0;
        for turn in second * 1000..(second + 1) * 1000 {
            pace.begin_turn(turn * 1000, turn * log_bytes_per_turn, true);
            let bytes = pace.take_slice().unwrap_or(0);
            assert_eq!(pace.take_slice(), None);
            pace.spend(bytes);
            written += bytes;
        }
        written / 1_000_000
    }

    #[test]
    fn the_pace_rises_with_the_load_up_to_one_slice_in_a_turn() {
        let written = [0, 2000, 100_000].map(|load| written_mb(&mut UpkeepPace::default(), 0, load));
        assert_eq!(written, [8, 24, 262]);
    }

    #[test]
    fn urgent_work_leaves_no_debt_and_an_idle_node_saves_no_credit() {
        let mut pace = UpkeepPace::default();
        pace.set_urgent(true);
        assert_eq!(written_mb(&mut pace, 0, 0), 262);
        pace.set_urgent(false);
        assert!((7..=8).contains(&written_mb(&mut pace, 1, 0)));
        pace.begin_turn(100_000_000, 0, false);
        assert_eq!(written_mb(&mut pace, 100, 0), 8);
    }
}
