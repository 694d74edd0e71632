//! The checks of the places of leaders and replicas, at the end of a run with zones.
//!
//! All nodes get their true zones. A chosen node must lead, and give the lead up when it loses its
//! link to a member. Then a zone fails, if a node says that the cluster survives that.

use std::collections::BTreeSet;

use quorate_engine::consensus::Role;
use quorate_engine::engine::{Engine, Health};
use quorate_protocol::id::ShardId;
use quorate_protocol::members::MemberStanding;
use quorate_protocol::op::Op;
use quorate_protocol::placement::LeaderChoice;

use super::World;
use crate::check::verdicts::Verdict;
use crate::parts::event::Event;

const PROPERTY: &str = "leaders and replicas follow the zones";
/// Within this time, all nodes know of a change.
const NOTICE_US: u64 = 3_000_000;
const TIMEOUT_US: u64 = 60_000_000;
const STEP_US: u64 = 100_000;

impl World {
    /// Runs the checks. The cluster keeps its faults.
    pub fn check_zones(&mut self) {
        let engines = || self.nodes.iter().filter_map(|node| node.engine.as_ref());
        let is_active = |at: &usize| {
            engines().any(|engine| engine.standing_of(self.nodes[*at].id) == Some(MemberStanding::Active))
        };
        let active: Vec<usize> = (0..self.nodes.len()).filter(is_active).collect();
        // The operator may have left a member that never starts.
        if active.len() < 3 || !active.iter().all(|at| self.nodes[*at].is_up()) {
            self.record_verdict(PROPERTY, Verdict::NotApplicable);
        } else if self.correct_zones(&active) && self.leaders_move(&active) && self.survives_a_zone(&active) {
            self.record_verdict(PROPERTY, Verdict::Passed);
        }
    }

    fn correct_zones(&mut self, active: &[usize]) -> bool {
        for &at in active {
            if self.health_of(at).zone != Some(self.zones.of(at)) {
                self.crash(at, false, false);
                self.schedule(self.time + 1000, Event::Start { node: at });
            }
        }
        let is_caught_up = |engine: &Engine| engine.metrics().is_caught_up;
        self.eventually("restarted nodes catch up", |world| {
            active.iter().all(|at| world.nodes[*at].engine.as_ref().is_some_and(is_caught_up))
        })
    }

    fn leaders_move(&mut self, active: &[usize]) -> bool {
        let first = self.zones.rng.index(active.len());
        let (chosen, other) = (active[first], active[(first + 1) % active.len()]);
        let choice = LeaderChoice::Node((self.nodes[chosen].id, Some(ShardId::FIRST)));
        let leads = |world: &Self, at: usize| {
            world.reports_of(at).any(|report| report.shard == ShardId::FIRST && report.role == Role::Leader)
        };
        if self.request_until_reply(self.clients.len() - 1, Op::Lead(choice)).is_none()
            || !self.eventually("a chosen node leads", |world| leads(world, chosen))
        {
            return false;
        }
        self.network.blocked[chosen][other] = true;
        self.network.blocked[other][chosen] = self.zones.rng.chance(500);
        let has_moved = self.eventually("the leader reaches all members", |world| {
            active.iter().any(|at| ![chosen, other].contains(at) && leads(world, *at))
        });
        self.network.heal();
        has_moved && self.run_until(self.time + NOTICE_US)
    }

    fn survives_a_zone(&mut self, active: &[usize]) -> bool {
        let is_promised =
            |world: &Self| active.iter().any(|at| world.health_of(*at).survives_zone_loss == Some(Ok(())));
        let zones: BTreeSet<_> = active.iter().map(|at| self.zones.of(*at)).collect();
        if zones.len() >= 3 && !self.eventually("replicas spread over the zones", is_promised) {
            return false;
        }
        if !is_promised(self) {
            return true;
        }
        let member = self.zones.rng.pick(active);
        for at in 0..self.nodes.len() {
            if self.zones.of(at) == self.zones.of(member) {
                self.crash(at, false, false);
            }
        }
        // A leader without a majority steps down in this time.
        self.run_until(self.time + NOTICE_US)
            && self.eventually("shards survive the loss of a zone", |world| {
                (0..world.plan.shards).all(|id| world.leader_commit(ShardId(id)).is_some())
            })
    }

    fn health_of(&self, at: usize) -> Health {
        self.nodes[at].engine.as_ref().map(|engine| engine.health(0)).unwrap_or_default()
    }

    /// Returns false if a check fails.
    fn eventually(&mut self, property: &'static str, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.time + TIMEOUT_US;
        while !holds(self) {
            if self.time > deadline {
                let risks: Vec<_> =
                    (0..self.nodes.len()).map(|at| self.health_of(at).survives_zone_loss).collect();
                self.fail(property, format!("not within a minute; about zones, the nodes say {risks:?}"));
            }
            if !self.run_until(self.time + STEP_US) {
                return false;
            }
        }
        true
    }
}
