//! Answers PEEK with CURSOR: lists the jobs of a topic, and searches among them.
//!
//! Invariants:
//! - The work of a page is limited. So a page may be empty although later ones have jobs.
//! - The jobs of a tenant, and those with a key of a tenant, come from an index, unless they are
//!   dead letters. A search by key alone uses the index only if no message has a tenant.

use alloc::format;
use alloc::vec::Vec;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::PAGE_BYTES;
use quorate_protocol::op::{JobState, JobsPage};
use quorate_protocol::reply::Reply;

use super::jobs::InGroup;
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::types::{GroupNumber, MessageKey, Order, Tenant, TopicNumber};
use crate::state::queues::views::View;
use crate::state::read_context::ReadContext;
use crate::text_search::TextSearch;

/// A page examines at most this many pairs of a message and a group.
pub(super) const EXAMINED_MAX: usize = 16_384;
/// A search ends its page when it has read this much.
pub(super) const READ_BYTES_MAX: usize = 4 << 20;
/// What each message counts toward `READ_BYTES_MAX` in addition to its contents.
pub(super) const MESSAGE_BYTES: usize = 512;
/// The same for each text, since `LevelChange::ShownTextFound` lets a search try several forms.
const TEXT_BYTES: usize = 64;

/// The options TENANT, KEY and CONTAINS, and what they have cost so far.
#[derive(Default)]
struct Search {
    tenant: Option<Tenant>,
    key: Option<MessageKey>,
    text: Option<TextSearch>,
    bytes_per_text: usize,
    read_bytes: usize,
    has_read_enough: bool,
}

impl Search {
    fn new(op: &JobsPage, level: FeatureLevel) -> Self {
        let Some(filter) = &*op.filter else { return Self::default() };
        Self {
            tenant: filter.tenant.as_deref().map(Tenant::new),
            key: filter.key.as_deref().map(MessageKey::new),
            text: filter.text.as_ref().map(|text| TextSearch::new(text, level)),
            bytes_per_text: if level.has(LevelChange::ShownTextFound) { TEXT_BYTES } else { 0 },
            ..Self::default()
        }
    }

    fn has_labels(&self) -> bool {
        self.tenant.is_some() || self.key.is_some()
    }

    fn accepts(&self, order: &Order) -> bool {
        (self.tenant.is_none() || self.tenant == *order.tenant)
            && (self.key.is_none() || self.key == order.key)
    }

    fn is_found_in(&mut self, text: &[u8]) -> bool {
        let Some(search) = &self.text else {
            self.read_bytes += text.len();
            return true;
        };
        self.read_bytes += self.bytes_per_text;
        search.is_in(text, &mut self.read_bytes)
    }
}

