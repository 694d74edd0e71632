//! Indexes that find locks by their deadline, owner, connection or client session. They are
//! computed from the tables in `Locks`, and are not part of snapshots.
//!
//! Invariant: the indexes are updated with every insertion, change and removal of a table row.

use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use quorate_protocol::id::{ClientId, ConnId};

use super::name::Name;
use super::rows::{Hold, Key, LockWait, NO_DEADLINE, Owner, Terms};
use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::discard;

/// What ends at a deadline. At equal times, a lease ends first, so that a waiting request can still
/// get the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    Lease,
    Wait,
}

/// The keys of held locks or waiting requests, sorted by their owner, connection or client session.
/// One set for all owners needs much less memory than a set for each owner, because most owners
/// have one lock.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeysBy<K>(BTreeSet<(K, Key)>);

impl<K> Default for KeysBy<K> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<K: Ord + Clone> KeysBy<K> {
    /// The keys of all held locks or waiting requests of an owner, a connection or a client
    /// session.
    pub(super) fn of(&self, owner: &K) -> impl Iterator<Item = &Key> {
        let keys = self.0.range((owner.clone(), (Name::default(), 0))..);
        keys.take_while(move |(other, _)| other == owner).map(|(_, key)| key)
    }

    /// Finds the held lock or the waiting request of an owner by the name of the lock.
    pub(super) fn find(&self, owner: &K, name: &Name) -> Option<&Key> {
        let (other, key) = self.0.range((owner.clone(), (name.clone(), 0))..).next()?;
        (other == owner && key.0 == *name).then_some(key)
    }

    /// The first owner in a range that holds a lock or waits for one.
    pub(super) fn first_owner(&self, range: core::ops::RangeInclusive<K>) -> Option<&K> {
        let (owner, _) = self.0.range((range.start().clone(), (Name::default(), 0))..).next()?;
        (owner <= range.end()).then_some(owner)
    }

    fn insert(&mut self, owner: &K, key: &Key) {
        self.0.insert((owner.clone(), key.clone()));
    }

    fn remove(&mut self, owner: &K, key: &Key) {
        self.0.remove(&(owner.clone(), key.clone()));
    }
}

/// The number of holders and waiting requests of a lock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LockCounts {
    pub(super) holds: usize,
    pub(super) waits: usize,
}

/// All indexes of locks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    /// The deadlines of leases. Leases that never end are not in this set.
    lease_deadlines: BTreeSet<(u64, Key)>,
    /// The deadlines of waiting requests.
    wait_deadlines: BTreeSet<(u64, Key)>,
    /// The waiting requests without STANDBY, by `LockWait::since`.
    wait_starts: BTreeSet<(u64, Key)>,
    /// The number of locks that are held or waited for.
    pub(super) locks: usize,
    /// The numbers of holders and waiting requests, only for locks with more than one of them. Most
    /// locks have just one holder, and an entry for each of them would take much memory.
    pub(super) counts: BTreeMap<Name, LockCounts>,
    /// The `Terms` of all holders. Equal ones are stored only once, with the number of holders that
    /// share them.
    terms: BTreeMap<Arc<Terms>, usize>,
    pub(super) holds_by_owner: KeysBy<Owner>,
    pub(super) waits_by_owner: KeysBy<Owner>,
    pub(super) waits_by_conn: KeysBy<ConnId>,
    pub(super) waits_by_request: KeysBy<(ConnId, u64)>,
    pub(super) waits_by_client: KeysBy<ClientId>,
    /// The waiting requests, by each holder in `LockWait::within`.
    pub(super) waits_by_outer: KeysBy<Key>,
}

impl Index {
    pub(super) fn first_deadline(&self) -> Option<(u64, Due, &Key)> {
        let lease = self.lease_deadlines.first().map(|(deadline, key)| (*deadline, Due::Lease, key));
        let wait = self.wait_deadlines.first().map(|(deadline, key)| (*deadline, Due::Wait, key));
        lease.into_iter().chain(wait).min()
    }

    /// The lease or wait that has ended last before the shard time `time`.
    pub(super) fn newest_due(&self, due: Due, time: u64) -> Option<&Key> {
        let deadlines = if due == Due::Lease { &self.lease_deadlines } else { &self.wait_deadlines };
        deadlines.range(..(time, Key::default())).next_back().map(|(_, key)| key)
    }

    /// The shard time since which the oldest request waits.
    pub(super) fn first_wait_start(&self) -> Option<u64> {
        self.wait_starts.first().map(|(since, _)| *since)
    }

    /// The newest request that has waited since the shard time `latest` or longer.
    pub(super) fn last_wait_start(&self, latest: u64) -> Option<&(u64, Key)> {
        self.wait_starts.range(..(latest + 1, Key::default())).next_back()
    }

