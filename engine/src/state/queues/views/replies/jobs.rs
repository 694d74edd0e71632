//! Describes jobs: for QGET, for PEEK with CURSOR, and for deliveries and NACK with FULL.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::VALUES_MAX;
use quorate_protocol::op::{GetJob, JobState, OnExpiry};
use quorate_protocol::reply::Reply;

use crate::state::outcome::Ctx;
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::messages::Message;
use crate::state::queues::parts::steps::{DEAD, JobKey, job_key};
use crate::state::queues::types::{DeliveryKey, MessageState, NEVER, Order, Reason};
use crate::state::queues::views::View;
use crate::state::queues::views::jobs::Located;
use crate::state::read_context::{Field, ReadContext, count, map};

/// What has become of a message after a delivery without an ACK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Returned {
    /// It is delivered again after this delay, in milliseconds.
    After(u64),
    Dead,
    Dropped,
}

/// A job has at most this many rows in the field `groups`. Only deleted groups lead to more.
const SHOWN_GROUPS_MAX: usize = 1024;

/// A job in one group.
pub(crate) struct InGroup<'a> {
    message: Located,
    /// `None` for a dead letter.
    key: Option<DeliveryKey>,
    pub name: &'a Bytes,
    pub state: JobState,
    pub row: Option<&'a Delivery>,
    failures: Option<u32>,
    pub reason: Option<Reason>,
}

impl InGroup<'_> {
    fn job_key(&self) -> JobKey {
        self.key.map_or(JobKey { id: self.message.id, group: DEAD }, job_key)
    }

    /// Adds what only the message itself knows.
    fn complete(&mut self, message: &Message) {
        self.failures = self.failures.or(message.origin().map(|origin| origin.failures));
        self.reason = self.reason.take().or_else(|| message.reason().cloned());
    }

    fn summary(&self, cx: &ReadContext<'_>) -> [Field; 4] {
        [
            ("state", Reply::text(self.state.name())),
            ("failures", number(self.failures.map(u64::from))),
            ("reason", reason_text(self.reason.as_ref())),
            ("reason_age", cx.since(self.reason.as_ref().map(|reason| reason.time))),
        ]
    }
}

pub(crate) fn number(number: Option<u64>) -> Reply {
    number.map_or(Reply::Nil, Reply::int)
}

pub(crate) fn reason_text(reason: Option<&Reason>) -> Reply {
    reason.map_or(Reply::Nil, |reason| Reply::Bulk(reason.text.clone()))
}

/// Only a message that has a tenant has this field.
pub(crate) fn tenant_field(order: &Order) -> Option<Field> {
    Some(("tenant", Reply::Bulk(order.copy_of_tenant()?)))
}

/// Only a delivery whose consumer has sent the option WORKER has this field.
pub(crate) fn worker_field(row: Option<&Delivery>) -> Option<Field> {
    Some(("worker", Reply::Bulk(row?.lease_start()?.worker.as_ref()?.to_bytes())))
}

fn headers(message: &Message) -> Reply {
    header_map(message.details().map_or(&[][..], |details| &details.headers.0))
}

pub(super) fn header_map(pairs: &[(Bytes, Bytes)]) -> Reply {
    Reply::Map(
        pairs.iter().map(|(name, value)| (Reply::Bulk(name.clone()), Reply::Bulk(value.clone()))).collect(),
    )
}

