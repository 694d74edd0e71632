//! Checks that UNLOCK and RENEW with a token take effect at once, even if an earlier command of the
//! same connection waits for a lock or a message.
//!
//! Several users can share one connection. If the LOCK of one user waits for a lock that another
//! user holds, the UNLOCK must not wait behind this LOCK, or both would wait forever.

use quorate_protocol::op::Op;

use super::violation::CheckResult;
use crate::history::History;

/// If no node or link fails, a command must take effect within this time, in microseconds. If it
/// takes longer, it has waited for an earlier command.
const DELAY_MAX_US: u64 = 1_000_000;

/// Checks every UNLOCK and RENEW with a token on an ordered connection (RESP). Skips all other
/// clients, because they may have to send a command several times, which takes longer. Call this
/// only if no node or link has failed.
pub fn check(history: &History) -> CheckResult {
    for record in history.records() {
        let is_passing = match &record.op {
            Op::Unlock(op) => op.token.is_some(),
            Op::Renew(op) => op.token.is_some(),
            _ => false,
        };
        let [place, ..] = &record.places[..] else { continue };
        let delay = place.time - record.invoked;
        if record.ordered && is_passing && delay > DELAY_MAX_US {
            return Err(format!("{} took effect only after {delay} us", record.describe()));
        }
    }
    Ok(())
}
