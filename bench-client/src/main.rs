//! `bench-client`: a load generator for Quorate. See docs/operating/bench-client.md.

mod arguments;
mod client;
mod clock;
#[cfg(feature = "compare")]
mod compare;
mod connection;
mod encoding;
mod failover;
mod follow;
mod interrupt;
mod key_distribution;
mod key_writes;
mod library;
mod live;
mod load_generator;
mod message;
mod output;
mod plot;
mod preparation;
mod probe;
mod progress;
mod quorate;
mod recorder;
#[cfg(feature = "compare")]
mod redis_load;
mod report;
mod resource_usage;
mod resp;
mod runtime;
mod shared_connection;
mod socket;
mod sustained;
mod system_launcher;
mod system_under_test;
mod wide;
mod workload;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use quorate_security::input;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use crate::arguments::{
    BatchOptions, FailoverOptions, KeyOptions, LiveOptions, LoadOptions, QueueOptions, count, percent,
};
use crate::connection::CANNOT_CONNECT;
use crate::encoding::Protocol;
use crate::key_distribution::KeyNames;
use crate::output::{shows_tables, write_file, write_json};
use crate::plot::Plot;
use crate::progress::measure;
use crate::quorate::Quorate;
use crate::recorder::{Counts, Run};
use crate::report::Figures;
use crate::system_launcher::{Running, Systems};
use crate::workload::{LockPattern, Workload, value_name};

/// The exit code for wrong arguments, as that of the parser.
const USAGE_EXIT_CODE: u8 = 2;

/// Measures a Quorate cluster: latency, throughput and server CPU of each workload.
///
/// `bench-client set` measures writes to the cluster of `quorate-server dev` on this machine.
#[derive(Debug, Parser)]
#[command(name = "bench-client", version, max_term_width = 100)]
struct Options {
    #[command(subcommand)]
    command: Command,
}

