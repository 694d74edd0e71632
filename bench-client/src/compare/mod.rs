//! `bench-client compare` measures Quorate and other systems in turn, with the same load, on this
//! machine.
//!
//! Each comparison starts only the systems that it needs, because idle systems would take CPU time
//! from the measured ones. RabbitMQ starts so slowly that a comparison with it leaves its systems
//! to the next one, if that needs the same. So do the Redis loads, which share a million keys.
//!
//! The systems are measured in turn, in several rounds. The ratio between two systems is computed
//! for each round and not only once for all, because other work on the machine changes its speed
//! from round to round.

mod amqp;
mod contender;
pub(crate) mod etcd;
mod floor;
pub(crate) mod links;
mod memcached;
pub(crate) mod nats;
mod plan;
mod rabbitmq;
mod redis;
pub(crate) mod replication;
mod shared_clients;
mod system;
mod table;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum, ValueHint};
use serde_json::{Map, Value, json};

use self::contender::{Access, Contender};
use self::etcd::Etcd;
use self::plan::{Comparison, MANY_CLIENTS, Plan};
use self::system::{PEER_NAMES, System};
use crate::arguments::{RunOptions, StartOptions, path, rate};
use crate::encoding::Protocol;
use crate::failover;
use crate::interrupt::is_interrupted;
use crate::load_generator::Load;
use crate::output::{shows_tables, write_file, write_json};
use crate::plot::Plot;
use crate::quorate::Quorate;
use crate::recorder::Counts;
use crate::report::{self, Figures};
use crate::system_launcher::{Setup, Systems};
use crate::workload::{Workload, value_name};

/// The maximum number of test measurements after the start of a system. If the last one still has
/// errors, the comparison fails.
const ATTEMPTS: u32 = 150;

/// Options of `compare`.
#[derive(Debug, Args)]
pub(crate) struct CompareOptions {
    /// What is compared; by default everything except redis-*. RabbitMQ, and Valkey beside each
    /// redis, take part if they are installed
    #[arg(value_enum)]
    comparisons: Vec<Comparison>,
    /// Encoding of requests to Quorate; redis gets the same requests if it is RESP. Not for script,
    /// set-library-alone, set-library and redis-*
    #[arg(long, value_enum, default_value_t = Protocol::Resp)]
    protocol: Protocol,
    /// Operations per second, the same for all systems, to compare their latency. By default, each
    /// system gets as many as it can process. Not for live messages
    #[arg(long, value_parser = rate)]
    rate: Option<f64>,
    /// Connections that a cluster's clients share. With 64, each client has its own
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    /// Clients in the comparisons that have 64 or 48, to find the number at which each system does
    /// best
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    clients: Option<u16>,
    /// In redis-*, connect to a follower of Quorate instead of its leader
    #[arg(long, requires = "comparisons")]
    follower: bool,
    /// Number of Quorate nodes. A single node has redis's guarantees, and is not compared with
    /// clusters
    #[arg(long, default_value = "3", value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|nodes| nodes.parse::<u8>()))]
    nodes: u8,
    /// Use TLS, and for Quorate a login. It is compared with Quorate without TLS, and with redis
    #[arg(long)]
    tls: bool,
    /// Of the other systems, start only these, and measure neither the disk nor the network
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = PEER_NAMES)]
    peers: Vec<String>,
    /// Compare Quorate only with this other build of quorate-server, and with --peers
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path(), conflicts_with = "tls")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    start: StartOptions,
    #[command(flatten)]
    runs: RunOptions,
}

