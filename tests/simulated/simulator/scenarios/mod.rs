//! Situations that the random faults of a run do not create. Each has a new cluster, in which the
//! checks of consensus and of deletions run too.

pub(crate) mod abandoned_children;
mod cluster;
pub(crate) mod cold_messages;
pub(crate) mod crashing_jobs;
pub(crate) mod dated_events;
mod dead_children;
mod differing_settings;
pub(crate) mod downtime;
pub(crate) mod empty_volumes;
mod ended_jobs;
pub(crate) mod ended_names;
mod ended_suspect;
pub(crate) mod endless_tree;
pub(crate) mod endless_workflow;
pub(crate) mod failed_waits;
mod failing_job;
mod faults;
pub(crate) mod frozen_leader;
mod full_backlog;
pub(crate) mod full_catch_up;
pub(crate) mod full_follower;
pub(crate) mod full_history;
pub(crate) mod full_job;
mod full_node;
pub(crate) mod handovers;
pub(crate) mod inbox;
pub(crate) mod job_keys;
pub(crate) mod late_founder;
pub(crate) mod library_keys;
pub(crate) mod listed_workers;
pub(crate) mod mixed_files;
pub(crate) mod old_dead_letters;
mod old_logs;
pub(crate) mod paced_snapshots;
pub(crate) mod prefixes;
mod raised_retention;
pub(crate) mod rate_limits;
pub(crate) mod reopened_receive;
pub(crate) mod results_in_events;
pub(crate) mod returning_node;
pub(crate) mod sentinels;
pub(crate) mod slewed_clocks;
pub(crate) mod slow_disks;
pub(crate) mod small_learner;
pub(crate) mod small_replica;
pub(crate) mod spread;
pub(crate) mod steady_locks;
mod step_commits;
mod step_waits;
mod tenant_limits;
pub(crate) mod tenant_names;
mod tenant_shares;
pub(crate) mod unlogged_writes;
pub(crate) mod unreached_nodes;
pub(crate) mod unread_messages;
mod waiting_suspect;

use quorate_harness::rng::Rng;

use crate::check::violation::CheckResult;
use crate::world::World;
use cluster::Cluster;

type Scenario = fn(&mut Cluster) -> CheckResult;

