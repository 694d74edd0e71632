//! Collects the statistics of a measurement: latencies, replies without a result, and errors. A run
//! is divided into intervals. The statistics are collected for each interval and then added up.

use std::cell::RefCell;
use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use crate::clock::now_ns;
use crate::resource_usage::Usage;
use crate::system_under_test::Outcome;

/// The number of significant digits with which latencies are recorded.
const PRECISION: u8 = 3;
/// The longest latency that is recorded: one hour. Longer ones count as one hour.
const LATENCY_MAX_NS: u64 = 3_600_000_000_000;

fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(LATENCY_MAX_NS, PRECISION).expect("the bounds are valid")
}

/// The number of errors with the same first word, such as `BUSY`, and an example.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Errors {
    pub(crate) count: u64,
    /// The text of the first error of this kind.
    pub(crate) example: String,
}

/// Latencies, empty replies and errors of one interval.
#[derive(Debug, Clone)]
pub(crate) struct Counts {
    /// Latencies in nanoseconds. There is one histogram for each series of the workload, such as
    /// reads and writes.
    pub(crate) latencies: Vec<Histogram<u64>>,
    /// The number of replies without a result: the key has no value, there is no message, or
    /// another client holds the lock.
    pub(crate) empty: u64,
    /// The errors, grouped by their first word, such as `BUSY`.
    pub(crate) errors: BTreeMap<String, Errors>,
}

impl Counts {
    pub(crate) fn new(series: usize) -> Self {
        Self { latencies: vec![histogram(); series], empty: 0, errors: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (sum, part) in self.latencies.iter_mut().zip(&other.latencies) {
            // `add` fails only if the histograms have different bounds. All are created with the
            // same bounds, so the error can be ignored.
            let _ = sum.add(part);
        }
        self.empty += other.empty;
        for (kind, errors) in &other.errors {
            let sum = self.errors.entry(kind.clone());
            sum.or_insert_with(|| Errors { count: 0, example: errors.example.clone() }).count += errors.count;
        }
    }

    /// Adds these latencies to those of the first series.
    pub(crate) fn add_latencies(&mut self, latencies: &Histogram<u64>) {
        // `add` fails only if the histograms have different bounds. All are created with the same
        // bounds, so the error can be ignored.
        let _ = self.latencies[0].add(latencies);
    }

    fn clear(&mut self) {
        self.latencies.iter_mut().for_each(Histogram::reset);
        self.empty = 0;
        self.errors.clear();
    }

    pub(crate) fn add_errors(&mut self, reason: &str, count: u64) {
        if count == 0 {
            return;
        }
        let kind = reason.split([' ', ':']).next().unwrap_or_default();
        if let Some(known) = self.errors.get_mut(kind) {
            known.count += count;
        } else {
            self.errors.insert(kind.to_owned(), Errors { count, example: reason.to_owned() });
        }
    }

    pub(crate) fn error_count(&self) -> u64 {
        self.errors.values().map(|errors| errors.count).sum()
    }
}

/// The statistics of one thread of the load generator. All clients of this thread record their
/// results here.
pub(crate) struct Recorder(RefCell<Counts>);

impl Recorder {
    pub(crate) fn new(series: usize) -> Self {
        Self(RefCell::new(Counts::new(series)))
    }

    /// Records the outcome of an operation that has just ended. `start_ns` is the time at which it
    /// started.
    pub(crate) fn outcome(&self, series: usize, start_ns: u64, outcome: &Outcome) {
        match outcome {
            Outcome::Done => self.latency(series, now_ns().saturating_sub(start_ns)),
            Outcome::Empty => self.0.borrow_mut().empty += 1,
            Outcome::Refused(reason) => self.error(reason),
        }
    }

    pub(crate) fn latency(&self, series: usize, latency_ns: u64) {
        self.0.borrow_mut().latencies[series].saturating_record(latency_ns);
    }

    pub(crate) fn error(&self, reason: &str) {
        self.errors(reason, 1);
    }

    pub(crate) fn errors(&self, reason: &str, count: u64) {
        self.0.borrow_mut().add_errors(reason, count);
    }

    /// Returns the statistics that were recorded since the last call of this function, and resets
    /// them to zero.
    pub(crate) fn take(&self) -> Counts {
        let mut counts = self.0.borrow_mut();
        let taken = counts.clone();
        counts.clear();
        taken
    }
}

/// The results of one interval: a point in the diagrams over time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Point {
    /// Seconds since the start of the run.
    pub(crate) at: f64,
    pub(crate) ops_per_second: f64,
    pub(crate) operations: u64,
    pub(crate) p50_ns: u64,
    pub(crate) p99_ns: u64,
    pub(crate) max_ns: u64,
}

/// The results of one run.
#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub(crate) seconds: f64,
    /// The number of successful operations of each series that ended within the run.
    pub(crate) completed: Vec<u64>,
    /// The statistics of all operations, including those that ended after the end of the run.
    pub(crate) counts: Counts,
    pub(crate) points: Vec<Point>,
    /// The resources that the server processes used during the run, if the user has named the
    /// processes.
    pub(crate) servers: Option<Usage>,
    /// CPU time of the load generator.
    pub(crate) own_cpu_us: u64,
    /// The longest wait of the probe, if there was one.
    pub(crate) longest_ping_ns: Option<u64>,
}
