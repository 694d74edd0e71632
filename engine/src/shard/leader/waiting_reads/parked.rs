//! Finds the waiting reads whose subject has changed.
//!
//! To note a change takes the same time for any number of reads. They are examined later, one by
//! one.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use core::mem::{replace, take};
use core::ops::Range;

use super::subject::Subject;
use crate::shard::applied_state::AppliedState;
use crate::shard::leader::prefixes::Prefixes;
use crate::shard::leader::request::RequestKey;

#[derive(Default)]
struct Group {
    /// The reads, each behind the revision that its client knows.
    reads: BTreeSet<(u64, RequestKey)>,
    is_in_changed: bool,
}

#[derive(Default)]
pub(super) struct Parked {
    /// No group is empty.
    groups: BTreeMap<Subject, Group>,
    /// The subjects that may have changed. They take turns, so a crowd delays no other read.
    changed: VecDeque<Subject>,
    have_all_changed: bool,
    /// The subjects in `groups` that have had a key with a deadline.
    expiring: BTreeSet<Subject>,
}

impl Parked {
    pub(super) fn insert(&mut self, subject: &Subject, after: u64, read: RequestKey) {
        self.groups.entry(subject.clone()).or_default().reads.insert((after, read));
    }

    pub(super) fn remove(&mut self, subject: &Subject, after: u64, read: RequestKey) {
        let Some(group) = self.groups.get_mut(subject) else { return };
        group.reads.remove(&(after, read));
        if group.reads.is_empty() {
            self.groups.remove(subject);
            self.expiring.remove(subject);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Called when a read is parked, and after each write of its subject.
    pub(super) fn note_deadline(&mut self, subject: &Subject, applied: &AppliedState, prefixes: &Prefixes) {
        if subject.has_expiring_key(applied, prefixes) {
            self.expiring.insert(subject.clone());
        }
    }

    pub(super) fn has_expiring(&self) -> bool {
        !self.expiring.is_empty()
    }

    pub(super) fn has_locks(&self) -> bool {
        matches!(self.groups.last_key_value(), Some((Subject::Lock(_), _)))
    }

    pub(super) fn has_jobs(&self) -> bool {
        matches!(self.groups.first_key_value(), Some((Subject::Job(_), _)))
    }

    pub(super) fn note_changes(&mut self, subjects: Range<Subject>) {
        for (subject, group) in self.groups.range_mut(subjects) {
            if !replace(&mut group.is_in_changed, true) {
                self.changed.push_back(subject.clone());
            }
        }
    }

    pub(super) fn note_change(&mut self, subject: Subject) {
        if let Some(group) = self.groups.get_mut(&subject)
            && !replace(&mut group.is_in_changed, true)
        {
            self.changed.push_back(subject);
        }
    }

    pub(super) fn note_all_changed(&mut self) {
        self.have_all_changed = true;
    }

    pub(super) fn has_changes(&self) -> bool {
        self.have_all_changed || !self.changed.is_empty()
    }

    /// Examines the next subject that may have changed, and returns one of its reads if the client
    /// knows another revision. The caller must remove this read.
    pub(super) fn examine_next(
        &mut self,
        applied: &AppliedState,
        prefixes: &mut Prefixes,
    ) -> Option<RequestKey> {
        if take(&mut self.have_all_changed) {
            for group in self.groups.values_mut() {
                group.is_in_changed = true;
            }
            self.changed = self.groups.keys().cloned().collect();
        }
        let subject = self.changed.pop_front()?;
        let (group, revision) = (self.groups.get_mut(&subject)?, subject.revision(applied, prefixes));
        let mut ends = group.reads.first().into_iter().chain(group.reads.last());
        let outdated = ends.find(|(after, _)| *after != revision).map(|(_, read)| *read);
        group.is_in_changed = outdated.is_some();
        self.note_deadline(&subject, applied, prefixes);
        if outdated.is_some() {
            self.changed.push_back(subject);
        }
        outdated
    }
}
