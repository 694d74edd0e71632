//! What a request must know of a lock. One search of the holders finds all of it.

use quorate_protocol::limits::LOCK_HOLDERS_MAX;
use quorate_protocol::op::LockMode;

use super::rows::{Hold, Key};
use super::secondary_indexes::LockCounts;
use crate::deliberate_bugs::{ActiveBug, Bug};

/// A lock as one owner sees it. It is valid until a holder or a waiting request comes or goes.
pub(super) struct Standing {
    pub(super) counts: LockCounts,
    /// The owner's row, even if its lease has expired.
    pub(super) own: Option<(Key, Hold)>,
    /// The common mode of the holders.
    pub(super) mode: Option<LockMode>,
}

impl Standing {
    /// Returns true if the owner could hold the lock in this mode together with its present
    /// holders. Waiting requests are ignored.
    pub(super) fn may_hold(&self, mode: LockMode, bug: ActiveBug) -> bool {
        let mut others = self.counts.holds - usize::from(self.own.is_some());
        if bug.is(Bug::SlotOverbooked) && matches!(self.mode, Some(LockMode::Slots(_))) {
            others = others.saturating_sub(1);
        }
        admits(mode, others, self.mode) || bug.is(Bug::DoubleGrant)
    }

    /// Returns true if the lock can be granted at once: its holders allow it and no other request
    /// waits. If the owner already holds the lock as shared and wants it exclusively (`upgrades`),
    /// then waiting requests do not matter.
    pub(super) fn is_free(&self, upgrades: bool, mode: LockMode, bug: ActiveBug) -> bool {
        let is_first = upgrades || self.counts.waits == 0;
        (is_first || (mode == LockMode::Shared && bug.is(Bug::WaiterOvertaken))) && self.may_hold(mode, bug)
    }
}

/// Returns true if an owner can get a lock in mode `mode` while other owners hold the lock.
/// `others` is the number of these owners, and `mode_of_others` is their common mode.
pub(super) fn admits(mode: LockMode, others: usize, mode_of_others: Option<LockMode>) -> bool {
    let max = match mode {
        LockMode::Exclusive => 1,
        LockMode::Shared => LOCK_HOLDERS_MAX,
        LockMode::Slots(count) => count as usize,
    };
    others == 0 || others < max && mode_of_others == Some(mode)
}
