//! Warns when a client gives a Unix time in the wrong unit. The command still runs as it was sent.
//!
//! Invariant: only the client's node warns, at most once a minute.

use std::ops::RangeInclusive;

use quorate_engine::effect::RequestKind;
use quorate_protocol::op::{ExpireAt, Expiry, FencedSet, GetEx, Moment, Op, Pub, Set, Start};

use crate::os::log_limit::OnceAMinute;

/// As milliseconds, these times lie in 1970. As seconds, they lie between 2001 and 2286.
const LIKE_SECONDS: RangeInclusive<u64> = 1_000_000_000..=9_999_999_999;
/// These times lie after the year 33,000, where a present time in a smaller unit ends up.
const TOO_LATE: RangeInclusive<u64> = 1_000_000_000_000_000..=u64::MAX;

static WARNING: OnceAMinute = OnceAMinute::new();

pub(super) fn warn_of_wrong_unit(request: &RequestKind) {
    let Some(op) = request.op() else { return };
    let is_doubtful = |ms: &u64| LIKE_SECONDS.contains(ms) || TOO_LATE.contains(ms);
    let Some((op, ms)) = op.commands().iter().find_map(|op| Some((op, unix_ms(op).filter(is_doubtful)?)))
    else {
        return;
    };
    if WARNING.is_due() {
        tracing::warn!("{} (this is logged at most once a minute)", warning(op, ms));
    }
}

fn unix_ms(op: &Op) -> Option<u64> {
    match op {
        Op::Set(Set { expiry: Expiry::At(Moment::Unix(ms)), .. })
        | Op::FencedSet(FencedSet { set: Set { expiry: Expiry::At(Moment::Unix(ms)), .. }, .. })
        | Op::GetEx(GetEx { expiry: Expiry::At(Moment::Unix(ms)), .. })
        | Op::ExpireAt(ExpireAt { at: Moment::Unix(ms), .. }) => Some(*ms),
        _ => match publication(op)?.start {
            Start::At(ms) => Some(ms),
            Start::Now | Start::After(_) => None,
        },
    }
}

fn publication(op: &Op) -> Option<&Pub> {
    match op {
        Op::Pub(publish) => Some(publish),
        Op::Spawn(spawn) => Some(&spawn.child),
        _ => None,
    }
}

fn warning(op: &Op, ms: u64) -> String {
    match (publication(op), LIKE_SECONDS.contains(&ms)) {
        (Some(publish), true) => format!(
            "PUB {} with AT {ms} is due at once, because that time lies in 1970. Is it in seconds? AT takes \
             milliseconds",
            publish.topic.escape_ascii()
        ),
        (Some(publish), false) => format!(
            "PUB {} with AT {ms} is due after the year 33,000. Is the time in microseconds or nanoseconds? AT \
             takes milliseconds",
            publish.topic.escape_ascii()
        ),
        (None, true) => format!(
            "a key expires at once, because its deadline {ms} lies in 1970. Is it in seconds? PXAT and PEXPIREAT \
             take milliseconds"
        ),
        (None, false) => {
            "a key expires after the year 33,000. Is its deadline in milliseconds? EXAT and EXPIREAT \
                       take seconds"
                .to_owned()
        }
    }
}
