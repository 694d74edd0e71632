//! The groups whose deliveries are paused or limited, and their recent deliveries.

use alloc::collections::BTreeSet;

use crate::shard_time::is_over;
use crate::state::ordered_table::Table;
use crate::state::queues::rows::{GroupNumber, Throttle, ThrottleRules};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Throttles {
        replicated {
            rows: Table<GroupNumber, Throttle> = Table::new(TableId::Throttles),
        }
        local {
            /// Each `Throttle::closed_until`.
            deadlines: BTreeSet<(u64, GroupNumber)>,
        }
    }
}

impl Throttle {
    fn closed_until(&self) -> Option<u64> {
        self.recent.used_up_until(self.rules.rate).max(self.slowdown.and_then(|it| it.until))
    }

    pub(crate) fn forget_old(&mut self, now: u64) {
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
            !row.rules.is_paused
                && row.closed_until().is_none()
                && row.rules.max_leased.is_none_or(|max| leased() < max as usize)
        })
    }

    /// The deadline that has passed last before the shard time `time`.
    pub(crate) fn newest_due(&self, time: u64) -> Option<(u64, GroupNumber)> {
        self.deadlines.range(..(time, 0)).next_back().copied()
    }

    pub(crate) fn first_deadline(&self) -> Option<(u64, GroupNumber)> {
        self.deadlines.first().copied()
    }

    pub(crate) fn count_delivery(&mut self, group: GroupNumber, now: u64) {
        let Some(rate) = self.get(group).and_then(|row| row.rules.rate) else { return };
        self.change(group, |row| {
            row.forget_old(now);
            row.recent.count_delivery(rate, now);
        });
    }

    /// Changes the row of a group, which need not exist before or afterwards.
    pub(crate) fn change(&mut self, group: GroupNumber, change: impl FnOnce(&mut Throttle)) {
        let mut row = self.remove(group);
        change(&mut row);
        if row.rules != ThrottleRules::default() || row.slowdown.is_some() {
            self.deadlines.extend(row.closed_until().map(|time| (time, group)));
            self.rows.insert(group, row);
        }
    }

    pub(crate) fn remove(&mut self, group: GroupNumber) -> Throttle {
        let row = self.rows.remove(&group).unwrap_or_default();
        row.closed_until().into_iter().for_each(|time| _ = self.deadlines.remove(&(time, group)));
        row
    }
}
