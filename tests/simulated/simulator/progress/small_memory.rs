//! The memory of nodes that a backlog fills. Simulated nodes cannot measure theirs, so each job
//! counts with the size that the seed chooses, and each key with its own. The rest of the memory is
//! other data.

use std::ops::Range;

use quorate_engine::effect::{Input, NodeMemory};
use quorate_protocol::wire::Added;

use super::application::Application;
use super::backlog::Backlog;
use super::seen::Sight;
use super::shortage::{CAPACITY_BYTES, RESERVE_BYTES, RESULT_MAX_BYTES, Shortage};
use crate::world::World;

pub(super) struct SmallMemory {
    shortage: Shortage,
    nodes: Range<usize>,
    other_bytes: u64,
}

impl SmallMemory {
    pub(super) fn new(world: &World, shortage: Shortage) -> Self {
        let rng = &mut world.host.0.borrow_mut().rng;
        let one = rng.index(3);
        let nodes = if rng.chance(500) { one..one + 1 } else { 0..world.nodes.len() };
        Self { shortage, nodes, other_bytes: u64::MAX }
    }

    /// Tells the nodes their memory. They are full when half of the jobs are stored.
    pub(super) fn report(&mut self, world: &mut World, backlog: &Backlog, application: &Application) {
        let is_first = application.awaits_backlog.get();
        if is_first {
            if backlog.open().count() < application.jobs.len() / 2 && !application.is_published.get() {
                return;
            }
            application.awaits_backlog.set(false);
            application.client.note(Sight::FullNode);
            application.client.note_if(self.shortage.has_small_jobs(), Sight::FullOfSmallJobs);
        }
        let key_bytes: u64 = world.checks.states().map(|state| state.keys.bytes()).sum();
        let data_bytes = key_bytes + backlog.stored().count() as u64 * self.shortage.job_bytes;
        // Leaders do not know `LARGE_JOB_BYTES`, so they may admit too many jobs. Other data gives
        // way.
        if is_first || !self.shortage.has_small_jobs() {
            let room_bytes = (CAPACITY_BYTES + self.shortage.excess_bytes).saturating_sub(data_bytes);
            self.other_bytes = self.other_bytes.min(room_bytes);
        }
        let used_bytes = self.other_bytes + data_bytes;
        let excess_bytes = used_bytes.saturating_sub(CAPACITY_BYTES);
        let memory = NodeMemory {
            capacity_bytes: CAPACITY_BYTES,
            free_bytes: CAPACITY_BYTES.saturating_sub(used_bytes),
            excess_bytes: Added(Some(excess_bytes)),
            is_exhausted: excess_bytes > RESERVE_BYTES / 2,
        };
        application.client.is_node_full.set(memory.free_bytes < RESULT_MAX_BYTES);
        self.nodes.clone().for_each(|at| world.post(at, Input::Memory(memory)));
    }
}
