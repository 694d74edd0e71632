//! The traffic of the node in the last five minutes, for the graphs of the status page.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval};

use crate::os::clock;
use crate::shared_state::Shared;
use crate::statistics::traffic::{Buckets, Totals};

const INTERVAL: Duration = Duration::from_secs(2);
const POINTS_MAX: usize = 150;

/// What happened in one interval. Durations are 99th percentiles, if there was any.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Point {
    reads_per_second: f64,
    writes_per_second: f64,
    errors_per_second: f64,
    slow_commands: u64,
    read_ms: Option<f64>,
    write_ms: Option<f64>,
    sync_ms: Option<f64>,
}

/// The counters at one moment.
struct Sample {
    at_us: u64,
    traffic: Totals,
    slow_commands: u64,
    syncs: Buckets,
}

impl Sample {
    fn take(shared: &Shared) -> Self {
        Self {
            at_us: clock::mono(),
            traffic: shared.traffic.totals(),
            slow_commands: shared.traffic.sum(|thread| &thread.very_slow_commands),
            syncs: shared.commit_durations.buckets(),
        }
    }

    fn since(&self, earlier: &Self) -> Point {
        let (new, old) = (&self.traffic, &earlier.traffic);
        let seconds = (self.at_us - earlier.at_us).max(1) as f64 / 1e6;
        let rate = |count: u64| (count as f64 / seconds * 10.0).round() / 10.0;
        let p99 = |durations: Buckets| Some(durations.quantile(0.99)?.as_micros() as f64 / 1e3);
        Point {
            reads_per_second: rate(new.reads - old.reads),
            writes_per_second: rate(new.writes - old.writes),
            errors_per_second: rate(new.errors - old.errors),
            slow_commands: self.slow_commands - earlier.slow_commands,
            read_ms: p99(new.read_latency - old.read_latency),
            write_ms: p99(new.write_latency - old.write_latency),
            sync_ms: p99(self.syncs - earlier.syncs),
        }
    }
}

/// The newest points, the oldest first.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<VecDeque<Point>>);

impl History {
    /// Adds a point after each interval, until the process ends.
    pub(super) async fn collect(self: Arc<Self>, shared: Arc<Shared>) {
        let mut timer = interval(INTERVAL);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        timer.tick().await;
        let mut last = Sample::take(&shared);
        loop {
            timer.tick().await;
            let (sample, mut points) = (Sample::take(&shared), self.0.lock());
            if points.len() == POINTS_MAX {
                points.pop_front();
            }
            points.push_back(sample.since(&last));
            last = sample;
        }
    }

    pub(super) fn points(&self) -> VecDeque<Point> {
        self.0.lock().clone()
    }
}
