//! A table that compares the results of several systems.

use crate::report::{Figures, figure, float, median, table};

/// The heading of a column, and the function that returns its value for a run.
type Column = (&'static str, fn(&Figures) -> Option<f64>);

/// Creates the table. It shows the medians of each system, and the ratio of the first system to
/// each of the others. The ratio is computed for each round, and the table shows the median of
/// these ratios.
pub(super) fn comparison_table(systems: &[(&str, Vec<Figures>)]) -> String {
    const COLUMNS: [Column; 9] = [
        ("ops/s", |run| Some(run.ops_per_second)),
        ("p50 ms", |run| Some(run.latencies[0].p50_us? / 1000.0)),
        ("p99 ms", |run| Some(run.latencies[0].p99_us? / 1000.0)),
        ("p99.9 ms", |run| Some(run.latencies[0].p999_us? / 1000.0)),
        ("no result", |run| Some(float(run.empty))),
        ("server CPU us/op", |run| run.server_cpu_us_per_op),
        ("device B/op", |run| run.device_bytes_per_op),
        ("client CPU us/op", |run| run.client_cpu_us_per_op),
        ("longest PING ms", |run| Some(run.longest_ping_us? / 1000.0)),
    ];
    let has_probe = systems.iter().flat_map(|(_, runs)| runs).any(|run| run.longest_ping_us.is_some());
    let columns = &COLUMNS[..COLUMNS.len() - usize::from(!has_probe)];
    let mut header = vec!["median"];
    header.extend(columns.iter().map(|(name, _)| *name));
    let mut table = table(&header);
    for (name, runs) in systems {
        let middle = |(_, value): &Column| figure(median(runs.iter().filter_map(value)));
        table.add_row(std::iter::once((*name).to_owned()).chain(columns.iter().map(middle)));
    }
    let Some(((first, ours), others)) = systems.split_first() else { return table.to_string() };
    for (name, theirs) in others {
        let ratio = |(_, value): &Column| {
            let rounds =
                ours.iter().zip(theirs).filter_map(|(ours, theirs)| Some(value(ours)? / value(theirs)?));
            figure(median(rounds.filter(|ratio| ratio.is_finite() && *ratio > 0.0)))
        };
        table.add_row(std::iter::once(format!("{first} / {name}")).chain(columns.iter().map(ratio)));
    }
    table.to_string()
}