impl CompareOptions {
    fn setup(&self) -> Setup<'_> {
        Setup {
            baseline: self.baseline.as_deref(),
            nodes: self.nodes,
            has_tls: self.tls,
            ..self.start.setup()
        }
    }

    fn allows(&self, comparison: Comparison) -> bool {
        !comparison.has_fixed_setup() || (self.nodes > 1 && !self.tls && self.baseline.is_none())
    }

    fn has_wanted_peer(&self, comparison: Comparison) -> bool {
        self.peers.is_empty()
            || self.plan(comparison).systems.iter().any(|system| system.is_among(&self.peers))
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if self.follower && self.nodes == 1 {
            return Err("one node has no follower: omit --follower or --nodes".to_owned());
        }
        for &comparison in &self.comparisons {
            let name = value_name(comparison);
            if !self.allows(comparison) {
                return Err(format!(
                    "{name} has clusters of its own: measure it without --nodes, --tls and --baseline"
                ));
            }
            if self.follower && !comparison.is_redis_load() {
                return Err(format!("--follower is only for redis-*: measure {name} without it"));
            }
            if !self.has_wanted_peer(comparison) {
                return Err(format!("--peers selects no system for {name} in this setup: omit --peers"));
            }
        }
        Ok(())
    }

    fn plan(&self, comparison: Comparison) -> Plan {
        let mut plan = comparison.plan(&self.setup(), &self.peers);
        if plan.clients == MANY_CLIENTS || comparison.is_redis_load() {
            plan.clients = self.clients.map_or(plan.clients, usize::from);
        }
        plan
    }

    fn access(&self, plan: &Plan, system: System) -> Access {
        let (clients, connections) = (plan.clients_of(system), usize::from(self.connections));
        Access {
            protocol: match plan.workload {
                Workload::Script { .. } | Workload::Redis(_) => Protocol::Resp,
                _ if plan.is_library => Protocol::Library,
                _ => self.protocol,
            },
            clients,
            connections: (plan.shares_connections_to(system) && clients > connections).then_some(connections),
            uses_leader: plan.uses_leader,
            uses_follower: self.follower,
        }
    }
}

/// The systems of the last comparison, which still run.
struct KeptSystems {
    ids: Vec<&'static str>,
    systems: Systems,
    /// True if they have the keys of the Redis loads.
    is_filled: bool,
}