impl View<'_> {
    /// Answers PEEK with CURSOR.
    pub(crate) fn jobs_page(
        &self,
        cx: &ReadContext<'_>,
        level: FeatureLevel,
        clock: i64,
        op: &JobsPage,
    ) -> Reply {
        let sources = match self.sources(op) {
            Ok(sources) => sources,
            Err(refusal) => return refusal,
        };
        let (named, mut search) = (self.topics.number(&op.topic), Search::new(op, level));
        let last = op.last.unwrap_or_else(|| self.messages.store().last_id());
        let next = |search: &Search, from| {
            let ids = sources.iter().filter_map(|group| self.next_candidate(*group, op.state, search, from));
            ids.min().filter(|id| *id <= last)
        };
        let (mut jobs, mut cursor, mut bytes) = (Vec::new(), next(&search, op.from), 0);
        let groups_per_message = sources.len().max(self.group_count(&op.topic)).max(1);
        for _ in 0..EXAMINED_MAX / groups_per_message {
            let has_room = jobs.len() < op.count as usize && bytes < PAGE_BYTES && !search.has_read_enough;
            let Some(id) = cursor.filter(|_| has_room) else { break };
            let mut groups =
                self.locate(&op.topic, named, id).map(|message| self.in_groups(message)).unwrap_or_default();
            groups.retain(|group| {
                op.state.is_none_or(|state| state == group.state)
                    && op.group.as_ref().is_none_or(|name| name == group.name)
            });
            if self.matches(&mut search, id, &groups)
                && let Some(job) = self.describe_job(cx, clock, groups, op.max_body)
            {
                // A message in a file is read as a whole, even with MAXBODY.
                bytes += job.weight().max(self.messages.payload_bytes(id).unwrap_or(0) as usize / 16);
                jobs.push(job);
            }
            search.has_read_enough |= search.read_bytes >= READ_BYTES_MAX;
            cursor = next(&search, id + 1);
        }
        let cursor = cursor.map_or_else(|| "0".into(), |next| format!("{next}-{last}"));
        Reply::Array([Reply::text(cursor), Reply::Array(jobs)].into())
    }

    /// Returns true if a job matches the search. Its message is read only if the rows of its groups
    /// do not decide this, because a read may need the disk.
    fn matches(&self, search: &mut Search, id: u64, groups: &[InGroup<'_>]) -> bool {
        let Some(first) = groups.first() else { return false };
        let is_dead = first.state == JobState::Dead;
        if !is_dead && !search.accepts(&first.row.map_or(Order::MAIN, Delivery::order)) {
            search.read_bytes += MESSAGE_BYTES;
            return false;
        }
        if search.text.is_none() && !(is_dead && search.has_labels()) {
            return true;
        }
        let Some(message) = self.messages.get(id) else { return false };
        search.read_bytes += MESSAGE_BYTES + self.messages.payload_bytes(id).unwrap_or(0) as usize;
        search.has_read_enough = self.messages.store().has_searched_enough();
        let reasons = groups.iter().filter_map(|group| group.reason.as_ref()).chain(message.reason());
        let mut texts = reasons.map(|reason| &reason.text).chain([&message.body]);
        search.accepts(&message.first_order()) && texts.any(|text| search.is_found_in(text))
    }

    /// The groups among whose messages a page searches.
    fn sources(&self, op: &JobsPage) -> Result<Vec<GroupNumber>, Reply> {
        let named = self.topics.number(&op.topic);
        let groups = |topic: TopicNumber| self.topics.groups_of(topic).iter().copied();
        if op.state == Some(JobState::Dead) {
            let dlq = self.topics.dlq_name(&op.topic).and_then(|name| self.topics.number(&name));
            dlq.map_or(Ok(()), |dlq| self.check_rights(&op.rights, dlq))?;
            let topics =
                named.into_iter().chain(dlq).filter(|topic| self.messages.backlog(*topic).has_dead_letters());
            return Ok(topics.flat_map(groups).collect());
        }
        Ok(match &op.group {
            Some(name) => self.topics.find_named_group(&op.topic, name)?.into_iter().collect(),
            None => named.into_iter().flat_map(groups).collect(),
        })
    }

    /// The lowest ID from `from` on that may have this state in a group, and may match.
    fn next_candidate(
        &self,
        group: GroupNumber,
        state: Option<JobState>,
        search: &Search,
        from: u64,
    ) -> Option<u64> {
        let (rows, backlog) = (self.deliveries.of(group), self.messages.backlog(self.topics.topic_of(group)));
        let with_row = || self.deliveries.rows_from(group, from).next().map(|(id, _)| id);
        match (state, &search.tenant, &search.key) {
            (Some(JobState::Leased), _, None) => rows.leased_from(from).next(),
            (Some(JobState::Delayed), ..) if rows.delayed() == 0 => None,
            (_, tenant, key) if search.has_labels() && !backlog.has_dead_letters() => match (tenant, key) {
                (None, _) if rows.has_tenants() => with_row(),
                (tenant, Some(key)) => rows.next_with_key(tenant.as_ref(), key, from),
                (tenant, None) => rows.share(tenant.as_ref()?)?.next_id(from),
            },
            (Some(JobState::Delayed), ..) => with_row(),
            _ => {
                let has_ready_rows = self.ready(group) > self.topics.new_messages(group);
                let new = backlog.main().range(from.max(self.topics.cursor(group) + 1)..).next().copied();
                with_row()
                    .filter(|_| has_ready_rows || state != Some(JobState::Ready))
                    .into_iter()
                    .chain(new)
                    .min()
            }
        }
    }
}
