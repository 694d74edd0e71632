//! Limits how much expired state one log entry removes.
//!
//! A million keys may expire at the same time, and a closed connection may have held a million
//! locks. So each entry removes only a limited number of items, and a larger entry may remove more.
//! Later entries remove the rest. While items remain, the leader proposes entries without commands,
//! which only remove items (`Shard::flush`).
//!
//! Such an entry also takes a few items from the other end, whose deadlines have only just passed
//! (`State::expire_newest`). So the timers of others do not wait for the whole million.
//!
//! Invariant: the budget depends on the entry alone, so every replica removes the same state at the
//! same log position.
//!
//! Subtlety: an item may therefore be removed some entries later than its deadline says, but never
//! earlier. docs/concepts/long-work.md says what commands see in the meantime.

/// The units of work that a log entry without commands may spend on the removal of expired state.
/// The removal of a key costs one unit.
pub(crate) const EMPTY_ENTRY_UNITS: usize = 256;
/// The work that a log entry with commands may spend on the removal of expired state depends on its
/// length: one unit for this many bytes. So a longer entry may remove more.
const ENTRY_BYTES_PER_UNIT: usize = 64;
/// The units of work that a command may spend if it releases much state itself, such as the end of
/// a connection. Later log entries release the rest.
pub(crate) const COMMAND_UNITS: usize = 32;
/// How many of the newest deadlines of each kind pass the older ones in one log entry.
pub(crate) const NEWEST_DEADLINES: usize = 16;
/// What one byte of new memory counts toward `MULTI_WORK_MAX`, whose unit is one examined byte.
pub(crate) const NEW_BYTE_WORK: usize = 4;

/// The work that a log entry or a command may still spend on the removal of expired state, in
/// units. The removal of a key costs one unit. The release of a lock costs two, because the lock
/// may then be granted to a waiting request.
#[derive(Debug)]
pub struct WorkBudget(usize);

impl WorkBudget {
    /// The budget of a log entry with this length and number of commands.
    #[must_use]
    pub fn of_entry(bytes: usize, commands: usize) -> Self {
        Self(if commands == 0 { EMPTY_ENTRY_UNITS } else { 1 + bytes / ENTRY_BYTES_PER_UNIT })
    }

    /// The budget of a command that itself releases much state, such as the end of a connection.
    #[must_use]
    pub fn of_command() -> Self {
        Self(COMMAND_UNITS)
    }

    /// Takes half of the units away and returns them as a second budget. So the work that uses the
    /// second budget leaves the other half to more urgent work.
    #[must_use]
    pub fn split_off_half(&mut self) -> Self {
        let half = self.0 / 2;
        self.0 -= half;
        Self(half)
    }

    /// Adds the units that are left of another budget.
    pub fn join(&mut self, other: Self) {
        self.0 += other.0;
    }

    /// Runs work whose items are cheap: `per_unit` of them together cost one unit.
    pub fn spend_in_parts<R>(&mut self, per_unit: usize, work: impl FnOnce(&mut Self) -> R) -> R {
        let mut parts = Self(self.0.saturating_mul(per_unit));
        let result = work(&mut parts);
        self.0 = parts.0 / per_unit;
        result
    }

    /// A budget with this number of units.
    #[must_use]
    pub fn of_units(units: usize) -> Self {
        Self(units)
    }

    /// A budget without a limit, for tests.
    #[must_use]
    pub fn endless() -> Self {
        Self(usize::MAX)
    }

    pub(crate) fn units(&self) -> usize {
        self.0
    }

    /// Returns true if any units are left.
    #[must_use]
    pub fn has_units(&self) -> bool {
        self.0 > 0
    }

    /// Subtracts the cost of removing one item, for example a lock. Returns false if no units were
    /// left; then the caller must leave the item to a later log entry. A single remaining unit
    /// permits the removal of any item, even if the item costs more.
    pub fn take(&mut self, cost: usize) -> bool {
        let has_units = self.has_units();
        self.0 = self.0.saturating_sub(cost);
        has_units
    }
}

#[cfg(test)]
mod tests;
