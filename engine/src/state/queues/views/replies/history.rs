//! Answers QFIND and QHISTORY, and describes a history for QINFO.
//!
//! Invariants:
//! - The work of a page is limited. So a page may be empty although later ones have events.
//! - A user who may not read a dead letter neither sees nor searches its copy in an event.

use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::PAGE_BYTES;
use quorate_protocol::op::{FindName, FindTenantName, ListEvents};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Wire;

use super::job_search::{EXAMINED_MAX, MESSAGE_BYTES, READ_BYTES_MAX};
use super::jobs::{header_map, number};
use super::steps::{describe_cut_entry, describe_parent, with_date};
use crate::state::queues::parts::clock_changes::ClockChanges;
use crate::state::queues::parts::history::{EndedJob, Event, KeptResult};
use crate::state::queues::types::IdHolder;
use crate::state::queues::types::{HistoryNumber, Label, Topic, TopicNumber};
use crate::state::queues::views::View;
use crate::state::queues::views::checks::name_tenants::of_other_tenant;
use crate::state::queues::views::events::{KeptEntry, unix_ms};
use crate::state::read_context::{Field, ReadContext, count, map};
use crate::text_search::TextSearch;

/// Without JOB and NAME, a page passes at most this many events. They are adjacent in memory, so
/// this takes about a millisecond.
const SCANNED_MAX: usize = 16 * EXAMINED_MAX;

impl View<'_> {
    /// Answers QFIND.
    pub(crate) fn find_name(&self, op: &FindName) -> Reply {
        number(self.holder_of_name(op).map(|holder| holder.message))
    }

    /// Answers QFIND with TENANT.
    pub(crate) fn find_tenant_name(&self, FindTenantName { find, tenant }: &FindTenantName) -> Reply {
        match self.holder_of_name(find) {
            Some(holder) if self.has_other_tenant(&find.topic, holder, tenant.as_deref()) => {
                Reply::error(Code::Err, of_other_tenant("NAME"))
            }
            holder => number(holder.map(|holder| holder.message)),
        }
    }

    fn holder_of_name(&self, op: &FindName) -> Option<IdHolder> {
        self.publisher_ids.known_holder(self.topics.find(&op.topic)?, &op.name)
    }

    /// The fields of QINFO for a topic that has a history.
    pub(super) fn history_fields(&self, topic: TopicNumber) -> Option<[Field; 3]> {
        let history = self.history.of_topic(topic)?;
        let (limits, events) = (self.history.row(history).limits, self.history.events(history));
        let oldest = events.oldest().and_then(|(id, _)| self.read_event(id));
        Some([
            ("history", Reply::Array([limits.events.into(), limits.age_ms].map(Reply::int).into())),
            ("events", count(events.len())),
            ("oldest_event_at", number(oldest.map(|event| event.ended_at))),
        ])
    }

    /// For how long names and events stay, if the topic has had a QSET with ATLEAST. By this field,
    /// a library notices that QDEL, a restore or an operator has undone its settings.
    #[inline]
    pub(crate) fn retention_field(&self, topic: &Topic) -> Option<Field> {
        topic.settings.shows_retention.0?;
        let history = self.history.of_topic(topic.number);
        let history_ms = history.map_or(0, |history| self.history.row(history).limits.age_ms);
        Some(("retention", Reply::Array([topic.dedup_ms(), history_ms].map(Reply::int).into())))
    }

    /// Answers QHISTORY.
    pub(crate) fn events_page(&self, cx: &ReadContext<'_>, level: FeatureLevel, op: &ListEvents) -> Reply {
        let (next, events) = match self.history_named(&op.topic) {
            Some(history) => self.search_events(cx, level, history, &self.with_first_id(op)),
            None => (0, Vec::new()),
        };
        Reply::Array([Reply::text(next.to_string()), Reply::Array(events)].into())
    }

    /// An upper bound for the bytes that a QHISTORY with JOB or NAME reads.
    pub(crate) fn indexed_events_bytes(&self, op: &ListEvents) -> usize {
        let Some(history) = self.history_named(&op.topic) else { return 0 };
        let op = self.with_first_id(op);
        let ids = self.history.events(history).candidates(&op, 0).take(EXAMINED_MAX);
        let bytes = ids.map(|(id, _)| MESSAGE_BYTES + self.messages.payload_bytes(id).unwrap_or(0) as usize);
        bytes.sum::<usize>().min(READ_BYTES_MAX)
    }

    fn history_named(&self, topic: &Bytes) -> Option<HistoryNumber> {
        self.history.of_topic(self.topics.number(topic)?)
    }

    /// Like QGET, the option JOB also accepts the present ID of a job that has moved.
    fn with_first_id(&self, op: &ListEvents) -> ListEvents {
        ListEvents { job: op.job.map(|id| self.messages.first_id(id).unwrap_or(id)), ..op.clone() }
    }

    /// Returns the next cursor, and the events of a page.
    fn search_events(
        &self,
        cx: &ReadContext<'_>,
        level: FeatureLevel,
        history: HistoryNumber,
        op: &ListEvents,
    ) -> (u64, Vec<Reply>) {
        // Older events may still be stored, until a log entry removes them.
        let since = cx.time.saturating_sub(self.history.row(history).limits.age_ms);
        let text = op.filter.text.as_ref().map(|text| TextSearch::new(text, level));
        let examined_max = if op.job.is_some() || op.name.is_some() { EXAMINED_MAX } else { SCANNED_MAX };
        let (mut events, mut bytes, mut read_bytes) = (Vec::new(), 0, 0);
        // Without a text, an event that is not loaded yet will most probably belong to the page.
        let mut unread = 0;
        for (examined, (id, may_match)) in self.history.events(history).candidates(op, since).enumerate() {
            if examined == examined_max {
                return (id, events);
            }
            if !may_match {
                continue;
            }
            let is_full = events.len() + unread == op.count as usize || bytes >= PAGE_BYTES;
            let has_searched_enough = text.is_some() && self.messages.store().has_searched_enough();
            if is_full || has_searched_enough || read_bytes >= READ_BYTES_MAX {
                return (id, events);
            }
            read_bytes += MESSAGE_BYTES + self.messages.payload_bytes(id).unwrap_or(0) as usize;
            let Some(mut event) = self.read_event(id) else {
                unread += usize::from(text.is_none());
                continue;
            };
            hide_dead_letter(&mut event, op);
            if has_labels(&event, op)
                && text.as_ref().is_none_or(|text| has_text(&event, text, &mut read_bytes))
            {
                let reply = describe_event(cx, self.clock_changes, event, op.max_body);
                bytes += reply.weight();
                events.push(reply);
            }
        }
        (0, events)
    }
}

