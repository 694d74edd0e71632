//! Measures for how long a shard has had no leader.
//!
//! The *origin* is the Unix time at which shard time was 0. Each leader logs the latest origin that
//! the clocks of the voters permit. The next leader takes the earliest one that they permit then,
//! and the difference is the downtime. A clock that is set while a leader runs only moves the
//! origin.
//!
//! Invariants:
//! - The downtime is never too long while a majority of the voters has right clocks.
//! - A leader proposes no command and answers no read before it has counted the downtime. So no
//!   client sees what has expired meanwhile, and the downtime shortens no new deadline.

use quorate_protocol::id::Index;

use crate::shard::applied_state::AppliedState;
use crate::shard_time::ClockRange;

/// A leader logs the latest origin again if the logged one is wrong by more than this. It includes
/// the delays of messages, whose jitter must not make an idle shard write.
pub(super) const LATEST_TOLERANCE_MS: u64 = 100;
/// Each of two origins is rounded.
const ROUNDING_MS: u64 = 2;
/// While the known clocks disagree, a new leader waits this long for the others.
const UNDECIDED_WAIT_US: u64 = 2_000_000;
/// The latest origin falls only after this many ticks, or up to twice as many. Old messages, for
/// example after a freeze of this node, make the other clocks look early for a moment.
const PERIOD_TICKS: u32 = 100;

#[derive(Debug)]
pub(super) struct DowntimeMeter {
    started_us: u64,
    range: Option<ClockRange>,
    /// True if `range` is of the present tick.
    is_fresh: bool,
    /// The highest `ClockRange::latest_ms` of the previous and of the present period.
    highest_ms: [Option<i64>; 2],
    ticks: u32,
    /// The state has the downtime when this entry is applied. `None` until it is counted.
    counted_index: Option<Index>,
}

impl DowntimeMeter {
    pub(super) fn new(now: u64) -> Self {
        Self {
            started_us: now,
            range: None,
            is_fresh: false,
            highest_ms: [None; 2],
            ticks: 0,
            counted_index: None,
        }
    }

    pub(super) fn tick(&mut self) {
        self.is_fresh = false;
        self.ticks = (self.ticks + 1) % PERIOD_TICKS;
        if self.ticks == 0 {
            self.highest_ms = [self.highest_ms[1], None];
        }
    }

    /// Calls `range` once in each tick, and in each turn until the downtime is counted.
    pub(super) fn compare_clocks(&mut self, range: impl FnOnce() -> Option<ClockRange>) {
        if self.is_fresh {
            return;
        }
        self.range = range();
        if self.is_counted() {
            self.note_range();
        }
    }

    fn note_range(&mut self) {
        self.is_fresh = true;
        self.highest_ms[1] = self.highest_ms[1].max(self.range.map(|range| range.latest_ms));
    }

    pub(super) fn is_counted(&self) -> bool {
        self.counted_index.is_some()
    }

    /// Returns true if reads must wait.
    pub(super) fn is_awaited(&self, applied: &AppliedState) -> bool {
        self.counted_index.map_or_else(|| applied.state.awaits_downtime(), |index| applied.index < index)
    }

    /// Returns the downtime, or `None` while the leader waits for clocks. `applied` has all entries
    /// of former leaders.
    pub(super) fn measure(&self, now: u64, applied: &AppliedState) -> Option<u64> {
        if self.range.is_none_or(|range| range.is_undecided) && now < self.started_us + UNDECIDED_WAIT_US {
            return None;
        }
        let Some((range, origin_ms)) = self.range.zip(applied.state.downtime().latest_origin_ms) else {
            return Some(0);
        };
        let shard_ms = (now / 1000).saturating_add_signed(range.earliest_ms.saturating_sub(origin_ms));
        Some(shard_ms.saturating_sub(applied.time_ms).saturating_sub(LATEST_TOLERANCE_MS + ROUNDING_MS))
    }

    /// `logged_ms` is the latest origin of the former leader, as an offset to the time of this
    /// node.
    pub(super) fn note_counted(&mut self, index: Index, logged_ms: Option<i64>) {
        (self.counted_index, self.highest_ms, self.ticks) = (Some(index), [logged_ms, None], 0);
        self.note_range();
    }

    /// The latest wall clock that the voters permit, as an offset to the time of this node.
    pub(super) fn latest_offset_ms(&self) -> Option<i64> {
        self.highest_ms[0].max(self.highest_ms[1])
    }
}
