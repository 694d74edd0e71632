//! The check that writes go on after a stop that `can-stop` has permitted.
//!
//! At the end of a run, one node gets a fault. Then a node that says that it can stop is killed.

use quorate_engine::consensus::Role;
use quorate_engine::deliberate_bugs::Bug;
use quorate_engine::effect::Input;
use quorate_engine::engine::ShardReport;
use quorate_harness::rng::Rng;
use quorate_protocol::id::{Index, ShardId};

use super::World;
use crate::check::verdicts::Verdict;

const PROPERTY: &str = "writes go on after a permitted stop";
/// Within this time, a node writes the renewal of a session, and notices that its disk has stalled.
const NOTICE_US: u64 = 4_000_000;
const RECOVERY_TIMEOUT_US: u64 = 10_000_000;
const STALLED_SYNC_US: u64 = 60_000_000;
const STEP_US: u64 = 100_000;

impl World {
    /// Runs the check in some runs. The cluster keeps its faults.
    pub fn check_permitted_stop(&mut self) {
        let mut rng = Rng::new(self.plan.seed, 33);
        let is_provoked = self.plan.bug == Some(Bug::StopReliesOnHeartbeats);
        if !is_provoked && (self.plan.bug.is_some() || !rng.chance(300)) {
            return;
        }
        // Only shard 0 has writes without clients, and nobody can notice an unused disk.
        let holders: Vec<usize> = (0..self.nodes.len())
            .filter(|at| self.reports_of(*at).any(|of| of.shard == ShardId::FIRST))
            .collect();
        let faulty = holders[rng.index(holders.len())];
        match rng.below(4) {
            0 => self.post(faulty, Input::DiskSpace(0)),
            1 => self.nodes[faulty].paused_until = self.time + STALLED_SYNC_US,
            _ => {
                self.nodes[faulty].slow_until = u64::MAX;
                self.nodes[faulty].slow_sync_us = STALLED_SYNC_US..STALLED_SYNC_US + 1;
            }
        }
        if !self.run_until(self.time + NOTICE_US) {
            return;
        }
        // With two replicas, the fault alone ends the writes. A node without one is not to blame.
        let can_stop = |at: &usize| {
            *at != faulty
                && (holders.len() > 2 || holders.contains(at))
                && self.nodes[*at].engine.as_ref().is_some_and(|engine| engine.metrics().stop_risk.is_none())
        };
        let permitted: Vec<usize> = (0..self.nodes.len()).filter(can_stop).collect();
        if permitted.is_empty() {
            self.record_verdict(PROPERTY, Verdict::NotApplicable);
        } else {
            self.check_stop(permitted[rng.index(permitted.len())], faulty);
        }
    }

    fn check_stop(&mut self, stopped: usize, faulty: usize) {
        let before = self.leader_commit(ShardId::FIRST).unwrap_or(0);
        self.crash(stopped, false, false);
        let deadline = self.time + RECOVERY_TIMEOUT_US;
        // An old leader needs some time to step down, and to commit what was on its way.
        let mut is_running = self.run_until(self.time + 10 * STEP_US);
        let settled = self.leader_commit(ShardId::FIRST).unwrap_or(before);
        while is_running {
            let has_leaders = (0..self.plan.shards).all(|id| self.leader_commit(ShardId(id)).is_some());
            if has_leaders && self.leader_commit(ShardId::FIRST) > Some(settled) {
                self.record_verdict(PROPERTY, Verdict::Passed);
                return;
            }
            if self.time > deadline {
                let text = format!("node {} could stop although node {} was faulty", stopped + 1, faulty + 1);
                self.fail(PROPERTY, text);
            }
            is_running = self.run_until(self.time + STEP_US);
        }
    }

    pub fn reports_of(&self, at: usize) -> impl Iterator<Item = ShardReport> {
        let node = &self.nodes[at];
        node.engine.iter().filter(|_| node.paused_until <= self.time).flat_map(|engine| engine.report())
    }

    pub(super) fn leader_commit(&self, shard: ShardId) -> Option<Index> {
        let reports = (0..self.nodes.len()).flat_map(|at| self.reports_of(at));
        reports
            .filter(|report| report.shard == shard && report.role == Role::Leader)
            .map(|led| led.commit)
            .max()
    }
}
