//! Warns in the log of a request that has waited long for a lock, and of a message that has waited
//! long for a consumer.
//!
//! Some waits are intended, such as that of a standby for the lock of the active instance. So
//! warnings are rare, and each names the wait that became long last. An intended wait then appears
//! once, and hides no later one.

use alloc::string::String;
use core::ops::RangeInclusive;

use crate::shard::output::PendingOutput;
use crate::state::State;

const LONG_WAIT_MS: u64 = 30_000;
/// The minimum time between two warnings of the same kind.
const INTERVAL_MS: u64 = 600_000;

#[derive(Default)]
pub(super) struct LongWaits {
    locks: LastWarning,
    messages: LastWarning,
}

impl LongWaits {
    /// `time` is the present shard time.
    pub(super) fn warn(&mut self, time: u64, state: &State, output: &mut PendingOutput) {
        let lines = [
            self.locks.next(time, |began| state.describe_lock_wait(time, began)),
            self.messages.next(time, |began| state.queues.view().describe_wait(time, began)),
        ];
        for line in lines.into_iter().flatten() {
            output.notice(line);
        }
    }
}

/// The shard time of the last warning.
#[derive(Default)]
struct LastWarning(Option<u64>);

impl LastWarning {
    /// `describe` gets the times at which a wait may have begun that is long now, but was not at
    /// the last warning.
    fn next(
        &mut self,
        time: u64,
        describe: impl FnOnce(RangeInclusive<u64>) -> Option<String>,
    ) -> Option<String> {
        if self.0.is_some_and(|last| time < last + INTERVAL_MS) {
            return None;
        }
        let earliest = self.0.map_or(0, |last| last - LONG_WAIT_MS + 1);
        describe(earliest..=time.checked_sub(LONG_WAIT_MS)?).inspect(|_| self.0 = Some(time))
    }
}
