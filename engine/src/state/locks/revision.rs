//! The revision of a lock: a number that identifies its holders, for LOCKINFO AFTER.
//!
//! The revision is computed from the newest token among the holders and from their number, so
//! nothing is stored. These two identify the holders: tokens only rise, so after the grant of a
//! token, the holders with lower tokens can only become fewer.

use bytes::Bytes;
use quorate_protocol::limits::LOCK_HOLDERS_MAX;

use super::Locks;
use super::name::Name;

/// The highest revision. It is below 2^53, so JavaScript and Lua can hold it. Revisions repeat
/// after 2 · 10^12 grants. It is no power of two, because a restore skips a power of two of tokens.
const REVISION_MAX: u128 = 9_000_000_000_000_001;

impl Locks {
    /// Returns 0 if the lock is free.
    #[must_use]
    pub fn revision(&self, name: &Bytes) -> u64 {
        let name = Name::from(name);
        let newest = self.holds.range((name.clone(), 0)..=(name.clone(), u64::MAX)).next_back();
        newest.map_or(0, |((_, token), _)| revision_of(*token, self.counts(&name).holds))
    }

    /// Says whether to collect the locks whose holders change. Only a leader with waiting reads
    /// needs them.
    pub(crate) fn collect_changes(&mut self, is_on: bool) {
        self.changed = is_on.then(Default::default);
    }

    /// Returns the locks whose holders have changed since `collect_changes`, and stops collecting.
    pub(crate) fn take_changes(&mut self) -> impl Iterator<Item = Bytes> + use<> {
        self.changed.take().into_iter().flatten().map(|name| name.to_bytes())
    }

    pub(super) fn note_change(&mut self, name: &Name) {
        if let Some(changed) = &mut self.changed {
            changed.insert(name.clone());
        }
    }
}

fn revision_of(newest_token: u64, holders: usize) -> u64 {
    let number = u128::from(newest_token) * LOCK_HOLDERS_MAX as u128 + holders as u128;
    u64::try_from(1 + number % REVISION_MAX).expect("the revision is below 2^53")
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    #[test]
    fn revisions_differ_and_fit_a_float() {
        let mut seen = BTreeSet::new();
        for restores in [0, 1, 2, 3, 4, 1 << 13, (1 << 23) - 1] {
            for token in (1..4).map(|token| (restores << 40) + token) {
                for holders in [1, 2, LOCK_HOLDERS_MAX - 1, LOCK_HOLDERS_MAX] {
                    let revision = revision_of(token, holders);
                    assert!((1..1 << 53).contains(&revision) && seen.insert(revision), "{token} {holders}");
                }
            }
        }
    }
}
