//! Formats the results of a measurement as a table and as JSON: the values of each run and their
//! medians.

use std::collections::BTreeMap;

use comfy_table::presets::ASCII_MARKDOWN;
use comfy_table::{CellAlignment, Table};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::load_generator::Load;
use crate::recorder::{Point, Run};
use crate::workload::Series;

/// The latencies of one series, such as all reads, in microseconds. They are `None` if no operation
/// succeeded.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Latency {
    pub(crate) name: &'static str,
    /// The number of successful operations, including those that ended after the end of the run.
    pub(crate) count: u64,
    /// The number of successful operations per second, without those that ended after the end of
    /// the run.
    pub(crate) per_second: f64,
    pub(crate) mean_us: Option<f64>,
    pub(crate) p50_us: Option<f64>,
    pub(crate) p90_us: Option<f64>,
    pub(crate) p99_us: Option<f64>,
    pub(crate) p999_us: Option<f64>,
    pub(crate) max_us: Option<f64>,
}

/// The results of one run, as the report shows them.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Figures {
    pub(crate) seconds: f64,
    /// The number of successful operations that ended within the run.
    pub(crate) operations: u64,
    pub(crate) ops_per_second: f64,
    pub(crate) latencies: Vec<Latency>,
    /// The number of replies without a result, for example because the key has no value.
    pub(crate) empty: u64,
    pub(crate) errors: BTreeMap<String, u64>,
    /// The CPU time that the server processes used, divided by the number of operations.
    pub(crate) server_cpu_us_per_op: Option<f64>,
    /// The bytes that were written to the disks of the servers, divided by the number of
    /// operations.
    pub(crate) device_bytes_per_op: Option<f64>,
    /// The CPU time that the load generator used, divided by the number of operations.
    pub(crate) client_cpu_us_per_op: Option<f64>,
    /// The longest wait of the probe for a reply, on any server. `None` without a probe.
    pub(crate) longest_ping_us: Option<f64>,
}

#[allow(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
pub(crate) fn float(number: u64) -> f64 {
    number as f64
}

/// Converts nanoseconds to microseconds.
fn micros(ns: u64) -> f64 {
    float(ns) / 1000.0
}

impl Latency {
    fn new(name: &'static str, latencies: &Histogram<u64>, per_second: f64) -> Self {
        let known = |us| if latencies.is_empty() { None } else { Some(us) };
        let at = |quantile| known(micros(latencies.value_at_quantile(quantile)));
        Self {
            name,
            count: latencies.len(),
            per_second,
            mean_us: known(latencies.mean() / 1000.0),
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: known(micros(latencies.max())),
        }
    }
}

impl Figures {
    pub(crate) fn new(run: &Run, series: &[Series]) -> Self {
        let of_operations = run.completed.iter().zip(series).filter(|(_, series)| series.is_operation);
        let operations = of_operations.map(|(completed, _)| completed).sum();
        let per_op = |sum: u64| (operations > 0).then(|| float(sum) / float(operations));
        let latencies = run.counts.latencies.iter().zip(series).zip(&run.completed);
        let latency = |((latencies, series), completed): ((_, &Series), &u64)| {
            Latency::new(series.name, latencies, float(*completed) / run.seconds)
        };
        Self {
            seconds: run.seconds,
            operations,
            ops_per_second: float(operations) / run.seconds,
            latencies: latencies.map(latency).collect(),
            empty: run.counts.empty,
            errors: run.counts.errors.iter().map(|(kind, errors)| (kind.clone(), errors.count)).collect(),
            server_cpu_us_per_op: run.servers.and_then(|usage| per_op(usage.cpu_us)),
            device_bytes_per_op: run.servers.and_then(|usage| usage.written_bytes).and_then(per_op),
            client_cpu_us_per_op: per_op(run.own_cpu_us),
            longest_ping_us: run.longest_ping_ns.map(micros),
        }
    }

    /// Returns true if at least one operation succeeded, even if it ended after the end of the run.
    pub(crate) fn has_success(&self) -> bool {
        self.latencies.iter().any(|latency| latency.count > 0)
    }
}

