//! Checks that work which has begun can end. A third cluster gets a backlog of jobs with steps that
//! need several times its memory or disk space in sum, and all of them must end.
//!
//! Simulated nodes cannot measure their memory, so they are told what the committed jobs take.

mod jobs;
mod workers;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use quorate_engine::deliberate_bugs::Bug;
use quorate_engine::effect::{Input, NodeMemory};
use quorate_harness::rng::Rng;
use quorate_protocol::wire::Added;

use super::client::{Client, FAULTS_END_US, RETRY_US, Task, until};
use super::seen::{Seen, Sight};
use super::tasks;
use crate::parts::programs::Stop;
use crate::replies::{elements, number};
use crate::run_plan::Plan;
use crate::world::World;
use jobs::{Action, CAPACITY_BYTES, Job};

pub const FLOWS: &str = "progress: begun jobs end on a full node";

const RESERVE_BYTES: u64 = CAPACITY_BYTES / 3;
/// A step counts twice on a disk: in the files, and in the next snapshot.
const DISK_RESERVE_BYTES: u64 = 4 * RESERVE_BYTES;
const DISK_BYTES: u64 = DISK_RESERVE_BYTES + 2 * CAPACITY_BYTES;
const MESSAGE_BYTES: u64 = 50;
/// The time for all jobs after the last fault, and for the next one.
const DRAIN_US: u64 = 300_000_000;
const NEXT_END_US: u64 = 60_000_000;
/// A client sends its signals when no further job has begun to wait for this time.
const SIGNALS_AFTER_US: u64 = 2_000_000;