/// Runs the comparisons that the user has chosen, and prints the result of each as soon as it is
/// complete.
///
/// # Errors
/// When a system does not start or does not serve, or a file cannot be written.
pub(crate) fn run(options: &CompareOptions) -> Result<(), String> {
    let mut comparisons = options.comparisons.clone();
    if comparisons.is_empty() {
        comparisons.extend(Comparison::value_variants().iter().filter(|one| !one.is_redis_load()));
    }
    // Another comparison between the Redis loads would stop their systems, or run beside their
    // keys.
    comparisons.sort_by_key(|comparison| comparison.is_redis_load());
    let (json, svg) = (options.runs.json.as_deref(), options.runs.svg.as_deref());
    let (mut all, mut kept) = (Map::new(), None);
    for &comparison in &comparisons {
        if !options.allows(comparison) || !options.has_wanted_peer(comparison) {
            continue;
        }
        let name = value_name(comparison);
        let (table, figures) = match comparison {
            Comparison::Failover => {
                drop(kept.take());
                compare_failover(options)?
            }
            _ => {
                let svg =
                    svg.map(
                        |path| if comparisons.len() > 1 { with_suffix(path, &name) } else { path.to_owned() },
                    );
                compare(comparison, options, svg.as_deref(), &mut kept)?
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
    kept: &mut Option<KeptSystems>,
) -> Result<(String, Value), String> {
    let (setup, plan) = (options.setup(), options.plan(comparison));
    let access = options.access(&plan, System::Quorate);
    let load = options.runs.load(plan.clients, &plan.workload)?;
    let load = Load {
        // One burst of live messages has up to a million deliveries.
        rate: options.rate.filter(|_| !matches!(plan.workload, Workload::Live(_))),
        probes: load.probes || plan.probes,
        warmup: load.warmup.max(plan.warmup_min),
        ..load
    };
    for &system in &plan.systems {
        load.check_connections(options.access(&plan, system).connections)?;
    }
    let contenders = measure_in_turn(&plan, options, &load, kept)?;

    let protocol = value_name(access.protocol);
    let place = if options.follower { " on a follower" } else { "" };
    let workload =
        format!("{}, {}, Quorate over {protocol}{place}", plan.workload, report::clients(plan.clients));
    if let Some(path) = svg {
        write_file(path, &plot(&workload, &contenders).to_svg()?)?;
    }
    let series = plan.workload.series();
    let figures: Vec<(&str, Vec<Figures>)> = contenders
        .iter()
        .map(|Contender { system, runs, .. }| {
            (system.name(), runs.iter().map(|run| Figures::new(run, series)).collect())
        })
        .collect();
    let connections = access.connection_count();
    let mut text =
        format!("{workload}, connections: {connections}\n\n{}\n", table::comparison_table(&figures));
    for (Contender { system, access, runs, .. }, (name, figures)) in contenders.iter().zip(&figures) {
        let tls = if system.uses_tls(&setup) { "TLS; " } else { "" };
        text += &format!("\n- {name}: {tls}{}", system.promise(&setup));
        if (access.clients, access.connection_count()) != (plan.clients, connections) {
            text += &format!(
                "\n  - {}, connections: {}",
                report::clients(access.clients),
                access.connection_count()
            );
        }
        // The disk and the network use the load generator's CPU time, so the notes would be wrong.
        let notes = if system.id().is_some() { report::notes(figures, &load) } else { String::new() };
        (report::errors(runs) + &notes).lines().for_each(|line| text += &format!("\n  - {line}"));
    }
    let systems: Map<String, Value> =
        figures.into_iter().map(|(name, figures)| (name.to_owned(), json!(figures))).collect();
    let clients_by_system: Map<String, Value> = contenders
        .iter()
        .map(|Contender { system, access, .. }| (system.name().to_owned(), json!(access.clients)))
        .collect();
    let json = json!({
        "workload": plan.workload.to_string(),
        "clients": plan.clients,
        "clients_by_system": clients_by_system,
        "connections": connections,
        "protocol": protocol,
        "follower": options.follower,
        "runs": systems,
    });
    Ok((text, json))
}

/// Starts the systems of a plan, measures them, and stops them or leaves them in `kept`.
fn measure_in_turn(
    plan: &Plan,
    options: &CompareOptions,
    load: &Load,
    kept: &mut Option<KeptSystems>,
) -> Result<Vec<Contender>, String> {
    let setup = &options.setup();
    let ids: Vec<&str> = plan.systems.iter().filter_map(|system| system.id()).collect();
    // Other systems stop here, so that their ports are free.
    let same = kept.take().filter(|kept| kept.ids == ids);
    let mut is_filled = same.as_ref().is_some_and(|kept| kept.is_filled);
    let started = match same {
        Some(kept) => kept.systems,
        None => Systems::start(setup, &ids)?,
    };
    let mut contenders = Vec::new();
    for &system in &plan.systems {
        match Contender::new(system, options.access(plan, system), &started, setup) {
            // The script has said that the system is not installed.
            Err(_) if system.is_optional() && !system.is_among(&options.peers) => {}
            contender => contenders.push(contender?),
        }
    }
    contenders.iter().try_for_each(|contender| wait_until_ready(contender, &plan.trial, load))?;
    if !is_filled && matches!(plan.workload, Workload::Redis(load) if load.needs_keys()) {
        // Valkey comes first, because it rewrites its log in child processes, which `fill` does not
        // await.
        contenders.iter().rev().try_for_each(Contender::fill)?;
        is_filled = true;
    }
    for _ in 0..options.runs.runs {
        for contender in &mut contenders {
            contender.runs.push(contender.measure(&plan.workload, load)?);
        }
    }
    let has_rabbitmq = contenders.iter().any(|contender| contender.system == System::RabbitMq);
    if has_rabbitmq || is_filled {
        *kept = Some(KeptSystems { ids, systems: started, is_filled });
    }
    Ok(contenders)
}

/// Waits until a short test measurement has no errors. It is not enough that the ports are open,
/// because a cluster opens them before it has a leader.
fn wait_until_ready(contender: &Contender, trial: &Workload, load: &Load) -> Result<(), String> {
    let duration = Duration::from_millis(100);
    let load = Load { warmup: Duration::ZERO, duration, rate: None, ..load.clone() };
    let mut reason = String::new();
    for _ in 0..ATTEMPTS {
        match contender.measure(trial, &load) {
            Ok(run) if run.counts.errors.is_empty() => return Ok(()),
            Ok(run) => reason = report::errors(&[run]),
            Err(error) => reason = error,
        }
        if is_interrupted() {
            return Err(reason);
        }
        std::thread::sleep(duration);
    }
    Err(format!("{} does not serve: {reason}", contender.system.name()))
}

fn plot<'a>(title: &str, contenders: &'a [Contender]) -> Plot<'a> {
    let (mut lines, mut latencies) = (Vec::new(), Vec::new());
    for Contender { system, runs, .. } in contenders {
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
    let start = |name| Systems::start(&options.setup(), &[name]);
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
