//! Check of deadlock detection: a `-DEADLOCK` reply names a real cycle of owners that wait for each
//! other, and no such cycle of two owners in one shard stays undetected.
//!
//! docs/reference/commands/locks.md, describes the guarantees.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::op::{LockMode, Op, shard_of};
use quorate_protocol::reply::{Code, Reply};

use super::locks::{Hold, Owner, owner_of};
use super::violation::CheckResult;
use crate::history::{History, Outcome, Record};

/// Checks each `-DEADLOCK` reply, and searches for pairs of owners that waited for each other and
/// got no such reply.
pub fn check(history: &History, holds: &[Hold<'_>], ends: &BTreeMap<u64, u64>, shards: u16) -> CheckResult {
    for record in history.records() {
        let Some(failure) = record.reply().and_then(|reply| reply.failure()) else { continue };
        if failure.code == Code::Deadlock {
            check_witness(history, record, &failure.text)?;
        }
    }
    find_cycles(&waits(history, ends, shards), holds, shards)
}

/// Checks the cycle that a `-DEADLOCK` reply names, for example `a:L1 -> b:L2 -> a`: owner `a`
/// waits for lock `L1`, which `b` holds or has named with WITHIN. For each named owner, there must
/// be a LOCK request that can wait. That request must not have ended before the client sent the
/// request that got `-DEADLOCK`.
fn check_witness(history: &History, refused: &Record, text: &str) -> CheckResult {
    let invalid = |why: &str| Err(format!("{}: {why}", refused.describe()));
    let mut edges: Vec<&str> = text.split(" -> ").collect();
    let Some(last) = edges.pop() else { return invalid("the text contains no cycle") };
    let parsed: Option<Vec<(&str, &str)>> = edges.iter().map(|edge| edge.rsplit_once(':')).collect();
    let Some(parsed) = parsed.filter(|edges| !edges.is_empty()) else {
        return invalid("the text contains no cycle");
    };
    if parsed[0].0 != last {
        return invalid("the cycle is not closed");
    }
    for (at, (waiter, name)) in parsed.iter().enumerate() {
        let next = parsed[(at + 1) % parsed.len()].0;
        if waiter.starts_with("conn:") || next.starts_with("conn:") {
            continue;
        }
        let requests = |owner: &str| -> Vec<&Record> {
            let by = |record: &&Record| matches!(&record.op, Op::Lock(op) if op.name == *name && op.owner.as_deref() == Some(owner.as_bytes()));
            history.records().iter().filter(by).filter(|record| record.invoked <= refused.ended).collect()
        };
        let waits = |record: &Record| {
            // If the client does not know the outcome of its request, the request may still be
            // waiting for the lock.
            let may_continue = record.ended >= refused.invoked || record.outcome == Outcome::Unknown;
            matches!(&record.op, Op::Lock(op) if op.wait > 0) && may_continue
        };
        if !requests(waiter).into_iter().any(waits) {
            return invalid(&format!("{waiter} was not waiting for {name}"));
        }
        let is_within = |record: &Record| {
            matches!(&record.op, Op::Lock(op) if op.owner.as_deref() == Some(next.as_bytes())
                && op.within.iter().any(|outer| outer.lock == *name))
        };
        if requests(next).iter().all(|record| matches!(record.outcome, Outcome::Refused(_)))
            && !history.records().iter().any(is_within)
        {
            return invalid(&format!("{next} never requested {name}"));
        }
    }
    Ok(())
}

/// A period in which a LOCK request was certainly waiting in the queue of its lock.
struct Wait<'a> {
    record: &'a Record,
    owner: Owner,
    name: &'a Bytes,
    mode: LockMode,
    from: u64,
    until: u64,
}

/// Returns the token that a LOCK request got, if it was granted.
fn token_of(record: &Record) -> Option<i64> {
    match (&record.op, record.reply()) {
        (Op::Lock(_), Some(Reply::Int(token))) => Some(*token),
        _ => None,
    }
}

