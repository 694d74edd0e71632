//! The command line of the simulator: runs seeds, and stops at the first violation of a safety
//! property. It also fails if a check is undecided too often.
//!
//! docs/internals/simulation.md describes the simulator.
#![allow(clippy::print_stdout, reason = "this program's output is its purpose")]

use std::ops::Range;
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Parser;
use quorate_sim::check::deletions::Path;
use quorate_sim::check::verdicts::UNDECIDED_MAX_PERCENT;
use quorate_sim::progress::Seen;
use quorate_sim::{Bug, Report, Settings, Verdicts, deliberate_bugs, run, scenario_text};

/// Runs a simulated cluster with faults and checks its safety properties.
#[derive(Debug, Parser)]
struct Args {
    /// The seed to run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run a range of seeds instead, on all processors: A..B, where B is excluded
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
    /// Run only the checks of progress
    #[arg(long)]
    only_progress: bool,
    /// Run only the scenarios whose property contains this text
    #[arg(long, value_parser = scenario_text)]
    only_scenario: Option<String>,
    /// Enable a deliberate bug
    #[arg(long, value_parser = deliberate_bugs::parse)]
    bug: Option<Bug>,
    /// Keep the faults and the clients for --bug, but not the bug itself
    #[arg(long, requires = "bug")]
    without_bug: bool,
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
        without_bug: args.without_bug,
        keep: args.trace,
        idle: false,
        rot: args.rot,
        only_progress: args.only_progress,
        only_scenario: args.only_scenario.clone(),
    };
    let seeds = args.seeds.clone().unwrap_or(args.seed..args.seed + 1);
    let Some(runs) = run_all(seeds, &args, &settings) else { return ExitCode::FAILURE };
    let sum = |count: fn(&Report) -> u64| runs.iter().map(|(report, _)| count(report)).sum::<u64>();
    let mut verdicts = Verdicts::default();
    runs.iter().for_each(|(report, _)| verdicts.add(&report.verdicts));
    println!(
        "{verdicts}
attempts of programs: {} complete, {} interrupted by faults",
        sum(|report| report.attempts.iter().map(|of| of.complete).sum()),
        sum(|report| report.attempts.iter().map(|of| of.interrupted).sum())
    );
    let mut seen = Seen::default();
    runs.iter().for_each(|(report, _)| seen.add(&report.progress));
    println!("{seen}");
    let is_taken = |path: &Path| runs.iter().any(|(report, _)| report.deletion_paths.contains(path));
    println!(
        "paths of deletion that no run has checked: {:?}",
        Vec::from_iter(Path::ALL.iter().filter(|path| !is_taken(path)))
    );
    let undecided = verdicts.too_often_undecided();
    if !undecided.is_empty() {
        println!("undecided in more than {UNDECIDED_MAX_PERCENT} % of their runs: {undecided:?}");
        return ExitCode::FAILURE;
    }
    if args.seeds.is_none() || args.only_scenario.is_some() {
        return ExitCode::SUCCESS;
    }
    let idle = Settings { nodes: Some(3), seconds: 60, idle: true, ..Settings::default() };
    let (report, took) = timed(1, &idle);
    println!(
        "{} seeds, {} operations, no violation; simulated seconds per second: {:.0} under load, {:.0} idle (3 nodes, 16 shards)",
        runs.len(),
        sum(|report| report.operations),
        per_second(sum(|report| report.simulated), runs.iter().map(|(_, took)| took).sum()),
        per_second(report.simulated, took)
    );
    ExitCode::SUCCESS
}

/// Runs the seeds on all processors. Returns `None` after a violation or a panic.
fn run_all(seeds: Range<u64>, args: &Args, settings: &Settings) -> Option<Vec<(Report, Duration)>> {
    let next = AtomicU64::new(seeds.start);
    let run_seed = |seed| {
        let run = catch_unwind(|| timed(seed, settings)).ok().inspect(|(report, _)| print(report, args));
        run.filter(|(report, _)| report.violation.is_none()).or_else(|| {
            println!("seed {seed} has failed");
            next.store(seeds.end, Ordering::Relaxed);
            None
        })
    };
    let work = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        own.take_while(|seed| *seed < seeds.end).map(run_seed).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("panics are caught")).collect()
    })
}

fn print(report: &Report, args: &Args) {
    let Report { seed, hash, operations, hits, room: [evictions, refusals], .. } = *report;
    let _one_seed_at_a_time = std::io::stdout().lock();
    println!(
        "seed {seed}: trace {hash:016x}, {operations} operations, {hits} cache hits, {evictions} evictions, {refusals} writes refused for lack of memory, {} simulated seconds",
        report.simulated / 1_000_000
    );
    report.lines.iter().for_each(|line| println!("{line}"));
    for property in report.verdicts.too_often_undecided() {
        println!("seed {seed}: \"{property}\" is undecided");
    }
    if let Some(violation) = &report.violation {
        println!("{}", describe(seed, args, violation));
    }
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
    let only = if args.only_progress { " --only-progress" } else { "" };
    let only =
        args.only_scenario.as_ref().map_or(only.into(), |text| format!("{only} --only-scenario {text:?}"));
    let without = if args.without_bug { " --without-bug" } else { "" };
    format!(
        "seed {seed}: violation of \"{}\" at {:.6} simulated seconds: {}. To replay it, run: cargo run --release -p quorate-sim -- --seed {seed} --seconds {}{nodes}{bug}{without}{only} --trace 200",
        violation.property,
        quorate_sim::trace::seconds(violation.time),
        violation.text,
        args.seconds
    )
}
