//! Checks of locks, as clients see them (docs/reference/commands/locks.md):
//! - several owners hold a lock at the same time only if all of them hold it shared, or if each of
//!   them holds a slot and there are enough slots;
//! - the tokens of a shard are unique, and rise from grant to grant;
//! - requests are granted in the order in which they were logged;
//! - if LOCK returns nil (not granted), the owner does not hold the lock.
//!
//! The check uses only periods in which a client certainly holds a lock. Such a period begins with
//! the reply to LOCK. It ends when the client releases the lock, when its connection ends (if the
//! lock belongs to the connection), or when the lease may have ended. A leader's clock decides when
//! a lease ends, and this clock may run faster than simulated time. So a lease certainly lasts only
//! for a time that is a little shorter than its TTL: TTL / (1 + drift), counted from the request.

use std::collections::BTreeMap;
use std::mem::discriminant;

use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::op::{Lock, LockMode, Op, shard_of};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Outcome, Record, commands_of};

/// The owner of a lock.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// An owner with a name, which can use several connections (LOCK … OWNER).
    Named(Bytes),
    /// A connection. Its locks are released when the connection ends.
    Conn(u64),
}

/// A period in which an owner certainly holds a lock.
#[derive(Debug)]
pub struct Hold<'a> {
    /// The LOCK request that was granted.
    pub record: &'a Record,
    /// The owner that holds the lock.
    pub owner: Owner,
    /// The name of the lock.
    pub name: &'a Bytes,
    /// The mode in which the owner holds the lock: exclusive, shared, or one of several slots.
    pub mode: LockMode,
    /// The fencing token that the owner got.
    pub token: u64,
    /// The beginning of the period, when the client received the reply.
    pub from: u64,
    /// The end of the period. After this time, the owner may have lost the lock.
    pub until: u64,
}

/// Returns the owner that a lock operation concerns: the name `named` if there is one, otherwise
/// the connection of the client.
#[must_use]
pub fn owner_of(record: &Record, named: Option<&Bytes>) -> Owner {
    named.map_or(Owner::Conn(record.conn), |name| Owner::Named(name.clone()))
}

/// Returns all periods in which owners certainly hold locks. `ends` contains the time at which each
/// connection ended.
#[must_use]
pub fn holds<'a>(history: &'a History, ends: &BTreeMap<u64, u64>) -> Vec<Hold<'a>> {
    let mut by_owner: BTreeMap<(Owner, &Bytes), Vec<(&Record, &Op)>> = BTreeMap::new();
    let commands = history
        .records()
        .iter()
        .flat_map(|record| commands_of(&record.op).iter().map(move |op| (record, op)));
    for (record, op) in commands {
        let (name, owner) = match op {
            Op::Lock(op) => (&op.name, op.owner.as_ref()),
            Op::Unlock(op) => (&op.name, op.owner.as_ref()),
            Op::Renew(op) => (&op.name, op.owner.as_ref()),
            _ => continue,
        };
        if !matches!(record.outcome, Outcome::Refused(_)) {
            by_owner.entry((owner_of(record, owner), name)).or_default().push((record, op));
        }
    }
    let downgrades = history.records().iter().filter_map(|record| match &record.op {
        Op::Downgrade(op) => Some(((&op.name, op.token), record.invoked)),
        _ => None,
    });
    let downgrades: BTreeMap<(&Bytes, u64), u64> = downgrades.rev().collect();
    let mut holds = Vec::new();
    for ((owner, name), records) in &by_owner {
        for (record, op) in records {
            let (Op::Lock(op), Some(Reply::Int(token))) = (op, record.reply()) else { continue };
            let mut until = history.rates.earliest_end(record.invoked, op.ttl);
            let later = |(other, _): &&(&Record, &Op)| other.id != record.id && other.ended > record.invoked;
            for (other, later_op) in records.iter().filter(later) {
                until = until.min(match later_op {
                    // This later LOCK asks for another mode. The owner may get the new mode as soon
                    // as the request is sent, so it certainly holds the old mode only until then.
                    Op::Lock(later_op) if later_op.mode != op.mode => other.invoked,
                    Op::Lock(op) => history.rates.earliest_end(other.invoked, op.ttl),
                    Op::Renew(op) => history.rates.earliest_end(other.invoked, op.ttl),
                    _ => other.invoked,
                });
            }
            if let Owner::Conn(conn) = owner {
                until = until.min(ends.get(conn).copied().unwrap_or(u64::MAX));
            }
            let token = u64::try_from(*token).unwrap_or(0);
            if let Some(&downgraded) = downgrades.get(&(*name, token)) {
                until = until.min(downgraded);
            }
            let (owner, mode, from) = (owner.clone(), op.mode, record.ended);
            holds.push(Hold { record, owner, name, mode, token, from, until });
        }
    }
    holds.retain(|hold| hold.from < hold.until);
    holds.sort_by_key(|hold| (hold.from, hold.record.id));
    holds
}

