//! The soak test: a cluster of real processes under load and random faults, and an audit of all
//! acknowledged operations.
//!
//! With `--aged`, the same load runs on an old, large cluster during planned operations: see
//! `aged/`.
//!
//! After a violation the program exits with code 1 and prints the seed. The nodes' directories and
//! logs remain.
//!
//! Subtlety: the seed determines the sequence of faults, but not the result, because clocks, disks
//! and schedulers are real. Only the simulator (`tests/simulated/simulator`) can repeat a run
//! exactly.

mod aged;
mod availability_probe;
mod clients;
mod counters;
mod faults;
mod final_audit;
mod health;
mod links;
mod load;
mod locks;
mod message_audit;
mod queues;
mod registers;
mod results;
mod running;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_harness::network_namespaces::Network;
use quorate_harness::rng::Rng;
use quorate_harness::{Cluster, Place, millis};

use clients::Clients;
use faults::{Kind, Soak};
use load::{FalseAck, Load};
use results::Ledger;
use running::{catch_panic, runtime};

/// The options of a soak test.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// The duration of faults and load, in minutes
    #[arg(long, default_value_t = 20.0)]
    minutes: f64,
    /// The seed of the faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of founding nodes; one more node joins and leaves
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    nodes: u8,
    /// Whether to inject faults
    #[arg(long, value_enum, default_value = "all")]
    faults: Faults,
    /// Inject only these faults
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Kind>,
    /// Give the links between the nodes changing delay, loss and bottlenecks
    #[arg(long)]
    slow_links: bool,
    /// Record a false acknowledgement, to show that the audit detects it
    #[arg(long, value_enum)]
    false_ack: Option<FalseAck>,
    #[command(flatten)]
    aged: aged::Flags,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Faults {
    All,
    None,
}

/// Statistics of one kind of fault: how often it was injected, and for each time, how long a shard
/// did not serve clients and how long the cluster needed to recover.
#[derive(Debug, Default)]
struct FaultStatistics {
    times: u64,
    longest_gap: Vec<u64>,
    recovered_after: Vec<u64>,
}

/// Runs a soak test.
pub(crate) fn run(flags: &Flags) -> ExitCode {
    if flags.aged.is_chosen {
        return aged::run(&flags.aged, flags.seed, flags.false_ack);
    }
    // The network comes first, because only later threads can reach the nodes.
    let (network, places) = network(flags.nodes + 1);
    if flags.slow_links && network.is_none() {
        println!("--slow-links needs network namespaces");
        return ExitCode::FAILURE;
    }
    let runtime = runtime();
    let (extra_place, founders) = places.split_last().expect("the network has places for nodes");
    let mut cluster = Cluster::plan_at(founders.to_vec()).sharded().with_default_timing().spawned();
    let extra_node = cluster.plan_node_at(extra_place.clone());
    let addresses = (1..=extra_node).map(|id| cluster.address(id).to_string()).collect();
    let ledger = Arc::new(Ledger::new(cluster.shards));
    let mut load = Load::new(cluster.shards, flags.false_ack);
    let clients = runtime.block_on(async {
        let clients = Clients::connect(addresses, usize::from(flags.nodes)).await?;
        load.queues.prepare(&clients.at(0)).await?;
        Ok::<_, quorate_client::Error>(Arc::new(clients))
    });
    let clients = clients.expect("a new cluster serves clients");
    let handle = runtime.handle().clone();
    let mut soak = Soak::new(cluster, network, handle, clients, ledger, flags.seed);
    if !flags.only.is_empty() {
        soak.kinds.clone_from(&flags.only);
    }
    println!("seed {}, {} minutes, {} nodes", flags.seed, flags.minutes, flags.nodes);
    load.start(&soak, flags.seed);
    if let Some(network) = soak.network.clone().filter(|_| flags.slow_links) {
        runtime.spawn(links::change(network, Arc::clone(&soak.ledger), Rng::new(flags.seed, 1)));
    }
    let mut statistics = BTreeMap::new();
    catch_panic(&mut soak, |soak| {
        soak.recover();
        inject_faults(soak, flags, &mut statistics);
    });
    let audit = |soak: &mut Soak| {
        soak.recover();
        final_audit::finish(soak, &mut load)
    };
    let audit_lines = catch_panic(&mut soak, audit).unwrap_or_default();
    summary(&soak, &statistics, &audit_lines);
    exit_code(&mut soak, flags.seed)
}

