//! Finds deadlocks: sets of owners that wait for each other.
//!
//! The search simulates how waiting owners could finish. An owner without a waiting request is
//! assumed to release all its locks. Requests are then granted by the usual rules (shared,
//! exclusive, first come first served, upgrades first), and this repeats. Owners that still wait at
//! the end are deadlocked. (Holt, "Some deadlock properties of computer systems", 1972.)
//!
//! A request can name *outer* locks (WITHIN), which may have other owners. Their holders keep them
//! until that request is granted. So its owner blocks all that wait for them, even itself.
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
use super::rows::{Hold, Key, LockWait, Owner};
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
    /// The holders that must keep the lock because a request still waits. The others are left out,
    /// because they will release the lock.
    holders: BTreeMap<&'a Owner, SimulatedHold<'a>>,
}

struct SimulatedHold<'a> {
    mode: LockMode,
    /// The row and the mode of the real holder. `None` if only the simulation has granted the lock.
    real: Option<(&'a Key, LockMode)>,
}

/// The requests of a simulation that still wait, counted by what they keep from being released.
#[derive(Default)]
struct OpenWaits<'a> {
    by_owner: BTreeMap<&'a Owner, usize>,
    by_outer: BTreeMap<&'a Key, usize>,
}

impl<'a> OpenWaits<'a> {
    fn add(&mut self, wait: &'a LockWait) {
        *self.by_owner.entry(&wait.owner).or_default() += 1;
        for outer in &wait.within {
            *self.by_outer.entry(outer).or_default() += 1;
        }
    }

    fn remove(&mut self, wait: &LockWait) {
        *self.by_owner.get_mut(&wait.owner).expect("the request was added") -= 1;
        for outer in &wait.within {
            *self.by_outer.get_mut(outer).expect("the request was added") -= 1;
        }
    }

    fn has_owner(&self, owner: &Owner) -> bool {
        self.by_owner.get(owner).is_some_and(|count| *count > 0)
    }

    fn has_outer(&self, key: &Key) -> bool {
        self.by_outer.get(key).is_some_and(|count| *count > 0)
    }
}

