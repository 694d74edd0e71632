//! `bench-client compare` measures Quorate and other systems in turn, with the same load, on this
//! machine.
//!
//! Each comparison starts only the systems that it needs, because idle systems would take CPU time
//! from the measured ones.
//!
//! The systems are measured in turn, in several rounds. The ratio between two systems is computed
//! for each round and not only once for all, because other work on the machine changes its speed
//! from round to round.

mod etcd;
mod memcached;
mod nats;
mod redis;
mod shared_clients;
mod table;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_security::Dialer;
use serde_json::{Map, Value, json};

use self::etcd::Etcd;
use self::memcached::Memcached;
use self::nats::Nats;
use self::redis::Redis;
use crate::arguments::{RunOptions, StartOptions, rate};
use crate::failover::{self, Cluster};
use crate::interrupt::is_interrupted;
use crate::key_distribution::{Distribution, KeyNames};
use crate::load_generator::Load;
use crate::output::{shows_tables, write_file, write_json};
use crate::plot::Plot;
use crate::progress::measure;
use crate::quorate::{Protocol, Quorate};
use crate::recorder::{Counts, Run};
use crate::report::{self, Figures};
use crate::runtime::new_runtime;
use crate::system_launcher::{Running, Systems};
use crate::system_under_test::Disconnected;
use crate::workload::{LockPattern, Workload, value_name};

/// The number of keys that the clients read or write. It is so low that every Quorate node has
/// cached all of them at the end of the warm-up.
const KEYS: usize = 1000;
/// The maximum number of test measurements after the start of a system. If the last one still has
/// errors, the comparison fails.
const ATTEMPTS: u32 = 150;

/// Options of `compare`.
#[derive(Debug, Args)]
pub(crate) struct CompareOptions {
    /// What is compared; everything by default
    #[arg(value_enum)]
    comparisons: Vec<Comparison>,
    /// Encoding of requests to Quorate; redis gets the same requests if it is RESP
    #[arg(long, value_enum, default_value_t = Protocol::Resp)]
    protocol: Protocol,
    /// Operations per second, the same for all systems, to compare their latency. By default, each
    /// system gets as many as it can process
    #[arg(long, value_parser = rate)]
    rate: Option<f64>,
    /// Connections that the clients of a cluster share, as the tasks of so many programs do. With
    /// 64, each client has its own
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    #[command(flatten)]
    start: StartOptions,
    #[command(flatten)]
    runs: RunOptions,
}

/// A workload that several systems have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Comparison {
    /// Durable writes of 128 B by 1 client: Quorate and etcd
    SetAlone,
    /// Durable writes of 128 B by 64 clients: Quorate, etcd and one redis
    Set,
    /// Reads of 64 B, 16 in a pipeline: Quorate and one redis
    Get,
    /// Reads of 1 KiB: Quorate, memcached and one redis
    GetLarge,
    /// 64 clients with a lock each: Quorate, etcd and one redis
    Lock,
    /// 8 clients that want the same lock: Quorate, etcd and one redis
    LockContended,
    /// Pipelines of 64 messages by 4 clients: Quorate and JetStream
    Publish,
    /// Producers and consumers with batches of 64: Quorate, JetStream and one redis
    QueueFlow,
    /// 64 clients that each publish, fetch and acknowledge: Quorate, JetStream and one redis
    QueueCycle,
    /// From the death of the leader to the next write: Quorate and etcd
    Failover,
}

/// A system that takes part in a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum System {
    Quorate,
    Etcd,
    Nats,
    Redis,
    RedisCache,
    Memcached,
}