fn waits<'a>(history: &'a History, ends: &BTreeMap<u64, u64>, shards: u16) -> Vec<Wait<'a>> {
    let mut requests: BTreeMap<(Owner, &Bytes), Vec<&Record>> = BTreeMap::new();
    for record in history.records() {
        if let Op::Lock(op) = &record.op {
            requests.entry((owner_of(record, op.owner.as_ref()), &op.name)).or_default().push(record);
        }
    }
    let granted = history.records().iter().filter_map(|record| {
        let Op::Lock(op) = &record.op else { return None };
        Some(((shard_of(&op.name, shards), token_of(record)?), record.ended))
    });
    let mut known_at: BTreeMap<(ShardId, i64), u64> = BTreeMap::new();
    for (token, time) in granted {
        let first = known_at.entry(token).or_insert(time);
        *first = time.min(*first);
    }
    let mut waits = Vec::new();
    for ((owner, name), records) in requests {
        let shard = shard_of(name, shards);
        for record in &records {
            // If the command was logged twice, the first copy may have acquired the lock long
            // before the client received a reply. The waiting time is then unknown, so the check
            // skips this request.
            let (Op::Lock(op), [place]) = (&record.op, &record.places[..]) else { continue };
            // Without a successful reply, the request may have been rejected with `-DEADLOCK` and
            // never have waited. So the check skips it.
            if !record.succeeded() {
                continue;
            }
            // A newer request of the same owner for this lock replaces this request. So the wait
            // may end when the newer request is sent, or when the client's connection closes.
            let replaced =
                records.iter().filter(|other| other.id > record.id).map(|other| other.invoked).min();
            let disconnected_at = ends.get(&record.conn).copied().unwrap_or(u64::MAX);
            let until =
                history.rates.earliest_end(record.invoked, op.wait).min(record.ended).min(disconnected_at);
            let until = until.min(replaced.unwrap_or(u64::MAX));
            // The lock may have been granted long before the client received the reply. It was
            // certainly granted before any client received a higher token of the same shard, so the
            // wait had ended by then.
            let token = token_of(record).unwrap_or(i64::MAX);
            let later = known_at
                .range((shard, token.saturating_add(1))..=(shard, i64::MAX))
                .map(|(_, &time)| time)
                .min();
            let until = until.min(later.unwrap_or(u64::MAX));
            let (owner, mode) = (owner.clone(), op.mode);
            waits.push(Wait { record, owner, name, mode, from: place.time, until });
        }
    }
    waits.retain(|wait| wait.from < wait.until);
    waits.sort_by_key(|wait| wait.from);
    waits
}

fn find_cycles(waits: &[Wait<'_>], holds: &[Hold<'_>], shards: u16) -> CheckResult {
    for (at, second) in waits.iter().enumerate() {
        // When the second request began to wait, the first one was still waiting. If each of the
        // two owners held the lock that the other wanted, this was a deadlock, and the second
        // request should have been rejected.
        let now = second.from;
        let same_shard = |first: &&Wait<'_>| shard_of(first.name, shards) == shard_of(second.name, shards);
        let others = waits[..at].iter().filter(|first| now < first.until && first.owner != second.owner);
        for first in others.filter(same_shard) {
            let is_blocked_by = |wait: &Wait<'_>, owner: &Owner| {
                holds.iter().any(|hold| {
                    hold.name == wait.name
                        && hold.owner == *owner
                        // If the lock has slots, this wait can also end because another holder
                        // releases a slot. So only exclusive and shared locks count.
                        && (hold.mode == LockMode::Exclusive || wait.mode == LockMode::Exclusive && hold.mode == LockMode::Shared)
                        && (hold.from..hold.until).contains(&now)
                })
            };
            if is_blocked_by(first, &second.owner) && is_blocked_by(second, &first.owner) {
                return Err(format!(
                    "two owners wait for each other: {}; and {}",
                    first.record.describe(),
                    second.record.describe()
                ));
            }
        }
    }
    Ok(())
}
