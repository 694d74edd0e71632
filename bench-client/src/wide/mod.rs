//! `bench-client wide`: the CPU time of every family of commands, of the command line and of the
//! libraries, each beside its counterpart for Redis.

mod programs;
mod results;
mod rows;
mod server;
mod step;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};
use serde_json::json;

use self::results::{Line, Results};
use self::rows::{Group, Row, Rows};
use self::server::{Cost, Server};
use crate::arguments::{StartOptions, count, path, seconds};
use crate::encoding::Protocol;
use crate::interrupt::unless_interrupted;
use crate::runtime::new_runtime;
use crate::system_launcher::{Setup, Systems};
use crate::{output, report};

const PARTS: [&str; 6] = ["commands", "tools", "python", "typescript", "go", "rust"];

#[derive(Debug, Args)]
pub(crate) struct WideOptions {
    /// Time only the rows whose names contain this text
    filter: Option<String>,
    /// What to time. The libraries need the root of the repository as the current directory
    #[arg(long, value_delimiter = ',', value_parser = PARTS, default_values = PARTS)]
    parts: Vec<String>,
    /// Duration of each run of a command
    #[arg(long, default_value = "0.4", value_parser = seconds)]
    seconds: Duration,
    /// Number of runs of each command; the table shows the median
    #[arg(long, default_value_t = 3, value_parser = count)]
    runs: usize,
    /// Write the figures to this file ('-': to standard output, instead of the table)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, value_parser = path())]
    json: Option<PathBuf>,
    #[command(flatten)]
    start: StartOptions,
}

pub(crate) fn run(options: &WideOptions) -> Result<(), String> {
    let setup = Setup { nodes: 1, ..options.start.setup() };
    let systems = Systems::start(&setup, &["quorate", "valkey"])?;
    let mut results = Results { filter: options.filter.as_deref(), lines: Vec::new(), failures: Vec::new() };
    new_runtime()?.block_on(unless_interrupted(measure(&systems, options, &mut results)))?;
    results.lines.sort_by(|a, b| b.ratio().unwrap_or(0.0).total_cmp(&a.ratio().unwrap_or(0.0)));
    if output::shows_tables(options.json.as_deref()) {
        output::print(&results.table())?;
    }
    output::write_json(
        options.json.as_deref(),
        &json!({ "rows": results.lines, "failures": results.failures }),
    )?;
    match (results.failures.is_empty(), results.lines.is_empty()) {
        (false, _) => Err(results.failures.join("\n")),
        (true, true) => Err("no row has this text in its name".to_owned()),
        (true, false) => Ok(()),
    }
}

async fn measure(systems: &Systems, options: &WideOptions, results: &mut Results<'_>) -> Result<(), String> {
    let (rows, directory) = (Rows::read()?, options.start.setup().directory.join("data"));
    let has_part = |name: &str| options.parts.iter().any(|part| part == name);
    let node = Server::prepare(&systems.get("quorate")?, &rows).await?;
    // If Valkey is not installed, the script that starts it has said so.
    let valkey = match systems.get("valkey") {
        Ok(running) => Some(Server::prepare(&running, &rows).await?),
        Err(_) => None,
    };
    // The tools come first, because the backup would also contain the locks and jobs of other rows.
    match &valkey {
        _ if !has_part("tools") => {}
        Some(valkey) => programs::tools(&node, valkey, &directory, results).await?,
        None => results.add("the command line", Err("it needs Valkey".to_owned())),
    }
    for group in rows.groups.iter().filter(|_| has_part("commands")) {
        let wanted: Vec<_> = group.rows().filter(|(name, _)| results.wants(name)).collect();
        if wanted.is_empty() {
            continue;
        }
        let names = group.names.unwrap_or(1);
        node.fill(&group.fill, names).await?;
        if let Some(valkey) = &valkey {
            valkey.fill(group.valkey_fill.as_ref().unwrap_or(&group.fill), names).await?;
        }
        for (name, row) in wanted {
            results.add(name, measure_row(name, &row, group, &node, valkey.as_ref(), options).await);
        }
    }
    for (language, command) in programs::LIBRARIES.into_iter().filter(|(language, _)| has_part(language)) {
        node.fill(&[], 0).await?;
        results.add(language, programs::library(language, command, &node, options.filter.as_deref()));
    }
    Ok(())
}

/// Times a row in all its forms. They take turns, so that a change of the machine's speed hits all.
async fn measure_row(
    name: &str,
    row: &Row,
    group: &Group,
    node: &Server,
    valkey: Option<&Server>,
    options: &WideOptions,
) -> Result<Vec<Line>, String> {
    let has_script = row.run.iter().any(|step| step.starts_with("EVAL"));
    let forms = [
        Some((node, &row.run, Protocol::Resp)),
        (!has_script).then_some((node, &row.run, Protocol::Binary)),
        valkey.map(|valkey| (valkey, row.valkey.as_ref().unwrap_or(&row.run), Protocol::Resp)),
        group.beside.as_ref().map(|read| (node, read, Protocol::Resp)),
    ];
    let mut costs: [Vec<Cost>; 4] = Default::default();
    for _ in 0..options.runs {
        for (form, costs) in forms.iter().zip(&mut costs) {
            if let Some((server, steps, protocol)) = *form {
                costs.push(
                    server.measure(steps, row, group.names.unwrap_or(1), protocol, options.seconds).await?,
                );
            }
        }
    }
    let medians =
        |time: fn(&Cost) -> f64| costs.each_ref().map(|costs| report::median(costs.iter().map(time)));
    let line = |name, [resp_us, binary_us]: [Option<f64>; 2], peer: &str, peer_us| Line {
        name,
        ours_us: resp_us.unwrap_or(0.0),
        binary_us,
        peer: peer.to_owned(),
        peer_us,
    };
    let [resp_us, binary_us, valkey_us, _] = medians(|cost| cost.cpu_us);
    let mut lines = vec![line(name.to_owned(), [resp_us, binary_us], "Valkey", valkey_us)];
    if let [resp_us, binary_us, _, read_us @ Some(_)] = medians(|cost| cost.elapsed_us) {
        lines.push(line(format!("{name}, elapsed time"), [resp_us, binary_us], "our GET", read_us));
    }
    Ok(lines)
}
