//! Finds deadlocks: sets of owners that wait for each other.
//!
//! The search simulates how waiting owners could finish. An owner without a waiting request is
//! assumed to release all its locks. Requests are then granted by the usual rules (shared,
//! exclusive, first come first served, upgrades first), and this repeats. Owners that still wait at
//! the end are deadlocked. (Holt, "Some deadlock properties of computer systems", 1972.)
//!
//! Invariant: before a request begins to wait, no set of owners is deadlocked. So a new deadlock
//! contains the owner of the new request, and only owners that wait for this owner, directly or
//! indirectly, can be part of it.
//!
//! Subtlety: to find out whether this owner is deadlocked, it is enough to simulate the owners that
//! block it, directly or indirectly, or the owners that it blocks. Two searches for these sets run
//! in turns, and the one that ends first provides the owners for the simulation. Usually one of the
//! sets is small: most owners in a long queue block few others, and the holder of the lock seldom
//! waits. The time is about linear in the size of the smaller set, so a request is slow only if
//! both sets are large.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::op::LockMode;

use super::Locks;
use super::name::Name;
use super::rows::{Key, LockWait, Owner};
use super::standing::admits;
use crate::deliberate_bugs::Bug;

/// When the text of a cycle has this length, `...` stands for its further owners.
const CYCLE_TEXT_BYTES: usize = 256 << 10;

/// A search for the owners that block a given owner directly or indirectly, or for the owners that
/// it blocks. Each `advance` reads about one row, so that two searches can run in turns.
struct Search<'a, I> {
    start: &'a Owner,
    found: BTreeSet<&'a Owner>,
    /// Owners that were found, but whose neighbours are not read yet.
    pending: Vec<&'a Owner>,
    /// The neighbours that the next calls of `advance` read: `None` for a row without a neighbour.
    neighbours: I,
    /// True if the search has found `start` again. Otherwise there is no deadlock.
    returns_to_start: bool,
}

impl<'a, I: Iterator<Item = Option<&'a Owner>>> Search<'a, I> {
    fn new(start: &'a Owner, neighbours: I) -> Self {
        let found = BTreeSet::from([start]);
        Self { start, found, pending: Vec::new(), neighbours, returns_to_start: false }
    }

    /// Returns false if the search is complete.
    fn advance(&mut self, neighbours_of: impl Fn(&'a Owner) -> I) -> bool {
        if let Some(neighbour) = self.neighbours.next() {
            self.returns_to_start |= neighbour == Some(self.start);
            self.pending.extend(neighbour.filter(|owner| self.found.insert(owner)));
            return true;
        }
        let next = self.pending.pop().map(neighbours_of);
        next.map(|neighbours| self.neighbours = neighbours).is_some()
    }

    /// The owners that a complete search has found; `None` if they cannot be deadlocked.
    fn candidates(self) -> Option<BTreeSet<&'a Owner>> {
        self.returns_to_start.then_some(self.found)
    }
}

/// The state of a lock while `Locks::simulate` tries whether all waiting owners could finish.
#[derive(Default)]
struct SimulatedLock<'a> {
    queue: BTreeMap<&'a Key, &'a LockWait>,
    /// The owners that hold the lock and still wait for another lock, with the mode in which they
    /// hold this one. Owners that wait for nothing are left out, because they will release the
    /// lock.
    holders: BTreeMap<&'a Owner, LockMode>,
}

impl<'a> SimulatedLock<'a> {
    /// Grants the lock to the first request in the queue if the present holders allow it. Returns
    /// the new holder.
    fn grant(&mut self) -> Option<&'a Owner> {
        let (_, &wait) = self.queue.first_key_value()?;
        let own = usize::from(self.holders.contains_key(&wait.owner));
        let mut others = self.holders.iter().filter(|(holder, _)| **holder != &wait.owner);
        if !admits(wait.mode, self.holders.len() - own, others.next().map(|(_, &mode)| mode)) {
            return None;
        }
        self.queue.pop_first();
        self.holders.insert(&wait.owner, wait.mode);
        Some(&wait.owner)
    }
}

impl Locks {
    /// The deadlock that the newest request of `owner` would cause; `None` if there is none. The
    /// text `a:L1 -> b:L2 -> a` means: a waits for lock L1, which b blocks, and b waits for L2,
    /// which a blocks.
    pub(super) fn find_cycle(&self, owner: &Owner, level: FeatureLevel) -> Option<String> {
        if self.bug.is(Bug::DeadlockIgnored) {
            return None;
        }
        let mut blockers = Search::new(owner, self.blockers_of(owner));
        let mut blocked = Search::new(owner, self.blocked_by(owner));
        let candidates = loop {
            self.searched_rows.update(|rows| rows + 1);
            if !blockers.advance(|owner| self.blockers_of(owner)) {
                break blockers.candidates()?;
            }
            if !blocked.advance(|owner| self.blocked_by(owner)) {
                break blocked.candidates()?;
            }
        };
        let deadlocked = self.simulate(&candidates);
        deadlocked.contains_key(owner).then(|| self.describe_cycle(owner, &deadlocked, level))
    }

    /// The owners that block `owner` directly. In each queue, this is only the owner just ahead,
    /// because the search continues from there. The first in the queue is blocked by the holders.
    fn blockers_of<'a>(&'a self, owner: &'a Owner) -> impl Iterator<Item = Option<&'a Owner>> {
        let blockers = self.index.waits_by_owner.of(owner).flat_map(|key| {
            let ahead = self.waits.range((key.0.clone(), 0)..key.clone()).next_back();
            let holds = ahead.is_none().then(|| self.holds_of(&key.0));
            let holders = holds.into_iter().flatten().map(|(_, hold)| &hold.owner);
            ahead.map(|(_, wait)| &wait.owner).into_iter().chain(holders)
        });
        blockers.map(move |other| (other != owner).then_some(other))
    }

