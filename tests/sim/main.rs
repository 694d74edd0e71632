//! The command line of the simulator: runs seeds, and stops at the first violation of a safety
//! property.
//!
//! docs/internals/simulation.md describes the simulator.
#![allow(clippy::print_stdout, reason = "this program's output is its purpose")]

use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use quorate_sim::{Bug, Report, Settings, deliberate_bugs, run};

/// Runs a simulated cluster with faults and checks its safety properties.
#[derive(Debug, Parser)]
struct Args {
    /// The seed to run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run a range of seeds instead, and print the speed: A..B, where B is excluded
    #[arg(long, value_parser = range)]
    seeds: Option<Range<u64>>,
    /// Simulated seconds during which faults and clients are active
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Number of nodes (by default the seed decides)
    #[arg(long)]
    nodes: Option<u64>,
    /// Inject one kind of fault only: bits that flip in mapped message files
    #[arg(long)]
    rot: bool,
    /// Enable a deliberate bug
    #[arg(long, value_parser = deliberate_bugs::parse)]
    bug: Option<Bug>,
    /// Print the last N lines of the trace
    #[arg(long, default_value_t = 0)]
    trace: usize,
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected a range such as 1..100")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    Ok(number(from)?..number(to)?)
}

fn main() -> ExitCode {
    let args = Args::parse();
    let settings = Settings {
        nodes: args.nodes,
        seconds: args.seconds,
        bug: args.bug,
        keep: args.trace,
        idle: false,
        rot: args.rot,
    };
    let seeds = args.seeds.clone().unwrap_or(args.seed..args.seed + 1);
    let (mut wall, mut simulated, mut operations, mut played) = (Duration::ZERO, 0, 0, 0u64);
    for seed in seeds {
        let (report, took) = timed(seed, &settings);
        wall += took;
        simulated += report.simulated;
        operations += report.operations;
        played += 1;
        println!(
            "seed {seed}: trace {:016x}, {} operations, {} cache hits, {} evictions, {} writes refused for lack of memory, {} simulated seconds",
            report.hash,
            report.operations,
            report.hits,
            report.room[0],
            report.room[1],
            report.simulated / 1_000_000
        );
        report.lines.iter().for_each(|line| println!("{line}"));
        if let Some(violation) = &report.violation {
            println!("{}", describe(seed, &args, violation));
            return ExitCode::FAILURE;
        }
    }
    if args.seeds.is_none() {
        return ExitCode::SUCCESS;
    }
    let idle = Settings { nodes: Some(3), seconds: 60, idle: true, ..Settings::default() };
    let (report, took) = timed(1, &idle);
    println!(
        "{played} seeds, {operations} operations, no violation; simulated seconds per second: {:.0} under load, {:.0} idle (3 nodes, 16 shards)",
        per_second(simulated, wall),
        per_second(report.simulated, took)
    );
    ExitCode::SUCCESS
}

#[allow(
    clippy::disallowed_methods,
    reason = "this measures the speed of the simulator; simulated time is separate"
)]
fn timed(seed: u64, settings: &Settings) -> (Report, Duration) {
    let start = std::time::Instant::now();
    let report = run(seed, settings);
    (report, start.elapsed())
}

#[allow(clippy::cast_precision_loss, reason = "the result is only printed")]
fn per_second(simulated: u64, wall: Duration) -> f64 {
    simulated as f64 / 1e6 / wall.as_secs_f64().max(1e-9)
}

fn describe(seed: u64, args: &Args, violation: &quorate_sim::Violation) -> String {
    let nodes = args.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
    let bug = args.bug.map(|bug| format!(" --bug {}", deliberate_bugs::name(bug))).unwrap_or_default();
    format!(
        "seed {seed}: violation of \"{}\" at {:.6} simulated seconds: {}. To replay it, run: cargo run --release -p quorate-sim -- --seed {seed} --seconds {}{nodes}{bug} --trace 200",
        violation.property,
        quorate_sim::trace::seconds(violation.time),
        violation.text,
        args.seconds
    )
}
