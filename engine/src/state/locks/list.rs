//! Answers LOCKINFO, LOCKS and LOCKWAITS, and describes the locks for metrics and the log.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;
use quorate_protocol::limits::{LOCKINFO_MAX, MATCH_WORK};
use quorate_protocol::op::{ListLocks, ListPage, LockMode};
use quorate_protocol::pattern::{literal_prefix, matches_pattern};
use quorate_protocol::reply::{Code, Reply};

use super::Locks;
use super::name::Name;
use super::rows::{Hold, Key, LockWait, NO_DEADLINE, Owner};
use crate::state::activity::Activity;
use crate::state::list_page::page;
use crate::state::read_context::{Field, ReadContext, bounded_list, count, map};

/// For each waiting request, LOCKWAITS names at most this many holders of the lock.
const LISTED_HOLDERS_MAX: usize = 10;
/// The usual weight of a map in the reply to LOCKINFO.
const MAP_BYTES: usize = 600;
const IF_TOO_LARGE: &str = "use LOCKINFO, or the option CURSOR";

impl Locks {
    /// Answers LOCKINFO.
    #[must_use]
    pub fn info(&self, cx: &ReadContext<'_>, name: &Bytes) -> Reply {
        let (revision, name) = (self.revision(name), &Name::from(name));
        let holder = |((_, token), hold): (&Key, &Hold)| map(self.holder(cx, *token, hold));
        let waiter = |(_, wait): (&Key, &LockWait)| {
            let request = [
                ("owner", owner(&wait.owner)),
                ("mode", mode(wait.mode)),
                ("wait", remaining(wait.deadline, cx.time)),
            ];
            map(request.into_iter().chain(since_and_by(cx, wait)))
        };
        let counts = self.counts(name);
        map([
            ("name", Reply::Bulk(name.to_bytes())),
            ("holding", count(counts.holds)),
            ("waiting", count(counts.waits)),
            ("holders", Reply::Array(self.holds_of(name).take(LOCKINFO_MAX).map(holder).collect())),
            ("waiters", Reply::Array(self.queue_of(name).take(LOCKINFO_MAX).map(waiter).collect())),
            ("revision", Reply::int(revision)),
        ])
    }

    /// Estimates the size of the reply to LOCKINFO without creating it.
    #[must_use]
    pub fn info_bytes(&self, name: &Bytes) -> usize {
        let counts = self.counts(&Name::from(name));
        name.len() + MAP_BYTES * (1 + counts.holds.min(LOCKINFO_MAX) + counts.waits.min(LOCKINFO_MAX))
    }

    /// Answers LOCKS: lists the holders of all locks whose names match a pattern, in the order of
    /// the names.
    #[must_use]
    pub fn list(&self, cx: &ReadContext<'_>, op: &ListLocks) -> Reply {
        let prefix = op.pattern.as_ref().map(literal_prefix).unwrap_or_default();
        let mut work = MATCH_WORK;
        let mut holders = Vec::new();
        for ((name, token), hold) in self.holds.range((Name::from(&prefix), 0)..) {
            if holders.len() == op.count as usize || !name.starts_with(&prefix) {
                break;
            }
            if op.pattern.as_ref().is_none_or(|pattern| matches_pattern(pattern, name, &mut work)) {
                holders.push(self.holder_row(cx, name, *token, hold));
            }
            if work == 0 {
                let text =
                    "LOCKS would compare too many names; use CURSOR, or begin the pattern with more letters";
                return Reply::error(Code::Err, text);
            }
        }
        bounded_list(holders, IF_TOO_LARGE)
    }

    /// Answers LOCKS with CURSOR.
    #[must_use]
    pub fn holders_page(&self, cx: &ReadContext<'_>, op: &ListPage) -> Reply {
        let describe = |((name, token), hold): (&Key, &Hold)| Some(self.holder_row(cx, name, *token, hold));
        page(op, |name, token| self.holds.range((Name::from(name), token)..).map(with_position), describe)
    }

    /// Answers LOCKWAITS: lists the waiting requests, each with the holders of its lock.
    #[must_use]
    pub fn list_waits(&self, cx: &ReadContext<'_>) -> Reply {
        let describe = |((name, _), wait): (&Key, &LockWait)| self.wait_row(cx, name, wait);
        bounded_list(self.waits.iter().take(LOCKINFO_MAX).map(describe), IF_TOO_LARGE)
    }

