//! Check of the wall clock in the log: one wrong clock among several never moves it ahead.
//! Otherwise keys with absolute deadlines would expire early, and scheduled messages would be
//! delivered early.

use quorate_engine::command_batch::Batch;
use quorate_engine::journal::Persist;
use quorate_protocol::peer::Work;

use super::violation::CheckResult;
use crate::clock::START_UNIX_MS;

/// Nodes use their own clocks within one second of the median. The rest is for their drift.
const TOLERANCE_MS: u64 = 1200;

/// Checks the entries that a node is about to write, at this simulated time.
pub fn check(time: u64, persist: &Persist) -> CheckResult {
    let latest = START_UNIX_MS + time / 1000 + TOLERANCE_MS;
    for batch in persist.entries.iter().filter_map(|entry| Batch::read(entry.data.clone()).ok()) {
        for logged in &batch.commands {
            if let Work::SetClock(origin) | Work::SetClocks((origin, _)) = logged.work
                && batch.stamp.saturating_add_signed(origin) > latest
            {
                let ahead = batch.stamp.saturating_add_signed(origin) - latest;
                return Err(format!("the log has a wall clock that is more than {ahead} ms ahead"));
            }
        }
    }
    Ok(())
}
