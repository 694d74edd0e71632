//! Decides whether a group may get another message: QPAUSE, RATE, MAXLEASED, slowdowns and
//! crashes (`CrashStreak`). A throttle only keeps ready messages from being leased, so it causes no
//! failure.
//!
//! A *slowdown* begins while a node is full and all jobs of a group fail. A returned job needs a
//! row and a reason, often twenty times the memory of a waiting one. If the workers went through a
//! backlog while their database is down, they would use up the node's reserve. After that, no job
//! could be fetched, and so no memory could be freed.
//!
//! Invariants:
//! - A group is in `rows` only if its `rules` are not the default, or it has a `slowdown` or a
//!   `crash_streak`.
//! - `deadlines` has the `Throttle::deadline` of each row that has one.
//! - `Slowdown::pause_ms <= PAUSE_MAX_MS`, so a slowdown never stops deliveries. The first ACK ends
//!   it, and so does a NACK at a time when the nodes have memory.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use quorate_protocol::wire::Added;
use quorate_protocol::wire_struct;

use crate::shard_time::is_over;
use crate::state::ordered_table::Table;
use crate::state::queues::types::{
    Crash, CrashStreak, GroupNumber, RateWindow, ThrottleRules, is_at_max_leased,
};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// Each new job lengthens the pause of a slowdown by this time.
const PAUSE_INCREMENT_MS: u64 = 100;
const PAUSE_MAX_MS: u64 = 10_000;

wire_struct! {
    /// The NACKs of a group on a full node since its last ACK .
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Slowdown {
        pub returns: u32,
        /// The pause after the next new job. It is 0 until there are too many `returns`.
        pub pause_ms: u64,
        /// The shard time at which the present pause ends.
        pub until: Option<u64>,
    }
}

wire_struct! {
    /// A group has this row if anything may hold it back. The key is the group's number.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Throttle {
        pub slowdown: Added<Slowdown>,
        pub rules: ThrottleRules,
        /// The encoding is unambiguous because `recent` has fewer than 255 batches.
        pub crash_streak: Added<CrashStreak>,
        pub recent: RateWindow,
    }
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Throttles {
        replicated {
            rows: Table<GroupNumber, Throttle> = Table::new(TableId::Throttles),
        }
        local {
            /// Each `Throttle::deadline`.
            deadlines: BTreeSet<(u64, GroupNumber)>,
        }
    }
}

impl Throttle {
    /// If the rate or a slowdown holds the group back: the shard time at which this ends.
    fn closed_until(&self) -> Option<u64> {
        self.recent.used_up_until(self.rules.rate).max(self.slowdown.and_then(|slowdown| slowdown.until))
    }

    /// The shard time at which `forget_old` may let the group get more.
    fn deadline(&self) -> Option<u64> {
        self.closed_until().into_iter().chain(self.crash_streak.and_then(|streak| streak.until)).min()
    }

    fn forget_old(&mut self, now: u64) {
        self.crash_streak.0 = self.crash_streak.and_then(|streak| streak.at(now));
        if let Some(slowdown) = &mut self.slowdown.0 {
            slowdown.until.take_if(|until| is_over(*until, now));
        }
        self.recent.forget_old(self.rules.rate, now);
    }
}

impl Throttles {
    pub(crate) fn get(&self, group: GroupNumber) -> Option<&Throttle> {
        self.rows.get(&group)
    }

    /// Returns `None` if no user has limited the group.
    pub(crate) fn rules(&self, group: GroupNumber) -> Option<ThrottleRules> {
        self.get(group).map(|row| row.rules).filter(|rules| *rules != ThrottleRules::default())
    }

    pub(crate) fn is_paused(&self, group: GroupNumber) -> bool {
        self.get(group).is_some_and(|row| row.rules.is_paused)
    }

    /// Returns true if a group with this number of leases may get another message.
    pub(crate) fn admit(&self, group: GroupNumber, leased: impl FnOnce() -> usize) -> bool {
        self.get(group).is_none_or(|row| {
            let leased = leased();
            !row.rules.is_paused
                && row.closed_until().is_none()
                && !is_at_max_leased(row.rules.max_leased, leased)
                && row.crash_streak.is_none_or(|streak| streak.admits(leased))
        })
    }

    /// The deadline that has passed last before the shard time `time`.
    pub(crate) fn newest_due(&self, time: u64) -> Option<(u64, GroupNumber)> {
        self.deadlines.range(..(time, 0)).next_back().copied()
    }

    /// The groups whose deadlines have passed before the shard time `time`.
    pub(crate) fn due(&self, time: u64) -> impl Iterator<Item = GroupNumber> {
        self.deadlines.range(..(time, 0)).map(|(_, group)| *group)
    }

    pub(crate) fn first_deadline(&self) -> Option<(u64, GroupNumber)> {
        self.deadlines.first().copied()
    }

    /// Changes the rules of a group. Also forgets the deliveries that have left the window of its
    /// rate, and a pause that is over.
    pub(crate) fn change_rules(
        &mut self,
        group: GroupNumber,
        now: u64,
        change: impl FnOnce(&mut ThrottleRules),
    ) {
        self.change(group, |row| {
            change(&mut row.rules);
            row.forget_old(now);
        });
    }

    pub(crate) fn count_delivery(&mut self, group: GroupNumber, now: u64) {
        let Some(rate) = self.get(group).and_then(|row| row.rules.rate) else { return };
        self.change(group, |row| {
            row.forget_old(now);
            row.recent.count_delivery(rate, now);
        });
    }

