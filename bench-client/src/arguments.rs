//! The options of the subcommands.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, ValueHint};
use quorate_security::{Dialer, Flags, Servers, Target, UrlText, input};

use crate::encoding::Protocol;
use crate::key_distribution::{Distribution, KeyNames};
use crate::live::Live;
use crate::load_generator::Load;
use crate::message::TIMESTAMP_BYTES;
use crate::quorate::Quorate;
use crate::report::{clients, number};
use crate::system_launcher::Setup;
use crate::workload::{Workload, value_name};

/// The client addresses of the cluster that `quorate-server dev` starts.
const DEV_CLUSTER: &str = "127.0.0.1:7411,127.0.0.1:7421,127.0.0.1:7431";

/// The largest size that the options accept for a value. It is higher than the limit of Quorate (8
/// MiB), so the server decides which values are too large.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// The largest number of live messages that may be on their way to subscribers, counted once for
/// each of them.
const DELIVERIES_MAX: usize = 1_000_000_000;

/// Options of workloads on keys.
#[derive(Debug, Args)]
pub(crate) struct KeyOptions {
    #[command(flatten)]
    batch: BatchOptions,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = count)]
    keys: usize,
    /// Make each key a hash with this many fields; an operation is HGET or HSET of one field
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=16_384))]
    fields: Option<u16>,
    /// Key access distribution
    #[arg(long, value_enum, ignore_case = true, default_value_t = Distribution::Uniform)]
    distribution: Distribution,
}

/// Size and number of requests.
#[derive(Debug, Args)]
pub(crate) struct BatchOptions {
    /// Requests that a client sends together. The latency of each request includes the time for the
    /// others
    #[arg(long, default_value_t = 1, value_parser = count)]
    pipeline: usize,
    /// Size of a value or message in bytes, such as 128 or 4k
    #[arg(long, default_value_t = 128, value_parser = value_bytes)]
    value_size: usize,
}

/// Options of the workload on queues.
#[derive(Debug, Args)]
pub(crate) struct QueueOptions {
    /// Each client publishes a message, fetches one and acknowledges it, one after the other.
    /// Without this option, producers and consumers work at the same time
    #[arg(long, conflicts_with_all = ["producers", "batch"])]
    cycle: bool,
    /// Clients that publish; the others fetch. Half of them by default
    #[arg(long, value_parser = count)]
    producers: Option<usize>,
    /// Messages that are published or fetched at once
    #[arg(long, default_value_t = 64, value_parser = count)]
    batch: usize,
    /// Messages that are published before the measurement. The queue keeps this length
    #[arg(long, default_value_t = 0, value_parser = input::number::<usize>, conflicts_with = "cycle")]
    backlog: usize,
    /// Message size in bytes, at least 8
    #[arg(long, default_value_t = 128, value_parser = message_bytes)]
    value_size: usize,
}

/// Options of the workload with live messages.
#[derive(Debug, Args)]
pub(crate) struct LiveOptions {
    /// Connections that subscribe to the channel, besides those of the clients
    #[arg(long, default_value_t = 100, value_parser = count)]
    subscribers: usize,
    /// Patterns to which further connections subscribe. None of them matches the channel
    #[arg(long, default_value_t = 0, value_parser = count_or_zero)]
    patterns: usize,
    /// Messages that a client publishes together
    #[arg(long, default_value_t = 1, value_parser = count)]
    pipeline: usize,
    /// Message size in bytes, at least 8
    #[arg(long, default_value_t = 128, value_parser = message_bytes)]
    value_size: usize,
}