    /// Answers LOCKWAITS with CURSOR.
    #[must_use]
    pub fn waits_page(&self, cx: &ReadContext<'_>, op: &ListPage) -> Reply {
        let describe = |((name, _), wait): (&Key, &LockWait)| Some(self.wait_row(cx, name, wait));
        page(op, |name, place| self.waits.range((Name::from(name), place)..).map(with_position), describe)
    }

    fn holder_row(&self, cx: &ReadContext<'_>, name: &Name, token: u64, hold: &Hold) -> Reply {
        map([("name", Reply::Bulk(name.to_bytes()))].into_iter().chain(self.holder(cx, token, hold)))
    }

    fn wait_row(&self, cx: &ReadContext<'_>, name: &Name, wait: &LockWait) -> Reply {
        let holders = self.holds_of(name).take(LISTED_HOLDERS_MAX).map(|(_, hold)| owner(&hold.owner));
        let request = [
            ("waiter", owner(&wait.owner)),
            ("name", Reply::Bulk(name.to_bytes())),
            ("mode", mode(wait.mode)),
            ("holders", Reply::Array(holders.collect())),
        ];
        map(request.into_iter().chain(since_and_by(cx, wait)))
    }

    /// Sets the amounts of locks in `activity`. `time` is the present shard time.
    pub(crate) fn measure(&self, time: u64, activity: &mut Activity) {
        activity.locks_held = self.holds.len() as u64;
        activity.lock_waiters = self.waits.len() as u64;
        activity.longest_lock_wait_ms =
            self.index.first_wait_start().map_or(0, |since| time.saturating_sub(since));
    }

    /// A line for the log about the newest request whose wait `began` within these shard times.
    pub(crate) fn describe_wait(&self, cx: &ReadContext<'_>, began: RangeInclusive<u64>) -> Option<String> {
        let (since, (name, _)) =
            self.index.last_wait_start(*began.end()).filter(|wait| began.contains(&wait.0))?;
        let ((_, token), hold) = self.holds_of(name).next()?;
        let seconds = |since: u64| cx.time.saturating_sub(since) / 1000;
        let requester = match hold.requester() {
            Some(conn) if (cx.has_session)(&conn) => {
                format!(" (node {}, client {})", conn.node.0, conn.number())
            }
            Some(conn) => format!(" (node {})", conn.node.0),
            None => String::new(),
        };
        let holds = self.token_times.time_of(*token).map(|time| format!("has held for {} s", seconds(time)));
        Some(format!(
            "a request has waited {} s for the lock \"{}\", which \"{}\"{requester} {}; see quorate show locks",
            seconds(*since),
            name.escape_ascii(),
            hold.owner,
            holds.as_deref().unwrap_or("holds")
        ))
    }

    fn holder(&self, cx: &ReadContext<'_>, token: u64, hold: &Hold) -> [Field; 7] {
        let [node, client] = cx.node_and_client(hold.requester());
        [
            ("owner", owner(&hold.owner)),
            ("mode", mode(hold.terms.mode)),
            ("token", Reply::int(token)),
            ("ttl", remaining(hold.deadline, cx.time)),
            ("held", cx.since(self.token_times.time_of(token))),
            node,
            client,
        ]
    }
}

fn with_position<Row>((key, row): (&Key, Row)) -> (&[u8], u64, (&Key, Row)) {
    (&key.0, key.1, (key, row))
}

/// How long a request has waited, and who has sent it.
fn since_and_by(cx: &ReadContext<'_>, wait: &LockWait) -> impl Iterator<Item = Field> {
    let [node, client] = cx.node_and_client(Some(wait.requester.conn));
    [("waited", cx.since(wait.since)), node, client]
        .into_iter()
        .chain(wait.standby.then_some(("standby", Reply::Int(1))))
}

/// The name of an owner, with exactly the bytes that the client has sent. A connection that owns
/// locks has no such name, so its ID is returned.
fn owner(owner: &Owner) -> Reply {
    match owner {
        Owner::Named(name) => Reply::Bulk(name.to_bytes()),
        Owner::Conn(_) => Reply::text(owner.to_string()),
    }
}

fn mode(mode: LockMode) -> Reply {
    match mode {
        LockMode::Exclusive => Reply::text("exclusive"),
        LockMode::Shared => Reply::text("shared"),
        LockMode::Slots(count) => Reply::text(format!("slots {count}")),
    }
}

fn remaining(deadline: u64, time: u64) -> Reply {
    if deadline == NO_DEADLINE { Reply::Int(-1) } else { Reply::int(deadline.saturating_sub(time)) }
}
