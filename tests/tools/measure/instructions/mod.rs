//! Counts the instructions and allocations of each operation, with servers that run in callgrind.
//!
//! Unlike a time, this count hardly depends on the load of the machine. It does not include the
//! kernel.

mod connection;
mod operations;
mod profile;
mod servers;
mod stages;

use std::path::PathBuf;
use std::time::Duration;

use quorate_harness::releases::programs_with_profile;
use quorate_harness::{binary, micros};

use connection::{Connection, Protocol};
use operations::{Load, Operation};
use servers::Servers;
use stages::{Cost, Costs, STAGES};

/// What the servers do in this time without a client is subtracted, in proportion.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// A count has this many round trips, but at most `OPERATIONS_MAX` operations.
const ROUNDS_MAX: u32 = 1024;
const OPERATIONS_MAX: u32 = 8192;

/// The options of `measure instructions`.
#[derive(Debug, clap::Args)]
pub(crate) struct Flags {
    /// The servers to compare [default: that of this build, unless a commit is given]
    programs: Vec<PathBuf>,
    /// Also count these commits, such as HEAD~1,HEAD. Each is built once, with the profile dist
    #[arg(long, value_delimiter = ',')]
    commits: Vec<String>,
    /// Also count redis-server, with appendfsync always
    #[arg(long)]
    redis: bool,
    /// With 3, show the leader, to which the client is connected, and a follower
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// How the client speaks
    #[arg(long, value_delimiter = ',', default_value = "resp,binary")]
    protocols: Vec<Protocol>,
    /// The commands that the client sends at once
    #[arg(long, value_delimiter = ',', default_value = "256,1", value_parser = clap::value_parser!(u32).range(1..=256))]
    pipelines: Vec<u32>,
}

pub(crate) fn measure(flags: &Flags) {
    let build = |commit: &String| programs_with_profile(commit, "dist").join("quorate-server");
    let mut programs = Vec::from_iter(flags.commits.iter().map(build).chain(flags.programs.iter().cloned()));
    if programs.is_empty() {
        programs.push(binary().into());
    }
    for &pipeline in &flags.pipelines {
        for &protocol in &flags.protocols {
            for program in &programs {
                count(Servers::quorate(program, flags.nodes.into()), protocol, pipeline);
            }
            if flags.redis && protocol == Protocol::Resp {
                count(Servers::redis(), protocol, pipeline);
            }
        }
    }
}

/// Prints a table for each role.
fn count(mut servers: Servers, protocol: Protocol, pipeline: u32) {
    let mut load = Load::new(Connection::open(servers.address, protocol), servers.is_redis(), pipeline);
    let rounds = ROUNDS_MAX.min(OPERATIONS_MAX / pipeline);
    let mut record = |work: &mut dyn FnMut()| {
        servers.dump();
        let start_us = micros();
        work();
        (servers.dump(), (micros() - start_us) as f64)
    };
    let runs = Vec::from_iter(Operation::ALL.iter().map(|&operation| {
        load.run(operation, rounds / 8);
        record(&mut || load.run(operation, rounds))
    }));
    let (idle_dump, idle_us) = record(&mut || std::thread::park_timeout(IDLE_TIME));
    for (role, dumps) in servers.costs() {
        let column = |&(dump, time_us): &(usize, f64)| -> Costs {
            let of_stage = |stage: usize, kind: usize| {
                let (all, idle) = (dumps[dump][stage][kind], dumps[idle_dump][stage][kind]);
                (all - idle * time_us / idle_us).max(0.0) / f64::from(rounds * pipeline)
            };
            std::array::from_fn(|stage| std::array::from_fn(|kind| of_stage(stage, kind)))
        };
        println!("\n{}, {role}, {protocol:?}, {pipeline} at once", servers.program.display());
        print_table(&Vec::from_iter(runs.iter().map(column)));
    }
}

fn print_table(columns: &[Costs]) {
    let print_row = |name: &str, of: &dyn Fn(&Costs) -> Cost| {
        let cells = columns
            .iter()
            .map(of)
            .map(|[instructions, allocations]| format!("{instructions:10.0} {allocations:5.1}"));
        println!("{name:26}{}", cells.collect::<String>());
    };
    let names = Operation::ALL.iter().map(|it| format!("{:>16}", format!("{it:?}")));
    println!("{:26}{}", "instructions, allocations", names.collect::<String>());
    // A program without line tables has only the last stage.
    if columns.iter().any(|costs| costs[..STAGES.len() - 1].iter().any(|cost| cost[0] > 0.0)) {
        STAGES.iter().enumerate().for_each(|(stage, (name, _))| print_row(name, &|costs| costs[stage]));
    }
    print_row("sum", &|costs| std::array::from_fn(|kind| costs.iter().map(|cost| cost[kind]).sum()));
}