/// The cluster and the clients.
#[derive(Debug, Args)]
#[command(next_help_heading = "Load")]
pub(crate) struct LoadOptions {
    /// Client addresses of the nodes; the clients are spread over them. They replace the hosts of a
    /// URL [default: 127.0.0.1:7411,127.0.0.1:7421,127.0.0.1:7431]
    #[arg(long)]
    servers: Vec<String>,
    /// Encoding of requests
    #[arg(long, value_enum, ignore_case = true, default_value_t = Protocol::Binary)]
    pub(crate) protocol: Protocol,
    /// Number of clients. Each one sends its next request (or batch) after the reply to the last
    /// one
    #[arg(long, default_value_t = 16, value_parser = count)]
    pub(crate) clients: usize,
    /// Number of connections that the clients share, as the tasks of a program do; a multiple of
    /// --threads. By default, each client has its own
    #[arg(long, value_parser = count)]
    pub(crate) connections: Option<usize>,
    /// Operations per second of all clients together. Latency is then measured from the planned
    /// start of an operation, even if its client was still busy. Without this option, each client
    /// starts the next operation when it has the reply to the last one
    #[arg(long, value_parser = rate)]
    rate: Option<f64>,
    /// Process ids of the servers, which must run on this machine. Their CPU time and the bytes
    /// written to their disks are measured
    #[arg(long, value_parser = pids)]
    pids: Vec<Pids>,
    #[command(flatten)]
    pub(crate) runs: RunOptions,
    #[command(flatten)]
    login: LoginOptions,
}

/// The access to a secured cluster.
#[derive(Debug, Args)]
#[command(next_help_heading = "TLS and login")]
pub(crate) struct LoginOptions {
    /// Nodes and login: quorates://USER:PASSWORD@HOST:PORT,… or quorate://… without TLS. The user
    /// needs the prefix `bench:` [env: QUORATE_URL]
    #[arg(long)]
    url: Option<UrlText>,
    /// Use TLS, and trust the CAs in this file instead of those of the system
    /// [env: QUORATE_CA_FILE]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    ca_file: Option<PathBuf>,
    /// Use TLS, and log in as root with the secret of the cluster [env: QUORATE_SECRET_FILE]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    secret_file: Option<PathBuf>,
}

/// The duration and number of runs, and the output files.
#[derive(Debug, Args)]
#[command(next_help_heading = "Measurement")]
pub(crate) struct RunOptions {
    /// Duration of each run: seconds, or as in 500ms or 2m
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
    /// Warm-up before each run, in seconds; not measured
    #[arg(long, default_value = "1", value_parser = seconds)]
    warmup: Duration,
    /// Number of runs; their medians are shown as well
    #[arg(long, default_value_t = 3, value_parser = count)]
    pub(crate) runs: usize,
    /// Threads of the load generator
    #[arg(long, default_value_t = 1, value_parser = count)]
    threads: usize,
    /// Also measure the longest pause of the servers: send PING to each of them about every 2 ms,
    /// on a connection of its own
    #[arg(long)]
    probe: bool,
    /// Write all figures to this file ('-': to standard output, instead of the table)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path())]
    pub(crate) json: Option<PathBuf>,
    /// Plot throughput and latency to this file
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path())]
    pub(crate) svg: Option<PathBuf>,
}

/// Options of `failover`.
#[derive(Debug, Args)]
pub(crate) struct FailoverOptions {
    /// Number of rounds. Each round starts a new cluster and kills its leader
    #[arg(long, default_value_t = 10, value_parser = count)]
    pub(crate) rounds: usize,
    /// Freeze the leader (SIGSTOP) instead of killing it
    #[arg(long)]
    pub(crate) freeze: bool,
    #[command(flatten)]
    pub(crate) start: StartOptions,
    /// Kill the leader of this cluster, once, instead of starting clusters
    #[arg(long, requires = "pids")]
    pub(crate) servers: Vec<String>,
    /// Process ids of the servers, in the order of --servers
    #[arg(long, value_parser = pids, requires = "servers")]
    pub(crate) pids: Vec<Pids>,
    /// Write the figures to this file ('-': to standard output, instead of the table)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path())]
    pub(crate) json: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) login: LoginOptions,
}