/// Returns the cluster after its run, and what the run has seen.
pub(super) fn run(main: &Plan, keep: usize) -> (World, Seen) {
    let is_disk_short = Rng::new(main.seed, 140).chance(200);
    let plan = main.for_flows(FAULTS_END_US, is_disk_short.then_some(DISK_RESERVE_BYTES));
    let mut world = World::new(plan, keep);
    let client = Rc::new(Client::new(world.host.clone()));
    let jobs: Rc<[Job]> =
        jobs::choose(&client, client.chance(15) || main.bug == Some(Bug::NewJobsAlwaysHeld)).into();
    let is_published = Rc::new(Cell::new(false));
    let mut tasks: Vec<(_, Task<'static>)> =
        vec![(FLOWS, Box::pin(publish_and_signal(client.clone(), jobs.clone(), is_published.clone())))];
    for topic in BTreeSet::from_iter(jobs.iter().map(|job| job.topic.clone())) {
        let (client, jobs, is_published) = (client.clone(), jobs.clone(), is_published.clone());
        let worker = async move {
            until(|| is_published.get()).await;
            workers::run(client, jobs, topic).await
        };
        tasks.push((FLOWS, Box::pin(worker)));
    }

    let endless = jobs.iter().filter(|job| job.actions.contains(&Action::AwaitNothing)).count();
    let (mut was_full, mut told) = (false, (0, Vec::new()));
    let mut last_end = (0, 0);
    while world.checks.violation.is_none() {
        tasks::step(&mut world, &client, &mut tasks);
        let messages: usize = world.checks.states().map(|state| state.queues.message_count()).sum();
        let step_bytes: u64 = world.checks.states().map(|state| state.queues.step_bytes()).sum();
        let used_bytes = step_bytes + messages as u64 * MESSAGE_BYTES;
        was_full |= used_bytes >= CAPACITY_BYTES;
        // A node that has started again knows nothing.
        let news = (used_bytes, Vec::from_iter(world.nodes.iter().map(|node| (node.life, node.is_up()))));
        if news != told {
            told = news;
            for at in 0..world.nodes.len() {
                world.post(at, measurement(used_bytes, is_disk_short));
            }
        }
        let ended = jobs.iter().filter(|job| job.may_have_ended.get()).count();
        if ended + endless == jobs.len() && messages == endless {
            client.note(if is_disk_short { Sight::FlowsOnFullDisk } else { Sight::FlowsInFullMemory });
            client.note_if(was_full, Sight::FlowsInReserve);
            break;
        }
        if last_end.0 != ended {
            last_end = (ended, world.time);
        }
        let calm_us = world.time.saturating_sub(client.last_fault_us.get());
        if calm_us > DRAIN_US || calm_us.min(world.time - last_end.1) > NEXT_END_US {
            let open = jobs.iter().enumerate().find(|(_, job)| !job.may_have_ended.get());
            let text = format!(
                "{} s after the last fault, {ended} of {} jobs have ended, and the others take {used_bytes} of \
                 {CAPACITY_BYTES} bytes on the {}, such as {open:?}",
                calm_us / 1_000_000,
                jobs.len(),
                if is_disk_short { "disks" } else { "nodes" },
            );
            world.fail(FLOWS, text);
        }
    }
    (world, client.seen.take())
}

fn measurement(used_bytes: u64, is_disk_short: bool) -> Input {
    if is_disk_short {
        return Input::DiskSpace(DISK_BYTES.saturating_sub(used_bytes));
    }
    let excess_bytes = used_bytes.saturating_sub(CAPACITY_BYTES);
    Input::Memory(NodeMemory {
        capacity_bytes: CAPACITY_BYTES,
        free_bytes: CAPACITY_BYTES.saturating_sub(used_bytes),
        excess_bytes: Added(Some(excess_bytes)),
        is_exhausted: excess_bytes > RESERVE_BYTES / 2,
    })
}

/// Publishes the backlog. Then sends the signals that no job sends, in one of three orders.
async fn publish_and_signal(
    client: Rc<Client>,
    jobs: Rc<[Job]>,
    is_published: Rc<Cell<bool>>,
) -> Result<(), Stop> {
    let host = &client.host;
    for topic in BTreeSet::from_iter(jobs.iter().map(|job| &job.topic)) {
        // Faults must not make dead letters, whose steps would stay.
        client.ask(&format!("QSET {topic} MAXDELIVER 1000 DEDUP 600000")).await;
        let roots =
            Vec::from_iter(jobs.iter().enumerate().filter(|(_, job)| job.topic == *topic && !job.is_child));
        for part in roots.chunks(50) {
            let publication = |(index, job): &(usize, &Job)| {
                let key = job.key.map_or_else(String::new, |key| format!("KEY {key}"));
                format!("PUB {topic} {index} ID {index} {key}")
            };
            // With a second command, even one job is a transaction.
            let line = Vec::from_iter(part.iter().chain(&part[..1]).map(publication)).join("; ");
            let ids = client.repeat(async || client.ask_once(&line).await?.ok_or(Stop::Fault)).await;
            for ((_, job), id) in part.iter().zip(elements(&ids)) {
                job.id.set(number(id));
            }
        }
    }
    is_published.set(true);

    let has_sender = jobs.iter().any(|job| job.signals.is_some());
    let mut unsent =
        Vec::from_iter(jobs.iter().filter(|job| !has_sender && job.actions.contains(&Action::AwaitSignal)));
    match host.random_below(3) {
        0 => {}
        1 => unsent.reverse(),
        _ => unsent.sort_by_cached_key(|_| host.random_below(1000)),
    }
    let waiting = || jobs.iter().filter(|job| job.is_waiting_for_signal.get()).count();
    let mut before = 0;
    while !unsent.is_empty() && (before == 0 || before < waiting()) {
        before = waiting();
        host.sleep(SIGNALS_AFTER_US).await;
    }
    while !unsent.is_empty() {
        let mut left = Vec::new();
        for job in unsent {
            let line = format!("QSIGNAL {} {} go v", job.topic, job.id.get());
            if !job.is_waiting_for_signal.get() || !matches!(client.ask_once(&line).await, Ok(Some(_))) {
                left.push(job);
            }
        }
        unsent = left;
        host.sleep(RETRY_US).await;
    }
    Ok(())
}