/// Returns the median. For an even number of values, this is the mean of the two in the middle.
/// Returns `None` if there are no values.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        length if length % 2 == 0 => Some(f64::midpoint(values[middle - 1], values[middle])),
        _ => Some(values[middle]),
    }
}

/// Formats a number with three significant digits and with separators between the thousands.
pub(crate) fn number(value: f64) -> String {
    let decimals = if value >= 100.0 || value == 0.0 {
        0
    } else if value >= 10.0 {
        1
    } else {
        2
    };
    let text = format!("{value:.decimals$}");
    let (whole, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut grouped = String::new();
    for (at, digit) in whole.chars().enumerate() {
        if at > 0 && (whole.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped + fraction
}

/// Returns "1 client" or, for example, "16 clients".
pub(crate) fn clients(count: usize) -> String {
    if count == 1 { "1 client".to_owned() } else { format!("{count} clients") }
}

/// Formats a value for a table. Returns `-` if there is no value.
pub(crate) fn figure(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), number)
}

/// Formats a duration, given in microseconds, as milliseconds for a table.
fn millis(us: Option<f64>) -> String {
    figure(us.map(|us| us / 1000.0))
}

/// Creates a table in Markdown, which is also readable on a terminal. The first column is for text,
/// all others are for numbers.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header(header);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// Creates a table with the runs of one workload. For each run it has one line for each series,
/// such as reads and writes. Further lines show the medians of all runs.
pub(crate) fn runs_table(runs: &[Figures]) -> String {
    let mut table = table(&[
        "run",
        "ops/s",
        "p50 ms",
        "p90 ms",
        "p99 ms",
        "p99.9 ms",
        "max ms",
        "no result",
        "errors",
        "server CPU us/op",
        "device B/op",
        "client CPU us/op",
    ]);
    for (run, at) in runs.iter().zip(1..) {
        for (latency, first) in
            run.latencies.iter().zip(std::iter::once(true).chain(std::iter::repeat(false)))
        {
            let once = |text: String| if first { text } else { String::new() };
            table.add_row([
                format!("{at} {}", latency.name),
                number(latency.per_second),
                millis(latency.p50_us),
                millis(latency.p90_us),
                millis(latency.p99_us),
                millis(latency.p999_us),
                millis(latency.max_us),
                once(run.empty.to_string()),
                once(run.errors.values().sum::<u64>().to_string()),
                once(figure(run.server_cpu_us_per_op)),
                once(figure(run.device_bytes_per_op)),
                once(figure(run.client_cpu_us_per_op)),
            ]);
        }
    }
    if let [first, _, ..] = runs {
        for (at, latency) in first.latencies.iter().enumerate() {
            let middle = |value: fn(&Latency) -> Option<f64>| {
                millis(median(runs.iter().filter_map(|run| value(&run.latencies[at]))))
            };
            let of_runs = |value: fn(&Figures) -> Option<f64>| {
                if at == 0 { figure(median(runs.iter().filter_map(value))) } else { String::new() }
            };
            table.add_row([
                format!("median {}", latency.name),
                figure(median(runs.iter().map(|run| run.latencies[at].per_second))),
                middle(|latency| latency.p50_us),
                middle(|latency| latency.p90_us),
                middle(|latency| latency.p99_us),
                middle(|latency| latency.p999_us),
                middle(|latency| latency.max_us),
                String::new(),
                String::new(),
                of_runs(|run| run.server_cpu_us_per_op),
                of_runs(|run| run.device_bytes_per_op),
                of_runs(|run| run.client_cpu_us_per_op),
            ]);
        }
    }
    table.to_string() + &longest_pings(runs)
}

/// Returns the line below the table with the results of the probe. It is empty without a probe.
fn longest_pings(runs: &[Figures]) -> String {
    let pings: Vec<String> =
        runs.iter().filter_map(|run| run.longest_ping_us).map(|us| number(us / 1000.0)).collect();
    if pings.is_empty() {
        String::new()
    } else {
        format!("\n\nLongest PING of each run, ms: {}", pings.join(" / "))
    }
}

/// Creates a table with the time from the kill of the leader to the next successful write. It shows
/// the median, minimum and maximum for each system.
pub(crate) fn failover_table(systems: &[(&str, Vec<f64>)]) -> String {
    let mut table = table(&["from the kill to the first write", "rounds", "median ms", "min ms", "max ms"]);
    for (name, millis) in systems {
        let extreme = |choose: fn(f64, f64) -> f64| figure(millis.iter().copied().reduce(choose));
        let median = figure(median(millis.iter().copied()));
        table.add_row([
            (*name).to_owned(),
            millis.len().to_string(),
            median,
            extreme(f64::min),
            extreme(f64::max),
        ]);
    }
    table.to_string()
}

/// Returns notes below the table that warn about misleading results, for example if the load
/// generator was slower than the servers.
pub(crate) fn notes(runs: &[Figures], load: &Load) -> String {
    let ops_per_second = median(runs.iter().map(|run| run.ops_per_second)).unwrap_or_default();
    let cores = runs.iter().filter_map(|run| Some(run.client_cpu_us_per_op? * run.ops_per_second / 1e6));
    let mut notes = String::new();
    if let Some(rate) = load.rate.filter(|rate| ops_per_second < 0.95 * rate) {
        notes += &format!(
            "The cluster completed only {} of {} operations/s; latencies grow while the rate exceeds its capacity\n",
            number(ops_per_second),
            number(rate)
        );
    }
    if median(cores).is_some_and(|cores| cores > 0.9 * load.threads as f64) {
        notes += "The load generator used all of its CPU time: add --threads, or the servers seem slower than they are\n";
    }
    notes
}

/// Lists the errors of all runs. Each kind has one line, with the number of errors and the text of
/// the first one.
pub(crate) fn errors(runs: &[Run]) -> String {
    let mut kinds: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    for (kind, errors) in runs.iter().flat_map(|run| &run.counts.errors) {
        kinds.entry(kind).or_insert((0, &errors.example)).0 += errors.count;
    }
    kinds.values().map(|(count, example)| format!("{count} errors like: {example}\n")).collect()
}

/// The line that is shown while a measurement runs.
pub(crate) fn progress(run: &str, now: &Point, errors: u64) -> String {
    let [p50, p99] = [now.p50_ns, now.p99_ns].map(|ns| number(micros(ns) / 1000.0));
    format!("{run}: {} ops/s, p50 {p50} ms, p99 {p99} ms, {errors} errors", number(now.ops_per_second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_their_thousands_apart() {
        let shown = [0.0, 0.123, 1.0, 12.34, 123.4, 1234.0, 1_234_567.0].map(number);
        assert_eq!(shown, ["0", "0.12", "1.00", "12.3", "123", "1,234", "1,234,567"]);
    }

    #[test]
    fn the_median_is_the_middle_value() {
        assert_eq!(median([3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median([4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median([]), None);
    }

    #[test]
    fn a_run_without_a_success_has_no_latency_and_no_share_in_the_medians() {
        let run = |latencies_ms: &[u64]| {
            let mut counts = crate::recorder::Counts::new(1);
            latencies_ms.iter().for_each(|ms| counts.latencies[0].saturating_record(ms * 1_000_000));
            let completed = vec![latencies_ms.len() as u64];
            let run = Run {
                seconds: 1.0,
                completed,
                counts,
                points: vec![],
                servers: None,
                own_cpu_us: 7,
                longest_ping_ns: None,
            };
            Figures::new(&run, &[Series { name: "set", is_operation: true }])
        };
        let runs = [run(&[]), run(&[1000]), run(&[1000])];
        assert!(!runs[0].has_success() && runs[1].has_success());
        let table = runs_table(&runs);
        let cells = |line: usize| {
            let line = table.lines().nth(line + 2).unwrap();
            line.split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(cells(0)[1..5], ["1 set", "0", "-", "-"], "{table}");
        assert_eq!(cells(3)[1..4], ["median set", "1.00", "1,000"], "{table}");
        assert_eq!(cells(3)[12], "7.00", "{table}");
    }
}