impl System {
    /// The name of the system in `systems.sh`, the script that starts it.
    fn id(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Etcd => "etcd",
            Self::Nats => "nats",
            Self::Redis => "redis",
            Self::RedisCache => "redis-cache",
            Self::Memcached => "memcached",
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::Etcd => "etcd",
            Self::Nats => "JetStream",
            Self::Redis | Self::RedisCache => "redis",
            Self::Memcached => "memcached",
        }
    }

    /// Says what the system guarantees when it confirms a write. The report shows this, because
    /// systems with weaker guarantees are faster.
    fn promise(self) -> &'static str {
        match self {
            Self::Quorate | Self::Etcd => "3 nodes; a write is synced on 2 of them before its answer",
            Self::Nats => {
                "3 nodes; a message is synced on each node that confirms it, and 2 of them do before the answer"
            }
            Self::Redis => {
                "1 process; a write is synced before its answer; nothing survives the loss of the disk"
            }
            Self::RedisCache => "1 process; everything is lost when it ends",
            Self::Memcached => "1 process with one thread, like redis; everything is lost when it ends",
        }
    }

    /// Moves the leader to the front of the list of servers, and returns its address. When Quorate
    /// is compared with etcd, all clients connect to the leader. Otherwise the result would depend
    /// on which node won the election.
    fn put_leader_first(self, running: &mut Running) -> Result<String, String> {
        let servers = running.servers.clone();
        let leader = async {
            match self {
                Self::Quorate => Quorate::open_cluster(servers).leader().await,
                Self::Etcd => Etcd::new(servers, 1).leader().await,
                _ => Ok(Some(0)),
            }
        };
        let leader = new_runtime()?.block_on(leader).map_err(|Disconnected(reason)| reason)?;
        let leader = leader.filter(|leader| *leader < running.servers.len());
        let leader = leader.ok_or_else(|| format!("{} has no leader", self.name()))?;
        running.servers.swap(0, leader);
        running.pids.swap(0, leader);
        Ok(running.servers[0].clone())
    }

    /// Measures a workload once.
    fn measure(
        self,
        running: &Running,
        servers: Vec<String>,
        options: &CompareOptions,
        plan: &Plan,
        load: &Load,
    ) -> Result<Run, String> {
        let server = servers[0].clone();
        let load = Load { pids: running.pids.clone(), ..load.clone() };
        let (name, workload) = (self.name(), &plan.workload);
        let has_clusters = plan.systems.iter().any(|system| matches!(system, Self::Etcd | Self::Nats));
        let (protocol, shared) = (options.protocol, usize::from(options.connections));
        let connections = (has_clusters && plan.clients > shared).then_some(shared);
        match self {
            Self::Quorate => measure(
                name,
                &Quorate::new(servers, Dialer::default(), protocol, connections),
                workload,
                &load,
            ),
            Self::Etcd => measure(name, &Etcd::new(servers, shared), workload, &load),
            Self::Nats => measure(name, &Nats::new(servers, shared), workload, &load),
            Self::Redis | Self::RedisCache => {
                measure(name, &Redis::new(server, connections), workload, &load)
            }
            Self::Memcached => measure(name, &Memcached { server }, workload, &load),
        }
    }
}

/// One comparison: the workload, the number of clients, and the systems to measure. Quorate is the
/// first of them.
struct Plan {
    workload: Workload,
    clients: usize,
    systems: &'static [System],
}

impl Comparison {
    fn plan(self) -> Plan {
        use System::{Etcd, Memcached, Nats, Quorate, Redis, RedisCache};
        let keys = |reads, pipeline, value_bytes| Workload::Keys {
            reads,
            pipeline,
            value_bytes,
            names: KeyNames::new(KEYS),
            distribution: Distribution::Uniform,
        };
        let value_bytes = 128;
        let (workload, clients, systems): (_, _, &[_]) = match self {
            Self::SetAlone | Self::Failover => (keys(0.0, 1, value_bytes), 1, &[Quorate, Etcd]),
            Self::Set => (keys(0.0, 1, value_bytes), 64, &[Quorate, Etcd, Redis]),
            Self::Get => (keys(1.0, 16, 64), 64, &[Quorate, RedisCache]),
            Self::GetLarge => (keys(1.0, 1, 1024), 64, &[Quorate, Memcached, RedisCache]),
            Self::Lock => (Workload::Lock { pattern: LockPattern::Distinct }, 64, &[Quorate, Etcd, Redis]),
            Self::LockContended => {
                (Workload::Lock { pattern: LockPattern::Waiting }, 8, &[Quorate, Etcd, Redis])
            }
            Self::Publish => (Workload::Publish { pipeline: 64, value_bytes }, 4, &[Quorate, Nats]),
            Self::QueueFlow => {
                let flow = Workload::Flow { producers: 4, consumers: 4, batch: 64, value_bytes, backlog: 0 };
                (flow, 8, &[Quorate, Nats, Redis])
            }
            Self::QueueCycle => (Workload::Cycle { value_bytes }, 64, &[Quorate, Nats, Redis]),
        };
        Plan { workload, clients, systems }
    }
}

/// Runs the comparisons that the user has chosen, and prints the result of each as soon as it is
/// complete.
///
/// # Errors
/// When a system does not start or does not serve, or a file cannot be written.
pub(crate) fn run(options: &CompareOptions) -> Result<(), String> {
    let chosen = &options.comparisons;
    let comparisons = if chosen.is_empty() { Comparison::value_variants() } else { &chosen[..] };
    let (json, svg) = (options.runs.json.as_deref(), options.runs.svg.as_deref());
    let mut all = Map::new();
    for &comparison in comparisons {
        let name = value_name(comparison);
        let (table, figures) = match comparison {
            Comparison::Failover => compare_failover(options)?,
            _ => {
                let svg =
                    svg.map(
                        |path| if comparisons.len() > 1 { with_suffix(path, &name) } else { path.to_owned() },
                    );
                compare(comparison, options, svg.as_deref())?
            }
        };
        if shows_tables(json) {
            crate::output::print(&format!("### {name}\n\n{table}\n"))?;
        }
        all.insert(name, figures);
    }
    write_json(json, &Value::Object(all))
}

/// Inserts a suffix before the extension of a file name: `report.svg` becomes `report-SUFFIX.svg`.
fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!("{stem}-{suffix}.{extension}"))
}

