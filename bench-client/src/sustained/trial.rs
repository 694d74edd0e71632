//! One run of one system: the fill, the measurement, and the removal of the fill.

use std::time::Duration;

use bytes::Bytes;

use super::options::SustainedOptions;
use super::results::Measured;
use super::watch::Watch;
use crate::failover::Cluster;
use crate::interrupt::unless_interrupted;
use crate::key_distribution::KeyNames;
use crate::load_generator::Load;
use crate::output::note;
use crate::preparation::for_all_keys;
use crate::progress::measure_and_watch;
use crate::report::number;
use crate::runtime::new_runtime;
use crate::system_launcher::Running;
use crate::system_under_test::{Disconnected, Target};

/// Runs `work` in a new runtime, until it ends or the user interrupts it.
pub(super) fn complete<T>(work: impl Future<Output = Result<T, Disconnected>>) -> Result<T, String> {
    new_runtime()?.block_on(unless_interrupted(async { work.await.map_err(|Disconnected(reason)| reason) }))
}

pub(super) struct Trial<'a> {
    pub(super) options: &'a SustainedOptions,
    pub(super) system: &'static str,
    pub(super) running: Running,
    /// The duration of the run, if it is not that of the options.
    pub(super) duration: Option<Duration>,
}

impl Trial<'_> {
    /// Returns the nodes of `cluster` to which the clients connect.
    pub(super) fn loaded_servers(&self, cluster: &impl Cluster) -> Result<Vec<String>, String> {
        if !self.options.leader_only {
            return Ok(self.running.servers.clone());
        }
        let leader = complete(cluster.for_runtime().leader())?;
        let leader = leader.and_then(|leader| self.running.servers.get(leader));
        Ok(vec![leader.ok_or("none of the servers is the leader: omit --leader-only")?.clone()])
    }

    /// Fills and watches `cluster`. `loaded` returns the target of the clients. It is called after
    /// the fill, which may change the leader.
    pub(super) fn run<T: Target>(
        &self,
        cluster: &T,
        loaded: impl FnOnce() -> Result<T, String>,
    ) -> Result<Measured, String> {
        let end = match self.awaited_snapshots() {
            Some(count) => format!("until snapshot {count} of each node, at most for"),
            None => "for".to_owned(),
        };
        let fill = self.options.fill_summary();
        let seconds = number(self.load().duration.as_secs_f64());
        note(&format!("{}: writing {fill}, then measuring {end} {seconds} s\n", self.system));
        let names = KeyNames::new(self.options.fill_keys());
        let value = Bytes::from(vec![b'x'; self.options.fill_value_bytes()]);
        let filled = complete(for_all_keys(&cluster.for_runtime(), &names, &[], Some(value)));
        let measured = filled.and_then(|()| self.measure(cluster, &loaded()?));
        // A cluster that this program has started is removed as a whole.
        if !self.options.servers.is_empty() {
            let removed = new_runtime()?.block_on(for_all_keys(&cluster.for_runtime(), &names, &[], None));
            if let Err(Disconnected(reason)) = removed {
                note(&format!("bench-client: warning: keys named bench:… may remain: {reason}\n"));
            }
        }
        measured
    }

    fn awaited_snapshots(&self) -> Option<usize> {
        if self.duration.is_some() { None } else { self.options.awaited_snapshots() }
    }

    fn load(&self) -> Load {
        let load = self.options.load();
        Load { pids: self.running.pids.clone(), duration: self.duration.unwrap_or(load.duration), ..load }
    }

    fn measure<T: Target>(&self, cluster: &T, loaded: &T) -> Result<Measured, String> {
        let workload = self.options.workload();
        let mut watch = Watch::new(cluster, &self.running, self.awaited_snapshots())?;
        let run =
            measure_and_watch(self.system, loaded, &workload, &self.load(), |progress| watch.note(progress))?;
        Ok(Measured::new(
            self.system,
            run,
            &workload,
            watch.nodes(),
            watch.cpu_ticks(),
            watch.lacks_snapshots(),
        ))
    }
}
