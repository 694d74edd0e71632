//! Describes the step entries of jobs: for QSTEPS and QWAIT, and in the fields of QGET and FULL.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::op::{ListEntries, ListNewEntries};
use quorate_protocol::reply::Reply;

use super::jobs::number;
use crate::state::queues::parts::history::ParentName;
use crate::state::queues::parts::steps::{
    DEAD, JobKey, JobWait, Parent, StepEntry, StepEntryKind, StepEntryState, WaitKind, job_key, kind_and_name,
};
use crate::state::queues::types::{DeliveryKey, Label};
use crate::state::queues::views::View;
use crate::state::read_context::{Field, ReadContext, count, map};

fn copy(bytes: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(bytes))
}

/// `wait` is the one in which the job is now. `time` is the present shard time.
pub(crate) fn describe_entry(
    entry: &StepEntry,
    label: &Label,
    (time, clock): (u64, i64),
    wait: Option<JobWait>,
    max_body: u64,
) -> Reply {
    let size = entry.value.as_ref().map_or(0, |value| value.len());
    describe_cut_entry((entry, size), label, (time, clock), wait, max_body)
}

/// Like `describe_entry`, for one whose whole value had `size` bytes.
pub(super) fn describe_cut_entry(
    (entry, size): (&StepEntry, usize),
    label: &Label,
    (time, clock): (u64, i64),
    wait: Option<JobWait>,
    max_body: u64,
) -> Reply {
    let ((kind, name), details) = (kind_and_name(label), entry.details.as_deref());
    let is_of_inbox = matches!(kind, StepEntryKind::Message | StepEntryKind::Receive);
    let kind = match kind {
        StepEntryKind::Step => "step",
        StepEntryKind::Signal if details.is_some_and(|details| details.is_sleep) => "sleep",
        StepEntryKind::Signal => "signal",
        StepEntryKind::Child => "child",
        StepEntryKind::Message => "message",
        StepEntryKind::Receive => "receive",
    };
    let state = match entry.state {
        StepEntryState::Open => "open",
        StepEntryState::Done => "done",
        StepEntryState::Failed => "failed",
        // Released libraries know no other state for a receive without a message.
        StepEntryState::Timeout | StepEntryState::InboxClosed => "timeout",
    };
    let is_open = entry.is_open();
    let is_awaited = is_open && wait.zip(details).is_some_and(|(wait, details)| wait.number == details.wait);
    let shown =
        |value: &Label| copy(&value[..value.len().min(usize::try_from(max_body).unwrap_or(usize::MAX))]);
    let child = details.and_then(|details| details.child.as_ref());
    let fields = [
        ("kind", Reply::Bulk(Bytes::from_static(kind.as_bytes()))),
        ("name", copy(if is_of_inbox { b"" } else { name })),
        ("state", Reply::Bulk(Bytes::from_static(state.as_bytes()))),
        ("value", entry.value.as_ref().map_or(Reply::Nil, shown)),
        ("size", count(size)),
        ("age", Reply::int(time.saturating_sub(entry.time))),
        ("due_in", number(entry.deadline(clock).filter(|_| is_open).map(|end| end.saturating_sub(time)))),
        ("awaited", Reply::Int(is_awaited.into())),
        ("topic", child.map_or(Reply::Nil, |(topic, _)| copy(topic))),
        ("id", number(child.map(|(_, id)| *id))),
    ];
    let closed = (entry.state == StepEntryState::InboxClosed).then_some(("closed", Reply::Int(1)));
    let body_crc =
        details.and_then(|details| details.body_crc.0).map(|crc| ("body_crc", Reply::int(crc.into())));
    map(fields.into_iter().chain(is_of_inbox.then(|| ("label", copy(name)))).chain(closed).chain(body_crc))
}

/// Adds the field `at` to the description of an entry.
pub(super) fn with_date(mut entry: Reply, unix_ms: Option<u64>) -> Reply {
    if let Reply::Map(fields) = &mut entry {
        fields.extend(unix_ms.map(|unix_ms| (Reply::text("at"), Reply::int(unix_ms))));
    }
    entry
}

pub(super) fn describe_parent(ParentName { topic, id, name }: ParentName) -> Reply {
    map([("topic", Reply::Bulk(topic)), ("id", Reply::int(id)), ("name", Reply::Bulk(name))])
}