impl<'a> SimulatedLock<'a> {
    /// Grants the lock to the first request in the queue if the present holders allow it. Returns
    /// that request.
    fn grant(&mut self, level: FeatureLevel) -> Option<&'a LockWait> {
        let (_, &wait) = self.queue.first_key_value()?;
        let own = usize::from(self.holders.contains_key(&wait.owner));
        let mut others = self.holders.iter().filter(|(holder, _)| **holder != &wait.owner);
        if !admits(wait.mode, self.holders.len() - own, others.next().map(|(_, hold)| hold.mode), level) {
            return None;
        }
        self.queue.pop_first();
        let real = self.holders.get(&wait.owner).and_then(|hold| hold.real);
        // No search runs if a change of the mode is withdrawn. So the holder admits only what both
        // modes admit, which is nothing.
        let has_two_modes = real.is_some() && level.has(LevelChange::NestedLocksSearched);
        let mode = if has_two_modes { LockMode::Exclusive } else { wait.mode };
        self.holders.insert(&wait.owner, SimulatedHold { mode, real });
        Some(wait)
    }

    /// Lets a holder release the lock, unless it still waits or the lock is an outer one. That
    /// stays as it was before an upgrade, because no search runs if the upgrade is withdrawn.
    fn release(&mut self, holder: &Owner, open: &OpenWaits<'_>) {
        let Some(hold) = self.holders.get_mut(holder).filter(|_| !open.has_owner(holder)) else { return };
        match hold.real.filter(|(key, _)| open.has_outer(key)) {
            Some((_, mode)) => hold.mode = mode,
            None => _ = self.holders.remove(holder),
        }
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
        let deadlocked = self.simulate(&candidates, level);
        deadlocked.contains_key(owner).then(|| self.describe_cycle(owner, &deadlocked, level))
    }

    /// The owners that block `owner` directly. In each queue, this is only the owner just ahead,
    /// because the search continues from there. The first in the queue is blocked by the holders,
    /// and by the owners that wait within their holds.
    fn blockers_of<'a>(&'a self, owner: &'a Owner) -> impl Iterator<Item = Option<&'a Owner>> {
        self.index.waits_by_owner.of(owner).flat_map(move |key| {
            let ahead = self.waits.range((key.0.clone(), 0)..key.clone()).next_back();
            let holds = ahead.is_none().then(|| self.holds_of(&key.0));
            let holders = holds.into_iter().flatten().flat_map(move |(held, hold)| {
                let holder = (hold.owner != *owner).then_some(&hold.owner);
                [holder].into_iter().chain(self.owners_within(held).map(Some))
            });
            ahead.map(|(_, wait)| Some(&wait.owner)).into_iter().chain(holders)
        })
    }

    /// The owners of the waiting requests that name this holder as an outer one.
    fn owners_within<'a>(&'a self, held: &'a Key) -> impl Iterator<Item = &'a Owner> {
        self.index.waits_by_outer.of(held).map(|key| &self.wait_at(key).owner)
    }

    fn wait_at(&self, key: &Key) -> &LockWait {
        self.waits.get(key).expect("every index entry has a row")
    }

    /// The owners that `owner` blocks directly: in each queue, only the next one.
    fn blocked_by<'a>(&'a self, owner: &'a Owner) -> impl Iterator<Item = Option<&'a Owner>> {
        let waits = self.index.waits_by_owner.of(owner).map(|(name, position)| (name, position + 1));
        let holds = self.index.holds_by_owner.of(owner).map(|(name, _)| (name, 0));
        let next = |name: &Name, position| {
            let mut behind = self.waits.range((name.clone(), position)..=(name.clone(), u64::MAX));
            behind.next().map(|(_, wait)| &wait.owner)
        };
        let outer = self.index.waits_by_owner.of(owner).flat_map(|key| &self.wait_at(key).within);
        waits
            .chain(holds)
            .map(move |(name, position)| next(name, position).filter(|other| *other != owner))
            .chain(outer.map(move |(name, _)| next(name, 0)))
    }

    /// Simulates that the owners get the locks for which they wait, and then release all their
    /// locks. Returns the owners that can never finish, each with a request that still waits. All
    /// other owners are ignored, because they can finish.
    fn simulate<'a>(
        &'a self,
        owners: &BTreeSet<&'a Owner>,
        level: FeatureLevel,
    ) -> BTreeMap<&'a Owner, &'a Key> {
        let mut open = OpenWaits::default();
        let mut held: BTreeMap<&Owner, Vec<&Name>> = BTreeMap::new();
        let mut locks: BTreeMap<&Name, SimulatedLock<'_>> = BTreeMap::new();
        for key in owners.iter().flat_map(|owner| self.index.waits_by_owner.of(owner)) {
            let wait = self.wait_at(key);
            open.add(wait);
            locks.entry(&key.0).or_default().queue.insert(key, wait);
        }
        for (name, lock) in &mut locks {
            let is_kept = |(key, hold): &(&Key, &Hold)| open.has_owner(&hold.owner) || open.has_outer(key);
            for (key, hold) in self.holds_of(name).filter(is_kept) {
                let mode = hold.terms.mode;
                lock.holders.insert(&hold.owner, SimulatedHold { mode, real: Some((key, mode)) });
                held.entry(&hold.owner).or_default().push(name);
            }
        }
        let mut unchecked: Vec<&Name> = locks.keys().copied().collect();
        while let Some(name) = unchecked.pop() {
            while let Some(wait) = locks.get_mut(name).and_then(|lock| lock.grant(level)) {
                held.entry(&wait.owner).or_default().push(name);
                open.remove(wait);
                let own = if open.has_owner(&wait.owner) { None } else { held.remove(&wait.owner) };
                let own = own.into_iter().flatten().map(|name| (name, &wait.owner));
                let outer = wait.within.iter().filter_map(|key| Some((&key.0, &self.holds.get(key)?.owner)));
                for (freed, holder) in own.chain(outer) {
                    if let Some(lock) = locks.get_mut(freed) {
                        lock.release(holder, &open);
                        unchecked.push(freed);
                    }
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
        let others = || self.holds_of(&key.0).filter(|(_, hold)| hold.owner != request.owner);
        let within = || {
            others().flat_map(|(held, hold)| self.owners_within(held).map(|owner| (owner, hold.terms.mode)))
        };
        let blockers = || {
            let holders = first.iter().map(|(owner, mode)| (owner, *mode)).chain(holders());
            holders.filter(|(owner, _)| **owner != request.owner).chain(within()).chain(ahead())
        };
        let deadlocked = |owner: &Owner| deadlocked.get_key_value(owner).map(|(owner, _)| *owner);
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
