//! Answers QINFO, QLIST and PEEK.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::limits::{
    DEDUPE_WINDOW, KEY_LIMIT, MATCH_WORK, MAX_DELIVER, MESSAGE_LEASE, TOPIC_MESSAGES_MAX, VALUES_MAX,
};
use quorate_protocol::op::{DEAD_LETTERS, ListTopics, Peek, holds_dead_letters};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::rows::{GroupNumber, Message, Order, Topic};
use crate::state::pattern::{literal_prefix, matches_pattern};

fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

fn count(n: usize) -> Reply {
    Reply::int(n as u64)
}

fn optional(text: Option<Bytes>) -> Reply {
    text.map_or(Reply::Nil, Reply::Bulk)
}

impl Queues {
    /// Answers QINFO: describes a topic. The reply is nil if the topic does not exist.
    #[must_use]
    pub fn info(&self, name: &Bytes) -> Reply {
        let topic = self.topics.find(name).filter(|topic| !self.is_leftover(topic.number));
        let Some(&Topic { number, ref settings, expired, .. }) = topic else { return Reply::Nil };
        // A topic of dead letters has no dead-letter topic of its own: its messages stay until they
        // are acknowledged.
        let dlq = settings
            .dlq
            .clone()
            .or_else(|| (!holds_dead_letters(name)).then(|| [name, DEAD_LETTERS].concat().into()));
        let groups = self.groups.of_topic(number).iter().map(|group| self.group_info(*group));
        let backoff = settings.backoff.iter().map(|delay| Reply::int(*delay));
        map([
            ("topic", Reply::Bulk(name.clone())),
            ("messages", count(self.backlogs.of(number).len())),
            ("expired", Reply::int(expired)),
            ("ids", count(self.publisher_ids.known(number))),
            ("groups", Reply::Array(groups.collect())),
            ("lease", Reply::int(settings.lease.unwrap_or(MESSAGE_LEASE))),
            ("maxdeliver", Reply::int(u64::from(settings.max_deliver.unwrap_or(MAX_DELIVER)))),
            ("backoff", Reply::Array(backoff.collect())),
            ("dlq", optional(dlq)),
            ("dedup", Reply::int(settings.dedup.unwrap_or(DEDUPE_WINDOW))),
            ("maxlen", Reply::int(settings.max_len.unwrap_or(TOPIC_MESSAGES_MAX as u64))),
            ("keylimit", Reply::int(u64::from(settings.key_limit.unwrap_or(KEY_LIMIT)))),
        ])
    }

    fn group_info(&self, group: GroupNumber) -> Reply {
        map([
            ("group", Reply::Bulk(self.groups.get(group).name.clone())),
            ("ready", count(self.deliveries.ready(group, &self.groups))),
            ("delayed", count(self.deliveries.of(group).delayed())),
            ("unacknowledged", count(self.deliveries.of(group).leased())),
            ("subscriptions", count(self.subscriptions.count(group))),
            ("waiting", count(self.waiters.count(group))),
        ])
    }

    /// Answers QLIST: lists the topics whose names match a pattern.
    #[must_use]
    pub fn list(&self, op: &ListTopics) -> Reply {
        let prefix = op.pattern.as_ref().map(literal_prefix).unwrap_or_default();
        let mut work = MATCH_WORK;
        let mut topics = Vec::new();
        for (name, topic) in self.topics.starting_at(prefix.clone()) {
            if topics.len() == op.count as usize || !name.starts_with(&prefix) {
                break;
            }
            let matches = op.pattern.as_ref().is_none_or(|pattern| matches_pattern(pattern, name, &mut work));
            if matches && !self.is_leftover(topic.number) {
                topics.push(map([
                    ("topic", Reply::Bulk(name.clone())),
                    ("messages", count(self.backlogs.of(topic.number).len())),
                ]));
            }
            if work == 0 {
                let text =
                    "QLIST would compare too many names; begin the pattern with more letters of the name";
                return Reply::error(Code::Err, text);
            }
        }
        Reply::Array(topics)
    }

    /// Answers PEEK: returns the oldest messages that no consumer has, without delivering them.
    #[must_use]
    pub fn peek(&self, op: &Peek) -> Reply {
        let Some(number) = self.topics.number(&op.topic) else { return Reply::Array(Vec::new()) };
        let main = self.backlogs.of(number).main();
        let mut ids = BTreeSet::new();
        for &group in self.groups.of_topic(number) {
            ids.extend(main.range(self.groups.cursor(group) + 1..).take(op.count as usize));
            ids.extend(self.deliveries.of(group).unleased().take(op.count as usize));
        }
        let mut bytes = 0;
        let mut messages = Vec::new();
        for id in ids.into_iter().take(op.count as usize) {
            let Some(message) = self.messages.get(id) else { continue };
            bytes += message.body.len();
            if bytes > VALUES_MAX && !messages.is_empty() {
                break;
            }
            messages.push(describe(id, message));
        }
        Reply::Array(messages)
    }
}

fn describe(id: u64, message: Message) -> Reply {
    let origin = message.origin().cloned();
    // A dead letter is stored without its key and priority, but REDRIVE will restore them. So PEEK
    // shows the original ones.
    let order = origin.as_ref().map_or_else(
        || message.order(),
        |origin| Order { priority: origin.priority, key: origin.key.clone() },
    );
    let mut fields = Vec::from([
        ("id", Reply::int(id)),
        ("body", Reply::Bulk(message.body)),
        ("key", optional(order.key)),
        ("priority", Reply::int(u64::from(order.priority))),
    ]);
    if let Some(origin) = origin {
        fields.extend([
            ("topic", Reply::Bulk(origin.topic)),
            ("group", Reply::Bulk(origin.group)),
            ("failures", Reply::int(u64::from(origin.failures))),
        ]);
    }
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}