const PROPERTIES: [(&str, Scenario); 68] = [
    ("keys are evicted only to end a shortage", full_node::run),
    ("a database that any member protects is kept", differing_settings::run),
    (late_founder::PROPERTY, late_founder::run),
    ("workers drain a full node", full_backlog::run),
    ("a suspect can wait for another job", waiting_suspect::run),
    ("callers and workers learn of the end of a job", ended_jobs::run),
    ("the delay after a failure doubles", failing_job::run),
    ("tenants get fair shares", tenant_shares::run),
    ("each tenant has its own limits", tenant_limits::run),
    ("a step commits once", step_commits::commit_once),
    ("no entry outlives its job", step_commits::end_with_job),
    ("no signal or end of a child is missed", step_waits::run),
    ("the end of a suspect serves its worker", ended_suspect::run),
    (handovers::PROPERTY, handovers::run),
    (failed_waits::PROPERTY, failed_waits::run),
    (slow_disks::PROPERTY, slow_disks::run),
    (full_history::KEPT, full_history::keep_events),
    (frozen_leader::PROPERTY, frozen_leader::run),
    (job_keys::LIFETIME, job_keys::follow_job),
    (job_keys::ROOM, job_keys::give_way),
    (unreached_nodes::JOBS, unreached_nodes::pass_over),
    (unreached_nodes::RESTART, unreached_nodes::restart),
    (cold_messages::PROPERTY, cold_messages::run),
    (returning_node::PROPERTY, returning_node::run),
    (small_replica::PROPERTY, small_replica::run),
    (full_catch_up::PROPERTY, full_catch_up::run),
    (paced_snapshots::PROPERTY, paced_snapshots::run),
    (sentinels::MASTER, sentinels::name_master),
    (sentinels::SUBSCRIBERS, sentinels::close_subscribers),
    (inbox::PROPERTY, inbox::run),
    (ended_names::UPGRADE, ended_names::migrate),
    (ended_names::FORGET, ended_names::forget),
    (dated_events::PROPERTY, dated_events::run),
    (dead_children::PROPERTY, dead_children::run),
    (raised_retention::PROPERTY, raised_retention::run),
    (slow_disks::FIRST_LOCK, slow_disks::grant_first_lock),
    (full_follower::PROPERTY, full_follower::run),
    (endless_workflow::PROPERTY, endless_workflow::run),
    (full_job::PROPERTY, full_job::run),
    (reopened_receive::PROPERTY, reopened_receive::run),
    (spread::PROPERTY, spread::run),
    (mixed_files::PROPERTY, mixed_files::run),
    (small_learner::PROPERTY, small_learner::run),
    (steady_locks::PROPERTY, steady_locks::run),
    (slewed_clocks::FOLLOWER, slewed_clocks::cut_off_follower),
    (slewed_clocks::LEADER, slewed_clocks::cut_off_leader),
    (slewed_clocks::EXPIRY, slewed_clocks::expire),
    (slewed_clocks::LOCAL_READS, slewed_clocks::read_locally),
    (crashing_jobs::HEALTHY, crashing_jobs::spare_healthy),
    (crashing_jobs::GUILTY, crashing_jobs::end_guilty),
    (old_dead_letters::PROPERTY, old_dead_letters::run),
    (listed_workers::PROPERTY, listed_workers::run),
    (small_learner::TOO_SMALL, small_learner::lose_voter),
    (full_history::OTHERS_GO_ON, full_history::stop_source),
    (endless_tree::PROPERTY, endless_tree::run),
    (library_keys::PROPERTY, library_keys::run),
    (downtime::COUNTS, downtime::count),
    (downtime::SPARES, downtime::spare),
    (empty_volumes::PROPERTY, empty_volumes::run),
    (old_logs::PROPERTY, old_logs::run),
    (tenant_names::PROPERTY, tenant_names::run),
    (unread_messages::PROPERTY, unread_messages::run),
    (abandoned_children::PROPERTY, abandoned_children::run),
    (prefixes::VIEWS, prefixes::check_views),
    (prefixes::PRESENT, prefixes::reach_present),
    (rate_limits::PROPERTY, rate_limits::run),
    (unlogged_writes::PROPERTY, unlogged_writes::run),
    (results_in_events::PROPERTY, results_in_events::run),
];

#[must_use]
pub fn is_checked_by_scenario(property: &str) -> bool {
    PROPERTIES.iter().any(|(checked, _)| *checked == property)
}

/// Parses the value of `--only-scenario`.
///
/// # Errors
/// If the text chooses no scenario, because such a run would pass without a check.
pub fn scenario_text(text: &str) -> Result<String, String> {
    let properties = PROPERTIES.map(|(property, _)| property);
    if properties.iter().any(|property| property.contains(text)) {
        return Ok(text.to_owned());
    }
    Err(format!("give a part of one of these properties:\n{}", properties.join("\n")))
}

/// Runs the scenarios whose property contains `text`, and records their verdicts in `world`. One
/// that fails also leaves its trace there, with the last `keep` events.
pub(crate) fn run(world: &mut World, text: &str, keep: usize) {
    let chosen = PROPERTIES.into_iter().zip(83..).filter(|((property, _), _)| property.contains(text));
    for ((property, scenario), stream) in chosen {
        let mut cluster = Cluster::new(world.plan.for_scenario(), Rng::new(world.plan.seed, stream), keep);
        let result = scenario(&mut cluster);
        world.trace.count(world.time, &[cluster.world.trace.hash()]);
        world.checks.deletion_paths.append(&mut cluster.world.checks.deletion_paths);
        if let Some(violation) = cluster.world.checks.violation {
            world.fail(violation.property, format!("in the scenario {property:?}: {}", violation.text));
        }
        if !world.record_verdict(property, result.into()) {
            world.trace = cluster.world.trace;
            return;
        }
    }
}
