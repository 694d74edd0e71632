//! The options of `sustained`, and the load that they describe.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum, ValueHint};
use quorate_security::input;

use crate::arguments::{LoginOptions, Pids, StartOptions, count, message_bytes, path, pids, rate, seconds};
use crate::encoding::Protocol;
use crate::key_distribution::{Distribution, KeyNames};
use crate::load_generator::Load;
use crate::report::{clients, number};
use crate::workload::{LockPattern, Workload};

/// The number of keys that `set` overwrites, beside those of the fill.
const WRITTEN_KEYS: usize = 10_000;
/// The names of keys have seven digits.
const FILL_KEYS_MAX: usize = 10_000_000;
const FILL_VALUE_BYTES: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// Write one of 10,000 keys, beside the keys of --fill
    Set,
    /// Acquire and release a lock, beside the keys of --fill
    Lock,
    /// Publish a message, then fetch and acknowledge the oldest one; --fill is the backlog
    Queue,
}

/// Options of `sustained`.
#[derive(Debug, Args)]
pub(crate) struct SustainedOptions {
    /// The operation to measure
    #[arg(value_enum, ignore_case = true, default_value_t = Operation::Set)]
    workload: Operation,
    /// Bytes of all values or messages that are stored before the measurement
    #[arg(long, value_name = "SIZE", default_value = "400m", value_parser = size)]
    pub(super) fill: usize,
    /// Bytes of each value of --fill, at least 8. Not for queue [default: 1k]
    #[arg(long, value_name = "SIZE", value_parser = message_bytes)]
    fill_value_size: Option<usize>,
    /// Bytes of a measured value, or of each message; at least 8
    #[arg(long, value_name = "SIZE", default_value_t = 128, value_parser = message_bytes)]
    value_size: usize,
    /// Operations per second of all clients together. Latency is measured from the planned start of
    /// an operation
    #[arg(long, default_value = "500", value_parser = rate)]
    rate: f64,
    /// Number of clients, each with its own connection
    #[arg(long, default_value_t = 16, value_parser = count)]
    pub(super) clients: usize,
    /// Connect all clients to the leader, instead of spreading them over the nodes. Not for
    /// JetStream
    #[arg(long)]
    pub(super) leader_only: bool,
    /// Encoding of requests to Quorate
    #[arg(long, value_enum, ignore_case = true, default_value_t = Protocol::Binary)]
    pub(super) protocol: Protocol,
    /// Run until each node has started and finished this many snapshots
    #[arg(long, default_value_t = 2, value_parser = count)]
    snapshots: usize,
    /// Stop waiting for the snapshots after this time, report the figures, and exit with 1
    #[arg(long, default_value = "3600", value_parser = seconds)]
    max_seconds: Duration,
    /// Duration of each run, instead of waiting for snapshots: seconds, or as in 10min
    #[arg(long, value_parser = seconds, conflicts_with_all = ["snapshots", "max_seconds"])]
    seconds: Option<Duration>,
    /// Warm-up between the fill and the run, in seconds; not measured
    #[arg(long, default_value = "10", value_parser = seconds)]
    warmup: Duration,
    /// Number of runs of each system, each with a new fill
    #[arg(long, default_value_t = 1, value_parser = count)]
    pub(super) runs: usize,
    /// Also measure this other build of quorate-server, in turn
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path())]
    pub(super) baseline: Option<PathBuf>,
    /// Also measure etcd (set, lock) or JetStream (queue), for as long as Quorate
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = ["etcd", "nats"])]
    pub(super) peers: Vec<String>,
    #[command(flatten)]
    pub(super) start: StartOptions,
    /// Fill and measure the cluster with these client addresses, instead of starting clusters
    #[arg(long, conflicts_with_all = ["baseline", "peers"])]
    pub(super) servers: Vec<String>,
    /// Process ids of the servers, in the order of --servers, for their CPU time and written bytes
    #[arg(long, value_parser = pids, requires = "servers")]
    pids: Vec<Pids>,
    /// Write all figures to this file ('-': to standard output, instead of the table)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path())]
    pub(super) json: Option<PathBuf>,
    /// Plot latency over time, and the snapshots, to this file
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path())]
    pub(super) svg: Option<PathBuf>,
    #[command(flatten)]
    pub(super) login: LoginOptions,
}