/// How systems are started.
#[derive(Debug, Args)]
pub(crate) struct StartOptions {
    /// The quorate-server to start; by default the one beside bench-client, or in PATH
    #[arg(long, env = "QUORATE_SERVER_BINARY", value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path())]
    server_binary: Option<PathBuf>,
    /// Directory for the data of the started systems. The data is removed afterwards
    #[arg(long, value_name = "DIR", default_value = "bench-data", value_hint = ValueHint::DirPath, value_parser = path())]
    data_dir: PathBuf,
}

/// The process ids in one value of `--pids`.
pub(crate) type Pids = Vec<u32>;

pub(crate) fn pids(text: &str) -> Result<Pids, String> {
    let pids: Option<Pids> = input::list(text).map(|pid| input::number(pid).ok()).collect();
    pids.filter(|pids| !pids.is_empty()).ok_or_else(|| "give process ids, such as 4711,4712".to_owned())
}

pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(input::path)
}

fn count_or_zero(text: &str) -> Result<usize, String> {
    let count = input::number(text).ok().filter(|count| *count <= 10_000_000);
    count.ok_or_else(|| "give a number from 0 to 10000000".to_owned())
}

pub(crate) fn count(text: &str) -> Result<usize, String> {
    let count = input::number(text).ok().filter(|count| (1..=10_000_000).contains(count));
    count.ok_or_else(|| "give a number from 1 to 10000000".to_owned())
}

pub(crate) fn percent(text: &str) -> Result<u8, String> {
    let percent = input::number(input::trim(text).trim_end_matches('%')).ok();
    percent
        .filter(|percent| (1..=99).contains(percent))
        .ok_or_else(|| "give per cent, from 1 to 99".to_owned())
}

fn value_bytes(text: &str) -> Result<usize, String> {
    let bytes = input::size(text).map_err(|error| error.to_string())?;
    let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= VALUE_BYTES_MAX);
    bytes.ok_or_else(|| format!("give a number of bytes up to {VALUE_BYTES_MAX}"))
}

/// Parses the size of a message. A message must have room for the time at which it was published.
pub(crate) fn message_bytes(text: &str) -> Result<usize, String> {
    let bytes = value_bytes(text)?;
    if bytes >= TIMESTAMP_BYTES { Ok(bytes) } else { Err(format!("give at least {TIMESTAMP_BYTES} bytes")) }
}

pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let duration = input::duration(text, Duration::from_secs(1)).ok();
    let duration = duration.filter(|duration| *duration <= Duration::from_secs(1_000_000));
    duration.ok_or_else(|| "give seconds, such as 10 or 0.5, or a unit, as in 500ms or 2min".to_owned())
}

pub(crate) fn rate(text: &str) -> Result<f64, String> {
    let rate = input::number(input::trim(text).trim_end_matches("/s"))
        .ok()
        .filter(|rate| (0.001..=1e9).contains(rate));
    rate.ok_or_else(|| "give operations per second, such as 5000".to_owned())
}

impl RunOptions {
    /// Creates the `Load` for a measurement from these options and the number of clients.
    pub(crate) fn load(&self, clients: usize, workload: &Workload) -> Result<Load, String> {
        if self.seconds.is_zero() {
            return Err("--seconds 0 measures nothing: give at least 0.1".to_owned());
        }
        Ok(Load {
            clients,
            threads: self.threads.min(clients + workload.subscribers()),
            warmup: self.warmup,
            duration: self.seconds,
            rate: None,
            pids: Vec::new(),
            probes: self.probe,
        })
    }
}

impl LoginOptions {
    pub(crate) fn is_given(&self) -> bool {
        self.url.is_some() || self.ca_file.is_some() || self.secret_file.is_some()
    }

    /// Returns the nodes and the login. `servers` may be empty.
    pub(crate) fn target(&self, servers: &[String]) -> Result<Target, String> {
        let servers = match servers {
            [] => Servers::Default(vec![DEV_CLUSTER.to_owned()]),
            given => Servers::Flag(given.to_vec()),
        };
        let (url, ca_file, secret_file) = (self.url.clone(), self.ca_file.clone(), self.secret_file.clone());
        Target::from_flags(Flags { url, ca_file, secret_file }, servers).map_err(|error| error.to_string())
    }

