//! Check of fencing tokens: a write with a stale token has no effect.
//!
//! A token becomes stale when its lock is released or granted again. Clients do not see the exact
//! time of this. So the check covers only writes that began after a client had received the reply
//! to the UNLOCK or to the new LOCK (docs/reference/commands/keys.md).
//!
//! Several owners can hold a lock at the same time if the lock is shared or has slots. Each of them
//! has its own token, and all these tokens are valid. So a new shared grant, or the grant of a
//! slot, makes only the token of an earlier exclusive holder stale. A new exclusive grant makes all
//! earlier tokens stale.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::op::{FencedSet, LockMode, Op, Unlock};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Record, commands_of};

/// The grant of a lock to an owner, as the replies to clients show it.
struct Grant<'a> {
    /// True if the lock was granted exclusively, so that no other owner can hold it at the same
    /// time.
    exclusive: bool,
    /// The earliest time at which a client received the token. The lock was granted before this
    /// time.
    known_at: u64,
    record: &'a Record,
}

/// For each lock: its grants, by their fencing tokens.
type Grants<'a> = BTreeMap<&'a Bytes, BTreeMap<u64, Grant<'a>>>;

fn grants(history: &History) -> Grants<'_> {
    let mut grants = Grants::new();
    for record in history.records() {
        let Some(Reply::Int(token)) = record.reply() else { continue };
        let (name, mode) = match &record.op {
            Op::Lock(lock) => (&lock.name, lock.mode),
            Op::Downgrade(downgrade) => (&downgrade.name, LockMode::Shared),
            _ => continue,
        };
        let of_lock = grants.entry(name).or_default();
        let grant = of_lock.entry(token.cast_unsigned()).or_insert(Grant {
            exclusive: false,
            known_at: record.ended,
            record,
        });
        grant.exclusive |= mode == LockMode::Exclusive;
        grant.known_at = grant.known_at.min(record.ended);
    }
    grants
}

/// Returns the later grant of the same lock that made this fencing token stale. If there are
/// several, returns the one of which a client learned first.
fn successor<'a, 'g>(grants: &'g Grants<'a>, lock: &Bytes, token: u64) -> Option<&'g Grant<'a>> {
    let of_lock = grants.get(lock)?;
    let alone = of_lock.get(&token).is_some_and(|grant| grant.exclusive);
    let later = of_lock.range(token + 1..).map(|(_, grant)| grant);
    later.filter(|grant| alone || grant.exclusive).min_by_key(|grant| grant.known_at)
}

/// Returns, for each lock and fencing token, the successful UNLOCK that released the lock. Covers
/// only locks that were held exclusively.
fn released<'a>(history: &'a History, grants: &Grants<'a>) -> BTreeMap<(&'a Bytes, u64), &'a Record> {
    let releases = history.records().iter().filter_map(|record| match (&record.op, record.reply()) {
        (Op::Unlock(Unlock { name, token: Some(token), .. }), Some(Reply::Int(1))) => {
            let alone = grants.get(name)?.get(token)?.exclusive;
            alone.then_some(((name, *token), record))
        }
        _ => None,
    });
    releases.collect()
}

/// Checks that no write with a stale fencing token took effect. Such a write would show in its own
/// reply, or in the values of later reads.
pub fn check(history: &History) -> CheckResult {
    let grants = grants(history);
    let mut written: BTreeMap<&Bytes, Vec<(&FencedSet, &Record)>> = BTreeMap::new();
    let released = released(history, &grants);
    let all = history
        .records()
        .iter()
        .flat_map(|record| commands_of(&record.op).iter().map(move |op| (record, op)));
    for (record, op) in all {
        let Op::FencedSet(write) = op else { continue };
        let release = released.get(&(&write.fence.lock, write.fence.token));
        if let Some(release) = release.filter(|release| record.succeeded() && release.ended < record.invoked)
        {
            return Err(format!("{}, although before it {}", record.describe(), release.describe()));
        }
        written.entry(&write.set.key).or_default().push((write, record));
        let stale = successor(&grants, &write.fence.lock, write.fence.token);
        if let Some(grant) = stale.filter(|grant| record.succeeded() && grant.known_at < record.invoked) {
            return Err(format!("{}, although before it {}", record.describe(), grant.record.describe()));
        }
    }
    for read in history.records() {
        let (Op::Get(key), Some(Reply::Bulk(value))) = (&read.op, read.reply()) else { continue };
        let Some(writes) = written.get(key) else { continue };
        let Some((shown, _)) = writes.iter().find(|(write, _)| write.set.value == *value) else { continue };
        let known_at = successor(&grants, &shown.fence.lock, shown.fence.token).map(|grant| grant.known_at);
        let before = |earlier: &&Record| {
            let of_key = matches!(&earlier.op, Op::Get(other) if other == key);
            let in_time =
                known_at.is_some_and(|known_at| known_at < earlier.invoked) && earlier.ended < read.invoked;
            of_key && in_time && earlier.reply().is_some_and(|reply| reply != &Reply::Bulk(value.clone()))
        };
        if let Some(earlier) = history.records().iter().find(before) {
            return Err(format!(
                "{} returned a stale write that {} did not return",
                read.describe(),
                earlier.describe()
            ));
        }
        let alone = |write: &FencedSet| {
            let of_lock = grants.get(&write.fence.lock);
            of_lock.and_then(|grants| grants.get(&write.fence.token)).is_some_and(|grant| grant.exclusive)
        };
        let overwrites = |(write, record): &&(&FencedSet, &Record)| {
            let newer = write.fence.token > shown.fence.token && (alone(write) || alone(shown));
            newer && record.succeeded() && record.ended < read.invoked
        };
        if let Some((_, newer)) = writes.iter().find(overwrites) {
            return Err(format!(
                "{} returned a write with an older token than {}",
                read.describe(),
                newer.describe()
            ));
        }
    }
    Ok(())
}
