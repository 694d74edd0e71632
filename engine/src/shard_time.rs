//! Shard time: the clock for all deadlines of a shard.
//!
//! Every log entry carries a stamp of shard time. A new leader continues from the highest stamp in
//! its log, adds the downtime by the voters' wall clocks (`shard/leader/downtime.rs`), and from
//! then on the time that passes on its own monotonic clock. So stamps never fall. Leases do not
//! count the downtime (`state/downtime.rs`).
//!
//! A deadline takes effect with the first log entry whose stamp is later than the deadline. So on
//! all replicas, a key or a lease ends at the same entry. A deadline never takes effect early, but
//! it can take effect late. A lease is late by a millisecond, plus the time in which the shard had
//! no leader, plus up to `STAMP_INTERVAL_MS` for each change of leader.
//!
//! Subtlety: stamps are whole milliseconds, so the difference between two stamps can exceed the
//! time between them by almost 1 ms. If a lease ended as soon as a stamp reached its deadline, it
//! could end early for an owner that measures it by its own clock. So a lease ends one millisecond
//! later (`is_over`).

/// The interval at which the server sends `Input::Tick` to the engine, in microseconds.
pub const TICK: u64 = 20_000;

/// If a shard has pending deadlines, its leader writes a log entry with the present shard time at
/// least this often, even without commands.
pub(crate) const STAMP_INTERVAL_MS: u64 = 1000;

/// A node sends the renewals of its sessions this long before a regular entry, which then has them.
pub(crate) const RENEWAL_LEAD_US: u64 = 4 * TICK;
/// The offset between the two clocks of a node is rounded, so it varies by less than this.
const OFFSET_ERROR_US: u64 = 2000;

/// Returns the time of the node at which the last second of the wall clock has begun, up to `mono`.
/// All shards write their *regular entries* at these times, so they share commits of the journal.
/// Each commit costs whole disk blocks. A wrong wall clock only causes more of them.
pub(crate) fn whole_second_us(mono: u64, wall_offset_ms: i64) -> u64 {
    let offset_us = wall_offset_ms.rem_euclid(1000).unsigned_abs() * 1000;
    mono.saturating_sub((mono + offset_us) % 1_000_000)
}

/// Returns true if the deadline has passed at the shard time `time`, in milliseconds. A deadline
/// that equals `time` has not passed yet.
#[must_use]
pub(crate) fn is_over(deadline: u64, time: u64) -> bool {
    time > deadline
}

/// Returns the first shard time at which the deadline has passed, in milliseconds.
#[must_use]
pub(crate) fn over_at(deadline: u64) -> u64 {
    deadline.saturating_add(1)
}

/// What the wall clocks of a shard's voters agree on, as offsets to the time of this node. Their
/// median lies between the two bounds, whatever the unknown clocks show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockRange {
    pub earliest_ms: i64,
    pub latest_ms: i64,
    /// True if the bounds are far apart, and an unknown clock could decide between them.
    pub is_undecided: bool,
}

/// The leader's clock for shard time, the time to which all deadlines of the shard refer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShardClock {
    base_ms: u64,
    start_us: u64,
    last_stamp_ms: u64,
    /// The wall clock minus the time of the node.
    wall_offset_ms: i64,
    /// The time of the node at which the next regular entry is due.
    regular_us: u64,
}

impl ShardClock {
    /// Creates the clock of a new leader. `mono` is the present time of the node in microseconds.
    /// `highest` is the highest shard time in the log, from which this clock continues.
    #[must_use]
    pub(crate) fn new(mono: u64, highest: u64) -> Self {
        let regular_us = mono + STAMP_INTERVAL_MS * 1000;
        Self { base_ms: highest, start_us: mono, last_stamp_ms: highest, wall_offset_ms: 0, regular_us }
    }

    pub(crate) fn set_wall_offset(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
    }

    /// Returns the time of the node at which the next regular entry is due.
    pub(crate) fn regular_us(&self) -> u64 {
        self.regular_us
    }

    /// Returns the shard time in milliseconds. `mono` is the present time of the node in
    /// microseconds.
    #[must_use]
    pub(crate) fn read(&self, mono: u64) -> u64 {
        self.base_ms + mono.saturating_sub(self.start_us) / 1000
    }

    /// Returns the time of the node, in microseconds, at which shard time reaches `time`.
    #[must_use]
    pub(crate) fn mono_at(&self, time: u64) -> u64 {
        self.start_us.saturating_add(time.saturating_sub(self.base_ms).saturating_mul(1000))
    }

    /// Returns the time on the leader's own clock at which shard time was 0, in milliseconds. With
    /// it, deadlines in Unix time can be converted to shard time. It is negative if shard time was
    /// 0 before the leader's clock started.
    #[must_use]
    pub(crate) fn origin(&self) -> i64 {
        let millis = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
        millis(self.start_us / 1000).saturating_sub(millis(self.base_ms))
    }

    /// Returns the present shard time, with which the leader stamps a new log entry.
    pub(crate) fn stamp(&mut self, mono: u64) -> u64 {
        let stamp = self.read(mono);
        assert!(stamp >= self.last_stamp_ms, "shard time never falls");
        self.last_stamp_ms = stamp;
        let latest_us = mono + STAMP_INTERVAL_MS * 1000;
        self.regular_us = whole_second_us(latest_us + OFFSET_ERROR_US, self.wall_offset_ms).min(latest_us);
        stamp
    }

    /// Returns true if the leader must write a log entry now, even without commands, so that shard
    /// time advances. `deadline` is the next shard time at which something in the shard expires.
    #[must_use]
    pub(crate) fn is_due(&self, mono: u64, deadline: Option<u64>) -> bool {
        let Some(deadline) = deadline else { return false };
        let time = self.read(mono);
        // If the shard time of the last log entry has already reached the deadline, that entry has
        // ended everything that expires then. No further entry is needed.
        (time >= deadline && self.last_stamp_ms < deadline) || mono >= self.regular_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_time_continues_from_the_log_and_not_from_the_machine() {
        let mut clock = ShardClock::new(9_000_000, 500);
        assert_eq!(clock.stamp(9_000_000), 500);
        assert_eq!(clock.stamp(9_250_999), 750);
        assert_eq!(clock.origin(), 8_500);
        assert!(!clock.is_due(9_300_000, None));
        assert!(!clock.is_due(9_300_000, Some(801)));
        assert!(clock.is_due(9_301_000, Some(801)));
        assert!(clock.is_due(10_250_000, Some(u64::MAX)));
    }

    /// Leases must not end early, whatever the fraction of a millisecond is at which they begin and
    /// end.
    #[test]
    fn no_lease_ends_before_its_full_length() {
        for begin in (9_000_000..9_002_000).step_by(100) {
            let mut clock = ShardClock::new(9_000_000, 500);
            let deadline = clock.stamp(begin) + 7;
            for length in (5_000..7_000).step_by(100) {
                assert!(
                    !is_over(deadline, clock.read(begin + length)),
                    "the lease that began at {begin} ended after {length} us"
                );
            }
            assert!(is_over(deadline, clock.read(begin + 8_000)));
            assert!(clock.is_due(begin + 8_000, Some(over_at(deadline))));
        }
    }
}
