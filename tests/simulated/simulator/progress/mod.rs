//! Checks that work goes on. A second cluster has the faults of the run, and an application whose
//! features the seed combines. After the faults, its jobs, locks and timers have time limits.
//!
//! Invariant: no client hides a stall. A request waits until it gets a reply or an error, and a
//! worker that has no fault keeps its connection. Polling would make up for a lost wake-up.

mod application;
mod backlog;
mod client;
mod failures;
mod flows;
mod interrupted_waits;
mod locks;
mod publisher;
mod records;
mod seen;
mod shortage;
mod small_memory;
mod tasks;
mod timers;
mod workers;

use std::rc::Rc;

use crate::check::verdicts::Verdict;
use crate::world::World;
use application::Application;
use backlog::Backlog;
use client::{FAULTS_END_US, Task};
pub use flows::FLOWS;
pub use records::RECORDS;
pub use seen::{Seen, Sight};
use small_memory::SmallMemory;

pub const JOBS: &str = "progress: each job is done or dead";
pub const LOCKS: &str = "progress: each free lock is granted";
pub const TIMERS: &str = "progress: each timer fires";
pub const FULL_NODE: &str = "progress: a full node drains";

/// The time for all jobs after the last fault. Each suspect may hold back others for 10 s, and may
/// wait for 30 s after each crash of its worker.
const JOBS_US: u64 = 300_000_000;
/// The state of the shards is examined after this number of steps.
const STEPS: usize = 10;

/// Runs the checks, and records their verdicts in `main`. A violation also leaves its trace there,
/// with the last `keep` events.
pub(crate) fn run(main: &mut World, keep: usize) -> Seen {
    let mut run = Run::new(World::new(main.plan.for_progress(FAULTS_END_US), keep));
    while run.world.checks.violation.is_none() && !run.tasks.is_empty() {
        (0..STEPS).for_each(|_| run.step());
        run.examine();
    }
    let result = run.backlog.check_outcomes(&run.application, &run.world.checks);
    run.world.checks.record_result(JOBS, run.world.time, result);
    let result = records::check(&run.application, &run.world.checks);
    run.world.checks.record_result(RECORDS, run.world.time, result);
    let (mut world, mut seen) = (run.world, run.application.client.seen.take());
    if world.checks.violation.is_none() && main.plan.flows {
        main.trace.count(main.time, &[world.trace.hash()]);
        let seen_in_flows;
        (world, seen_in_flows) = flows::run(&main.plan, keep);
        seen.add(&seen_in_flows);
        if world.checks.violation.is_none() {
            main.record_verdict(FLOWS, Verdict::Passed);
        }
    }
    if let Some(violation) = world.checks.violation {
        main.checks.fail(
            violation.property,
            violation.time,
            format!("in the cluster of --only-progress: {}", violation.text),
        );
        main.trace = world.trace;
        return seen;
    }
    main.trace.count(main.time, &[world.trace.hash()]);
    for (property, sight) in [
        (JOBS, Sight::DoneJob),
        (LOCKS, Sight::Grant),
        (TIMERS, Sight::Timer),
        (FULL_NODE, Sight::FullNode),
        (RECORDS, Sight::RecordedEnd),
    ] {
        main.record_verdict(
            property,
            if seen.count(sight) > 0 { Verdict::Passed } else { Verdict::NotApplicable },
        );
    }
    seen
}

struct Run {
    world: World,
    application: Rc<Application>,
    /// The clients that have not ended, with the properties that they check.
    tasks: Vec<(&'static str, Task<'static>)>,
    backlog: Backlog,
    memory: Option<SmallMemory>,
}

impl Run {
    fn new(world: World) -> Self {
        let application = Rc::new(Application::new(world.host.clone()));
        let (client, host) = (&application.client, &world.host);
        let memory = client.shortage.map(|shortage| SmallMemory::new(&world, shortage));
        client.has_memory_faults.set(world.plan.full_disks);
        application.awaits_backlog.set(memory.is_some());
        let mut tasks: Vec<(_, Task<'static>)> = vec![(JOBS, Box::pin(publisher::run(application.clone())))];
        for _ in 0..host.pick(&[1, 1, 2, 3]) {
            tasks.push((JOBS, Box::pin(workers::run(application.clone()))));
        }
        for _ in 0..host.pick(&[0, 3, 5, locks::CLIENTS_MAX]) {
            tasks.push((LOCKS, Box::pin(locks::run(client.clone()))));
        }
        for _ in 0..interrupted_waits::CLIENTS {
            tasks.push((LOCKS, Box::pin(interrupted_waits::run(client.clone()))));
        }
        for _ in 0..host.pick(&[1, 2, 6]) {
            tasks.push((TIMERS, Box::pin(timers::run(client.clone()))));
        }
        if memory.is_none() {
            tasks.push((RECORDS, Box::pin(records::run_pipelines(client.clone()))));
        }
        Self { world, application, tasks, backlog: Backlog::default(), memory }
    }

    fn step(&mut self) {
        let client = &self.application.client;
        if self.world.time >= FAULTS_END_US && !self.world.load_stopped {
            client.seen.borrow_mut().note(Sight::JobLeftByFaults, self.backlog.open().count() as u64);
        }
        tasks::step(&mut self.world, client, &mut self.tasks);
    }

    fn examine(&mut self) {
        let Self { world, application, backlog, .. } = self;
        let result = world.checks.states().try_for_each(locks::check_first_waiters);
        world.checks.record_result(LOCKS, world.time, result);
        backlog.update(world);
        if let Some(memory) = &mut self.memory {
            memory.report(world, backlog, application);
        }
        if application.is_drained.get() {
            return;
        }
        let taken_us = world.time.saturating_sub(application.client.last_fault_us.get());
        application.client.seen.borrow_mut().longest_drain_us = taken_us;
        if application.is_published.get() && backlog.open().next().is_none() {
            application.is_drained.set(true);
        } else if taken_us > JOBS_US {
            let property = if application.client.is_node_full.get() { FULL_NODE } else { JOBS };
            world.fail(
                property,
                format!("{} s after the last fault, {}", JOBS_US / 1_000_000, backlog.describe(application)),
            );
        }
    }
}
