//! Answers LOCKINFO, LOCKS and LOCKWAITS.

use alloc::format;
use alloc::string::{String, ToString};
use bytes::Bytes;
use quorate_protocol::limits::{LOCKINFO_MAX, MATCH_WORK, VALUES_MAX};
use quorate_protocol::op::{ListLocks, LockMode};
use quorate_protocol::reply::{Code, Reply};

use super::Locks;
use super::name::Name;
use super::rows::{Hold, Key, NO_DEADLINE, Owner, Wait};
use crate::state::pattern::{literal_prefix, matches_pattern};

/// For each waiting request, LOCKWAITS names at most this many holders of the lock.
const LISTED_HOLDERS_MAX: usize = 10;

impl Locks {
    /// Answers LOCKINFO. `time` is the present shard time.
    #[must_use]
    pub fn info(&self, time: u64, name: &Bytes) -> Reply {
        let name = &Name::from(name);
        let holder = |((_, token), hold): (&Key, &Hold)| fields(holder(time, *token, hold));
        let waiter = |(_, wait): (&Key, &Wait)| {
            fields([
                ("owner", owner(&wait.owner)),
                ("mode", mode(wait.mode)),
                ("wait", remaining(wait.deadline, time)),
            ])
        };
        let counts = self.counts(name);
        fields([
            ("name", Reply::Bulk(name.to_bytes())),
            ("holding", Reply::int(counts.holds as u64)),
            ("waiting", Reply::int(counts.waits as u64)),
            ("holders", Reply::Array(self.holds_of(name).take(LOCKINFO_MAX).map(holder).collect())),
            ("waiters", Reply::Array(self.queue_of(name).take(LOCKINFO_MAX).map(waiter).collect())),
        ])
    }

    /// Answers LOCKS: lists the holders of all locks whose names match a pattern, in the order of
    /// the names.
    #[must_use]
    pub fn list(&self, time: u64, op: &ListLocks) -> Reply {
        let prefix = op.pattern.as_ref().map(literal_prefix).unwrap_or_default();
        let mut work = MATCH_WORK;
        let mut holders = alloc::vec::Vec::new();
        for ((name, token), hold) in self.holds.range((Name::from(&prefix), 0)..) {
            if holders.len() == op.count as usize || !name.starts_with(&prefix) {
                break;
            }
            if op.pattern.as_ref().is_none_or(|pattern| matches_pattern(pattern, name, &mut work)) {
                let [owner, mode, token, ttl] = holder(time, *token, hold);
                holders.push(fields([("name", Reply::Bulk(name.to_bytes())), owner, mode, token, ttl]));
            }
            if work == 0 {
                let text =
                    "LOCKS would compare too many names; begin the pattern with more letters of the name";
                return Reply::error(Code::Err, text);
            }
        }
        bounded(Reply::Array(holders))
    }

    /// Answers LOCKWAITS: lists the waiting requests, each with the holders of its lock.
    #[must_use]
    pub fn list_waits(&self) -> Reply {
        let waiting = |((name, _), wait): (&Key, &Wait)| {
            let holders = self.holds_of(name).take(LISTED_HOLDERS_MAX).map(|(_, hold)| owner(&hold.owner));
            fields([
                ("waiter", owner(&wait.owner)),
                ("name", Reply::Bulk(name.to_bytes())),
                ("mode", mode(wait.mode)),
                ("holders", Reply::Array(holders.collect())),
            ])
        };
        bounded(Reply::Array(self.waits.iter().take(LOCKINFO_MAX).map(waiting).collect()))
    }
}

/// Returns the list, or an error if the list is too large for a reply.
fn bounded(list: Reply) -> Reply {
    if list.weight() <= VALUES_MAX {
        return list;
    }
    let text =
        format!("the reply would exceed {VALUES_MAX} bytes; use LOCKINFO, or LOCKS with a smaller COUNT");
    Reply::error(Code::TooBig, text)
}

fn holder(time: u64, token: u64, hold: &Hold) -> [(&'static str, Reply); 4] {
    [
        ("owner", owner(&hold.owner)),
        ("mode", mode(hold.terms.mode)),
        ("token", Reply::int(token)),
        ("ttl", remaining(hold.deadline, time)),
    ]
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

fn fields<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(String::from(name)), value)).collect())
}
