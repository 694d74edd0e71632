//! Answers QWORKERS: lists the connections that consume, with their topics and their jobs.
//!
//! Invariants:
//! - A page shows nothing of a topic that does not match, because the user may lack its right.
//! - The work of a page is limited. It ends only between two connections.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{ConnId, NodeId, SessionId};
use quorate_protocol::limits::{MATCH_WORK, PAGE_BYTES, WORKER_ITEMS_MAX, WORKER_JOBS_MAX};
use quorate_protocol::op::{ListCursor, ListPage};
use quorate_protocol::pattern::matches_pattern;
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Wire;

use crate::state::queues::types::{GroupNumber, Label};
use crate::state::queues::views::View;
use crate::state::read_context::{ReadContext, count, map};

const LAST_CONN: ConnId =
    ConnId { node: NodeId(u64::MAX), session: SessionId(u64::MAX), conn_number: u64::MAX };

/// What one connection does under one name.
#[derive(Default)]
struct Row<'a> {
    slots: Option<u32>,
    topics: Vec<&'a Bytes>,
    leased: usize,
    /// The topic, the ID and the start of the oldest leases.
    jobs: Vec<(&'a Bytes, u64, Option<u64>)>,
}

/// Finds the topics of groups, if they match.
struct Matcher<'a> {
    view: &'a View<'a>,
    pattern: Option<&'a Bytes>,
    topics: BTreeMap<GroupNumber, Option<&'a Bytes>>,
    /// The number of calls of `topic`.
    visited: usize,
    work: usize,
}

impl<'a> Matcher<'a> {
    fn topic(&mut self, group: GroupNumber) -> Option<&'a Bytes> {
        self.visited += 1;
        *self.topics.entry(group).or_insert_with(|| {
            let is_live = !self.view.topics.group(group).is_deleted;
            let name = is_live.then(|| self.view.topics.topic_name_of(group))?;
            self.pattern.is_none_or(|pattern| matches_pattern(pattern, name, &mut self.work)).then_some(name)
        })
    }

    /// The last connection of a page gets at least half of the work.
    fn is_exhausted(&self) -> bool {
        self.visited >= WORKER_ITEMS_MAX || self.work < MATCH_WORK / 2
    }
}

impl View<'_> {
    pub(crate) fn workers_page(&self, cx: &ReadContext<'_>, op: &ListPage) -> Reply {
        let pattern = op.pattern.as_ref();
        let mut matcher =
            Matcher { view: self, pattern, topics: BTreeMap::new(), visited: 0, work: MATCH_WORK };
        let mut next =
            self.first_holder(ConnId::from_wire(op.cursor.name.clone()).unwrap_or_default()..=LAST_CONN);
        let (mut list, mut bytes) = (Vec::new(), 0);
        while let Some(conn) = next
            && list.len() < op.count as usize
            && bytes < PAGE_BYTES
            && !matcher.is_exhausted()
        {
            for (name, row) in rows_of_conn(&mut matcher, conn) {
                let reply = describe(cx, conn, name, &row);
                bytes += reply.weight();
                list.push(reply);
            }
            let after = conn.conn_number.checked_add(1).map(|conn_number| ConnId { conn_number, ..conn });
            next = after.and_then(|after| self.first_holder(after..=LAST_CONN));
        }
        let cursor = match next {
            Some(conn) => ListCursor { shard: op.cursor.shard, name: conn.to_wire(), number: 0 },
            None => ListCursor { shard: op.cursor.shard.saturating_add(1), ..ListCursor::default() },
        };
        Reply::Array([Reply::text(cursor.to_string()), Reply::Array(list)].into())
    }

    /// The first connection that serves a group, subscribes, waits in a FETCH, or has a lease.
    pub(crate) fn first_holder(&self, conns: core::ops::RangeInclusive<ConnId>) -> Option<ConnId> {
        self.consumers.first_conn(conns.clone()).into_iter().chain(self.deliveries.first_conn(conns)).min()
    }
}

/// In a group that the connection serves, its name is that of QSERVE, and otherwise that of WORKER.
fn rows_of_conn<'a>(matcher: &mut Matcher<'a>, conn: ConnId) -> BTreeMap<Option<&'a Label>, Row<'a>> {
    let view = matcher.view;
    let mut rows = BTreeMap::<Option<&Label>, Row<'_>>::new();
    let mut served = BTreeMap::new();
    for ((_, group), worker) in view.consumers.workers().of_conns(conn..=conn).take(WORKER_ITEMS_MAX) {
        served.insert(group, &worker.name);
        if let Some(topic) = matcher.topic(group) {
            let row = rows.entry(Some(&worker.name)).or_default();
            row.slots = row.slots.max(Some(worker.slots));
            row.topics.push(topic);
        }
    }
    for (group, name) in view.consumers.named_requests(conn).take(WORKER_ITEMS_MAX) {
        if let Some(topic) = matcher.topic(group).filter(|_| !served.contains_key(&group)) {
            rows.entry(name).or_default().topics.push(topic);
        }
    }
    for key in view.deliveries.leased_to(conn).take(WORKER_ITEMS_MAX) {
        let Some(topic) = matcher.topic(key.group) else { continue };
        let start = view.deliveries.get(key).and_then(|delivery| delivery.lease_start());
        let name = served.get(&key.group).copied();
        let row = rows.entry(name.or_else(|| start?.worker.as_ref())).or_default();
        if name.is_none() {
            row.topics.push(topic);
        }
        row.leased += 1;
        if row.jobs.len() < WORKER_JOBS_MAX {
            row.jobs.push((topic, key.id, start.map(|start| start.time)));
        }
    }
    rows
}

fn describe(cx: &ReadContext<'_>, conn: ConnId, name: Option<&Label>, row: &Row<'_>) -> Reply {
    let topics: BTreeSet<&Bytes> = row.topics.iter().copied().collect();
    let job = |&(topic, id, start): &(&Bytes, u64, Option<u64>)| {
        map([("topic", Reply::Bulk(topic.clone())), ("id", Reply::int(id)), ("age", cx.since(start))])
    };
    let [node, client] = cx.node_and_client(Some(conn));
    map([
        ("worker", name.map_or(Reply::Nil, |name| Reply::Bulk(name.to_bytes()))),
        node,
        client,
        ("slots", row.slots.map_or(Reply::Nil, |slots| Reply::int(slots.into()))),
        ("leased", count(row.leased)),
        ("age", cx.since(row.jobs.first().and_then(|(.., start)| *start))),
        ("topics", Reply::Array(topics.into_iter().cloned().map(Reply::Bulk).collect())),
        ("jobs", Reply::Array(row.jobs.iter().map(job).collect())),
    ])
}