/// Measures all systems of one comparison in turn, in several rounds. Returns the result as a table
/// and as JSON.
fn compare(
    comparison: Comparison,
    options: &CompareOptions,
    svg: Option<&Path>,
) -> Result<(String, Value), String> {
    let plan = comparison.plan();
    let names: Vec<&str> = plan.systems.iter().map(|system| system.id()).collect();
    let started = Systems::start(&options.start.data_dir, options.start.server_binary.as_deref(), &names)?;
    let mut contenders = Vec::new();
    for system in plan.systems {
        let running = started.get(system.id())?;
        wait_until_ready(*system, &running, &plan, options)?;
        contenders.push((*system, running, Vec::new()));
    }
    let load = Load { rate: options.rate, ..options.runs.load(plan.clients)? };
    for _ in 0..options.runs.runs {
        for (system, running, runs) in &mut contenders {
            let servers = if plan.systems.contains(&System::Etcd) {
                vec![system.put_leader_first(running)?]
            } else {
                running.servers.clone()
            };
            runs.push(system.measure(running, servers, options, &plan, &load)?);
        }
    }
    drop(started);

    let protocol = value_name(options.protocol);
    let workload = format!("{}, {}, Quorate over {protocol}", plan.workload, report::clients(plan.clients));
    if let Some(path) = svg {
        write_file(path, &plot(&workload, &contenders).to_svg()?)?;
    }
    let series = plan.workload.series();
    let figures: Vec<(&str, Vec<Figures>)> = contenders
        .iter()
        .map(|(system, _, runs)| (system.name(), runs.iter().map(|run| Figures::new(run, series)).collect()))
        .collect();
    let mut text = format!("{workload}\n\n{}\n", table::comparison_table(&figures));
    for ((system, _, runs), (_, figures)) in contenders.iter().zip(&figures) {
        text += &format!("\n- {}: {}", system.name(), system.promise());
        let remarks = report::errors(runs) + &report::notes(figures, &load);
        remarks.lines().for_each(|line| text += &format!("\n  - {line}"));
    }
    let systems: Map<String, Value> =
        figures.into_iter().map(|(name, figures)| (name.to_owned(), json!(figures))).collect();
    let json = json!({
        "workload": plan.workload.to_string(),
        "clients": plan.clients,
        "protocol": value_name(options.protocol),
        "runs": systems,
    });
    Ok((text, json))
}

/// Waits until a short test measurement has no errors. It is not enough that the ports are open,
/// because a cluster opens them before it has a leader.
fn wait_until_ready(
    system: System,
    running: &Running,
    plan: &Plan,
    options: &CompareOptions,
) -> Result<(), String> {
    let duration = Duration::from_millis(100);
    let load = Load { warmup: Duration::ZERO, duration, ..options.runs.load(plan.clients)? };
    let mut reason = String::new();
    for _ in 0..ATTEMPTS {
        match system.measure(running, running.servers.clone(), options, plan, &load) {
            Ok(run) if run.counts.errors.is_empty() => return Ok(()),
            Ok(run) => reason = report::errors(&[run]),
            Err(error) => reason = error,
        }
        if is_interrupted() {
            return Err(reason);
        }
        std::thread::sleep(duration);
    }
    Err(format!("{} does not serve: {reason}", system.name()))
}

fn plot<'a>(title: &str, contenders: &'a [(System, Running, Vec<Run>)]) -> Plot<'a> {
    let (mut lines, mut latencies) = (Vec::new(), Vec::new());
    for (system, _, runs) in contenders {
        let name = system.name();
        lines.extend(runs.iter().map(|run| (name.to_owned(), &run.points[..])));
        let mut total = Counts::new(1);
        runs.iter().for_each(|run| total.add(&run.counts));
        latencies.extend(total.latencies.into_iter().map(|latencies| (name.to_owned(), latencies)));
    }
    Plot { title: title.to_owned(), runs: lines, latencies }
}

/// Measures how long Quorate and etcd accept no writes after their leader was killed. Each round
/// starts new clusters.
fn compare_failover(options: &CompareOptions) -> Result<(String, Value), String> {
    let (mut quorate, mut etcd) = (Vec::new(), Vec::new());
    let start =
        |name| Systems::start(&options.start.data_dir, options.start.server_binary.as_deref(), &[name]);
    for _ in 0..options.runs.runs {
        if is_interrupted() {
            return Err("interrupted".to_owned());
        }
        let systems = start("quorate")?;
        let running = systems.get("quorate")?;
        quorate.push(failover::measure(&Quorate::open_cluster(running.servers.clone()), &running, false)?);
        drop(systems);
        let systems = start("etcd")?;
        let running = systems.get("etcd")?;
        etcd.push(failover::measure(&Etcd::new(running.servers.clone(), 1), &running, false)?);
    }
    let json = json!({ "milliseconds_to_first_write": { "Quorate": quorate, "etcd": etcd } });
    Ok((report::failover_table(&[("Quorate", quorate), ("etcd", etcd)]), json))
}
