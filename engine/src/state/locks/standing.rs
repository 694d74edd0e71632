//! What a request must know of a lock. One search of the holders finds all of it.

use alloc::format;
use alloc::string::String;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::LOCK_HOLDERS_MAX;
use quorate_protocol::op::LockMode;

use super::rows::{Hold, Key, Owner};
use super::secondary_indexes::LockCounts;
use crate::deliberate_bugs::{ActiveBug, Bug};

/// A lock as one owner sees it. It is valid until a holder or a waiting request comes or goes.
pub(super) struct Standing {
    pub(super) counts: LockCounts,
    /// The owner's row, even if its lease has expired.
    pub(super) own: Option<(Key, Hold)>,
    /// The mode of the first holder. That of the others differs at most in the number of slots.
    pub(super) mode: Option<LockMode>,
}

impl Standing {
    /// Returns true if the owner could hold the lock in this mode together with its present
    /// holders. Waiting requests are ignored.
    pub(super) fn may_hold(&self, mode: LockMode, level: FeatureLevel, bug: ActiveBug) -> bool {
        let mut others = self.counts.holds - usize::from(self.own.is_some());
        if bug.is(Bug::SlotOverbooked) && matches!(self.mode, Some(LockMode::Slots(_))) {
            others = others.saturating_sub(1);
        }
        let level = if bug.is(Bug::SlotsKeptApart) { FeatureLevel::FLOOR } else { level };
        admits(mode, others, self.mode, level) || bug.is(Bug::DoubleGrant)
    }

    /// Returns true if the lock can be granted at once: its holders allow it and no other request
    /// waits. If the owner already holds the lock as shared and wants it exclusively (`upgrades`),
    /// then waiting requests do not matter.
    pub(super) fn is_free(
        &self,
        upgrades: bool,
        mode: LockMode,
        level: FeatureLevel,
        bug: ActiveBug,
    ) -> bool {
        let is_first = upgrades || self.counts.waits == 0;
        (is_first || (mode == LockMode::Shared && bug.is(Bug::WaiterOvertaken)))
            && self.may_hold(mode, level, bug)
    }
}

/// Returns true if an owner can get a lock in mode `mode` while other owners hold the lock.
/// `others` is the number of these owners, and `mode_of_others` is the mode of one of them.
pub(super) fn admits(
    mode: LockMode,
    others: usize,
    mode_of_others: Option<LockMode>,
    level: FeatureLevel,
) -> bool {
    let max = match mode {
        LockMode::Exclusive => 1,
        LockMode::Shared => LOCK_HOLDERS_MAX,
        LockMode::Slots(count) => count as usize,
    };
    let mixes = |other| are_slots(mode, other) && level.has(LevelChange::SlotsMixed);
    others == 0 || others < max && mode_of_others.is_some_and(|other| other == mode || mixes(other))
}

/// Returns true if an owner that holds a lock in mode `held` already has all rights of mode
/// `wanted`. An owner has one slot of a semaphore, whatever number of slots it names.
pub(super) fn satisfies(held: LockMode, wanted: LockMode) -> bool {
    held == wanted || held == LockMode::Exclusive || are_slots(held, wanted)
}

fn are_slots(mode: LockMode, other: LockMode) -> bool {
    matches!((mode, other), (LockMode::Slots(_), LockMode::Slots(_)))
}

/// The text of the error for a LOCK of a connection that holds the lock. Threads share the
/// connections of a pool, so each of them would take the same token for its own.
pub(super) fn refusal_of_repeat(
    ((_, token), hold): &(Key, Hold),
    wanted: LockMode,
    level: FeatureLevel,
    bug: ActiveBug,
) -> Option<String> {
    let is_upgrade = (hold.terms.mode, wanted) == (LockMode::Shared, LockMode::Exclusive);
    let is_refused = matches!(hold.owner, Owner::Conn(_))
        && !is_upgrade
        && level.has(LevelChange::RepeatedLocksRefused)
        && !bug.is(Bug::RepeatedLockGranted);
    is_refused.then(|| {
        format!(
            "this connection already holds the lock with token {token}; give each caller its own OWNER, \
             or extend the lease with RENEW"
        )
    })
}
