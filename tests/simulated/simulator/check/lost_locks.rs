//! Checks of the messages that tell a client that it has lost a lock (LOCK NOTIFY):
//! - after such a message, the fencing token is stale;
//! - if no node or link fails, every loss is reported.

use std::collections::BTreeMap;

use quorate_protocol::op::{Lock, Op, Renew, Unlock};
use quorate_protocol::peer::LostLock;
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Outcome, Record, commands_of};

/// After the lease of a lock has ended, its owner must be told within this time that the lock is
/// lost.
const REPORT_DELAY_US: u64 = 3_000_000;

/// Checks all messages about lost locks, which are in `lost`. `ends` contains the time at which
/// each connection ended. If `reliable` is true, the run had no faults, so every loss must have
/// been reported.
pub fn check(
    history: &History,
    lost: &[(u64, LostLock)],
    ends: &BTreeMap<u64, u64>,
    reliable: bool,
) -> CheckResult {
    for (time, lock) in lost {
        let token = Some(lock.token);
        let uses = |record: &&Record| match (&record.op, record.reply()) {
            (Op::Renew(op), Some(Reply::Int(_))) => op.name == lock.name && op.token == token,
            (Op::Unlock(op), Some(Reply::Int(1))) => op.name == lock.name && op.token == token,
            _ => false,
        };
        if let Some(record) = history.records().iter().filter(|record| record.invoked > *time).find(uses) {
            return Err(format!(
                "a client was told that it has lost {lock:?}, but later {}",
                record.describe()
            ));
        }
    }
    if reliable { every_loss(history, lost, ends) } else { Ok(()) }
}

/// Checks that every client that lost a lock was told so. Skips clients that may have released the
/// lock themselves, or whose connection was closed before the message was due.
fn every_loss(history: &History, lost: &[(u64, LostLock)], ends: &BTreeMap<u64, u64>) -> CheckResult {
    for record in history.records() {
        let (Op::Lock(lock), Some(Reply::Int(token))) = (&record.op, record.reply()) else { continue };
        let may_end_otherwise = |other: &Record| {
            other.id != record.id
                && other.ended > record.invoked
                && !matches!(other.outcome, Outcome::Refused(_))
                && commands_of(&other.op).iter().any(|op| changes(op, lock))
        };
        let token = u64::try_from(*token).unwrap_or(0);
        // If the owner repeats its LOCK, this never shortens the lease. So an earlier one may last
        // longer.
        let leases = history.records().iter().filter_map(|other| match &other.op {
            Op::Lock(other) if other.name == lock.name && other.owner == lock.owner => Some(other.ttl),
            _ => None,
        });
        let longest = 2 * 1000 * leases.max().unwrap_or(lock.ttl);
        let reported_by = record.ended.saturating_add(longest).saturating_add(REPORT_DELAY_US);
        let is_reported = lost.iter().any(|(_, lost)| lost.name == lock.name && lost.token == token);
        // A session repeats its stored reply, also if the loss was sent to an earlier connection.
        let may_be_repeated = || {
            record.session.is_some() && ends.values().any(|end| (record.invoked..record.ended).contains(end))
        };
        if lock.notify
            && !is_reported
            && !may_be_repeated()
            && ends.get(&record.conn).is_none_or(|&end| end > reported_by)
            && !history.records().iter().any(may_end_otherwise)
        {
            return Err(format!("no message says that this lock is lost: {}", record.describe()));
        }
    }
    Ok(())
}

/// Returns true if the command `op` may release the lock that `lock` acquired, or may move the
/// notification of its loss to another connection.
fn changes(op: &Op, lock: &Lock) -> bool {
    match op {
        Op::Lock(Lock { name, owner, .. })
        | Op::Unlock(Unlock { name, owner, .. })
        | Op::Renew(Renew { name, owner, .. }) => *name == lock.name && *owner == lock.owner,
        Op::Downgrade(op) => op.name == lock.name,
        _ => false,
    }
}