    /// Adds a holder. If other holders have equal `Terms`, then the new holder shares their copy,
    /// which saves memory.
    pub(super) fn add_hold(&mut self, key: &Key, hold: &mut Hold) {
        hold.terms = self.share_terms(Arc::clone(&hold.terms));
        self.add_deadline(key, hold.deadline);
        self.holds_by_owner.insert(&hold.owner, key);
    }

    pub(super) fn remove_hold(&mut self, key: &Key, hold: &Hold) {
        self.release_terms(&hold.terms);
        self.lease_deadlines.remove(&(hold.deadline, key.clone()));
        self.holds_by_owner.remove(&hold.owner, key);
    }

    /// Changes the `Terms` of a holder (the mode, and the connection to notify). Returns the copy
    /// that the caller must store in the row of the holder. Other holders with equal terms may
    /// share this copy.
    pub(super) fn replace_terms(&mut self, before: &Arc<Terms>, after: Terms) -> Arc<Terms> {
        if **before == after {
            return Arc::clone(before);
        }
        self.release_terms(before);
        self.share_terms(Arc::new(after))
    }

    fn share_terms(&mut self, terms: Arc<Terms>) -> Arc<Terms> {
        let entry = self.terms.entry(terms);
        let shared = Arc::clone(entry.key());
        *entry.or_default() += 1;
        shared
    }

    fn release_terms(&mut self, terms: &Arc<Terms>) {
        let Entry::Occupied(mut holders) = self.terms.entry(Arc::clone(terms)) else {
            unreachable!("the terms of all holders are counted")
        };
        *holders.get_mut() -= 1;
        if *holders.get() == 0 {
            holders.remove();
        }
    }

    pub(super) fn change_deadline(&mut self, key: &Key, before: u64, after: u64) {
        self.lease_deadlines.remove(&(before, key.clone()));
        self.add_deadline(key, after);
    }

    fn add_deadline(&mut self, key: &Key, deadline: u64) {
        if deadline < NO_DEADLINE {
            self.lease_deadlines.insert((deadline, key.clone()));
        }
    }

    pub(super) fn add_wait(&mut self, key: &Key, wait: &LockWait) {
        self.wait_deadlines.insert((wait.deadline, key.clone()));
        self.wait_starts.extend(wait.since.filter(|_| !wait.standby).map(|since| (since, key.clone())));
        self.waits_by_owner.insert(&wait.owner, key);
        self.waits_by_conn.insert(&wait.requester.conn, key);
        self.waits_by_request.insert(&(wait.requester.conn, wait.requester.request), key);
        if let Some(seq) = wait.requester.client {
            self.waits_by_client.insert(&seq.client, key);
        }
        for outer in &wait.within {
            self.waits_by_outer.insert(outer, key);
        }
    }

    pub(super) fn remove_wait(&mut self, key: &Key, wait: &LockWait) {
        self.wait_deadlines.remove(&(wait.deadline, key.clone()));
        if let Some(since) = wait.since {
            self.wait_starts.remove(&(since, key.clone()));
        }
        self.waits_by_owner.remove(&wait.owner, key);
        self.waits_by_conn.remove(&wait.requester.conn, key);
        self.waits_by_request.remove(&(wait.requester.conn, wait.requester.request), key);
        if let Some(seq) = wait.requester.client {
            self.waits_by_client.remove(&seq.client, key);
        }
        for outer in &wait.within {
            self.waits_by_outer.remove(outer, key);
        }
    }

    /// Moves all entries to `deferred`, which frees the memory in slices. Freeing it at once
    /// would block the engine.
    pub(super) fn discard(self, deferred: &mut DeferredDrop) {
        discard(self.lease_deadlines, deferred);
        discard(self.wait_deadlines, deferred);
        discard(self.wait_starts, deferred);
        discard(self.counts, deferred);
        discard(self.terms, deferred);
        discard(self.holds_by_owner.0, deferred);
        discard(self.waits_by_owner.0, deferred);
        discard(self.waits_by_conn.0, deferred);
        discard(self.waits_by_request.0, deferred);
        discard(self.waits_by_client.0, deferred);
        discard(self.waits_by_outer.0, deferred);
    }

    /// Notes that the numbers of holders and waiting requests of a lock have changed.
    pub(super) fn change_counts(&mut self, name: &Name, before: LockCounts, after: LockCounts) {
        let rows = |counts: LockCounts| counts.holds + counts.waits;
        self.locks = self.locks + usize::from(rows(before) == 0) - usize::from(rows(after) == 0);
        if rows(after) > 1 {
            self.counts.insert(name.clone(), after);
        } else if rows(before) > 1 {
            self.counts.remove(name);
        }
    }
}
