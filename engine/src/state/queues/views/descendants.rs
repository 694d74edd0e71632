//! Finds what the option CHILDREN of QREMOVE and QRETRY reaches, before anything changes.
//!
//! - QREMOVE follows the open entries of children. So it reaches no dead letter, and nothing below
//!   a child that has ended. With DEADCHILDREN, it also follows the failed entries.
//! - QRETRY follows the failed entries, unless the parent has a step with the name of the child.
//!   That step is the stored error: the parent has caught it, and may have undone other work.
//!
//! Invariant: the search ends when its `work` exceeds `MULTI_WORK_MAX`.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::MULTI_WORK_MAX;
use quorate_protocol::op::{DEFAULT_GROUP, JobIds, RESULT_TOO_LARGE};
use quorate_protocol::reply::{Code, Reply};

use super::View;
use super::checks::work::{CHILD_WORK, ENTRY_WORK, ROW_WORK};
use super::jobs::{JobAction, Located};
use crate::deliberate_bugs::Bug;
use crate::state::queues::parts::steps::{
    DEAD, JobKey, StepEntry, StepEntryKind, StepEntryState, kind_and_name,
};
use crate::state::queues::types::{DeliveryKey, Label};

#[derive(Default)]
pub(crate) struct Descendants {
    /// The messages to remove, or the dead letters to return. Each follows that of its parent.
    pub messages: Vec<Located>,
    /// For each parent, the entries of its failed children that are gone.
    pub forgotten: Vec<(JobKey, Vec<Label>)>,
    /// The number of children in both lists.
    pub jobs: u64,
    pub work: usize,
    /// Set if the user lacks the right to a child. The lists have neither it nor its children.
    pub refusal: Option<Reply>,
}

/// What a command does with one child.
enum Reached {
    /// It changes these messages, and goes on with the children of this job.
    Job(JobKey, Vec<Located>),
    /// It forgets the entry, so that the parent publishes the child again.
    Gone,
}

impl View<'_> {
    /// The result is empty unless the command has the option CHILDREN. Only the default group has
    /// children.
    pub(crate) fn descendants(&self, op: &JobIds, action: JobAction) -> Descendants {
        let mut found = Descendants::default();
        if !op.children || !op.reaches(DEFAULT_GROUP) {
            return found;
        }
        let named = op.ids.iter().filter_map(|id| self.find_job_key(&op.topic, *id));
        let mut parents: Vec<JobKey> =
            named.filter(|job| action == JobAction::Remove || self.will_run_again(*job)).collect();
        // A command may name a job twice, or together with its parent.
        let mut visited = BTreeSet::new();
        while let Some(parent) = parents.pop().filter(|_| found.work <= MULTI_WORK_MAX) {
            if self.steps.job(parent).is_some_and(|row| row.entries > 0) && visited.insert(parent) {
                self.add_children(op, action, parent, &mut found, &mut parents);
            }
        }
        found
    }

    /// Returns false for a job that runs now, and for a dead letter that cannot return.
    fn will_run_again(&self, JobKey { id, group }: JobKey) -> bool {
        if group == DEAD {
            return self.may_return(id);
        }
        self.deliveries.get(DeliveryKey { group, id }).is_none_or(|row| row.lease().is_none())
    }

    fn add_children(
        &self,
        op: &JobIds,
        action: JobAction,
        parent: JobKey,
        found: &mut Descendants,
        parents: &mut Vec<JobKey>,
    ) {
        let Some(row) = self.steps.job(parent) else { return };
        let (mut forgotten, mut topic) = (Vec::new(), Bytes::new());
        for (label, entry) in self.steps.children_of(row.number) {
            found.work += ENTRY_WORK;
            let Some((child_topic, id)) = entry.child() else { continue };
            if topic != **child_topic {
                topic = child_topic.to_bytes();
            }
            let reached = match action {
                JobAction::Remove if op.dead_children => self.whole_child(&topic, *id),
                JobAction::Remove if entry.is_open() => self.open_child(&topic, *id),
                JobAction::Retry if self.may_repeat(parent, label, entry) => self.failed_child(&topic, *id),
                JobAction::Remove if self.bug.is(Bug::RemovalTakesDeadChildren) => {
                    self.failed_child(&topic, *id).filter(|reached| matches!(reached, Reached::Job(..)))
                }
                JobAction::Retry if self.bug.is(Bug::RetryRepeatsFinishedChild) => {
                    self.failed_child(&topic, *id)
                }
                _ => None,
            };
            let Some(reached) = reached else { continue };
            found.work += CHILD_WORK;
            if let Err(refusal) = self.check_child_rights(op, &topic, &reached) {
                found.refusal.get_or_insert(refusal);
                continue;
            }
            found.jobs += 1;
            match reached {
                Reached::Gone => forgotten.push(label.clone()),
                Reached::Job(job, messages) => {
                    found.work += messages.iter().map(|it| self.message_work(*it, action)).sum::<usize>();
                    found.messages.extend(messages);
                    parents.extend((!self.bug.is(Bug::GrandchildrenOverlooked)).then_some(job));
                }
            }
        }
        if !forgotten.is_empty() {
            // The other entries get new positions.
            found.work += usize::from(row.entries) * ROW_WORK;
            found.forgotten.push((parent, forgotten));
        }
    }

    /// The messages of a child, without the dead letters that it has left in other groups.
    fn open_child(&self, topic: &Bytes, id: u64) -> Option<Reached> {
        let job = self.find_job_key(topic, id)?;
        let messages = self.find_job(topic, id).filter(|message| self.messages.origin(message.id).is_none());
        Some(Reached::Job(job, messages.collect()))
    }

    /// All messages of a child that is open or dead.
    fn whole_child(&self, topic: &Bytes, id: u64) -> Option<Reached> {
        Some(Reached::Job(self.find_job_key(topic, id)?, self.find_job(topic, id).collect()))
    }

    /// Returns true if a child has not done its work, and its parent has not stored that.
    fn may_repeat(&self, parent: JobKey, label: &Label, entry: &StepEntry) -> bool {
        entry.state == StepEntryState::Failed
            && entry.value.as_ref().is_none_or(|reason| !reason.starts_with(RESULT_TOO_LARGE.as_bytes()))
            && self.steps.entry(parent, &StepEntryKind::Step.label(kind_and_name(label).1)).is_none()
    }

    fn failed_child(&self, topic: &Bytes, id: u64) -> Option<Reached> {
        let Some(job @ JobKey { id, .. }) = self.find_job_key(topic, id) else { return Some(Reached::Gone) };
        let dead_letter = self.locate(topic, None, id).filter(|_| self.may_return(id))?;
        Some(Reached::Job(job, [dead_letter].into()))
    }

    fn check_child_rights(&self, op: &JobIds, topic: &Bytes, reached: &Reached) -> Result<(), Reply> {
        if !op.rights.cover(topic) {
            let text = format!("the user has no permissions for the children in '{}'", topic.escape_ascii());
            return Err(Reply::error(Code::NoPerm, text));
        }
        let Reached::Job(_, messages) = reached else { return Ok(()) };
        messages.iter().try_for_each(|message| self.check_rights(&op.rights, message.topic))
    }
}
