//! Finds the times of cron expressions. The libraries of all languages must agree on them;
//! tests/data/cron.json has examples.

use croner::Cron;
use croner::parser::CronParser;
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

const STEPS_MAX: [u32; 5] = [60, 24, 31, 12, 7];
const WEEKDAY_FIELD: usize = 4;
const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

/// Returns the form to store. It has no term about which cron libraries disagree.
pub(super) fn portable(expression: &str) -> Result<String, String> {
    let fields = portable_fields(expression)?;
    let [_, _, days, _, weekdays] = &fields;
    let odd_day =
        days.split(',').find(|term| term.contains(['W', 'w', '?']) && !term.eq_ignore_ascii_case("LW"));
    let odd_weekday = weekdays
        .split(',')
        .find(|term| term.contains(['#', 'L', 'l', '?', '+']) && week_of_month(term).is_none());
    match odd_day.or(odd_weekday) {
        Some(term) => Err(format!(
            "the cron expression {expression:?} has the invalid term {term:?}; use *, numbers, names, ranges, \
             steps, L, LW, or weekdays such as 5L and 5#2"
        )),
        None => Ok(fields.join(" ")),
    }
}

/// Returns the first time of the expression that is later than `after_ms`.
pub(super) fn next_ms(expression: &str, zone: &str, after_ms: u64) -> Result<u64, String> {
    let fields = portable_fields(expression)?;
    let [any_minute, any_hour, any_day, _, any_weekday] =
        fields.each_ref().map(|field| field.starts_with('*'));
    let parser = CronParser::builder().sloppy_ranges(true).dom_and_dow(any_day || any_weekday);
    // croner would take `0-SUN` for the whole week.
    let text = fields.join(" ").to_ascii_uppercase().replace("0-SUN", "0-0");
    let cron = parser
        .build()
        .parse(&text)
        .map_err(|why| format!("the cron expression {expression:?} is invalid: {why}"))?;
    let zone = find_zone(zone)?;
    let after = Timestamp::from_second((after_ms / 1000).cast_signed()).ok();
    let next = after.and_then(|after| {
        if any_minute || any_hour {
            cron.find_next_occurrence(&after.to_zoned_datetime(zone), false).ok().map(|next| next.timestamp())
        } else {
            next_fixed_time(&cron, &zone, after)
        }
    });
    next.map(|next| next.as_millisecond().unsigned_abs())
        .ok_or_else(|| format!("the cron expression {expression:?} has no next run"))
}

/// A skipped time runs at the end of the gap, and a repeated time runs once. croner gets no zone,
/// because it can lose a time whose gap ends on the next day.
fn next_fixed_time(cron: &Cron, zone: &TimeZone, after: Timestamp) -> Option<Timestamp> {
    let mut local = zone.to_datetime(after);
    loop {
        local = cron.find_next_occurrence(&local, false).ok()?;
        let earlier = zone.to_ambiguous_timestamp(local).earlier().ok()?;
        let is_skipped = zone.to_datetime(earlier) != local;
        let time = if is_skipped { zone.following(earlier).next()?.timestamp() } else { earlier };
        if time > after {
            return Some(time);
        }
    }
}

/// Prefers the system's database, which gets updates. Small images lack it, or some of its names.
fn find_zone(name: &str) -> Result<TimeZone, String> {
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok();
    // Other libraries need the exact case. Files such as `localtime` differ between machines.
    zone.filter(|zone| zone.iana_name() == Some(name) && name.starts_with(char::is_uppercase)).ok_or_else(
        || format!("the time zone {name:?} is unknown; use an exact name such as \"Europe/Berlin\""),
    )
}

fn portable_fields(expression: &str) -> Result<[String; 5], String> {
    let expanded = match expression.trim().to_ascii_lowercase().as_str() {
        "@hourly" => "0 * * * *",
        "@daily" | "@midnight" => "0 0 * * *",
        "@weekly" => "0 0 * * 0",
        "@monthly" => "0 0 1 * *",
        "@yearly" | "@annually" => "0 0 1 1 *",
        _ => expression,
    };
    let fields: Vec<&str> = expanded.split_whitespace().collect();
    if fields.len() != STEPS_MAX.len() {
        return Err(format!(
            "the cron expression {expression:?} needs five fields; for seconds, use Schedule::every"
        ));
    }
    Ok(std::array::from_fn(|field| {
        fields[field].split(',').map(|term| portable_term(term, field)).collect::<Vec<_>>().join(",")
    }))
}

fn portable_term(term: &str, field: usize) -> String {
    let term = if field == WEEKDAY_FIELD { portable_weekdays(term) } else { term.to_owned() };
    if let Some((range, step)) = term.split_once('/')
        && let Ok(step) = step.parse::<u32>()
    {
        return format!("{}/{}", if range.is_empty() { "*" } else { range }, step.min(STEPS_MAX[field]));
    }
    term
}

