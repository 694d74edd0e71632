//! The results of `sustained` as a table, as JSON and as a diagram.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::{iter, slice};

use serde::Serialize;
use serde_json::{Value, json};

use super::history::{NodeFigures, NodeHistory, Snapshot, elections, fewest_snapshots};
use super::options::SustainedOptions;
use super::steal::{CpuTicks, steal_ms, steal_percent};
use crate::output::{self, shows_tables, write_file, write_json};
use crate::plot::{Timeline, timelines_to_svg};
use crate::recorder::{Point, Run};
use crate::report::{self, Figures, figure, float, number};
use crate::workload::{Workload, value_name};

const SLOWEST_INTERVALS: usize = 5;

/// One of the intervals with the highest latency.
#[derive(Serialize)]
struct SlowInterval {
    end_seconds: f64,
    max_us: f64,
    steal_ms: Option<f64>,
    /// Of the interval before, in which the slowest operation may have started.
    steal_before_ms: Option<f64>,
}

/// One run of one system.
#[derive(Serialize)]
pub(super) struct Measured {
    #[serde(skip)]
    pub(super) system: &'static str,
    #[serde(skip)]
    run: Run,
    #[serde(flatten)]
    pub(super) figures: Figures,
    /// True if `--max-seconds` has ended the run before the awaited snapshots.
    pub(super) timed_out: bool,
    elections: Option<u64>,
    /// Of the node with the fewest.
    pub(super) snapshots: Option<usize>,
    /// The mean of the nodes.
    node_bytes_per_op: Option<f64>,
    nodes: Vec<NodeFigures>,
    steal_ms: Option<f64>,
    steal_percent: Option<f64>,
    slowest_intervals: Vec<SlowInterval>,
    intervals: Vec<Value>,
}

impl Measured {
    pub(super) fn new(
        system: &'static str,
        run: Run,
        workload: &Workload,
        histories: &[NodeHistory],
        cpu_ticks: &[Option<CpuTicks>],
        timed_out: bool,
    ) -> Self {
        let nodes: Vec<NodeFigures> = histories.iter().map(NodeHistory::figures).collect();
        let server_cpu_us_per_op = nodes.iter().map(|node| node.cpu_us_per_op).sum();
        let bytes_per_op: Option<f64> = nodes.iter().map(|node| node.written_bytes_per_op).sum();
        let steals_ms: Vec<_> = cpu_ticks.windows(2).map(steal_ms).collect();
        Self {
            system,
            figures: Figures { server_cpu_us_per_op, ..Figures::new(&run, workload.series()) },
            timed_out,
            elections: elections(histories),
            snapshots: fewest_snapshots(histories),
            node_bytes_per_op: bytes_per_op.map(|bytes| bytes / nodes.len() as f64),
            nodes,
            steal_ms: steal_ms(cpu_ticks),
            steal_percent: steal_percent(cpu_ticks),
            slowest_intervals: slowest_intervals(&run.points, &steals_ms),
            intervals: iter::zip(&run.points, steals_ms).map(|(point, ms)| interval(point, ms)).collect(),
            run,
        }
    }

    /// The heading and the text of each row of the table.
    fn column(&self) -> [(&'static str, String); 18] {
        let latency = &self.figures.latencies[0];
        let millis = |us: Option<f64>| figure(us.map(|us| us / 1000.0));
        let ratio = |us: Option<f64>| figure(us.zip(latency.p50_us).map(|(us, median_us)| us / median_us));
        let cycles = self.nodes.iter().map(|node| node.snapshot_cycles).min();
        [
            ("seconds", number(self.figures.seconds)),
            ("ops/s", number(self.figures.ops_per_second)),
            ("p50 ms", millis(latency.p50_us)),
            ("p99 ms", millis(latency.p99_us)),
            ("p99.9 ms", millis(latency.p999_us)),
            ("max ms", millis(latency.max_us)),
            ("p99 / p50", ratio(latency.p99_us)),
            ("p99.9 / p50", ratio(latency.p999_us)),
            ("max / p50", ratio(latency.max_us)),
            ("errors", self.run.counts.error_count().to_string()),
            ("elections", count(self.elections)),
            ("snapshots", count(self.snapshots)),
            ("server CPU us/op", figure(self.figures.server_cpu_us_per_op)),
            ("node B/op", figure(self.node_bytes_per_op)),
            ("snapshot cycles in both", count(cycles.filter(|cycles| *cycles > 0))),
            ("device B/op", figure(self.figures.device_bytes_per_op)),
            ("steal ms", figure(self.steal_ms)),
            ("steal %", figure(self.steal_percent)),
        ]
    }

    fn timeline(&self) -> Timeline<'_> {
        let time = |snapshot: &Snapshot| snapshot.start_seconds.unwrap_or(0.0)..snapshot.end_seconds;
        let snapshots = self.nodes.iter().map(|node| node.snapshots.iter().map(time).collect()).collect();
        Timeline { name: self.system.to_owned(), points: &self.run.points, snapshots }
    }
}

