//! Parses times as people type them. Without a zone, a time is in UTC, like those in the output.

use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::fmt::strtime;
use jiff::tz::Offset;
use quorate_protocol::limits::DURATION_MAX;
use quorate_security::input;

use crate::timed_reader::now_ms;

/// Returns milliseconds since 1970.
pub(crate) fn moment(text: &str) -> Result<u64, &'static str> {
    parse(text, now_ms()).ok_or(
        "write a time as in 2h (ago), yesterday, 14:30, 2026-03-02, '2026-03-02 14:30' or \
         2026-03-02T14:30:00+01:00; without a zone, it is in UTC",
    )
}

/// The inverse of `moment`.
pub(crate) fn exact_text(ms: u64) -> String {
    format!("{ms:013}")
}

/// Returns milliseconds. A number needs its unit, because `7` is rarely meant as 7 ms.
pub(crate) fn age(text: &str) -> Result<u64, String> {
    if input::trim(text).parse::<f64>().is_ok() {
        return Err("add a unit, as in 7d, 12h or 0s".to_owned());
    }
    input::milliseconds(text).map_err(|error| error.to_string())
}

/// Parses a duration of at least `min` milliseconds. As in a line of commands, a number below 1,000
/// needs its unit.
pub(crate) fn milliseconds(text: &str, min: u64) -> Result<u64, String> {
    match input::milliseconds(text).map_err(|error| error.to_string())? {
        ms @ 1..1000 if input::number::<u64>(text).is_ok() => {
            Err(format!("add a unit: write {ms}s for seconds, or {ms}ms for milliseconds"))
        }
        ms if ms < min => Err(format!("{ms} ms is below the minimum of {min} ms")),
        ms if ms > DURATION_MAX => Err(format!("the maximum is {} days", DURATION_MAX / 86_400_000)),
        ms => Ok(ms),
    }
}

fn parse(text: &str, now_ms: u64) -> Option<u64> {
    let text = input::trim(text);
    if let Ok(age_ms) = age(text.trim_start_matches('-').trim_end_matches("ago")) {
        return Some(now_ms.saturating_sub(age_ms));
    }
    match (number(text), text.len()) {
        (Some(seconds), 10) => Some(1000 * seconds),
        (Some(ms), 13) => Some(ms),
        _ if text.eq_ignore_ascii_case("now") => Some(now_ms),
        _ => day_and_time(&text.to_lowercase(), now_ms),
    }
}

fn day_and_time(text: &str, now_ms: u64) -> Option<u64> {
    let (text, offset) = split_zone(text)?;
    let today = offset.to_datetime(Timestamp::from_millisecond(now_ms.try_into().ok()?).ok()?).date();
    let (day, time) = if let Some(time) = text.strip_prefix("today") {
        (today, time)
    } else if let Some(time) = text.strip_prefix("yesterday") {
        (today.yesterday().ok()?, time)
    } else if text.contains(':') && !text.contains('-') {
        (today, text)
    } else {
        let (date, time) = text.split_once([' ', 't']).unwrap_or((text, ""));
        // `03-02-26` has no clear year.
        (Date::strptime("%Y-%m-%d", date).ok().filter(|date| date.year() >= 1970)?, time)
    };
    let time = match time.trim().replace(',', ".").as_str() {
        "" => Time::midnight(),
        time => Time::strptime("%H:%M", time).or_else(|_| Time::strptime("%H:%M:%S%.f", time)).ok()?,
    };
    Some(offset.to_timestamp(day.to_datetime(time)).ok()?.as_millisecond().try_into().unwrap_or(0))
}

/// Returns the text before the zone, and the offset of the zone from UTC.
fn split_zone(text: &str) -> Option<(&str, Offset)> {
    let Some(sign) = text.rfind(['+', '-']).filter(|sign| text[..*sign].contains(':')) else {
        return Some((text.strip_suffix("utc").or(text.strip_suffix('z')).unwrap_or(text), Offset::UTC));
    };
    let (text, zone) = text.split_at(sign);
    Some((text, strtime::parse("%z", zone).or_else(|_| strtime::parse("%:::z", zone)).ok()?.offset()?))
}

fn number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}