fn portable_weekdays(term: &str) -> String {
    let (range, suffix) = split_suffix(term);
    let until_sunday = match range.split_once('-') {
        Some((first, last)) => {
            (last.eq_ignore_ascii_case("SUN") && matches!(weekday(first), Some(1..))).then_some(first)
        }
        None => (suffix.starts_with('/') && matches!(weekday(range), Some(..7))).then_some(range),
    };
    let term = until_sunday.map_or_else(|| term.to_owned(), |first| format!("{first}-7{suffix}"));
    week_of_month(&term).unwrap_or(term)
}

/// Turns a term such as `MON-TUE#2` or `FRIL` into a list with numbers.
fn week_of_month(term: &str) -> Option<String> {
    let (range, week) = split_suffix(term);
    if !matches!(week.as_bytes(), [b'L' | b'l'] | [b'#', b'1'..=b'5']) {
        return None;
    }
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let days: Vec<String> = (weekday(first)?..=weekday(last)?).map(|day| format!("{day}{week}")).collect();
    (!days.is_empty()).then(|| days.join(","))
}

fn split_suffix(weekdays: &str) -> (&str, &str) {
    weekdays.split_at(weekdays.find(['/', '#', 'L', 'l']).unwrap_or(weekdays.len()))
}

fn weekday(text: &str) -> Option<usize> {
    if text.starts_with(char::is_numeric) {
        text.parse().ok().filter(|day| *day <= 7)
    } else {
        WEEKDAYS.iter().position(|name| name.eq_ignore_ascii_case(text))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn table() -> Value {
        serde_json::from_str(include_str!("../../../tests/data/cron.json")).unwrap()
    }

    fn texts(list: &Value) -> impl Iterator<Item = &str> {
        list.as_array().unwrap().iter().map(|text| text.as_str().unwrap())
    }

    fn check_times<'a>(cron: &str, zone: &str, mut after: &'a str, times: impl IntoIterator<Item = &'a str>) {
        let ms = |time: &str| time.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs();
        for time in times {
            assert_eq!(next_ms(cron, zone, ms(after)), Ok(ms(time)), "{cron} after {after}");
            assert_eq!(next_ms(cron, zone, ms(time) - 1), Ok(ms(time)), "{cron} just before {time}");
            after = time;
        }
    }

    #[test]
    fn stored_forms_and_times_are_those_of_the_vectors() {
        let table = table();
        for case in table["examples"].as_array().unwrap() {
            let stored = portable(case["cron"].as_str().unwrap()).unwrap();
            assert_eq!(stored, case["stored"]);
            let after = case.get("after").unwrap_or(&table["after"]).as_str().unwrap();
            check_times(&stored, case["timezone"].as_str().unwrap_or("UTC"), after, texts(&case["times"]));
        }
    }

    #[test]
    fn expressions_and_zones_that_other_libraries_cannot_read_are_refused() {
        let table = table();
        let invalid =
            ["", "* * * * * *", "0 0 30 2 *", "*/0 * * * *", "60 * * * *", ", * * * *", "0 0 * * 5#6"];
        let only_of_croner = ["0 0 15W * *", "0 0 ? * 1", "0 0 1 * +1", "0 0 * * 5#L", "0 0 * * */2#1"];
        for cron in texts(&table["refused"]).chain(invalid).chain(only_of_croner) {
            assert!(portable(cron).and_then(|stored| next_ms(&stored, "UTC", 0)).is_err(), "{cron}");
        }
        for zone in texts(&table["zones"]) {
            find_zone(zone).unwrap();
        }
        for zone in
            texts(&table["refused_zones"]).chain(["", "europe/berlin", "Utc", "localtime", "Etc/Unknown"])
        {
            assert!(find_zone(zone).is_err(), "{zone}");
        }
    }

    #[test]
    fn a_fixed_time_runs_once_when_the_clocks_change() {
        check_times("30 23 * * SAT", "America/Nuuk", "2027-03-27T12:00Z", ["2027-03-28T01:00Z"]);
        let zone = "Europe/Berlin";
        check_times("30 2 * * *", zone, "2026-03-28T12:00Z", ["2026-03-29T01:00Z", "2026-03-30T00:30Z"]);
        check_times("30 2-4/4 * * *", zone, "2026-10-24T12:00Z", ["2026-10-25T00:30Z", "2026-10-26T01:30Z"]);
        check_times("30 2 * * *", zone, "2026-10-25T01:10Z", ["2026-10-26T01:30Z"]);
    }

    #[test]
    fn days_and_weekdays_mean_what_they_do_in_the_other_libraries() {
        check_times("0 0 */2 * 1", "UTC", "2026-06-01T00:00Z", ["2026-06-15T00:00Z"]);
        check_times("0 0 * * 0-SUN", "UTC", "2026-06-01T00:00Z", ["2026-06-07T00:00Z"]);
    }
}
