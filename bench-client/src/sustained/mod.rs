//! `bench-client sustained` fills a cluster, and holds a fixed rate while its nodes write
//! snapshots.
//!
//! Only one system runs at a time. Otherwise the snapshots of one would delay the other.

mod history;
mod options;
#[cfg(feature = "compare")]
mod peers;
mod results;
mod steal;
mod trial;
mod watch;

use quorate_security::Dialer;

pub(crate) use self::options::SustainedOptions;
use self::results::Measured;
use self::trial::{Trial, complete};
use crate::encoding::Protocol;
use crate::failover::wait_until_ready;
use crate::output::{check_writable, shows_tables};
use crate::quorate::Quorate;
use crate::resource_usage::Usage;
use crate::system_launcher::{Running, Setup, Systems};
use crate::system_under_test::{Disconnected, Session, Target};

/// Measures the systems in turn. If a run fails, the earlier ones are still reported.
pub(crate) fn run(options: &SustainedOptions) -> Result<(), String> {
    let json_file = options.json.as_ref().filter(|path| shows_tables(Some(path)));
    options.svg.iter().chain(json_file).try_for_each(|path| check_writable(path))?;
    // A missing program is reported now, and not after the first run, which can take an hour.
    let baseline = options.baseline.as_ref().map(|_| "quorate-baseline");
    for id in options.peers.iter().map(String::as_str).chain(baseline) {
        drop(start(options, id)?);
    }
    let mut runs = Vec::new();
    let ended = (0..options.runs).try_for_each(|_| measure_round(options, &mut runs));
    results::write(options, &runs)?;
    ended?;
    for run in &runs {
        if !run.figures.has_success() {
            return Err(format!("{}: no operation succeeded", run.system));
        }
        if run.timed_out {
            return Err(format!(
                "{}: a node wrote only {} of {} snapshots within --max-seconds: raise it or --rate, or lower --fill",
                run.system,
                run.snapshots.unwrap_or(0),
                options.awaited_snapshots().unwrap_or(0),
            ));
        }
    }
    Ok(())
}

fn start(options: &SustainedOptions, id: &str) -> Result<Systems, String> {
    Systems::start(&Setup { baseline: options.baseline.as_deref(), ..options.start.setup() }, &[id])
}

/// Adds one run of each system to `runs`.
fn measure_round(options: &SustainedOptions, runs: &mut Vec<Measured>) -> Result<(), String> {
    let quorate = if options.servers.is_empty() {
        measure_new_cluster(options, "quorate", "Quorate")?
    } else {
        measure_given_cluster(options)?
    };
    #[cfg(feature = "compare")]
    let duration = std::time::Duration::from_secs_f64(quorate.figures.seconds);
    runs.push(quorate);
    if options.baseline.is_some() {
        runs.push(measure_new_cluster(options, "quorate-baseline", "baseline")?);
    }
    #[cfg(feature = "compare")]
    for peer in &options.peers {
        runs.push(peers::measure(options, peer, duration)?);
    }
    Ok(())
}

fn measure_new_cluster(
    options: &SustainedOptions,
    id: &str,
    system: &'static str,
) -> Result<Measured, String> {
    let systems = start(options, id)?;
    let running = systems.get(id)?;
    let cluster = Quorate::open_cluster(running.servers.clone());
    complete(async { wait_until_ready(&cluster, &running.servers).await.map_err(Disconnected) })?;
    measure(&Trial { options, system, running, duration: None }, &cluster, Dialer::default())
}

fn measure_given_cluster(options: &SustainedOptions) -> Result<Measured, String> {
    let (servers, dialer) = options.login.resolve(&options.servers)?;
    let cluster = Quorate::new(servers.clone(), dialer.clone(), Protocol::Binary, None);
    let running = Running { servers, pids: options.load().pids };
    // Wrong process ids, addresses and rights are reported before the fill.
    Usage::of(&running.pids)?;
    for (node, server) in running.servers.iter().enumerate() {
        let replicas = complete(async { Ok(cluster.connect(node).await?.replicas().await) })?;
        if let Err(Disconnected(reason)) = replicas
            && options.awaited_snapshots().is_some()
        {
            return Err(format!("cannot see the snapshots of {server}, so give --seconds: {reason}"));
        }
    }
    measure(&Trial { options, system: "Quorate", running, duration: None }, &cluster, dialer)
}

fn measure(trial: &Trial<'_>, cluster: &Quorate, dialer: Dialer) -> Result<Measured, String> {
    trial.run(cluster, || {
        Ok(Quorate::new(trial.loaded_servers(cluster)?, dialer, trial.options.protocol, None))
    })
}
