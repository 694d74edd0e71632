//! The units of times, and the times that are probably given in the wrong unit.

use core::ops::RangeInclusive;

use crate::op::{ExpireAt, Expiry, FencedSet, GetEx, Moment, Op, Set};
use crate::reply::{Code, Failure};

/// The units that may follow the digits of a duration, and their milliseconds.
const UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// A person who types one of these durations without a unit often means seconds.
pub(super) const UNCLEAR_MS: RangeInclusive<i64> = 1..=999;

/// As milliseconds, these Unix times lie in 1970. As seconds, they lie between 2001 and 2286.
pub(super) const LIKE_SECONDS: RangeInclusive<u64> = 1_000_000_000..=9_999_999_999;
/// The parser has capped the deadline of a key, so only this says that its unit is too small.
const TOO_LATE: RangeInclusive<u64> = 1_000_000_000_000_000..=u64::MAX;
/// As milliseconds, these Unix times lie between 2017 and 2096.
const THIS_CENTURY: RangeInclusive<u64> = 1_500_000_000_000..=4_000_000_000_000;

/// Returns whether `ms` looks like a present time in microseconds or nanoseconds. Other huge times
/// are valid, because programs use their largest number for "never".
pub(super) fn is_in_smaller_unit(ms: u64) -> bool {
    [1_000, 1_000_000].iter().any(|factor| THIS_CENTURY.contains(&(ms / factor)))
}

/// Parses a duration: a whole number of milliseconds, or a whole number with one of the `UNITS`.
pub(super) fn duration_ms(word: &[u8]) -> Option<u64> {
    let (digits, unit_ms) = UNITS
        .iter()
        .find_map(|(unit, ms)| Some((word.strip_suffix(unit.as_bytes())?, *ms)))
        .unwrap_or((word, 1));
    let number: u64 = str::from_utf8(digits).ok().filter(|text| !text.starts_with('+'))?.parse().ok()?;
    number.checked_mul(unit_ms)
}

/// The error for a Unix time in the wrong unit. `what` names the option.
pub(super) fn not_unix_ms(what: &str, ms: u64) -> Failure {
    let place = if is_in_smaller_unit(ms) { "after the year 33,000" } else { "in 1970" };
    let advice = if what == "AT" { "; for a time from now, use DELAY" } else { "" };
    let text = format!("syntax error: {what} takes milliseconds since 1970, so {ms} lies {place}{advice}");
    Failure { code: Code::Err, text }
}

/// Explains the mistake if a command of Redis sets a deadline that is probably in the wrong unit.
/// Redis accepts such a command.
#[must_use]
pub fn doubtful_deadline(op: &Op) -> Option<String> {
    let (Op::Set(Set { expiry: Expiry::At(Moment::Unix(ms)), .. })
    | Op::FencedSet(FencedSet { set: Set { expiry: Expiry::At(Moment::Unix(ms)), .. }, .. })
    | Op::GetEx(GetEx { expiry: Expiry::At(Moment::Unix(ms)), .. })
    | Op::ExpireAt(ExpireAt { at: Moment::Unix(ms), .. })) = op
    else {
        return None;
    };
    if LIKE_SECONDS.contains(ms) {
        return Some(format!(
            "the deadline {ms} lies in 1970. Is it in seconds? PXAT and PEXPIREAT take milliseconds"
        ));
    }
    let text =
        "the deadline lies after the year 33,000. Is it in milliseconds? EXAT and EXPIREAT take seconds";
    TOO_LATE.contains(ms).then(|| text.to_owned())
}