/// Checks that several owners held a lock at the same time only if their modes allow this.
pub fn exclusion(holds: &[Hold<'_>]) -> CheckResult {
    for (at, newest) in holds.iter().enumerate() {
        let others = holds[..at].iter().filter(|other| newest.from < other.until);
        let others = others.filter(|other| other.name == newest.name && other.owner != newest.owner);
        let mut owners: BTreeMap<&Owner, &Hold<'_>> = BTreeMap::new();
        owners.extend(others.map(|other| (&other.owner, other)));
        // Holders may name different numbers of slots. That of the last grant counts.
        let last = owners.values().copied().chain([newest]).max_by_key(|hold| hold.token).unwrap_or(newest);
        let max = match last.mode {
            LockMode::Exclusive => 1,
            LockMode::Shared => usize::MAX,
            LockMode::Slots(count) => count as usize,
        };
        let conflict = owners
            .values()
            .find(|other| discriminant(&other.mode) != discriminant(&newest.mode) || owners.len() >= max);
        if let Some(other) = conflict {
            return Err(format!(
                "{} owners held {} at the same time, at {:.6} s, among them: {}; and {}",
                owners.len() + 1,
                String::from_utf8_lossy(newest.name),
                crate::trace::seconds(newest.from),
                other.record.describe(),
                newest.record.describe()
            ));
        }
    }
    Ok(())
}

/// Checks that the fencing tokens of a shard are unique, and that later grants get higher tokens.
pub fn tokens(history: &History, shards: u16) -> CheckResult {
    /// A fencing token that a client has received.
    struct Known<'a> {
        name: &'a Bytes,
        owner: Owner,
        known_at: u64,
        requested: u64,
        record: &'a Record,
    }
    let mut first_requested: BTreeMap<(Owner, &Bytes), u64> = BTreeMap::new();
    let mut known: BTreeMap<(ShardId, u64), Known<'_>> = BTreeMap::new();
    for record in history.records() {
        let Op::Lock(op) = &record.op else { continue };
        let owner = owner_of(record, op.owner.as_ref());
        let requested = *first_requested.entry((owner.clone(), &op.name)).or_insert(record.invoked);
        let Some(Reply::Int(token)) = record.reply() else { continue };
        let token = u64::try_from(*token).unwrap_or(0);
        let known_at = record.ended;
        let shard = shard_of(&op.name, shards);
        let entry = known.entry((shard, token)).or_insert(Known {
            name: &op.name,
            owner: owner.clone(),
            known_at,
            requested,
            record,
        });
        if (entry.name, &entry.owner) != (&op.name, &owner) {
            return Err(format!(
                "token {token} was granted twice: {}; and {}",
                entry.record.describe(),
                record.describe()
            ));
        }
        entry.known_at = entry.known_at.min(known_at);
    }
    for (&(shard, token), later) in &known {
        let above = known.range((shard, token + 1)..(ShardId(shard.0 + 1), 0));
        if let Some(((_, higher), earlier)) =
            above.into_iter().find(|(_, other)| other.known_at < later.requested)
        {
            return Err(format!(
                "token {token} is lower than {higher}, which a client received before the request: {}; and {}",
                later.record.describe(),
                earlier.record.describe()
            ));
        }
    }
    Ok(())
}

