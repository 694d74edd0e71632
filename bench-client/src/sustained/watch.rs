//! Takes a sample of each node after each interval of a run, and ends the run after the snapshots.

use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::history::{NodeHistory, Sample, fewest_snapshots};
use super::steal::CpuTicks;
use crate::load_generator::Progress;
use crate::resource_usage::Usage;
use crate::runtime::new_runtime;
use crate::system_launcher::Running;
use crate::system_under_test::{ReplicaStatus, Session, Target};

/// A node that takes longer is asked again after the next interval.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);
/// After the last snapshot, a run goes on for this share of its time, up to `EXTRA_SECONDS_MAX`.
/// The nodes remove their old files only then, which can delay clients too.
const EXTRA_SHARE: f64 = 0.25;
const EXTRA_SECONDS_MAX: f64 = 20.0;

pub(super) struct Watch<T: Target> {
    cluster: T,
    sessions: Vec<Option<T::Session>>,
    runtime: Runtime,
    pids: Vec<u32>,
    nodes: Vec<NodeHistory>,
    cpu_ticks: Vec<Option<CpuTicks>>,
    operations: u64,
    awaited_snapshots: Option<usize>,
    end_seconds: Option<f64>,
}

impl<T: Target> Watch<T> {
    /// Client number N of `cluster` must connect to node number N of `running`.
    pub(super) fn new(
        cluster: &T,
        running: &Running,
        awaited_snapshots: Option<usize>,
    ) -> Result<Self, String> {
        Ok(Self {
            cluster: cluster.for_runtime(),
            sessions: running.servers.iter().map(|_| None).collect(),
            runtime: new_runtime()?,
            pids: running.pids.clone(),
            nodes: running.servers.iter().map(|_| NodeHistory::default()).collect(),
            cpu_ticks: Vec::new(),
            operations: 0,
            awaited_snapshots,
            end_seconds: None,
        })
    }

    pub(super) fn note(&mut self, progress: Progress<'_>) {
        match progress {
            Progress::Start => self.sample(0.0),
            Progress::Interval { point, is_enough, .. } => {
                self.operations += point.operations;
                self.sample(point.at);
                if self.awaited_snapshots.is_some() && !self.lacks_snapshots() {
                    let extra_seconds = (point.at * EXTRA_SHARE).min(EXTRA_SECONDS_MAX);
                    *is_enough = point.at >= *self.end_seconds.get_or_insert(point.at + extra_seconds);
                }
            }
            Progress::Preparation | Progress::WarmUp | Progress::CleanUp => {}
        }
    }

    pub(super) fn lacks_snapshots(&self) -> bool {
        self.awaited_snapshots.is_some_and(|awaited| fewest_snapshots(&self.nodes).unwrap_or(0) < awaited)
    }

    pub(super) fn nodes(&self) -> &[NodeHistory] {
        &self.nodes
    }

    /// One sample from the start of the run, and one from the end of each interval.
    pub(super) fn cpu_ticks(&self) -> &[Option<CpuTicks>] {
        &self.cpu_ticks
    }

    fn sample(&mut self, seconds: f64) {
        self.cpu_ticks.push(CpuTicks::now());
        for node in 0..self.nodes.len() {
            let replicas = self.ask(node).unwrap_or_default();
            let usage = self.pids.get(node).and_then(|pid| Usage::of_process(*pid).ok());
            self.nodes[node].add(Sample { seconds, operations: self.operations, usage }, &replicas);
        }
    }

    /// A connection is kept only after a reply, because a late reply would answer the next request.
    fn ask(&mut self, node: usize) -> Option<Vec<ReplicaStatus>> {
        let ask = async {
            let mut session = match self.sessions[node].take() {
                Some(session) => session,
                None => self.cluster.connect(node).await.ok()?,
            };
            let replicas = session.replicas().await.ok()?;
            self.sessions[node] = Some(session);
            Some(replicas)
        };
        self.runtime.block_on(async { timeout(STATUS_TIMEOUT, ask).await.ok()? })
    }
}
