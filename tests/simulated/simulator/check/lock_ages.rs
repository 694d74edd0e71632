//! Checks that LOCKINFO shows for how long a holder has had its lock, whichever replica leads and
//! whatever it has recovered from (docs/reference/commands/locks.md).
//!
//! The check uses the owners that have sent only one LOCK for a lock, so their grant is known.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::state::timeline::RESOLUTION_MS;
use quorate_protocol::op::{Lock, Op};
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Place, Record, commands_of};

/// Checks `held` in each reply to LOCKINFO.
pub fn check(history: &History) -> CheckResult {
    let mut requests: BTreeMap<(&Bytes, &Bytes), Vec<&Record>> = BTreeMap::new();
    for record in history.records() {
        for op in commands_of(&record.op) {
            if let Op::Lock(Lock { name, owner: Some(owner), .. }) = op {
                requests.entry((name, owner)).or_default().push(record);
            }
        }
    }
    let places: Vec<&Place> = history.records().iter().flat_map(|record| &record.places).collect();
    for info in history.records() {
        let (Op::LockInfo(name), Some(reply)) = (&info.op, info.reply()) else { continue };
        let Some(Reply::Array(holders)) = field(reply, "holders") else { continue };
        for holder in holders {
            let Some(Reply::Bulk(owner)) = field(holder, "owner") else { continue };
            let Some([lock]) = requests.get(&(name, owner)).map(Vec::as_slice) else { continue };
            if lock.reply() == field(holder, "token")
                && !is_right(history, lock, info, field(holder, "held"), &places)
            {
                return Err(format!("{}, but `held` is wrong in {}", lock.describe(), info.describe()));
            }
        }
    }
    Ok(())
}

fn is_right(
    history: &History,
    lock: &Record,
    info: &Record,
    held: Option<&Reply>,
    places: &[&Place],
) -> bool {
    let (Some((place, _)), Op::Lock(op)) = (history.executions(lock).next(), &lock.op) else { return true };
    let Some(Reply::Int(held_ms)) = held else { return false };
    let held_ms = held_ms.cast_unsigned();
    // The read sees each entry that was applied before it was sent.
    let seen = places.iter().filter(|other| other.shard == place.shard && other.time < info.invoked);
    let now_ms = seen.map(|other| other.stamp).max().unwrap_or(0);
    // A request that waits is granted at an unknown later time.
    let is_too_low = op.wait == 0 && held_ms < now_ms.saturating_sub(place.stamp);
    !is_too_low
        && history.rates.earliest_end(lock.invoked, held_ms.saturating_sub(RESOLUTION_MS)) <= info.ended
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(fields) = map else { return None };
    fields.iter().find(|(field, _)| *field == Reply::text(name)).map(|(_, value)| value)
}
