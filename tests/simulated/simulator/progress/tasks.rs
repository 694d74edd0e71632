//! Runs the clients of a check of progress beside their cluster.

use std::task::{Context, Poll, Waker};

use super::client::{Client, FAULTS_END_US, Task};
use crate::parts::programs::Stop;
use crate::world::World;

const STEP_MAX_US: u64 = 10_000;

/// Polls the tasks, each of which checks a property, and lets a moment pass. Removes those that
/// have ended. Ends the faults when their time is over.
pub(super) fn step(world: &mut World, client: &Client, tasks: &mut Vec<(&'static str, Task<'static>)>) {
    if world.time >= FAULTS_END_US && !world.load_stopped {
        world.end_faults();
        world.nodes.iter_mut().for_each(|node| node.clock.set_right());
    }
    if !world.host.0.borrow().nodes.iter().all(|node| world.still_runs(*node)) {
        client.last_fault_us.set(world.time.max(FAULTS_END_US));
    }
    world.update_host();
    tasks.retain_mut(|(property, task)| {
        let poll = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(Err(Stop::Violation(text))) = &poll {
            world.fail(property, text.clone());
        }
        poll.is_pending()
    });
    world.post_program_inputs();
    world.run_until(world.time + 1 + world.host.random_below(STEP_MAX_US));
}
