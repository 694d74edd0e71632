//! Measures real clusters on this machine, for docs/benchmarks.md, and tests them under faults
//! (`soak`).
//!
//! Only `soak`, `memory-limit` and `queue-limits` check their results and can fail. The others just
//! measure, because the test suites check the same properties with generous limits.
//! `QUORATE_SERVER` selects another server binary, to compare two builds.
#![allow(clippy::print_stdout, reason = "this program's output is its purpose")]

mod commands_by_id;
mod crowds;
mod finished_jobs;
mod follower_catch_up;
mod growth;
mod history;
mod instructions;
mod lock_memory;
mod memory_limit;
mod queue_limits;
mod shards;
mod soak;

use std::process::ExitCode;

use clap::Parser;

/// The command line.
#[derive(Debug, Parser)]
enum Args {
    /// Measure the delays of a bystander beside many waiters or due jobs
    Crowds(crowds::Flags),
    /// Measure the memory, disk space, start and searches of a node with many finished jobs
    FinishedJobs(finished_jobs::Flags),
    /// Measure how much three nodes hold, and how much six hold after the shards have spread
    Growth(growth::Flags),
    /// Count the instructions and allocations of each operation, with valgrind
    Instructions(instructions::Flags),
    /// Stop a node, write gigabytes to the others, and measure how the node catches up
    Lag {
        /// The size of all messages that the node misses, in GiB
        #[arg(long, default_value_t = 10)]
        gib: usize,
    },
    /// Measure what names, a history and the option CHILDREN cost, with a restart
    History {
        /// The length of the history, in thousands of events
        #[arg(long, default_value_t = 1000)]
        thousands: usize,
    },
    /// Measure the memory of a held lock
    LockMemory {
        /// The number of locks
        #[arg(long, default_value_t = 1_000_000)]
        locks: usize,
    },
    /// Measure QGET, PEEK, QRETRY and QREMOVE in a short and in a long backlog
    ById {
        /// The number of messages in the long backlog, in thousands
        #[arg(long, default_value_t = 10_000)]
        thousands: usize,
    },
    /// Fill a node with a memory limit in many ways, and check that it survives
    MemoryLimit(memory_limit::Flags),
    /// Try a million topics, publisher IDs and keyed jobs on nodes with a memory limit
    QueueLimits,
    /// Inject random faults under load, and audit all acknowledged operations
    Soak(soak::Flags),
}

fn main() -> ExitCode {
    match Args::parse() {
        Args::Crowds(flags) => crowds::measure(&flags),
        Args::FinishedJobs(flags) => finished_jobs::measure(&flags),
        Args::Growth(flags) => growth::measure(&flags),
        Args::Instructions(flags) => instructions::measure(&flags),
        Args::Lag { gib } => follower_catch_up::measure(gib),
        Args::History { thousands } => history::measure(thousands),
        Args::LockMemory { locks } => lock_memory::measure(locks),
        Args::ById { thousands } => commands_by_id::measure(thousands),
        Args::MemoryLimit(flags) => return memory_limit::run(&flags),
        Args::QueueLimits => queue_limits::run(),
        Args::Soak(flags) => return soak::run(&flags),
    }
    ExitCode::SUCCESS
}
