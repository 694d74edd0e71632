//! The memory of nodes that a backlog fills. Simulated nodes cannot measure theirs, so each job
//! counts with the size that the seed chooses, and each key with its own. The rest of the memory is
//! other data.

use std::ops::Range;

use quorate_engine::effect::{Input, NodeMemory};
use quorate_protocol::wire::Added;

use super::application::Application;
use super::backlog::Backlog;
use super::seen::Sight;
use crate::parts::programs::Host;
use crate::world::World;

const CAPACITY_BYTES: u64 = 1 << 20;
/// See docs/reference/full-nodes.md for the parts of it that each command may use.
const RESERVE_BYTES: u64 = CAPACITY_BYTES / 3;
/// An eighth of the reserve, less room for the commands in progress.
const EXCESS_FOR_LOCKS_BYTES: u64 = RESERVE_BYTES / 11;
/// All results together can exceed their part of the reserve.
pub(super) const RESULT_MAX_BYTES: u64 = 4500;
/// A job whose body is in memory frees more than its result takes.
const LARGE_JOB_BYTES: u64 = 5000;
/// A job whose body is in a file frees less than any result takes, so the node stays full.
const SMALL_JOB_BYTES: u64 = 50;
const RESULT_TTL_MS: u64 = 5000;

/// How the backlog of a run fills the memory.
#[derive(Clone, Copy)]
pub(super) struct Shortage {
    job_bytes: u64,
    /// How far the backlog exceeds the capacity at most.
    excess_bytes: u64,
}

impl Shortage {
    pub(super) fn choose(host: &Host) -> Self {
        let (job_bytes, excess_max_bytes) =
            host.pick(&[(LARGE_JOB_BYTES, CAPACITY_BYTES / 16), (SMALL_JOB_BYTES, EXCESS_FOR_LOCKS_BYTES)]);
        Self { job_bytes, excess_bytes: host.random_below(excess_max_bytes) }
    }

    fn has_small_jobs(self) -> bool {
        self.job_bytes == SMALL_JOB_BYTES
    }

    /// A backlog of small jobs drains only as fast as their results expire
    /// (docs/operating/memory.md).
    pub(super) fn result_ttl_ms(self) -> Option<u64> {
        self.has_small_jobs().then_some(RESULT_TTL_MS)
    }

    /// Returns true if the backlog leaves a part of the reserve for locks and first steps.
    pub(super) fn has_room_for_locks(self) -> bool {
        self.excess_bytes < EXCESS_FOR_LOCKS_BYTES
    }
}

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
