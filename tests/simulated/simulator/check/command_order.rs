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
    for (conn, mut records) in all {
        records.sort_by_key(|record| record.request);
        // A command with WAIT or BLOCK may always be passed.
        let asks_to_wait = |record: &Record| record.op.wait_ms() > 0;
        let kept = without_passing(&records, |record| asks_to_wait(record) || has_waited(history, record));
        check_connection(conn, &kept, &home)?;
        // Any other one only during a real wait.
        let mut kept = without_passing(&records, |record| has_waited(history, record));
        kept.retain(|record| !asks_to_wait(record));
        check_connection(conn, &kept, &home)?;
    }
    Ok(())
}

/// Returns true if the log shows that a command was not answered at once. A waiting read is not in
/// the log, so it always counts.
fn has_waited(history: &History, record: &Record) -> bool {
    let at_once = history.executions(record).filter(|(place, logged)| logged.pos == place.pos);
    (record.op.wait_ms() > 0 || record.op.whole_topic().is_some())
        && (record.op.is_read() || at_once.count() < record.places.len())
}

/// Leaves out the commands, such as UNLOCK, that may have passed one that `waits`.
fn without_passing<'a>(records: &[&'a Record], waits: impl Fn(&Record) -> bool) -> Vec<&'a Record> {
    let (mut kept, mut waits_until) = (records.to_vec(), 0);
    kept.retain(|record| {
        if waits(record) {
            waits_until = waits_until.max(record.ended);
        }
        !(record.op.passes_waiting() && record.invoked < waits_until)
    });
    kept
}

fn check_connection(
    conn: u64,
    records: &[&Record],
    home: impl Fn(&Record) -> Option<ShardId>,
) -> CheckResult {
    lock_commands_after_all(conn, records)?;
    let mut shards: BTreeMap<ShardId, Vec<&Record>> = BTreeMap::new();
    for record in records {
        if let Some(shard) = home(record) {
            shards.entry(shard).or_default().push(record);
        }
    }
    shards.into_iter().try_for_each(|(shard, records)| {
        in_order(conn, shard, &records)?;
        nothing_after_a_rejection(conn, shard, &records)
    })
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