/// Creates a network between the nodes in which the test can cut connections. Returns `None` if the
/// system does not permit this. Also returns the IP address and the network namespace of each node.
fn network(nodes: u8) -> (Option<Arc<Network>>, Vec<Place>) {
    match Network::new(nodes) {
        Ok(network) => {
            let places = network.places();
            (Some(Arc::new(network)), places)
        }
        Err(why) => {
            println!("SKIPPED: {why}: no network faults");
            (None, vec![Place::here(); usize::from(nodes)])
        }
    }
}

/// Injects one fault after the other, until the time is over or there is a violation.
fn inject_faults(soak: &mut Soak, flags: &Flags, statistics: &mut BTreeMap<Kind, FaultStatistics>) {
    let end = Duration::from_secs_f64(flags.minutes.max(0.0) * 60.0).as_millis();
    let ledger = Arc::clone(&soak.ledger);
    while u128::from(ledger.elapsed()) < end && ledger.has_no_violation() {
        ledger.open_window();
        if flags.faults == Faults::None {
            std::thread::park_timeout(Duration::from_millis(500));
            continue;
        }
        let Some(kind) = soak.next_fault() else {
            println!("SKIPPED: none of the faults in --only is possible on this system");
            return;
        };
        let begun = ledger.clock();
        let description = soak.inject(kind);
        let ended = millis();
        let recovered = soak.recover();
        let entry = statistics.entry(kind).or_default();
        let (gap, after) = (ledger.longest_gap(), millis() - ended);
        entry.times += 1;
        entry.longest_gap.push(gap);
        if recovered {
            entry.recovered_after.push(after);
        }
        println!("{begun}: {description}; {gap} ms without service in a shard, recovered after {after} ms");
        // Before the next fault, the cluster runs without faults for a while.
        let pause = Duration::from_millis(soak.rng.between(500..2500));
        std::thread::park_timeout(pause);
    }
    if flags.faults == Faults::None {
        println!("longest time without service in a shard: {} ms", ledger.longest_gap());
    }
}

fn summary(soak: &Soak, statistics: &BTreeMap<Kind, FaultStatistics>, audit_lines: &[String]) {
    let all: Vec<String> =
        soak.ledger.operations().iter().map(|(description, n)| format!("{description:?} {n}")).collect();
    println!("\nacknowledged: {}", all.join(", "));
    println!("{}", soak.ledger.failures());
    let faults: u64 = statistics.values().map(|entry| entry.times).sum();
    println!("{faults} faults in {}:", soak.ledger.clock());
    for (kind, entry) in statistics {
        let row = |values: &[u64]| {
            let mut values = values.to_vec();
            values.sort_unstable();
            let show = |at: usize| values.get(at).map_or_else(|| "-".to_owned(), u64::to_string);
            format!("median {}, longest {}", show(values.len() / 2), show(values.len().saturating_sub(1)))
        };
        println!(
            "  {kind:?}: {} times; ms without service: {}; ms until recovered: {}",
            entry.times,
            row(&entry.longest_gap),
            row(&entry.recovered_after)
        );
    }
    audit_lines.iter().for_each(|line| println!("{line}"));
}

fn exit_code(soak: &mut Soak, seed: u64) -> ExitCode {
    let (count, violations) = soak.ledger.violations();
    if count == 0 {
        println!("the audit found no violation");
        return ExitCode::SUCCESS;
    }
    println!("{count} VIOLATIONS, seed {seed}; the first ones:");
    violations.iter().for_each(|line| println!("  {line}"));
    println!("the nodes' directories and logs are in {}", soak.cluster.keep().display());
    ExitCode::FAILURE
}