fn size(text: &str) -> Result<usize, String> {
    let bytes = input::size(text).map_err(|error| error.to_string())?;
    usize::try_from(bytes).map_err(|_| "give a smaller size, such as 400m".to_owned())
}

impl SustainedOptions {
    pub(crate) fn check(&self) -> Result<(), String> {
        let load = self.load();
        if load.duration.is_zero() {
            return Err("a run of 0 seconds measures nothing: give at least 0.1".to_owned());
        }
        if self.is_queue() && self.fill_value_size.is_some() {
            return Err("all messages of a queue have --value-size: omit --fill-value-size".to_owned());
        }
        if self.fill_keys() > FILL_KEYS_MAX {
            return Err(format!("--fill needs more than {FILL_KEYS_MAX} keys: raise --fill-value-size"));
        }
        let fitting = if self.is_queue() { "nats" } else { "etcd" };
        if let Some(peer) = self.peers.iter().find(|peer| *peer != fitting) {
            return Err(format!("{peer} does not have this workload: give --peers {fitting}"));
        }
        if !self.peers.is_empty() && !cfg!(feature = "compare") {
            return Err("for --peers, build bench-client with '--features compare'".to_owned());
        }
        if self.servers.is_empty() {
            if self.login.is_given() {
                return Err("the clusters that `sustained` starts have no login: name yours with --servers"
                    .to_owned());
            }
            return Ok(());
        }
        let servers = self.login.target(&self.servers)?.addresses;
        if !load.pids.is_empty() && load.pids.len() != servers.len() {
            return Err("give one process id in --pids for each of --servers, in the same order".to_owned());
        }
        Ok(())
    }

    fn is_queue(&self) -> bool {
        self.workload == Operation::Queue
    }

    pub(super) fn fill_value_bytes(&self) -> usize {
        if self.is_queue() { self.value_size } else { self.fill_value_size.unwrap_or(FILL_VALUE_BYTES) }
    }

    fn fill_items(&self) -> usize {
        self.fill.div_ceil(self.fill_value_bytes())
    }

    pub(super) fn fill_keys(&self) -> usize {
        if self.is_queue() { 0 } else { self.fill_items() }
    }

    /// The number of snapshots that end a run. `None` if a run has a fixed duration.
    pub(super) fn awaited_snapshots(&self) -> Option<usize> {
        self.seconds.is_none().then_some(self.snapshots)
    }

    pub(super) fn workload(&self) -> Workload {
        match self.workload {
            Operation::Set => Workload::Keys {
                reads: 0.0,
                pipeline: 1,
                value_bytes: self.value_size,
                names: KeyNames::new(WRITTEN_KEYS),
                fields: Vec::new(),
                distribution: Distribution::Uniform,
            },
            Operation::Lock => Workload::Lock { pattern: LockPattern::Distinct },
            Operation::Queue => Workload::Cycle { value_bytes: self.value_size, backlog: self.fill_items() },
        }
    }

    pub(super) fn load(&self) -> Load {
        Load {
            clients: self.clients,
            threads: 1,
            warmup: self.warmup,
            duration: self.seconds.unwrap_or(self.max_seconds),
            rate: Some(self.rate),
            pids: self.pids.concat(),
            probes: false,
        }
    }

    pub(super) fn fill_summary(&self) -> String {
        let items = if self.is_queue() { "messages" } else { "keys" };
        format!("{} {items} of {} B", self.fill_items(), self.fill_value_bytes())
    }

    pub(super) fn summary(&self) -> String {
        let place = if self.leader_only { " of the leader" } else { "" };
        let load = format!("{}{place} at {} operations/s", clients(self.clients), number(self.rate));
        format!("{}, {load}, beside {}", self.workload(), self.fill_summary())
    }
}
