//! Foresees that a write will be refused when it is applied, so that no key is evicted for it.
//!
//! Invariant: this steers admission, and never decides a reply. The write is still logged.

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::{MULTI_WORK_MAX, VALUES_MAX};
use quorate_protocol::op::{Fence, Op, Renew, Unlock};

use super::State;
use super::keys::forecast::Forecast;

/// A key that expires within this time may be gone before an accepted write is applied.
const EXPIRES_SOON_MS: u64 = 1000;

impl State {
    /// Returns true if a write will have no effect unless its keys change first. `may_lock` says
    /// that the commands before it may contain a LOCK.
    pub(crate) fn will_refuse(&self, op: &Op, forecast: &Forecast<'_>, time: u64, may_lock: bool) -> bool {
        let is_stale =
            |fence: &Fence| self.locks.stays_stale(self.downtime().lease_time(time), fence, may_lock);
        let Op::Multi(multi) = op else { return op.fences().any(is_stale) };
        let has_changed = |(key, watched): &(Bytes, u64)| {
            let (version, deadline) = self.keys.version_and_deadline(key, time);
            version != *watched && (*watched != 0 || deadline.is_none_or(|at| at > time + EXPIRES_SOON_MS))
        };
        let fails = |op: &Op| match op {
            Op::Unlock(Unlock { name, token, .. }) | Op::Renew(Renew { name, token, .. }) => {
                token.is_some_and(|token| is_stale(&Fence { lock: name.clone(), token }))
            }
            // A repeated PUB needs no valid token.
            Op::Pub(publish) if publish.id.is_some() => false,
            op => op.fences().any(is_stale) || self.queues.view().names_ended_delivery(op),
        };
        let is_too_large = forecast.work > MULTI_WORK_MAX || forecast.reply_bytes > VALUES_MAX;
        (is_too_large && self.level().has(LevelChange::TransactionForecast))
            || multi.watched.iter().any(has_changed)
            || op.commands().iter().any(fails)
    }
}
