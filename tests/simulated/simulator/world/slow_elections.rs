//! The check that shards elect leaders on slow disks.
//!
//! When the other faults have ended, all nodes restart. Their disks then need 130 to 500 ms for
//! each sync. In some runs, one node keeps a fast disk, and so cannot know how long the others
//! need.

use quorate_engine::consensus::Role;
use quorate_protocol::id::ShardId;

use super::World;
use crate::parts::event::Event;
use crate::parts::node::ProcessState;

/// After the last node has started, every shard must have a leader within this time.
const ELECTION_TIMEOUT_US: u64 = 15_000_000;
/// The time that the cluster gets to repair what the other faults have left.
const REPAIR_US: u64 = 3_000_000;
const STEP_US: u64 = 100_000;

impl World {
    /// Restarts all nodes on slow disks, and waits for leaders. Returns false if a check fails.
    pub fn elects_on_slow_disks(&mut self) -> bool {
        if !self.run_until(self.time + REPAIR_US) {
            return false;
        }
        let sync_us = self.fault_rng.pick(&[130_000, 250_000, 500_000]);
        let fast = self.fault_rng.index(2 * self.nodes.len());
        let earlier = Vec::from_iter((0..self.nodes.len()).flat_map(|at| self.reports_of(at)));
        let last_commit = |shard| earlier.iter().filter(|it| it.shard == shard).map(|it| it.commit).max();
        for at in 0..self.nodes.len() {
            self.crash(at, false, false);
            self.nodes[at].slow_until = if at == fast { 0 } else { u64::MAX };
            self.nodes[at].slow_sync_us = sync_us..sync_us + 1000;
            self.schedule(self.time + 1000, Event::Start { node: at });
        }
        // On the slowest disks, a vote waits for seconds behind the writes of many other shards.
        let timeout_us = ELECTION_TIMEOUT_US * if self.plan.shards > 4 && sync_us == 500_000 { 2 } else { 1 };
        let mut deadline = self.time + timeout_us;
        let mut waiting: Vec<ShardId> = (0..self.plan.shards).map(ShardId).collect();
        while let Some(shard) = waiting.first() {
            if self.time > deadline {
                let text = format!("shard {} has no leader on disks with syncs of {sync_us} us", shard.0);
                self.fail("service recovers", text);
            }
            if !self.run_until(self.time + STEP_US) {
                return false;
            }
            if self.nodes.iter().any(|node| node.state == ProcessState::Starting) {
                deadline = self.time + timeout_us;
            }
            let reports =
                self.nodes.iter().filter_map(|node| node.engine.as_ref()).flat_map(|engine| engine.report());
            // After a restart, a leader applies entries only when it has committed one of its own.
            // A new snapshot may contain that entry already.
            for led in reports.filter(|report| report.role == Role::Leader) {
                if led.applied > led.snapshot.min(last_commit(led.shard).unwrap_or(u64::MAX)) {
                    waiting.retain(|shard| *shard != led.shard);
                }
            }
        }
        self.nodes.iter_mut().for_each(|node| node.slow_until = 0);
        true
    }
}
