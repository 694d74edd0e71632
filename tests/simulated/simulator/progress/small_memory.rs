//! The memory of nodes that a backlog fills. Simulated nodes cannot measure theirs, so each job
//! counts as `JOB_BYTES` and each key with its size. The rest of the memory is other data.

use std::ops::Range;

use quorate_engine::effect::{Input, NodeMemory};
use quorate_protocol::wire::Added;

use super::application::Application;
use super::backlog::Backlog;
use super::seen::Sight;
use crate::world::World;

const CAPACITY_BYTES: u64 = 1 << 20;
const JOB_BYTES: u64 = 5000;
/// A job frees more than it stores. But all results together can exceed their part of the reserve.
pub(super) const RESULT_MAX_BYTES: u64 = 4500;

pub(super) struct SmallMemory {
    nodes: Range<usize>,
    /// How far the backlog exceeds the capacity at most.
    excess_bytes: u64,
    other_bytes: u64,
}

impl SmallMemory {
    pub(super) fn new(world: &World) -> Self {
        let rng = &mut world.host.0.borrow_mut().rng;
        let one = rng.index(3);
        let nodes = if rng.chance(500) { one..one + 1 } else { 0..world.nodes.len() };
        Self { nodes, excess_bytes: rng.below(CAPACITY_BYTES / 16), other_bytes: u64::MAX }
    }

    /// Tells the nodes their memory. They are full when half of the jobs are stored.
    pub(super) fn report(&mut self, world: &mut World, backlog: &Backlog, application: &Application) {
        if application.awaits_backlog.get() {
            if backlog.open().count() < application.jobs.len() / 2 && !application.is_published.get() {
                return;
            }
            application.awaits_backlog.set(false);
            application.client.note(Sight::FullNode);
        }
        let key_bytes: u64 = world.checks.states().map(|state| state.keys.bytes()).sum();
        let data_bytes = key_bytes + backlog.stored().count() as u64 * JOB_BYTES;
        // Leaders do not know `JOB_BYTES`, so they may admit too many jobs. Other data gives way.
        self.other_bytes =
            self.other_bytes.min((CAPACITY_BYTES + self.excess_bytes).saturating_sub(data_bytes));
        let used_bytes = self.other_bytes + data_bytes;
        let memory = NodeMemory {
            capacity_bytes: CAPACITY_BYTES,
            free_bytes: CAPACITY_BYTES.saturating_sub(used_bytes),
            excess_bytes: Added(Some(used_bytes.saturating_sub(CAPACITY_BYTES))),
            is_exhausted: false,
        };
        application.client.is_node_full.set(memory.free_bytes < RESULT_MAX_BYTES);
        self.nodes.clone().for_each(|at| world.post(at, Input::Memory(memory)));
    }
}
