//! Parses times as people type them. Without a zone, a time is in UTC, like those in the output.

use quorate_security::input;

use crate::timed_reader::now_ms;

const DAY_MS: u64 = 86_400_000;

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
    let (text, offset_ms) = split_zone(text)?;
    let today = now_ms.checked_add_signed(offset_ms)? / DAY_MS;
    let (day, time) = if let Some(time) = text.strip_prefix("today") {
        (today, time)
    } else if let Some(time) = text.strip_prefix("yesterday") {
        (today.checked_sub(1)?, time)
    } else if text.contains(':') && !text.contains('-') {
        (today, text)
    } else {
        let (date, time) = text.split_once([' ', 't']).unwrap_or((text, ""));
        (days_since_1970(date)?, time)
    };
    let time_ms = if time.trim().is_empty() { 0 } else { time_of_day_ms(time.trim())? };
    Some((day * DAY_MS + time_ms).saturating_add_signed(-offset_ms))
}

/// Returns the text before the zone, and the offset of the zone from UTC.
fn split_zone(text: &str) -> Option<(&str, i64)> {
    let Some(sign) = text.rfind(['+', '-']).filter(|sign| text[..*sign].contains(':')) else {
        return Some((text.strip_suffix("utc").or(text.strip_suffix('z')).unwrap_or(text), 0));
    };
    let (hours, minutes) = text[sign + 1..].split_at_checked(2)?;
    let minutes = if minutes.is_empty() { "00" } else { minutes.trim_start_matches(':') };
    let offset_ms = i64::try_from(time_of_day_ms(&format!("{hours}:{minutes}"))?).ok()?;
    Some((&text[..sign], if text[sign..].starts_with('-') { -offset_ms } else { offset_ms }))
}

fn days_since_1970(date: &str) -> Option<u64> {
    let parts = date.split('-').map(number).collect::<Option<Vec<u64>>>()?;
    let [year @ 1970..=9999, month @ 1..=12, day] = parts[..] else { return None };
    let leap_days_until = |year: u64| year / 4 - year / 100 + year / 400;
    let days_in = |month: u64| match month {
        2 => 28 + leap_days_until(year) - leap_days_until(year - 1),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    let before_year = 365 * (year - 1970) + leap_days_until(year - 1) - leap_days_until(1969);
    let before_month: u64 = (1..month).map(days_in).sum();
    (1..=days_in(month)).contains(&day).then(|| before_year + before_month + day - 1)
}

fn time_of_day_ms(time: &str) -> Option<u64> {
    let mut parts = time.splitn(3, ':');
    let hours = number(parts.next()?).filter(|hours| *hours < 24)?;
    let minutes = number(parts.next()?).filter(|minutes| *minutes < 60)?;
    let rest = parts.next().unwrap_or("0");
    let (seconds, fraction) = rest.split_once(['.', ',']).unwrap_or((rest, "0"));
    let seconds = number(seconds).filter(|seconds| *seconds < 60)?;
    let ms = number(fraction).and(number(&format!("{fraction:0<3.3}")))?;
    Some(((hours * 60 + minutes) * 60 + seconds) * 1000 + ms)
}

fn number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}