fn hide_dead_letter(event: &mut Event, op: &ListEvents) {
    if let Some(job) = &mut event.job
        && job.dlq.as_ref().is_some_and(|dlq| !op.rights.cover(dlq))
    {
        job.message = None;
        job.entries = Bytes::new();
    }
}

/// Compares the texts of which the index has only short hashes.
fn has_labels(event: &Event, op: &ListEvents) -> bool {
    let is_equal =
        |wanted: &Option<Bytes>, stored: Option<&[u8]>| wanted.is_none() || wanted.as_deref() == stored;
    is_equal(&op.name, event.name.as_deref())
        && is_equal(&op.filter.tenant, event.tenant.as_deref())
        && is_equal(&op.filter.key, event.key.as_deref())
}

fn has_text(event: &Event, text: &TextSearch, read_bytes: &mut usize) -> bool {
    let body = event.job.as_ref().and_then(|job| job.message.as_ref()).map(|(_, body)| body);
    let result = event.job.as_ref().and_then(|job| job.result.as_ref()?.value());
    event.reason.iter().chain(body).chain(result).any(|stored| text.is_in(stored, read_bytes))
}

fn describe_event(cx: &ReadContext<'_>, clocks: &ClockChanges, event: Event, max_body: u64) -> Reply {
    let clock = event.clock();
    let date = |time: u64| {
        clocks.nearest_to(time)?;
        // An event from before all known changes knows its clock best.
        let clock = clocks.known_at(event.time).and(clocks.nearest_to(time)).unwrap_or(clock);
        Some(unix_ms(time, clock).max(event.published_at.unwrap_or(0)).min(event.ended_at))
    };
    let text = |text: Option<Bytes>| text.map_or(Reply::Nil, Reply::Bulk);
    let label = |label: Option<Label>| text(label.as_ref().map(Label::to_bytes));
    let fields = [
        ("outcome", Reply::text(event.outcome.name())),
        ("first_id", Reply::int(event.first_id)),
        ("name", text(event.name)),
        ("tenant", label(event.tenant)),
        ("key", label(event.key)),
        ("group", Reply::Bulk(event.group)),
        ("attempt", Reply::int(event.attempt.into())),
        ("worker", label(event.worker)),
        ("reason", text(event.reason)),
        ("published_at", number(event.published_at)),
        ("started_at", number(event.started_at)),
        ("ended_at", Reply::int(event.ended_at)),
    ];
    map(fields
        .into_iter()
        .chain(event.job.into_iter().flat_map(|job| ended_job_fields(cx, job, date, max_body))))
}

fn ended_job_fields(
    cx: &ReadContext<'_>,
    mut job: EndedJob,
    date: impl Fn(u64) -> Option<u64>,
    max_body: u64,
) -> Vec<Field> {
    let max_bytes = usize::try_from(max_body).unwrap_or(usize::MAX);
    let (headers, body) = match job.message {
        Some((headers, mut body)) => {
            body.truncate(max_bytes);
            (header_map(&headers.0), Reply::Bulk(body))
        }
        None => (Reply::Nil, Reply::Nil),
    };
    let mut entries: Vec<KeptEntry> = iter::from_fn(|| KeptEntry::take(&mut job.entries).ok()).collect();
    entries.sort_by_key(|kept| kept.entry.position);
    // A kept entry has no deadline, so it needs no wall clock.
    let describe = |kept: &KeptEntry| {
        let reply =
            describe_cut_entry((&kept.entry, kept.size as usize), &kept.label, (cx.time, 0), None, max_body);
        with_date(reply, date(kept.entry.time))
    };
    let mut fields = Vec::from([
        ("headers", headers),
        ("body", body),
        ("size", Reply::int(job.size.into())),
        ("parent", job.parent.map_or(Reply::Nil, describe_parent)),
        ("steps", Reply::int(job.steps.into())),
        ("entries", Reply::Array(entries.iter().map(describe).collect())),
        ("dlq", job.dlq.map_or(Reply::Nil, Reply::Bulk)),
    ]);
    match job.result.0 {
        Some(KeptResult::Whole(value)) => {
            fields.push(("result", Reply::Bulk(value.slice(..value.len().min(max_bytes)))));
            fields.push(("result_size", count(value.len())));
        }
        Some(KeptResult::TooLarge) => fields.push(("result_too_large", Reply::Int(1))),
        None => {}
    }
    fields.extend(job.unread.map(|messages| ("unread", Reply::int(messages.into()))));
    fields
}
