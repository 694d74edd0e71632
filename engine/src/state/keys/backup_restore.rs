//! Prepares keys for a cluster that is restored from a backup.

use quorate_protocol::op::Moment;

use super::Keys;

impl Keys {
    /// Replaces each deadline in shard time for which `to_unix` has a Unix time. Versions stay.
    pub(crate) fn make_deadlines_absolute(&mut self, to_unix: impl Fn(u64) -> Option<u64>) {
        self.spaces.for_each_mut(|space| {
            // The deadlines without a Unix time have passed, so they are the first ones.
            while let Some(key) = space.relative.last().cloned()
                && let Some(unix_ms) = to_unix(key.deadline_ms())
                && let Some(row) = space.take(key.name())
            {
                space.store(row.with_lifetime(Some(Moment::Unix(unix_ms)), row.job_tie()), 0);
            }
        });
    }
}