    /// The owners that `owner` blocks directly: in each queue, only the next one.
    fn blocked_by<'a>(&'a self, owner: &'a Owner) -> impl Iterator<Item = Option<&'a Owner>> {
        let waits = self.index.waits_by_owner.of(owner).map(|(name, position)| (name, position + 1));
        let holds = self.index.holds_by_owner.of(owner).map(|(name, _)| (name, 0));
        waits.chain(holds).map(move |(name, position)| {
            let mut behind = self.waits.range((name.clone(), position)..=(name.clone(), u64::MAX));
            behind.next().map(|(_, wait)| &wait.owner).filter(|other| *other != owner)
        })
    }

    /// Simulates that the owners get the locks for which they wait, and then release all their
    /// locks. Returns the owners that can never finish, each with a request that still waits. All
    /// other owners are ignored, because they can finish.
    fn simulate<'a>(&'a self, owners: &BTreeSet<&'a Owner>) -> BTreeMap<&'a Owner, &'a Key> {
        let mut open_waits: BTreeMap<&Owner, usize> = BTreeMap::new();
        let mut held: BTreeMap<&Owner, Vec<&Name>> = BTreeMap::new();
        let mut locks: BTreeMap<&Name, SimulatedLock<'_>> = BTreeMap::new();
        for key in owners.iter().flat_map(|owner| self.index.waits_by_owner.of(owner)) {
            let wait = self.waits.get(key).expect("every index entry has a row");
            *open_waits.entry(&wait.owner).or_default() += 1;
            locks.entry(&key.0).or_default().queue.insert(key, wait);
        }
        for (name, lock) in &mut locks {
            // An owner without a waiting request is assumed to release its locks, so its locks are
            // ignored.
            for (_, hold) in self.holds_of(name).filter(|(_, hold)| open_waits.contains_key(&hold.owner)) {
                lock.holders.insert(&hold.owner, hold.terms.mode);
                held.entry(&hold.owner).or_default().push(name);
            }
        }
        let mut unchecked: Vec<&Name> = locks.keys().copied().collect();
        while let Some(name) = unchecked.pop() {
            while let Some(owner) = locks.get_mut(name).and_then(SimulatedLock::grant) {
                held.entry(owner).or_default().push(name);
                let left = open_waits.get_mut(owner).expect("every owner in the queue waits");
                *left -= 1;
                if *left > 0 {
                    continue;
                }
                for freed in held.remove(owner).unwrap_or_default() {
                    let lock = locks.get_mut(freed).expect("a held lock is part of the simulation");
                    lock.holders.remove(owner);
                    unchecked.push(freed);
                }
            }
        }
        locks.into_values().flat_map(|lock| lock.queue).map(|(key, wait)| (&wait.owner, key)).collect()
    }

    /// Finds a deadlocked owner that prevents the grant of the waiting request `key`. The caller
    /// builds the text of a cycle that begins with the owner `first`. If `first` holds the lock,
    /// then it is preferred, because the cycle is then complete and the text stays short.
    fn blocker<'a>(
        &self,
        key: &Key,
        first: &Owner,
        deadlocked: &BTreeMap<&'a Owner, &'a Key>,
    ) -> Option<&'a Owner> {
        let request = self.waits.get(key).expect("a deadlocked request waits");
        let first = self.find_hold(first, &key.0).map(|(_, hold)| (hold.owner, hold.terms.mode));
        let holders = || self.holds_of(&key.0).map(|(_, hold)| (&hold.owner, hold.terms.mode));
        let ahead =
            || self.waits.range((key.0.clone(), 0)..key.clone()).map(|(_, wait)| (&wait.owner, wait.mode));
        let blockers = || first.iter().map(|(owner, mode)| (owner, *mode)).chain(holders()).chain(ahead());
        let deadlocked = |owner: &Owner| {
            let known = deadlocked.get_key_value(owner).filter(|_| *owner != request.owner);
            known.map(|(owner, _)| *owner)
        };
        let conflicts = |mode: LockMode| mode != LockMode::Shared || request.mode != mode;
        let conflicting =
            blockers().filter(|(_, mode)| conflicts(*mode)).find_map(|(owner, _)| deadlocked(owner));
        // A shared request also waits if the lock has the maximum number of shared holders. Then
        // every holder blocks it.
        conflicting.or_else(|| blockers().find_map(|(owner, _)| deadlocked(owner)))
    }

    /// Describes a cycle of deadlocked owners as text. The cycle begins with `owner` if `owner` is
    /// part of one.
    fn describe_cycle(
        &self,
        owner: &Owner,
        deadlocked: &BTreeMap<&Owner, &Key>,
        level: FeatureLevel,
    ) -> String {
        let mut path: Vec<&Owner> = Vec::new();
        let mut positions: BTreeMap<&Owner, usize> = BTreeMap::new();
        let (&first, _) = deadlocked.get_key_value(owner).expect("the owner is deadlocked");
        let mut at = first;
        while !positions.contains_key(at) {
            positions.insert(at, path.len());
            path.push(at);
            at = self
                .blocker(deadlocked[at], first, deadlocked)
                .expect("a deadlocked owner blocks every deadlocked request");
        }
        let mut text = String::new();
        for owner in &path[positions[at]..] {
            if text.len() >= CYCLE_TEXT_BYTES && level.has(LevelChange::LongCyclesShortened) {
                text.push_str("... -> ");
                break;
            }
            text.push_str(&format!("{owner}:{} -> ", deadlocked[*owner].0.escape_ascii()));
        }
        text.push_str(&format!("{at}"));
        text
    }
}