    fn slowdown(&self, group: GroupNumber) -> Option<Slowdown> {
        *self.get(group)?.slowdown
    }

    /// Counts a failed job on a full node. Returns true if this begins a slowdown, because it is
    /// the last of `returns_max` in a row.
    pub(crate) fn count_return(&mut self, group: GroupNumber, returns_max: u32) -> bool {
        let mut slowdown = self.slowdown(group).unwrap_or_default();
        if slowdown.pause_ms > 0 {
            return false;
        }
        slowdown.returns = slowdown.returns.saturating_add(1);
        let begins = slowdown.returns >= returns_max;
        if begins {
            slowdown.pause_ms = PAUSE_INCREMENT_MS;
        }
        self.change(group, |row| row.slowdown.0 = Some(slowdown));
        begins
    }

    /// Called for the first delivery of a job. A retry causes no pause, because it needs no new
    /// memory, and a few jobs that always fail would keep all others waiting.
    pub(crate) fn pause_if_slowed(&mut self, group: GroupNumber, now: u64) {
        if let Some(mut slowdown) = self.slowdown(group).filter(|slowdown| slowdown.pause_ms > 0) {
            slowdown.until = Some(now.saturating_add(slowdown.pause_ms));
            slowdown.pause_ms = slowdown.pause_ms.saturating_add(PAUSE_INCREMENT_MS).min(PAUSE_MAX_MS);
            self.change(group, |row| row.slowdown.0 = Some(slowdown));
        }
    }

    /// Returns false if the group had no slowdown.
    pub(crate) fn end_slowdown(&mut self, group: GroupNumber) -> bool {
        let had_one = self.slowdown(group).is_some();
        if had_one {
            self.change(group, |row| row.slowdown.0 = None);
        }
        had_one
    }

    #[inline]
    pub(crate) fn crash_streak(&self, group: GroupNumber) -> Option<CrashStreak> {
        *self.get(group)?.crash_streak
    }

    pub(crate) fn count_crash(&mut self, group: GroupNumber, crash: Crash) {
        self.change(group, |row| row.crash_streak.0 = Some(CrashStreak::after(*row.crash_streak, crash)));
    }

    /// Called when a consumer asks for the messages of a group.
    #[inline]
    pub(crate) fn note_consumer(&mut self, group: GroupNumber, now: u64) {
        if let Some(streak) = self.crash_streak(group).filter(|streak| streak.until.is_none()) {
            self.change(group, |row| row.crash_streak.0 = Some(streak.begun(now)));
        }
    }

    pub(crate) fn end_crash_streak(&mut self, group: GroupNumber) {
        if self.crash_streak(group).is_some() {
            self.change(group, |row| row.crash_streak.0 = None);
        }
    }

    /// Replaces the row of a group.
    pub(crate) fn set(&mut self, group: GroupNumber, throttle: Throttle) {
        self.change(group, |row| *row = throttle);
    }

    pub(crate) fn remove(&mut self, group: GroupNumber) -> Throttle {
        let row = self.rows.remove(&group).unwrap_or_default();
        if let Some(time) = row.deadline() {
            self.deadlines.remove(&(time, group));
        }
        row
    }

    /// Changes the row of a group, which need not exist before or afterwards.
    fn change(&mut self, group: GroupNumber, change: impl FnOnce(&mut Throttle)) {
        let mut row = self.remove(group);
        change(&mut row);
        if row.rules != ThrottleRules::default() || row.slowdown.is_some() || row.crash_streak.is_some() {
            self.deadlines.extend(row.deadline().map(|time| (time, group)));
            self.rows.insert(group, row);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::op::Rate;

    use super::*;

    #[test]
    fn a_rate_holds_a_group_back_until_its_window_ends() {
        let mut throttles = Throttles::default();
        throttles.change_rules(1, 0, |rules| rules.rate = Some(Rate { count: 2, window_ms: 1000 }));
        for _ in 0..2 {
            assert!(throttles.admit(1, || 0));
            throttles.count_delivery(1, 100);
        }
        assert_eq!([1, 2].map(|group| throttles.admit(group, || 0)), [false, true]);
        assert_eq!(throttles.first_deadline(), Some((1100, 1)));
        throttles.change_rules(1, 1101, |_| {});
        assert_eq!((throttles.admit(1, || 0), throttles.first_deadline()), (true, None));
    }

    #[test]
    fn a_group_without_rules_has_no_row() {
        let mut throttles = Throttles::default();
        throttles.change_rules(1, 0, |rules| rules.max_leased = Some(3));
        assert_eq!([2, 3].map(|leased| throttles.admit(1, || leased)), [true, false]);
        throttles.change_rules(1, 0, |rules| rules.max_leased = None);
        assert_eq!(throttles.get(1), None);
    }

    #[test]
    fn the_pauses_of_a_slowdown_grow_up_to_a_limit() {
        let mut throttles = Throttles::default();
        assert_eq!([(); 3].map(|()| throttles.count_return(1, 2)), [false, true, false]);
        throttles.pause_if_slowed(1, 0);
        assert_eq!(throttles.first_deadline(), Some((PAUSE_INCREMENT_MS, 1)));
        for _ in 0..1000 {
            throttles.pause_if_slowed(1, 0);
        }
        assert_eq!((throttles.admit(1, || 0), throttles.first_deadline()), (false, Some((PAUSE_MAX_MS, 1))));
        assert!(throttles.end_slowdown(1) && !throttles.end_slowdown(1));
        assert_eq!((throttles.get(1), throttles.first_deadline()), (None, None));
    }
}
