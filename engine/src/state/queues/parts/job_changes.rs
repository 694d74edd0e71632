//! Collects the jobs that may have ended in a log entry, so that the leader can answer the callers
//! who wait for them (QGET WAIT). It is not replicated.
//!
//! Invariant: `changes` is `Some` only from `begin(true)` to `take`. So a replica without such
//! callers collects nothing.

use alloc::vec::Vec;
use bytes::Bytes;

/// Jobs that may have ended.
pub(crate) struct JobChange {
    pub topic: Bytes,
    /// `None` for all jobs of the topic.
    pub id: Option<u64>,
}

#[derive(Default)]
pub(crate) struct JobChanges {
    changes: Option<Vec<JobChange>>,
}

impl JobChanges {
    /// Called before a log entry is applied.
    pub(crate) fn begin(&mut self, has_callers: bool) {
        self.changes = has_callers.then(Vec::new);
    }

    pub(crate) fn is_collecting(&self) -> bool {
        self.changes.is_some()
    }

    /// Notes that a message leaves a group. A caller may know its job by either ID.
    pub(crate) fn add_job(&mut self, topic: &Bytes, id: u64, first_id: Option<u64>) {
        if let Some(changes) = &mut self.changes {
            let ids = [id].into_iter().chain(first_id);
            changes.extend(ids.map(|id| JobChange { topic: topic.clone(), id: Some(id) }));
        }
    }

    /// Notes that all messages leave a group of the topic.
    pub(crate) fn add_topic(&mut self, topic: &Bytes) {
        if let Some(changes) = &mut self.changes {
            changes.push(JobChange { topic: topic.clone(), id: None });
        }
    }

    /// Returns the changes since `begin`, and stops collecting.
    pub(crate) fn take(&mut self) -> Vec<JobChange> {
        self.changes.take().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_collected_only_while_callers_wait() {
        let (mut changes, topic) = (JobChanges::default(), Bytes::from("t"));
        changes.begin(false);
        changes.add_job(&topic, 1, None);
        assert!(changes.take().is_empty());
        changes.begin(true);
        changes.add_job(&topic, 9, Some(2));
        changes.add_topic(&topic);
        assert_eq!(Vec::from_iter(changes.take().iter().map(|change| change.id)), [Some(9), Some(2), None]);
        assert!(!changes.is_collecting());
    }
}
