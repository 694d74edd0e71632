//! Checks of the order in which the commands of one connection take effect. They cover ordered
//! connections (the text protocol and RESP), where a client may send many commands before it reads
//! a reply:
//! - Commands to one shard take effect in the order in which they were sent.
//! - If a command is rejected, the later commands to the same shard have no effect either.
//! - A lock command or a transaction takes effect after every command that its connection sent
//!   earlier, even if that command went to another shard.
//!
//! The checks skip a command that may take effect while an earlier command of its connection still
//! waits, for example for a lock (`Op::passes_waiting`).
//!
//! If a command is rejected, the client may read this reply before it sends the next commands, and
//! these may take effect. So after a rejection, the checks cover only the commands that the node's
//! engine handled together with the rejected one, in the same turn. `linearizable_keys.rs` checks
//! the order of reads.

use std::collections::BTreeMap;

use quorate_protocol::id::{LogPos, ShardId};
use quorate_protocol::reply::Code;

use super::violation::CheckResult;
use crate::history::{History, Outcome, Place, Record};

/// Checks the order of the commands on each ordered connection. `home` returns the shard of a
/// command, or `None` if the command concerns several shards.
pub fn check(history: &History, home: impl Fn(&Record) -> Option<ShardId>) -> CheckResult {
    let mut all: BTreeMap<u64, Vec<&Record>> = BTreeMap::new();
    for record in history.records().iter().filter(|record| record.ordered && record.request > 0) {
        all.entry(record.conn).or_default().push(record);
    }
    let mut conns: BTreeMap<(u64, ShardId), Vec<&Record>> = BTreeMap::new();
    for (conn, mut records) in all {
        records.sort_by_key(|record| record.request);
        // Until this time, an earlier command of the connection may have waited, for example for a
        // lock. Some commands, such as UNLOCK, may take effect before the waiting command, so the
        // check skips them.
        let mut waits_until = 0;
        records.retain(|record| {
            let passes = record.op.passes_waiting() && record.invoked < waits_until;
            if record.op.wait_ms() > 0 || record.op.whole_topic().is_some() {
                waits_until = waits_until.max(record.ended);
            }
            !passes
        });
        lock_commands_after_all(conn, &records)?;
        for record in records {
            if let Some(shard) = home(record) {
                conns.entry((conn, shard)).or_default().push(record);
            }
        }
    }
    for ((conn, shard), records) in conns {
        in_order(conn, shard, &records)?;
        nothing_after_a_rejection(conn, shard, &records)?;
    }
    Ok(())
}

/// Checks that a lock command takes effect later than every successful command that its connection
/// sent earlier to another shard.
fn lock_commands_after_all(conn: u64, records: &[&Record]) -> CheckResult {
    let mut latest: Option<(Place, &Record)> = None;
    for record in records {
        let Some(place) = record.places.first() else { continue };
        if let Some((last, earlier)) = latest.filter(|_| record.op.is_lock_command())
            && last.shard != place.shard
            && last.time > place.time
        {
            return Err(format!(
                "on connection {conn}, {} took effect in shard {} before {} in shard {}",
                record.describe(),
                place.shard.0,
                earlier.describe(),
                last.shard.0
            ));
        }
        // A command with the reply `-INDOUBT` (unknown outcome) does not count here, because it may
        // take effect much later, even after the lock command.
        let (done, waited) = (record.succeeded(), record.op.wait_ms() > 0);
        if done && !waited && latest.is_none_or(|(last, _)| place.time > last.time) {
            latest = Some((*place, record));
        }
    }
    Ok(())
}

fn in_order(conn: u64, shard: ShardId, records: &[&Record]) -> CheckResult {
    let mut last: Option<(LogPos, &Record)> = None;
    for record in records {
        let Some(place) = record.places.iter().find(|place| place.shard == shard) else { continue };
        if let Some((pos, earlier)) = last
            && pos >= place.pos
        {
            return Err(format!(
                "on connection {conn}, {} took effect in shard {} before {}",
                record.describe(),
                shard.0,
                earlier.describe()
            ));
        }
        last = Some((place.pos, record));
    }
    Ok(())
}

fn nothing_after_a_rejection(conn: u64, shard: ShardId, records: &[&Record]) -> CheckResult {
    let mut rejected: Option<&Record> = None;
    for record in records {
        if let Some(earlier) = rejected.filter(|earlier| record.turn == earlier.turn) {
            let took_effect = !record.places.is_empty() || (record.op.is_read() && record.succeeded());
            if took_effect {
                return Err(format!(
                    "on connection {conn}, {} took effect in shard {} although it followed {}",
                    record.describe(),
                    shard.0,
                    earlier.describe()
                ));
            }
        }
        // `-OOM` rejects only this command: the later ones of the connection are executed, as in
        // Redis. After any other rejection, the later commands must not take effect.
        if matches!(record.outcome, Outcome::Refused(code) if code != Code::Oom) {
            rejected = Some(record);
        }
    }
    Ok(())
}
