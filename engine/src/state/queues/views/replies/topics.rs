//! Answers QINFO, QLIST, QLEASES and PEEK.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::{
    DEDUPE_WINDOW, KEY_LIMIT, MATCH_WORK, MAX_DELIVER, MESSAGE_LEASE, TOPIC_MESSAGES_MAX, VALUES_MAX,
};
use quorate_protocol::op::{ListLeases, ListPage, ListTopics, Peek};
use quorate_protocol::pattern::{literal_prefix, matches_pattern};
use quorate_protocol::reply::{Code, Reply};

use super::holds::rate_reply;
use super::jobs::{reason_text, tenant_field, worker_field};
use crate::state::list_page::page;
use crate::state::queues::parts::messages::Message;
use crate::state::queues::types::{
    CRASHES_OFF, DeadLetterRules, DeliveryKey, GroupNumber, Topic, TopicNumber,
};
use crate::state::queues::views::View;
use crate::state::read_context::{Field, ReadContext, count, map};

/// With more subscriptions and waiting FETCHes in a group, its consumers are estimated.
const COMPARED_CONSUMERS_MAX: usize = 256;

fn optional(text: Option<Bytes>) -> Reply {
    text.map_or(Reply::Nil, Reply::Bulk)
}

impl View<'_> {
    /// Answers QINFO: describes a topic. The reply is nil if the topic does not exist.
    pub(crate) fn info(&self, cx: &ReadContext<'_>, name: &Bytes) -> Reply {
        let Some(&Topic { number, ref settings, expired, .. }) = self.visible_topic(name) else {
            return Reply::Nil;
        };
        let describe = |&group| {
            let fields = self.group_fields(cx, self.topics.group(group).name.clone(), Some(group));
            let fields = fields.into_iter().chain(self.consumer_fields(Some(group)));
            map(fields.chain(self.tenants_with_max_leased(group)))
        };
        let groups = self.topics.groups_of(number);
        let backoff = settings.backoff.iter().map(|delay| Reply::int(*delay));
        let throttle = settings.throttle.unwrap_or_default();
        let DeadLetterRules { max_crashes, ttl_ms } = settings.dead_letter_rules.unwrap_or_default();
        let fields = [
            ("topic", Reply::Bulk(name.clone())),
            ("messages", count(self.messages.backlog(number).len())),
            ("expired", Reply::int(expired)),
            ("ids", count(self.publisher_ids.known(number))),
            ("groups", Reply::Array(groups.iter().map(describe).collect())),
            ("lease", Reply::int(settings.lease.unwrap_or(MESSAGE_LEASE))),
            ("maxdeliver", Reply::int(u64::from(settings.max_deliver.unwrap_or(MAX_DELIVER)))),
            ("backoff", Reply::Array(backoff.collect())),
            ("dlq", optional(self.topics.dlq_name(name))),
            ("dedup", Reply::int(settings.dedup.unwrap_or(DEDUPE_WINDOW))),
            ("maxlen", Reply::int(settings.max_len.unwrap_or(TOPIC_MESSAGES_MAX as u64))),
            ("keylimit", Reply::int(u64::from(settings.key_limit.unwrap_or(KEY_LIMIT)))),
            ("age", self.age(cx, groups)),
            ("rate", rate_reply(throttle.rate)),
            ("maxleased", super::jobs::number(throttle.max_leased.map(u64::from))),
            ("on_expiry", Reply::text(settings.on_expiry.unwrap_or_default().name())),
        ];
        map(fields
            .into_iter()
            .chain(self.tenant_fields(number))
            .chain(self.history_fields(number).into_iter().flatten())
            .chain(settings.is_history_off.map(|()| ("history_off", Reply::Int(1))))
            .chain(self.retention_field(self.topics.get(number)))
            .chain(max_crashes.map(|max| match max {
                CRASHES_OFF => ("maxcrashes_off", Reply::Int(1)),
                max => ("maxcrashes", Reply::int(max.into())),
            }))
            .chain(ttl_ms.map(|ms| ("deadttl", Reply::int(ms)))))
    }

    /// Describes a group. `None` stands for the group of a topic that was removed as idle.
    pub(crate) fn group_fields(
        &self,
        cx: &ReadContext<'_>,
        name: Bytes,
        group: Option<GroupNumber>,
    ) -> [Field; 7] {
        let amount = |of: &dyn Fn(GroupNumber) -> usize| count(group.map_or(0, of));
        [
            ("group", Reply::Bulk(name)),
            ("ready", amount(&|group| self.ready(group))),
            ("delayed", amount(&|group| self.deliveries.of(group).delayed())),
            ("unacknowledged", amount(&|group| self.deliveries.of(group).leased())),
            ("subscriptions", amount(&|group| self.consumers.subscriptions().count(group))),
            ("waiting", amount(&|group| self.consumers.waiters().count(group))),
            ("age", self.age(cx, group.as_slice())),
        ]
    }

    /// The last fields of a group. RESP2 clients may read the earlier ones by their positions.
    pub(crate) fn consumer_fields(&self, group: Option<GroupNumber>) -> impl Iterator<Item = Field> {
        let hold = group.and_then(|group| self.hold_of_group(group).or(self.hold_by_crashes(group)));
        [
            ("paused", Reply::Int(group.is_some_and(|group| self.throttles.is_paused(group)).into())),
            ("consumers", count(group.map_or(0, |group| self.consuming_connections(group)))),
        ]
        .into_iter()
        .chain(hold.map(|hold| ("held_by", Reply::text(hold))))
    }

    /// The number of connections that serve a group, subscribe, wait for it, or have its messages.
    pub(crate) fn consuming_connections(&self, group: GroupNumber) -> usize {
        let (holders, requests) = (self.deliveries.of(group).holders(), self.consumers.count(group));
        let (workers, declared) =
            (self.consumers.workers().of_group(group), self.consumers.workers().count(group));
        if requests.max(declared) > COMPARED_CONSUMERS_MAX {
            return requests.max(declared).max(holders.distinct());
        }
        let is_declared = |conn: &ConnId| workers.is_some_and(|workers| workers.contains(conn));
        let others =
            self.consumers.conns_of(group).filter(|conn| !is_declared(conn)).collect::<BTreeSet<_>>();
        let idle =
            others.iter().chain(workers.into_iter().flatten()).filter(|conn| !holders.contains(**conn));
        holders.distinct() + idle.count()
    }

    /// Answers QLEASES: lists the leased messages of a topic, each with its consumer.
    pub(crate) fn leases(&self, cx: &ReadContext<'_>, op: &ListLeases) -> Reply {
        let groups = self.topics.number(&op.topic).map_or(&[][..], |topic| self.topics.groups_of(topic));
        let leased = groups.iter().flat_map(|&group| {
            self.deliveries.of(group).leased_from(op.from).take(op.count as usize).map(move |id| (id, group))
        });
        let mut leased: Vec<(u64, GroupNumber)> = leased.collect();
        leased.sort();
        let describe = |(id, group)| {
            let delivery = self.deliveries.get(DeliveryKey { group, id })?;
            let lease = delivery.lease()?;
            let fields = [
                ("id", Reply::int(id)),
                ("attempt", Reply::int(u64::from(delivery.attempt))),
                ("group", Reply::Bulk(self.topics.group(group).name.clone())),
                (
                    "ttl",
                    Reply::int(
                        self.deliveries.lease_end(lease).saturating_sub(self.downtime.lease_time(cx.time)),
                    ),
                ),
            ];
            let counts = [
                ("failures", Reply::int(u64::from(delivery.failures))),
                ("max_deliver", self.shown_max_deliver(DeliveryKey { group, id })),
            ];
            Some(map(fields
                .into_iter()
                .chain(cx.node_and_client(Some(lease.conn)))
                .chain(counts)
                .chain(worker_field(Some(delivery)))))
        };
        Reply::Array(leased.into_iter().take(op.count as usize).filter_map(describe).collect())
    }

    /// Answers QLIST: lists the topics whose names match a pattern.
    pub(crate) fn list(&self, level: FeatureLevel, op: &ListTopics) -> Reply {
        let prefix = op.pattern.as_ref().map(literal_prefix).unwrap_or_default();
        let is_one_name = op.pattern.as_ref() == Some(&prefix) && level.has(LevelChange::QueueLimitsRaised);
        let mut work = MATCH_WORK;
        let mut topics = Vec::new();
        for (name, topic) in self.topics.starting_at(prefix.clone()) {
            if topics.len() == op.count as usize
                || !name.starts_with(&prefix)
                || (is_one_name && *name != prefix)
            {
                break;
            }
            let matches = op.pattern.as_ref().is_none_or(|pattern| matches_pattern(pattern, name, &mut work));
            if matches && !self.is_leftover(topic.number) {
                topics.push(self.topic_row(name, topic.number));
            }
            if work == 0 {
                let text =
                    "QLIST would compare too many names; use CURSOR, or begin the pattern with more letters";
                return Reply::error(Code::Err, text);
            }
        }
        Reply::Array(topics)
    }

    /// Answers QLIST with CURSOR.
    pub(crate) fn topics_page(&self, op: &ListPage) -> Reply {
        self.page_of(op, |name, topic| self.topic_row(name, topic))
    }

    pub(crate) fn page_of(&self, op: &ListPage, describe: impl Fn(&Bytes, TopicNumber) -> Reply) -> Reply {
        let rows_from = |first: &Bytes, _| {
            self.topics.starting_at(first.clone()).map(|(name, topic)| (&name[..], 0, (name, topic.number)))
        };
        page(op, rows_from, |(name, topic)| (!self.is_leftover(topic)).then(|| describe(name, topic)))
    }

    fn topic_row(&self, name: &Bytes, topic: TopicNumber) -> Reply {
        map([("topic", Reply::Bulk(name.clone())), ("messages", count(self.messages.backlog(topic).len()))])
    }

    /// Answers PEEK: returns the oldest messages that no consumer has, without delivering them.
    pub(crate) fn peek(&self, op: &Peek) -> Reply {
        let Some(number) = self.topics.number(&op.topic) else { return Reply::Array(Vec::new()) };
        let main = self.messages.backlog(number).main();
        let mut ids = BTreeSet::new();
        for &group in self.topics.groups_of(number) {
            ids.extend(main.range(self.topics.cursor(group) + 1..).take(op.count as usize));
            ids.extend(self.deliveries.of(group).unleased().take(op.count as usize));
        }
        let mut bytes = 0;
        let mut messages = Vec::new();
        for id in ids.into_iter().take(op.count as usize) {
            bytes += self.messages.payload_bytes(id).unwrap_or(0) as usize;
            if bytes > VALUES_MAX && !messages.is_empty() {
                break;
            }
            messages.extend(self.messages.get(id).map(|message| describe(id, &message)));
        }
        Reply::Array(messages)
    }
}

fn describe(id: u64, message: &Message) -> Reply {
    let origin = message.origin().cloned();
    let order = message.first_order();
    let mut fields = Vec::from([
        ("id", Reply::int(id)),
        ("body", Reply::Bulk(message.body.clone())),
        ("key", optional(order.copy_of_key())),
        ("priority", Reply::int(u64::from(order.priority))),
    ]);
    if let Some(origin) = origin {
        fields.extend([
            ("topic", Reply::Bulk(origin.topic)),
            ("group", Reply::Bulk(origin.group)),
            ("failures", Reply::int(u64::from(origin.failures))),
            ("first_id", Reply::int(message.first_id().unwrap_or(id))),
            ("reason", reason_text(message.reason())),
        ]);
    }
    fields.extend(tenant_field(&order));
    map(fields)
}
