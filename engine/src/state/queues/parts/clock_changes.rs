//! How the difference between wall time and shard time has changed. It does so when the clocks are
//! set, and in a downtime that does not count. With only the present difference, all that happened
//! before would get a wrong date.
//!
//! Invariant: `rows` is empty before `LevelChange::JobsDated`.

use crate::state::ordered_table::Table;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// Each election adds a row, so this is usually enough for years.
const ROWS_MAX: usize = 4096;

tables! {
    pub(crate) struct ClockChanges {
        replicated {
            /// From each shard time on: the Unix time at which shard time would have been 0.
            rows: Table<u64, i64> = Table::new(TableId::ClockChanges),
        }
    }
}

impl ClockChanges {
    /// Notes the clock at the present shard time.
    pub(crate) fn note(&mut self, time: u64, clock: i64) {
        if self.rows.map().last_key_value().is_some_and(|(_, last)| last.value == clock) {
            return;
        }
        // A new leader begins at the time of the last entry before the outage.
        self.rows.insert(time + 1, clock);
        if let Some((&oldest, _)) = self.rows.first().filter(|_| self.rows.len() > ROWS_MAX) {
            self.rows.remove(&oldest);
        }
    }

    /// Returns true if the clock has changed after the shard time `from`, and by `to`.
    pub(crate) fn has_change(&self, from: u64, to: u64) -> bool {
        self.rows.range(..=to).next_back().is_some_and(|(time, _)| *time > from)
    }

    /// The clock at a shard time, unless that is before the oldest row.
    pub(crate) fn known_at(&self, time: u64) -> Option<i64> {
        self.rows.range(..=time).next_back().map(|(_, clock)| *clock)
    }

    /// Like `known_at`, but the oldest row also stands for all earlier times.
    pub(crate) fn nearest_to(&self, time: u64) -> Option<i64> {
        self.known_at(time).or_else(|| self.rows.first().map(|(_, clock)| *clock))
    }

    /// Converts a shard time to milliseconds since 1970.
    pub(crate) fn date(&self, time: u64) -> Option<u64> {
        Some(time.saturating_add_signed(self.nearest_to(time)?))
    }
}