/// Returns, for each lock, the first LOCK request of each owner, in the order of the log. Later
/// requests of the same owner say nothing about the order of grants, because they may just renew
/// the lock.
fn first_requests(history: &History) -> BTreeMap<&Bytes, Vec<(&Record, &Lock)>> {
    let mut logged: Vec<(&Record, &Lock)> = Vec::new();
    for record in history.records() {
        if let (Op::Lock(op), [_, ..]) = (&record.op, &record.places[..]) {
            logged.push((record, op));
        }
    }
    logged.sort_by_key(|(record, _)| record.places[0].pos);
    let mut seen = std::collections::BTreeSet::new();
    let mut first_requests: BTreeMap<&Bytes, Vec<(&Record, &Lock)>> = BTreeMap::new();
    for (record, op) in logged {
        // If a LOCK was logged twice, only one of the two copies took effect, and the check cannot
        // know which. So this request is left out.
        if seen.insert((owner_of(record, op.owner.as_ref()), &op.name)) && record.places.len() == 1 {
            first_requests.entry(&op.name).or_default().push((record, op));
        }
    }
    first_requests
}

/// Checks that the requests for a lock were granted in the order in which they were logged.
pub fn fairness(history: &History) -> CheckResult {
    for requests in first_requests(history).into_values() {
        let mut last: Option<(i64, &Record)> = None;
        for (record, _) in requests {
            let Some(Reply::Int(token)) = record.reply() else { continue };
            if let Some((before, earlier)) = last
                && *token <= before
            {
                return Err(format!(
                    "{}, although it was logged after {}",
                    record.describe(),
                    earlier.describe()
                ));
            }
            last = Some((*token, record));
        }
    }
    Ok(())
}

/// Checks the replies to LOCKINFO: they show only owners that requested the lock, and at the end of
/// the run they show no owners.
pub fn lock_info(history: &History, auditor: usize) -> CheckResult {
    let mut requested: BTreeMap<(&Bytes, &Bytes), Vec<&Record>> = BTreeMap::new();
    for record in history.records() {
        if let Op::Lock(Lock { name, owner: Some(owner), .. }) = &record.op {
            requested.entry((name, owner)).or_default().push(record);
        }
    }
    for record in history.records() {
        let (Op::LockInfo(name), Some(Reply::Map(fields))) = (&record.op, record.reply()) else { continue };
        let list = |name: &str| match fields.iter().find(|(field, _)| *field == Reply::text(name)) {
            Some((_, Reply::Array(list))) => list.clone(),
            _ => Vec::new(),
        };
        let (holders, waiters) = (list("holders"), list("waiters"));
        if record.client == auditor && !(holders.is_empty() && waiters.is_empty()) {
            return Err(format!(
                "a lock has holders or waiters at the end of the run: {}",
                record.describe()
            ));
        }
        let exclusive =
            holders.iter().filter(|holder| field(holder, "mode") == Some("exclusive".into())).count();
        if exclusive > 0 && holders.len() > 1 {
            return Err(record.describe());
        }
        for owner in holders.iter().chain(&waiters).filter_map(|holder| field(holder, "owner")) {
            let Some([only]) = requested.get(&(name, &owner)).map(|records| &records[..]) else { continue };
            let not_granted = matches!(only.outcome, Outcome::Refused(_))
                || only.reply().is_some_and(|reply| !matches!(reply, Reply::Int(_)));
            if not_granted && only.ended < record.invoked {
                return Err(format!("{}, but later {}", only.describe(), record.describe()));
            }
        }
    }
    Ok(())
}

fn field(row: &Reply, name: &str) -> Option<Bytes> {
    let Reply::Map(fields) = row else { return None };
    match fields.iter().find(|(field, _)| *field == Reply::text(name)) {
        Some((_, Reply::Bulk(value))) => Some(value.clone()),
        _ => None,
    }
}