    /// Returns the addresses of the nodes, and what connects to them. `servers` may be empty.
    pub(crate) fn resolve(&self, servers: &[String]) -> Result<(Vec<String>, Dialer), String> {
        let target = self.target(servers)?;
        let dialer = Dialer::load(&target).map_err(|error| error.to_string())?;
        Ok((target.addresses, dialer))
    }
}

impl LoadOptions {
    /// Checks the addresses and the URL, but reads no file.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.login.target(&self.servers).map(drop)
    }

    pub(crate) fn target(&self) -> Result<Quorate, String> {
        let (servers, dialer) = self.login.resolve(&self.servers)?;
        Ok(Quorate::new(servers, dialer, self.protocol, self.connections))
    }

    /// A short description of the load, for the title of the diagram.
    pub(crate) fn summary(&self) -> String {
        let rate = self.rate.map_or_else(String::new, |rate| format!(" at {} operations/s", number(rate)));
        format!("{}{rate}, {}", clients(self.clients), value_name(self.protocol))
    }

    pub(crate) fn load(&self, workload: &Workload) -> Result<Load, String> {
        Ok(Load { rate: self.rate, pids: self.pids.concat(), ..self.runs.load(self.clients, workload)? })
    }
}

impl StartOptions {
    /// The setup with three nodes and without TLS.
    pub(crate) fn setup(&self) -> Setup<'_> {
        let server = self.server_binary.as_deref();
        Setup { directory: &self.data_dir, server, baseline: None, nodes: 3, has_tls: false }
    }
}

impl FailoverOptions {
    /// Checks the addresses and the URL, but reads no file.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.servers.is_empty() { Ok(()) } else { self.login.target(&self.servers).map(drop) }
    }
}

impl KeyOptions {
    pub(crate) fn workload(&self, reads: f64) -> Workload {
        Workload::Keys {
            reads,
            pipeline: self.batch.pipeline,
            value_bytes: self.batch.value_size,
            names: KeyNames::new(self.keys),
            fields: (0..self.fields.unwrap_or(0)).map(|field| format!("field{field}").into()).collect(),
            distribution: self.distribution,
        }
    }
}

impl BatchOptions {
    pub(crate) fn workload(&self) -> Workload {
        Workload::Publish { pipeline: self.pipeline, value_bytes: self.value_size }
    }
}

impl LiveOptions {
    pub(crate) fn workload(&self, load: &LoadOptions) -> Result<Workload, String> {
        let Self { subscribers, patterns, pipeline, value_size: value_bytes } = *self;
        let live = Live { subscribers, patterns, pipeline, value_bytes };
        if live.deliveries().saturating_mul(load.clients) > DELIVERIES_MAX {
            return Err(format!(
                "the product of --clients, --pipeline and --subscribers exceeds {DELIVERIES_MAX}: lower one of them"
            ));
        }
        Ok(Workload::Live(live))
    }
}

impl QueueOptions {
    /// # Errors
    /// When there are no producers or no consumers.
    pub(crate) fn workload(&self, load: &LoadOptions) -> Result<Workload, String> {
        if self.cycle {
            return Ok(Workload::Cycle { value_bytes: self.value_size, backlog: 0 });
        }
        let (clients, producers) = (load.clients, self.producers.unwrap_or(load.clients / 2));
        if producers == 0 || producers >= clients {
            return Err(format!(
                "{producers} of {clients} clients are producers, which leaves no pair of producer and consumer: change --clients or --producers"
            ));
        }
        let consumers = clients - producers;
        let Self { batch, backlog, value_size: value_bytes, .. } = *self;
        Ok(Workload::Flow { producers, consumers, batch, value_bytes, backlog })
    }
}
