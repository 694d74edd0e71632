//! Numbers, sizes and durations.

use std::str::FromStr;
use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

use super::text::{quoted, trim};
use crate::error::Error;

/// The most digits in a size with a unit. With more, the value could overflow.
const SIZE_DIGITS_MAX: usize = 19;
const SECOND_NS: u128 = 1_000_000_000;

/// Parses a whole number. `_` may stand between its digits.
pub fn number<T: FromStr>(text: &str) -> Result<T, Error> {
    let text = trim(text);
    text.replace('_', "").parse().map_err(|_| {
        let is_digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let fault = if is_digits { "is too large" } else { "is not a whole number from 0 up" };
        Error(format!("{} {fault}", quoted(text)))
    })
}

/// Parses a number of bytes, such as `4096`, `512mb`, `1.5g` or `1GiB`. Each unit is a power of
/// 1,024.
pub fn size(text: &str) -> Result<u64, Error> {
    let text = trim(text);
    // `1.000` is a thousand in many countries, and no size has a fraction of a byte.
    let has_unit = text.contains(|c: char| c.is_ascii_alphabetic() && !"bB".contains(c));
    let is_clear = has_clear_digits(text) && (has_unit || !text.contains('.'));
    let with_unit = || {
        let parser = parse_size::Config::new().with_binary();
        is_clear.then(|| parser.parse_size(text.strip_prefix('+').unwrap_or(text)).ok())?
    };
    text.parse().ok().or_else(with_unit).ok_or_else(|| {
        let text = quoted(text);
        Error(format!("{text} is not a size; use a number of bytes, or a unit as in 512k, 256MiB or 1.5g"))
    })
}

/// Parses a duration, such as `500ms`, `30s`, `1.5h` or `2m 30s`. A number alone counts in `unit`.
pub fn duration(text: &str, unit: Duration) -> Result<Duration, Error> {
    let text = trim(text);
    let parsed = if let Ok(count) = text.parse::<u64>() {
        from_nanoseconds(unit.as_nanos().saturating_mul(count.into()))
    } else if let Ok(count) = text.parse::<f64>() {
        Duration::try_from_secs_f64(count * unit.as_secs_f64()).ok()
    } else if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err(Error(format!("{} may mean minutes or months; write min for minutes", quoted(text))));
    } else {
        with_units(&text.to_lowercase())
    };
    parsed.ok_or_else(|| {
        Error(format!("{} is not a duration; write it as in 500ms, 30s, 2m30s or 36h", quoted(text)))
    })
}

/// Months and years have no fixed length, so they are refused.
fn with_units(text: &str) -> Option<Duration> {
    // `1,000ms` would be read as one millisecond, and `14:30:05` may be a time of day.
    if text.contains([',', ':']) {
        return None;
    }
    let span = SpanParser::new().parse_span(text).ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

fn from_nanoseconds(nanoseconds: u128) -> Option<Duration> {
    let seconds = u64::try_from(nanoseconds / SECOND_NS).ok()?;
    Some(Duration::new(seconds, u32::try_from(nanoseconds % SECOND_NS).ok()?))
}

/// Parses a duration in whole milliseconds, which are also the unit of a number alone.
pub fn milliseconds(text: &str) -> Result<u64, Error> {
    let text = trim(text);
    let parsed = duration(text, Duration::from_millis(1))?;
    // `30.000` is thirty thousand in many countries, and `0.5` was probably meant as seconds.
    let is_bare_fraction = text.contains('.') && !text.contains(char::is_alphabetic);
    if is_bare_fraction || !parsed.subsec_nanos().is_multiple_of(1_000_000) {
        let text = quoted(text);
        return Err(Error(format!(
            "{text} is not a whole number of milliseconds; write it as in 500 or 0.5s"
        )));
    }
    u64::try_from(parsed.as_millis()).map_err(|_| Error(format!("{} is too long", quoted(text))))
}

/// Returns false for too many digits, and for `1 5g`, which would be read as `15g`.
fn has_clear_digits(text: &str) -> bool {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut pairs = text.split_whitespace().zip(text.split_whitespace().skip(1));
    text.bytes().filter(u8::is_ascii_digit).count() <= SIZE_DIGITS_MAX
        && !pairs.any(|(left, right)| left.ends_with(is_numeric) && right.starts_with(is_numeric))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unit_of_a_size_is_a_power_of_1024() {
        for text in
            ["1073741824", "+1g", "1G", "1gb", "1Gi", " 1 GiB\r", "1024m", "1_024MB", "1.073741824e+09"]
        {
            assert_eq!(size(text), Ok(1 << 30), "{text}");
        }
        assert_eq!(["0", "1.5g", "2t", "10B"].map(size), [0, 3 << 29, 2 << 40, 10].map(Ok));
        assert_eq!(size("18446744073709551615"), Ok(u64::MAX));
        for text in ["", "m", "1kk", "-1", "1,5g", "1 5g", "1.000", "50%", "184467440737095516159", "9e99"] {
            assert!(size(text).is_err_and(|error| error.0.contains("is not a size")), "{text}");
        }
    }

    #[test]
    fn a_duration_has_a_unit_or_the_default_one() {
        for text in ["90000", "+90000", "90s", "90S", " 90 sec\r", "1.5m", "1m30s", "1min 30s", "90000MS"] {
            assert_eq!(milliseconds(text), Ok(90_000), "{text}");
        }
        for (text, ms) in [
            ("0.5s", 500),
            ("400d", 34_560_000_000),
            ("2000 µs", 2),
            ("1.25hrs", 4_500_000),
            ("1wk 1 day", 691_200_000),
        ] {
            assert_eq!(milliseconds(text), Ok(ms), "{text}");
        }
        assert_eq!(milliseconds("18446744073709551615"), Ok(u64::MAX));
        assert_eq!(duration(".5", Duration::from_secs(1)), Ok(Duration::from_millis(500)));
        for (text, fault) in [
            ("", "not a duration"),
            ("-1", "not a duration"),
            ("inf", "not a duration"),
            ("1,000ms", "not a duration"),
            ("1month", "not a duration"),
            ("-1s", "not a duration"),
            ("1 30s", "not a duration"),
            ("1m30", "not a duration"),
            ("1.s", "not a duration"),
            ("1m -30s", "not a duration"),
            ("1m s", "not a duration"),
            ("0.5ns", "not a duration"),
            ("999999999999y", "not a duration"),
            ("1:30", "not a duration"),
            ("14:30:05", "not a duration"),
            ("18446744073709551615s 1000ms", "not a duration"),
            ("5M", "minutes or months"),
            ("0.5", "whole number"),
            ("30.000", "whole number"),
            ("1500us", "whole number"),
            ("99999999999999999999", "too long"),
        ] {
            assert!(milliseconds(text).is_err_and(|error| error.0.contains(fault)), "{text}");
        }
    }
}