/// What is measured.
#[derive(Debug, Subcommand)]
enum Command {
    /// Read keys (they are written first)
    Get {
        #[command(flatten)]
        keys: KeyOptions,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Read more keys than the default cache of a node holds (they are written first)
    #[command(
        mut_arg("keys", |arg| arg.default_value("1000000")),
        mut_arg("value_size", |arg| arg.default_value("256"))
    )]
    Cold {
        #[command(flatten)]
        keys: KeyOptions,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Write keys
    Set {
        #[command(flatten)]
        keys: KeyOptions,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Read and write keys
    Mix {
        /// Share of reads, in per cent
        #[arg(long, default_value_t = 90, value_parser = percent)]
        reads: u8,
        #[command(flatten)]
        keys: KeyOptions,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Acquire and release locks
    Lock {
        /// How the clients use the locks
        #[arg(value_enum, ignore_case = true, default_value_t = LockPattern::Distinct)]
        pattern: LockPattern,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Publish messages that nobody reads
    Publish {
        #[command(flatten)]
        batch: BatchOptions,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Publish, fetch and acknowledge messages
    Queue {
        #[command(flatten)]
        queue: QueueOptions,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Publish live messages to subscribers; an operation is one delivery
    Live {
        #[command(flatten)]
        live: LiveOptions,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Run a Lua script that increments a key; always over RESP
    Script {
        /// Number of keys
        #[arg(long, default_value_t = 1, value_parser = count)]
        keys: usize,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// One client changes prefixes, and the others follow them; an operation is one delivery
    Follow {
        /// Number of prefixes. Each has one key, and each follower follows one prefix
        #[arg(long, default_value_t = 1, value_parser = count)]
        prefixes: usize,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Call RATELIMIT with a limit of one per minute
    RateLimit {
        /// Number of keys
        #[arg(long, default_value_t = 10_000, value_parser = count)]
        keys: usize,
        /// Calls that a key allows at once. With 1, nearly all calls are refused
        #[arg(long, default_value_t = 100_000, value_parser = count)]
        burst: usize,
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Open a connection, with TLS and a login if they are given, send PING and close it
    Connect {
        #[command(flatten)]
        load: LoadOptions,
    },
    /// Fill a cluster, and measure the latency at a fixed rate while its nodes write snapshots
    Sustained(sustained::SustainedOptions),
    /// Kill the leader and measure the time to the next successful write
    Failover(FailoverOptions),
    /// Time every family of commands and of library calls beside Valkey and its clients
    Wide(wide::WideOptions),
    /// Measure Quorate and other systems in turn, on this machine
    #[cfg(feature = "compare")]
    Compare(compare::CompareOptions),
    /// Measure Quorate and etcd with delay and a bottleneck between their nodes; needs root
    #[cfg(feature = "compare")]
    Links(compare::links::LinksOptions),
    /// Show how many round trips between the nodes each kind of request takes; needs root
    #[cfg(feature = "compare")]
    RoundTrips(compare::links::round_trips::RoundTripsOptions),
    /// A process that `compare` starts; not for users
    #[cfg(feature = "compare")]
    #[command(hide = true)]
    InternalReplicationNode(compare::replication::NodeOptions),
}

impl Command {
    /// Parses the arguments of this process. Exits if they are wrong.
    fn read() -> Self {
        let is_blank = |arg: &clap::Arg| arg.get_env().is_some_and(input::is_blank_variable);
        let parser = Options::command().mut_subcommands(|command| {
            command.mut_args(|arg| if is_blank(&arg) { arg.env(None) } else { arg })
        });
        Options::from_arg_matches(&parser.get_matches()).unwrap_or_else(|error| error.exit()).command
    }

    fn check(&self) -> Result<(), String> {
        match self {
            Self::Get { load, .. }
            | Self::Cold { load, .. }
            | Self::Live { load, .. }
            | Self::Script { load, .. }
            | Self::Follow { load, .. }
            | Self::RateLimit { load, .. }
            | Self::Set { load, .. }
            | Self::Mix { load, .. }
            | Self::Lock { load, .. }
            | Self::Publish { load, .. }
            | Self::Queue { load, .. }
            | Self::Connect { load } => load.check(),
            Self::Sustained(options) => options.check(),
            Self::Failover(options) => options.check(),
            Self::Wide(_) => Ok(()),
            #[cfg(feature = "compare")]
            Self::Compare(options) => options.check(),
            #[cfg(feature = "compare")]
            Self::Links(options) => options.check(),
            #[cfg(feature = "compare")]
            Self::RoundTrips(_) | Self::InternalReplicationNode(_) => Ok(()),
        }
    }
}

fn main() -> ExitCode {
    let command = Command::read();
    for warning in input::misspelt_variables() {
        output::note(&format!("bench-client: warning: {warning}\n"));
    }
    if let Err(error) = command.check() {
        output::note(&format!("bench-client: {error}\n"));
        return ExitCode::from(USAGE_EXIT_CODE);
    }
    // Thousands of subscribers need more files than the usual soft limit. If the limit cannot be
    // raised, the connection that exceeds it reports the error.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let done = match command {
        Command::Get { keys, load } | Command::Cold { keys, load } => run(&keys.workload(1.0), &load),
        Command::Set { keys, load } => run(&keys.workload(0.0), &load),
        Command::Mix { reads, keys, load } => run(&keys.workload(f64::from(reads) / 100.0), &load),
        Command::Lock { pattern, load } => run(&Workload::Lock { pattern }, &load),
        Command::Publish { batch, load } => run(&batch.workload(), &load),
        Command::Queue { queue, load } => queue.workload(&load).and_then(|workload| run(&workload, &load)),
        Command::Live { live, load } => live.workload(&load).and_then(|workload| run(&workload, &load)),
        Command::Script { keys, mut load } => {
            load.protocol = Protocol::Resp;
            run(&Workload::Script { names: KeyNames::new(keys) }, &load)
        }
        Command::Follow { load, .. } if load.clients < 2 => {
            Err("one client writes, so none would follow: raise --clients".to_owned())
        }
        Command::Follow { prefixes, load } => {
            run(&Workload::Follow { names: KeyNames::new(prefixes), followers: load.clients - 1 }, &load)
        }
        Command::RateLimit { keys, burst, load } => {
            run(&Workload::RateLimit { names: KeyNames::new(keys), burst }, &load)
        }
        Command::Connect { load } if load.connections.is_some() => {
            Err("each operation opens a connection of its own: omit --connections".to_owned())
        }
        Command::Connect { load } => run(&Workload::Connect, &load),
        Command::Sustained(options) => sustained::run(&options),
        Command::Failover(options) => failover(&options),
        Command::Wide(options) => wide::run(&options),
        #[cfg(feature = "compare")]
        Command::Compare(options) => compare::run(&options),
        #[cfg(feature = "compare")]
        Command::Links(options) => compare::links::run(&options),
        #[cfg(feature = "compare")]
        Command::RoundTrips(options) => compare::links::round_trips::run(&options),
        #[cfg(feature = "compare")]
        Command::InternalReplicationNode(options) => compare::replication::run(&options),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::note(&format!("bench-client: {error}\n"));
            ExitCode::FAILURE
        }
    }
}

/// Measures Quorate with one workload, and prints the results.
fn run(workload: &Workload, options: &LoadOptions) -> Result<(), String> {
    if options.connections.is_some() && workload.waits() {
        return Err("clients that wait for a lock, a message or a change need connections of their own: \
                    omit --connections"
            .to_owned());
    }
    let (target, load, output) = (options.target()?, options.load(workload)?, &options.runs);
    load.check_connections(options.connections)?;
    if options.protocol == Protocol::Library {
        load.check_client_sessions(workload, options.connections)?;
    }
    let mut runs = Vec::new();
    for number in 1..=output.runs {
        let name = format!("run {number} of {}", output.runs);
        let run = measure(&name, &target, workload, &load).map_err(|error| {
            let is_unreachable = error.starts_with(CANNOT_CONNECT);
            let hint = "\nTo try it, start a cluster with 'quorate-server dev'; --servers names another one";
            if is_unreachable { error + hint } else { error }
        });
        runs.push(run?);
    }
    let figures: Vec<Figures> = runs.iter().map(|run| Figures::new(run, workload.series())).collect();
    if let Some(path) = &output.svg {
        write_file(path, &plot(format!("{workload}, {}", options.summary()), &runs, workload).to_svg()?)?;
    }
    if shows_tables(output.json.as_deref()) {
        output::print(&report::runs_table(&figures))?;
    }
    output::note(&format!("{}{}", report::errors(&runs), report::notes(&figures, &load)));
    let json = json!({
        "workload": workload.to_string(),
        "clients": load.clients,
        "rate": load.rate,
        "protocol": value_name(options.protocol),
        "runs": figures,
    });
    write_json(output.json.as_deref(), &json)?;
    if figures.iter().any(Figures::has_success) { Ok(()) } else { Err("no operation succeeded".to_owned()) }
}

fn plot<'a>(title: String, runs: &'a [Run], workload: &Workload) -> Plot<'a> {
    let mut total = Counts::new(workload.series().len());
    runs.iter().for_each(|run| total.add(&run.counts));
    let names = workload.series().iter().map(|series| series.name.to_owned());
    Plot {
        title,
        runs: runs.iter().zip(1..).map(|(run, at)| (format!("run {at}"), &run.points[..])).collect(),
        latencies: names.zip(total.latencies).collect(),
    }
}

fn failover(options: &FailoverOptions) -> Result<(), String> {
    let mut millis = Vec::new();
    if options.servers.is_empty() {
        if options.login.is_given() {
            return Err("the clusters that `failover` starts have no secret: name a secured one with --servers and --pids".to_owned());
        }
        for _ in 0..options.rounds {
            let systems = Systems::start(&options.start.setup(), &["quorate"])?;
            let running = systems.get("quorate")?;
            let cluster = Quorate::open_cluster(running.servers.clone());
            millis.push(failover::measure(&cluster, &running, options.freeze)?);
        }
    } else {
        let (servers, dialer) = options.login.resolve(&options.servers)?;
        let cluster = Quorate::new(servers.clone(), dialer, Protocol::Binary, None);
        let running = Running { servers, pids: options.pids.concat() };
        millis.push(failover::measure(&cluster, &running, options.freeze)?);
    }
    let json = json!({ "milliseconds_to_first_write": millis });
    if shows_tables(options.json.as_deref()) {
        output::print(&report::failover_table(&[("Quorate", millis)]))?;
    }
    write_json(options.json.as_deref(), &json)
}
