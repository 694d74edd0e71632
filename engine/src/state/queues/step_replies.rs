//! Describes the entries of jobs: for QSTEPS and QWAIT, and in the fields of QGET and FULL.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::op::ListEntries;
use quorate_protocol::reply::Reply;

use super::Queues;
use super::job_replies::number;
use super::label::Label;
use super::rows::DeliveryKey;
use super::step_rows::{
    DEAD, Entry, EntryState, Kind, Parent, RecordKey, Wait, WaitKind, kind_and_name, record_key,
};
use crate::state::read_context::{Field, ReadContext, count, map};

fn copy(bytes: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(bytes))
}

impl Entry {
    /// `wait` is the one in which the job is now.
    pub(super) fn describe(
        &self,
        label: &Label,
        (time, clock): (u64, i64),
        wait: Option<Wait>,
        max_body: u64,
    ) -> Reply {
        let ((kind, name), details) = (kind_and_name(label), self.details.as_deref());
        let kind = match kind {
            Kind::Step => "step",
            Kind::Signal if details.is_some_and(|details| details.is_sleep) => "sleep",
            Kind::Signal => "signal",
            Kind::Child => "child",
        };
        let state = match self.state {
            EntryState::Open => "open",
            EntryState::Done => "done",
            EntryState::Failed => "failed",
            EntryState::Timeout => "timeout",
        };
        let is_open = self.state == EntryState::Open;
        let is_awaited =
            is_open && wait.zip(details).is_some_and(|(wait, details)| wait.number == details.wait);
        let shown =
            |value: &Label| copy(&value[..value.len().min(usize::try_from(max_body).unwrap_or(usize::MAX))]);
        let child = details.and_then(|details| details.child.as_ref());
        map([
            ("kind", Reply::Bulk(Bytes::from_static(kind.as_bytes()))),
            ("name", copy(name)),
            ("state", Reply::Bulk(Bytes::from_static(state.as_bytes()))),
            ("value", self.value.as_ref().map_or(Reply::Nil, shown)),
            ("size", count(self.value.as_ref().map_or(0, |value| value.len()))),
            ("age", Reply::int(time.saturating_sub(self.time))),
            ("due_in", number(self.deadline(clock).filter(|_| is_open).map(|end| end.saturating_sub(time)))),
            ("awaited", Reply::Int(is_awaited.into())),
            ("topic", child.map_or(Reply::Nil, |(topic, _)| copy(topic))),
            ("id", number(child.map(|(_, id)| *id))),
        ])
    }
}

impl Queues {
    /// Answers QSTEPS.
    pub(crate) fn list_entries(&self, cx: &ReadContext<'_>, clock: i64, op: &ListEntries) -> Reply {
        let Some(place) = self.find_record(&op.topic, op.id) else { return Reply::Nil };
        let record = self.steps.records.get(&place);
        let mut entries =
            Vec::from_iter(record.into_iter().flat_map(|record| self.steps.entries_of(record.number)));
        entries.sort_by_key(|(_, entry)| entry.position);
        let wait = self.present_wait(place);
        Reply::Array(
            entries
                .iter()
                .map(|((_, label), entry)| entry.describe(label, (cx.time, clock), wait, op.max_body))
                .collect(),
        )
    }

    /// The size of the values that a reply about this job may have.
    pub(crate) fn entry_bytes(&self, topic: &Bytes, id: u64) -> usize {
        self.find_record(topic, id)
            .and_then(|place| self.steps.records.get(&place))
            .map_or(0, |record| record.bytes as usize)
    }

    /// The fields `steps` and `parent`, if the job has such.
    pub(super) fn step_fields(&self, place: RecordKey) -> impl Iterator<Item = Field> {
        let record = self.steps.records.get(&place);
        let steps = record
            .filter(|record| record.entries > 0)
            .map(|record| ("steps", Reply::int(record.entries.into())));
        steps
            .into_iter()
            .chain(record.and_then(|record| Some(("parent", self.describe_parent(record.parent.as_ref()?)?))))
    }

    fn describe_parent(&self, parent: &Parent) -> Option<Reply> {
        let topic = match self.find_parent(parent)? {
            (id, DEAD) => &self.backlogs.origin(id)?.0,
            (_, group) => self.topics.name(self.groups.find(group).filter(|group| !group.is_deleted)?.topic),
        };
        let name = copy(kind_and_name(&parent.entry.1).1);
        Some(map([
            ("topic", Reply::Bulk(topic.clone())),
            ("id", Reply::int(parent.first_id)),
            ("name", name),
        ]))
    }

    /// The field `waits_for` of a job that waits for entries.
    pub(super) fn awaited_entries(&self, key: DeliveryKey) -> Option<&'static str> {
        self.present_wait(record_key(key)).map(|wait| match wait.kind {
            WaitKind::Signal => "signal",
            WaitKind::Sleep => "sleep",
            WaitKind::Children => "children",
        })
    }
}