impl View<'_> {
    /// Describes a delivery for FETCH FULL and SUB FULL. Client sessions store this reply.
    pub(crate) fn full_delivery(&self, ctx: &Ctx, key: DeliveryKey, message: &Message) -> Reply {
        let id = key.id;
        let row = self.deliveries.get(key).expect("a leased message has a row");
        let order = message.first_order();
        let fields = [
            ("id", Reply::int(id)),
            ("attempt", Reply::int(row.attempt.into())),
            ("failures", Reply::int(row.failures.into())),
            ("max_deliver", self.shown_max_deliver(key)),
            ("first_id", Reply::int(message.first_id().unwrap_or(id))),
            (
                "age",
                number(
                    self.messages
                        .published_at(id, message)
                        .map(|published| ctx.time.saturating_sub(published)),
                ),
            ),
            ("key", order.copy_of_key().map_or(Reply::Nil, Reply::Bulk)),
            ("headers", headers(message)),
            ("body", Reply::Bulk(message.body.clone())),
        ];
        let tenant = tenant_field(&order);
        let name = self.name_field(message.first_id().unwrap_or(id));
        let salt =
            ctx.level.has(LevelChange::Salt).then(|| ("salt", Reply::int(self.counters.salt().unwrap_or(0))));
        let retention = self.retention_field(self.topics.get(self.topics.topic_of(key.group)));
        let suspect = self.suspect_rank(key, row).filter(|_| ctx.level.has(LevelChange::SuspectsRunAlone));
        let is_plain = tenant.is_none()
            && suspect.is_none()
            && retention.is_none()
            && name.is_none()
            && self.steps.job(job_key(key)).is_none();
        let further = |salt| {
            let fields = tenant.into_iter().chain(self.step_fields(job_key(key))).chain(name).chain(salt);
            fields.chain(retention).chain(suspect.map(|rank| ("suspect", Reply::int(rank))))
        };
        if let Some(end) =
            self.ttl_end(key).filter(|end| *end < NEVER && ctx.level.has(LevelChange::ExpiryShown))
        {
            return map(fields
                .into_iter()
                .chain([
                    ("expires_in", Reply::int(end.saturating_sub(ctx.time))),
                    ("on_expiry", Reply::text(self.on_expiry(key).name())),
                ])
                .chain(further(salt)));
        }
        // A dead letter has no TTL.
        let Some(origin) = message.origin() else {
            return if is_plain {
                map(fields.into_iter().chain(salt))
            } else {
                map(fields.into_iter().chain(further(salt)))
            };
        };
        map(fields
            .into_iter()
            .chain([
                ("topic", Reply::Bulk(origin.topic.clone())),
                ("group", Reply::Bulk(origin.group.clone())),
                ("reason", reason_text(message.reason())),
            ])
            .chain(further(salt)))
    }

    /// Only a job that has a name has this field.
    #[inline(always)]
    fn name_field(&self, first_id: u64) -> Option<Field> {
        Some(("name", Reply::Bulk(self.name_of_job(first_id)?.clone())))
    }

    /// The field `max_deliver`. It is nil for a dead letter, which has no limit.
    pub(super) fn shown_max_deliver(&self, key: DeliveryKey) -> Reply {
        if self.is_dead_letter(key) {
            Reply::Nil
        } else {
            Reply::int(self.topics.max_deliver(key.group).into())
        }
    }

    /// Answers NACK FULL. Client sessions store this reply.
    pub(crate) fn describe_return(&self, ctx: &Ctx, key: DeliveryKey, returned: Returned) -> Reply {
        let is_dropped_after = |delay_ms| {
            self.on_expiry(key) == OnExpiry::Drop && self.is_expired(key, ctx.time.saturating_add(delay_ms))
        };
        let (state, due_in, is_dropped) = match returned {
            Returned::After(0) => ("ready", None, false),
            Returned::After(delay_ms) => ("delayed", Some(delay_ms), is_dropped_after(delay_ms)),
            Returned::Dead => ("dead", None, false),
            Returned::Dropped => ("gone", None, true),
        };
        map([
            ("state", Reply::text(state)),
            ("due_in", number(due_in)),
            ("dropped", Reply::Int(is_dropped.into())),
        ])
    }

    /// Answers QGET. `clock` is the wall-clock time at which shard time was 0.
    pub(crate) fn get_job(&self, cx: &ReadContext<'_>, clock: i64, op: &GetJob) -> Reply {
        let mut groups = Vec::new();
        for message in self.find_job(&op.topic, op.id).take(SHOWN_GROUPS_MAX) {
            if let Err(refusal) = self.check_rights(&op.rights, message.topic) {
                return refusal;
            }
            groups.extend(self.in_groups(message));
        }
        self.describe_job(cx, clock, groups, op.max_body).unwrap_or(Reply::Nil)
    }

    /// The size of the messages that a QGET may read.
    pub(crate) fn job_bytes(&self, op: &GetJob) -> usize {
        let messages = self.find_job(&op.topic, op.id).take(SHOWN_GROUPS_MAX);
        messages
            .filter_map(|message| self.messages.payload_bytes(message.id))
            .map(|bytes| bytes as usize)
            .sum()
    }

    /// The groups that have not settled a message; for a dead letter, the one in which it has died.
    pub(crate) fn in_groups(&self, message: Located) -> Vec<InGroup<'_>> {
        if let Some((_, name)) = self.messages.origin(message.id) {
            return [InGroup {
                message,
                key: None,
                name,
                state: JobState::Dead,
                row: None,
                failures: None,
                reason: None,
            }]
            .into();
        }
        let in_group = |key: DeliveryKey| {
            let row = self.deliveries.get(key);
            let state = match row.map(|row| &row.state) {
                None | Some(MessageState::Ready | MessageState::ReadySince(_)) => JobState::Ready,
                Some(MessageState::Delayed(_) | MessageState::Scheduled(_)) => JobState::Delayed,
                Some(MessageState::Leased(_)) => JobState::Leased,
            };
            let (failures, reason) =
                (Some(row.map_or(0, |row| row.failures)), self.deliveries.reason(key).cloned());
            InGroup {
                message,
                key: Some(key),
                name: &self.topics.group(key.group).name,
                state,
                row,
                failures,
                reason,
            }
        };
        self.unsettled(message.topic, message.id).map(in_group).collect()
    }

    /// Returns `None` if there are no groups.
    pub(crate) fn describe_job(
        &self,
        cx: &ReadContext<'_>,
        clock: i64,
        mut groups: Vec<InGroup<'_>>,
        max_body: u64,
    ) -> Option<Reply> {
        let first = (0..groups.len()).min_by_key(|at| groups[*at].state)?;
        let id = groups[first].message.id;
        let (size, message) = self.read_for_reply(id, max_body)?;
        // Each dead letter has its own copy of the body, which must be read for its reason. So the
        // number of these reads is limited.
        let mut reads_left = 2 * VALUES_MAX / size.max(1);
        for group in &mut groups {
            if group.message.id == id {
                group.complete(&message);
            } else if reads_left > 0 && Some(group.message.id) != message.first_id() {
                reads_left -= 1;
                group.complete(&self.read_for_reply(group.message.id, 0)?.1);
            }
        }
        let order = message.first_order();
        let first_id = message.first_id().unwrap_or(id);
        let published = self.messages.published_at(id, &message);
        let ids = [("id", Reply::int(id)), ("first_id", Reply::int(first_id))];
        Some(map(ids
            .into_iter()
            .chain(groups[first].summary(cx))
            .chain([
                ("age", cx.since(published)),
                ("key", order.copy_of_key().map_or(Reply::Nil, Reply::Bulk)),
                ("priority", Reply::int(order.priority.into())),
                ("headers", headers(&message)),
                ("size", count(size)),
                ("body", Reply::Bulk(message.body)),
                (
                    "groups",
                    Reply::Array(groups.iter().map(|group| self.describe_group(cx, clock, group)).collect()),
                ),
                self.waits_for(&groups[first]),
            ])
            .chain(tenant_field(&order))
            .chain(groups.iter().flat_map(|group| self.step_fields(group.job_key())))
            .chain(self.name_field(first_id))
            .chain(worker_field(groups[first].row))
            .chain(
                published.and_then(|time| Some(("published_at", Reply::int(self.clock_changes.date(time)?)))),
            )
            .chain(groups.iter().flat_map(|group| self.warning_fields(cx.level, group.job_key())))))
    }

    /// Returns the length of a body, and the message with at most `max_body` bytes of it. A short
    /// reply must not keep the whole message in memory.
    fn read_for_reply(&self, id: u64, max_body: u64) -> Option<(usize, Message)> {
        let mut message = self.messages.get(id)?;
        let size = message.body.len();
        if let Some(max) = usize::try_from(max_body).ok().filter(|max| *max < size) {
            message.body = Bytes::copy_from_slice(&message.body[..max]);
            message.compact_details();
        }
        Some((size, message))
    }

    fn describe_group(&self, cx: &ReadContext<'_>, clock: i64, group: &InGroup<'_>) -> Reply {
        let rest = |until: Option<u64>| number(until.map(|until| until.saturating_sub(cx.time)));
        let due = group.row.and_then(|row| row.state.delay_end(clock));
        let (lease, is_dead) = (group.row.and_then(Delivery::lease), group.state == JobState::Dead);
        let mut fields =
            Vec::from([("group", Reply::Bulk(group.name.clone())), ("id", Reply::int(group.message.id))]);
        fields.extend(group.summary(cx));
        fields.extend([
            ("attempt", number((!is_dead).then(|| group.row.map_or(0, |row| row.attempt.into())))),
            ("due_in", rest(due)),
            ("ttl", rest(lease.map(|lease| self.downtime.shard_time(self.deliveries.lease_end(lease))))),
        ]);
        fields.extend(cx.node_and_client(lease.map(|lease| lease.conn)));
        let dlq = is_dead.then(|| self.topics.name(group.message.topic).clone());
        fields.push(("dlq", dlq.map_or(Reply::Nil, Reply::Bulk)));
        fields.push(self.waits_for(group));
        fields.extend(worker_field(group.row));
        map(fields)
    }

    fn waits_for(&self, group: &InGroup<'_>) -> Field {
        ("waits_for", group.key.and_then(|key| self.awaited(key, group.row)).map_or(Reply::Nil, Reply::text))
    }
}