fn count(count: Option<impl ToString>) -> String {
    count.map_or_else(|| "-".to_owned(), |count| count.to_string())
}

fn interval(point: &Point, steal_ms: Option<f64>) -> Value {
    let micros = |ns| (point.operations > 0).then(|| float(ns) / 1000.0);
    json!({
        "end_seconds": point.at,
        "operations": point.operations,
        "p50_us": micros(point.p50_ns),
        "p99_us": micros(point.p99_ns),
        "max_us": micros(point.max_ns),
        "steal_ms": steal_ms,
    })
}

/// `steals_ms` has one item for each point.
fn slowest_intervals(points: &[Point], steals_ms: &[Option<f64>]) -> Vec<SlowInterval> {
    let mut slowest: Vec<_> = points.iter().enumerate().filter(|(_, point)| point.operations > 0).collect();
    slowest.sort_by_key(|(_, point)| Reverse(point.max_ns));
    let describe = |(index, point): (usize, &Point)| SlowInterval {
        end_seconds: point.at,
        max_us: float(point.max_ns) / 1000.0,
        steal_ms: steals_ms[index],
        steal_before_ms: index.checked_sub(1).and_then(|before| steals_ms[before]),
    };
    slowest.into_iter().take(SLOWEST_INTERVALS).map(describe).collect()
}

fn slowest_table(runs: &[Measured]) -> String {
    let mut table = report::table(&["slowest intervals", "end s", "max ms", "steal ms", "steal before ms"]);
    for run in runs {
        for slow in &run.slowest_intervals {
            table.add_row([
                run.system.to_owned(),
                number(slow.end_seconds),
                number(slow.max_us / 1000.0),
                figure(slow.steal_ms),
                figure(slow.steal_before_ms),
            ]);
        }
    }
    table.to_string()
}

/// Creates a table with one column for each run. `runs` must not be empty.
fn table(runs: &[Measured]) -> String {
    let header: Vec<&str> = iter::once("").chain(runs.iter().map(|run| run.system)).collect();
    let columns: Vec<_> = runs.iter().map(Measured::column).collect();
    let mut table = report::table(&header);
    for (row, (heading, _)) in columns[0].iter().enumerate() {
        table.add_row(iter::once(*heading).chain(columns.iter().map(|column| column[row].1.as_str())));
    }
    table.to_string()
}

pub(super) fn write(options: &SustainedOptions, runs: &[Measured]) -> Result<(), String> {
    if runs.is_empty() {
        return Ok(());
    }
    if shows_tables(options.json.as_deref()) {
        output::print(&format!("{}\n\n{}\n\n{}", options.summary(), table(runs), slowest_table(runs)))?;
    }
    let load = options.load();
    let mut by_system: BTreeMap<&str, Vec<&Measured>> = BTreeMap::new();
    for measured in runs {
        by_system.entry(measured.system).or_default().push(measured);
        let errors = report::errors(slice::from_ref(&measured.run));
        for line in (errors + &report::notes(slice::from_ref(&measured.figures), &load)).lines() {
            output::note(&format!("{}: {line}\n", measured.system));
        }
    }
    let json = json!({
        "workload": options.workload().to_string(),
        "clients": load.clients,
        "leader_only": options.leader_only,
        "rate": load.rate,
        "protocol": value_name(options.protocol),
        "fill_bytes": options.fill,
        "fill_value_bytes": options.fill_value_bytes(),
        "runs": by_system,
    });
    write_json(options.json.as_deref(), &json)?;
    let Some(path) = &options.svg else { return Ok(()) };
    let timelines: Vec<_> = runs.iter().map(Measured::timeline).collect();
    write_file(path, &timelines_to_svg(&options.summary(), &timelines)?)
}
