//! Numbers, sizes and durations.

use std::str::FromStr;
use std::time::Duration;

use super::text::{quoted, trim};
use crate::error::Error;

/// The most digits in a value with a unit. With more, the value could overflow.
const SIZE_DIGITS_MAX: usize = 19;
const DURATION_DIGITS_MAX: usize = 12;

const SECOND_NS: u128 = 1_000_000_000;
const DAY_NS: u128 = 86_400 * SECOND_NS;
/// The names of each unit of time, and its nanoseconds. A month has 30.44 days, and a year 365.25.
const TIME_UNITS: [(&[&str], u128); 10] = [
    (&["ns", "nsec", "nanos"], 1),
    (&["us", "µs", "usec"], 1000),
    (&["ms", "msec", "millis"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND_NS),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND_NS),
    (&["h", "hr", "hrs", "hour", "hours"], 3600 * SECOND_NS),
    (&["d", "day", "days"], DAY_NS),
    (&["w", "wk", "wks", "week", "weeks"], 7 * DAY_NS),
    (&["month", "months"], 3044 * DAY_NS / 100),
    (&["y", "yr", "yrs", "year", "years"], 36_525 * DAY_NS / 100),
];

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
    let is_clear = has_clear_digits(text, SIZE_DIGITS_MAX) && (has_unit || !text.contains('.'));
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
    } else if has_clear_digits(text, DURATION_DIGITS_MAX) {
        sum_of_parts(&text.to_lowercase())
    } else {
        None
    };
    parsed.ok_or_else(|| {
        Error(format!("{} is not a duration; write it as in 500ms, 30s, 1.5h or 2m30s", quoted(text)))
    })
}

/// Adds up numbers that each have a unit of time. With `DURATION_DIGITS_MAX`, nothing overflows.
fn sum_of_parts(text: &str) -> Option<Duration> {
    let mut sum_ns = 0;
    let mut rest = text;
    loop {
        let (count, after_count) = rest.split_at(rest.find(char::is_alphabetic)?);
        let unit_end = after_count.find(|c: char| !c.is_alphabetic()).unwrap_or(after_count.len());
        let (unit, after_unit) = after_count.split_at(unit_end);
        let (_, unit_ns) = TIME_UNITS.iter().find(|(names, _)| names.contains(&unit))?;
        sum_ns += exact_product(count.trim(), *unit_ns)?;
        rest = after_unit;
        if rest.is_empty() {
            return from_nanoseconds(sum_ns);
        }
    }
}

/// Multiplies a decimal number such as `1.5`. Returns `None` unless the product is a whole number.
fn exact_product(decimal: &str, factor: u128) -> Option<u128> {
    let (whole, fraction) = decimal.split_once('.').unwrap_or((decimal, "0"));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let product = format!("{whole}{fraction}").parse::<u128>().ok()? * factor;
    let divisor = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    product.is_multiple_of(divisor).then_some(product / divisor)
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
fn has_clear_digits(text: &str, digits_max: usize) -> bool {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut pairs = text.split_whitespace().zip(text.split_whitespace().skip(1));
    text.bytes().filter(u8::is_ascii_digit).count() <= digits_max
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
            ("30s 1m", 90_000),
            ("0.5s 0.5s", 1000),
            ("2000 µs", 2),
            ("1.25hrs", 4_500_000),
            ("1wk 1 day", 691_200_000),
            ("1month", 2_630_016_000),
            ("1y", 31_557_600_000),
        ] {
            assert_eq!(milliseconds(text), Ok(ms), "{text}");
        }
        assert_eq!(milliseconds("18446744073709551615"), Ok(u64::MAX));
        assert_eq!(duration(".5", Duration::from_secs(1)), Ok(Duration::from_millis(500)));
        for (text, fault) in [
            ("", "not a duration"),
            ("-1", "not a duration"),
            ("inf", "not a duration"),
            ("1,5s", "not a duration"),
            ("1 30s", "not a duration"),
            ("1m30", "not a duration"),
            ("1.s", "not a duration"),
            ("1m -30s", "not a duration"),
            ("1m s", "not a duration"),
            ("0.5ns", "not a duration"),
            ("999999999999y", "not a duration"),
            ("1:30", "not a duration"),
            ("18446744073709551615s 1000ms", "not a duration"),
            ("5M", "minutes or months"),
            ("0.5", "whole number"),
            ("30.000", "whole number"),
            ("1500us", "whole number"),
            ("99999999999y", "too long"),
        ] {
            assert!(milliseconds(text).is_err_and(|error| error.0.contains(fault)), "{text}");
        }
    }
}
