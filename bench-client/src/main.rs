//! `bench-client`: a load generator for Quorate. `docs/bench-client.md` shows how to use it.

mod arguments;
mod clock;
#[cfg(feature = "compare")]
mod compare;
mod connection;
mod failover;
mod interrupt;
mod key_distribution;
mod load_generator;
mod output;
mod plot;
mod quorate;
mod recorder;
mod report;
mod resource_usage;
mod resp;
mod shared_connection;
mod system_launcher;
mod system_under_test;
mod workload;

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};

use crate::arguments::{Command, FailoverOptions, LoadOptions, Options};
use crate::connection::CANNOT_CONNECT;
use crate::load_generator::{Load, Progress};
use crate::plot::Plot;
use crate::quorate::Quorate;
use crate::recorder::{Counts, Run};
use crate::report::Figures;
use crate::system_launcher::{Running, Systems};
use crate::system_under_test::Target;
use crate::workload::{Workload, value_name};

fn main() -> ExitCode {
    let done = match Options::parse().command {
        Command::Get { keys, load } => run(&keys.workload(1.0), &load),
        Command::Set { keys, load } => run(&keys.workload(0.0), &load),
        Command::Mix { reads, keys, load } => run(&keys.workload(f64::from(reads) / 100.0), &load),
        Command::Lock { pattern, load } => run(&Workload::Lock { pattern }, &load),
        Command::Publish { batch, load } => run(&batch.workload(), &load),
        Command::Queue { queue, load } => queue.workload(&load).and_then(|workload| run(&workload, &load)),
        Command::Failover(options) => failover(&options),
        #[cfg(feature = "compare")]
        Command::Compare(options) => compare::run(&options),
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
        return Err("clients that wait for a lock or a message need connections of their own: \
                    omit --connections"
            .to_owned());
    }
    let (target, load, output) = (options.target(), options.load()?, &options.runs);
    // Threads cannot share a connection. If the number is a multiple, then no two threads have
    // clients of the same connection, because both are assigned by the number of the client.
    if options.connections.is_some_and(|connections| !connections.is_multiple_of(load.threads)) {
        return Err(
            "threads cannot share connections: give a multiple of --threads as --connections".to_owned()
        );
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

/// Measures a workload once. If the output is a terminal, it shows the progress.
fn measure<T: Target>(name: &str, target: &T, workload: &Workload, load: &Load) -> Result<Run, String> {
    let line = ProgressBar::new_spinner();
    line.set_style(ProgressStyle::with_template("{msg}").map_err(|error| error.to_string())?);
    let run = load_generator::measure(target, workload, load, |progress| {
        line.set_message(match progress {
            Progress::Preparation => format!("{name}: preparation"),
            Progress::WarmUp => format!("{name}: warm-up"),
            Progress::Interval(now, errors) => report::progress(name, now, errors),
            Progress::CleanUp => format!("{name}: clean-up"),
        });
        line.tick();
    });
    line.finish_and_clear();
    run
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
        for _ in 0..options.rounds {
            let server = options.start.server_binary.as_deref();
            let systems = Systems::start(&options.start.data_dir, server, &["quorate"])?;
            millis.push(failover::measure::<Quorate>(&systems.get("quorate")?, options.freeze)?);
        }
    } else {
        let running = Running { servers: options.servers.clone(), pids: options.pids.clone() };
        millis.push(failover::measure::<Quorate>(&running, options.freeze)?);
    }
    let json = json!({ "milliseconds_to_first_write": millis });
    if shows_tables(options.json.as_deref()) {
        output::print(&report::failover_table(&[("Quorate", millis)]))?;
    }
    write_json(options.json.as_deref(), &json)
}

/// Whether to print tables. They are omitted if the JSON goes to standard output, because a program
/// may read it from there.
fn shows_tables(json: Option<&Path>) -> bool {
    json != Some(Path::new("-"))
}

/// Writes the results as JSON to the file that the user has named, or to standard output for `-`.
fn write_json(json: Option<&Path>, figures: &Value) -> Result<(), String> {
    match json {
        Some(path) if shows_tables(json) => write_file(path, &format!("{figures:#}\n")),
        Some(_) => output::print(&format!("{figures:#}")),
        None => Ok(()),
    }
}

fn write_file(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}
