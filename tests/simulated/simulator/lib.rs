//! A deterministic simulator: runs a whole cluster, with faults, in one thread.
//!
//! The simulator runs the same engine and journal code as the server, but with a simulated network,
//! disks, clocks and clients. A seed decides all random events. `run` runs one seed and reports the
//! first violation of a safety property. docs/internals/simulation.md says what is simulated and
//! checked.
//!
//! Invariant: two runs with the same seed and the same settings have exactly the same events.

pub mod check;
pub mod clock;
pub mod deliberate_bugs;
pub mod expected_checks;
mod floods;
pub mod history;
pub mod log_replay;
pub mod parts;
mod programs;
pub mod progress;
mod replies;
pub mod run_plan;
mod scenarios;
pub mod trace;
pub mod workload;
pub mod world;

pub use check::verdicts::Verdicts;
pub use check::violation::Violation;
pub use quorate_engine::deliberate_bugs::Bug;
pub use run_plan::{Plan, Settings};
pub use scenarios::{is_checked_by_scenario, scenario_text};

use std::collections::BTreeSet;

use check::deletions;
use parts::programs::Attempts;
use world::World;

/// The allocator of the server, which makes each program with the simulator quicker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The result of a simulation with one seed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The seed, which decided all random events of the run.
    pub seed: u64,
    /// A hash of all events. If two runs have the same hash, all their events were the same.
    pub hash: u64,
    /// The number of operations that clients have sent.
    pub operations: u64,
    /// The number of reads that nodes answered from their read cache.
    pub hits: u64,
    /// What leaders did when keys had reached their memory limit: the number of keys that they
    /// evicted, and the number of writes that they rejected with `-OOM`.
    pub room: [usize; 2],
    /// The number of times that a node stopped itself because it had found damage on its disk.
    pub stops: u64,
    /// The number of log entries that leaders read from disk, because followers needed entries that
    /// were no longer in memory.
    pub log_reads: u64,
    /// How often a running node mapped a message file (a file with queue messages) into memory.
    pub mapped: u64,
    /// 1 if a second cluster was restored from a backup at the end of the run, to check the backup.
    /// Otherwise 0.
    pub restored: u64,
    /// True if the cluster has risen above the level of the previous release.
    pub is_upgraded: bool,
    /// How often a node went back to the old release.
    pub downgrades: u64,
    /// The number of changes of users that were acknowledged while a running node served no users.
    pub user_changes_without_node: u64,
    /// The number of waiting reads that were answered with a change.
    pub observed_changes: u64,
    /// The length of the run in simulated time, in microseconds.
    pub simulated: u64,
    /// The first violation of a safety property, if there was one.
    pub violation: Option<Violation>,
    /// What the checks at the end of the run have concluded.
    pub verdicts: Verdicts,
    /// How often each of the programs has run.
    pub attempts: Vec<Attempts>,
    /// What the checks of progress have seen.
    pub progress: progress::Seen,
    /// The ways in which data has gone.
    pub deletion_paths: BTreeSet<deletions::Path>,
    /// The last events of the run as text, one line for each. `Settings::keep` limits their number.
    pub lines: Vec<String>,
}

/// Runs a simulation with one seed, and checks all safety properties.
#[must_use]
pub fn run(seed: u64, settings: &Settings) -> Report {
    let mut world = World::new(Plan::new(seed, settings), settings.keep);
    let end = world.plan.end;
    let is_whole = !settings.only_progress && settings.only_scenario.is_none();
    if is_whole
        && world.run_until(end)
        && !settings.idle
        && world.finish_and_audit()
        && world.restore()
        && world.fill_small_disks()
    {
        let auditor = world.clients.len() - 1;
        let reliable = world.plan.fault_interval_us == 0;
        world.checks.conclude(world.time, world.plan.shards, auditor, reliable);
        if world.conclude_programs() {
            if world.plan.zones {
                world.check_zones();
            } else {
                world.check_permitted_stop();
            }
        }
    }
    let all_scenarios = (is_whole && world.plan.scenarios && world.checks.violation.is_none()).then_some("");
    if let Some(text) = settings.only_scenario.as_deref().or(all_scenarios) {
        scenarios::run(&mut world, text, settings.keep);
    }
    if is_whole && world.plan.floods {
        let (property, result) = floods::run(&world.plan, &mut world.checks.deletion_paths);
        world.checks.record_result(property, world.time, result);
    }
    let checks_progress =
        ((is_whole && world.plan.progress) || settings.only_progress) && world.checks.violation.is_none();
    let progress =
        if checks_progress { progress::run(&mut world, settings.keep) } else { progress::Seen::default() };
    Report {
        seed,
        progress,
        hash: world.trace.hash(),
        operations: world.checks.history.next_id(),
        hits: world.checks.hits,
        room: world.checks.history.evictions_and_rejections(),
        stops: world.checks.stops,
        log_reads: world.checks.log_reads,
        mapped: world.checks.mapped,
        restored: world.checks.restored,
        is_upgraded: world.plan.upgrade && world.upgrades.has_risen,
        downgrades: world.upgrades.downgrades,
        user_changes_without_node: world.admin.changes_without_node,
        observed_changes: world.observers.changes,
        simulated: world.time,
        violation: world.checks.violation.clone(),
        deletion_paths: world.checks.deletion_paths.clone(),
        verdicts: world.checks.verdicts.clone(),
        attempts: world.attempts.values().copied().collect(),
        lines: world.trace.lines(),
    }
}