impl View<'_> {
    /// Answers QSTEPS.
    pub(crate) fn list_entries(&self, cx: &ReadContext<'_>, clock: i64, op: &ListEntries) -> Reply {
        match self.find_permitted_job(&op.topic, op.id, &op.rights) {
            Ok(Some(job)) => {
                self.describe_entries(job, self.steps.all_entries(job), (cx.time, clock), op, |time| {
                    self.clock_changes.date(time)
                })
            }
            Ok(None) => Reply::Nil,
            Err(refusal) => refusal,
        }
    }

    /// Answers QSTEPS with KNOWN.
    pub(crate) fn list_new_entries(&self, cx: &ReadContext<'_>, clock: i64, op: &ListNewEntries) -> Reply {
        let job = match self.find_permitted_job(&op.list.topic, op.list.id, &op.list.rights) {
            Ok(Some(job)) => job,
            Ok(None) => return Reply::Nil,
            Err(refusal) => return refusal,
        };
        let (mark, entries) = self.steps.entries_after(job, op.known);
        map([
            ("mark", Reply::text(alloc::format!("{mark}"))),
            ("skipped", count(usize::from(mark.entries).saturating_sub(entries.len()))),
            ("entries", self.describe_entries(job, entries, (cx.time, clock), &op.list, |_| None)),
        ])
    }

    fn describe_entries(
        &self,
        job: JobKey,
        mut entries: Vec<(&Label, &StepEntry)>,
        times: (u64, i64),
        op: &ListEntries,
        date: impl Fn(u64) -> Option<u64>,
    ) -> Reply {
        entries.sort_by_key(|(_, entry)| entry.position);
        let wait = self.current_wait(job);
        let describe = |(label, entry)| {
            with_date(describe_entry(entry, label, times, wait, op.max_body), date(entry.time))
        };
        Reply::Array(entries.into_iter().map(describe).collect())
    }

    /// The size of the values that a reply about this job may have.
    pub(crate) fn entry_bytes(&self, topic: &Bytes, id: u64) -> usize {
        self.find_job_key(topic, id).and_then(|job| self.steps.job(job)).map_or(0, |row| row.bytes as usize)
    }

    pub(crate) fn entry_count(&self, topic: &Bytes, id: u64) -> usize {
        self.find_job_key(topic, id).and_then(|job| self.steps.job(job)).map_or(0, |row| row.entries.into())
    }

    /// The fields `steps` and `parent`, if the job has such.
    pub(crate) fn step_fields(&self, job: JobKey) -> impl Iterator<Item = Field> {
        let row = self.steps.job(job);
        let steps = row.filter(|row| row.entries > 0).map(|row| ("steps", Reply::int(row.entries.into())));
        steps.into_iter().chain(
            row.and_then(|row| Some(("parent", describe_parent(self.parent_name(row.parent.as_ref()?)?)))),
        )
    }

    /// The fields `parent_gone`, `unread`, `inbox_closed` and `no_redrive` of QGET, if they apply.
    pub(super) fn warning_fields(&self, level: FeatureLevel, job: JobKey) -> impl Iterator<Item = Field> {
        let row = self.steps.job(job);
        let parent =
            row.and_then(|row| row.parent.as_ref()).filter(|_| level.has(LevelChange::DeadChildrenRemoved));
        let is_orphan = parent.is_some_and(|parent| self.parent_name(parent).is_none());
        let unread = row.and_then(|row| Some(("unread", Reply::int(row.unread_messages()?.into()))));
        let closed = self.steps.is_inbox_closed(job).then_some(("inbox_closed", Reply::Int(1)));
        let no_redrive = self.no_redrive(level, job.id).filter(|_| job.group == DEAD);
        let no_redrive = no_redrive.map(|cause| ("no_redrive", Reply::text(cause)));
        is_orphan
            .then_some(("parent_gone", Reply::Int(1)))
            .into_iter()
            .chain(unread)
            .chain(closed)
            .chain(no_redrive)
    }

    /// Returns `None` if the parent is gone.
    pub(crate) fn parent_name(&self, parent: &Parent) -> Option<ParentName> {
        let topic = match self.find_parent(parent)? {
            JobKey { id, group: DEAD } => &self.messages.origin(id)?.0,
            JobKey { group, .. } => {
                self.topics.name(self.topics.try_group(group).filter(|group| !group.is_deleted)?.topic)
            }
        };
        let name = Bytes::copy_from_slice(kind_and_name(&parent.entry.1).1);
        Some(ParentName { topic: topic.clone(), id: parent.first_id, name })
    }

    /// The field `waits_for` of a job that waits for entries.
    pub(crate) fn awaited_entries(&self, key: DeliveryKey) -> Option<&'static str> {
        self.current_wait(job_key(key)).map(|wait| match wait.kind {
            WaitKind::Signal => "signal",
            WaitKind::Sleep => "sleep",
            WaitKind::Children => "children",
            WaitKind::Inbox => "inbox",
        })
    }
}
