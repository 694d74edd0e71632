//! Reads the clock, for the ends of leases and the age of replies.

use tokio::time::Instant;

#[expect(clippy::disallowed_methods, reason = "the clock of the server is not available to clients")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
