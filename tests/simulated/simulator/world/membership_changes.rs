//! Simulated changes of membership: an operator adds, drains and removes nodes, and removed nodes
//! return with an empty disk.
//!
//! The operator has a client that sends one MEMBER command after the other. When a node has been
//! added, the operator starts it. When a node has been removed, the operator stops it and empties
//! its disk.
//!
//! Invariant: a node starts only if it is a member.
//!
//! A node ID can be used again after its node was removed. So when the cluster accepts a new
//! member, it returns the number of earlier members with the same ID. The node needs this number to
//! create its data directory.

use quorate_engine::state::member_list::MemberStanding;
use quorate_harness::rng::Rng;
use quorate_protocol::op::{MemberAdd, MemberOp, Op};
use quorate_protocol::reply::Reply;

use super::World;
use crate::history::Outcome;
use crate::parts::event::Event;
use crate::parts::node::Node;
use crate::parts::operator::Step;

/// The time between two actions of the operator.
const OPERATOR_INTERVAL_US: u64 = 150_000;

impl World {
    /// Schedules the first decision of the operator, if this run has any work for one.
    pub fn schedule_operator(&mut self) {
        if self.plan.membership || self.plan.disk_losses || self.plan.zones {
            self.schedule(1_500_000, Event::Operator);
        }
    }

    /// Lets the operator act: handles the reply to the last MEMBER command, sends the next one, and
    /// schedules the next call of this function.
    pub fn operate(&mut self) {
        self.empty_removed_nodes();
        if !self.load_stopped && self.handle_outcome() {
            self.send_next_step();
        }
        let next = self.time + OPERATOR_INTERVAL_US;
        self.schedule(next, Event::Operator);
    }

    /// Simulates the loss of a machine: replaces it by a new one, which has the same node ID and an
    /// empty disk. The operator then removes the old member and adds the new one.
    pub fn wipe(&mut self, at: usize) {
        self.crash(at, true, false);
        self.note(at, &[60], || "loses its disk".into());
        self.empty(at);
        self.operator.steps.push_back(Step::Remove(at));
        self.operator.steps.push_back(Step::Join(at));
    }

    fn empty(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.disk.empty();
        node.directories += 1;
        node.member = None;
        self.checks.emptied(at);
    }

    /// Stops all nodes that the cluster has removed, and empties their disks, so that they can join
    /// again as new members.
    fn empty_removed_nodes(&mut self) {
        for at in 0..self.nodes.len() {
            let id = self.nodes[at].id;
            let gone = |engine: &quorate_engine::engine::Engine| {
                engine.leads_first_shard() && engine.standing_of(id) == Some(MemberStanding::Gone)
            };
            let removed = self.nodes.iter().filter_map(|node| node.engine.as_ref()).any(gone);
            if removed && self.nodes[at].member.is_some() {
                self.note(at, &[61], || "has been removed".into());
                self.crash(at, false, false);
                self.empty(at);
            }
        }
    }

    /// Handles the reply to the pending MEMBER command. Returns false if there is no reply yet.
    fn handle_outcome(&mut self) -> bool {
        let Some((id, step)) = self.operator.pending else { return true };
        match self.checks.history.get(id).outcome.clone() {
            Outcome::Open => {
                let client = self.operator.client;
                if self.clients[client].conn.is_none() {
                    self.operator.pending = None;
                    self.operator.steps.push_front(step);
                }
                return false;
            }
            Outcome::Answered(reply) => self.step_done(step, &reply),
            Outcome::Refused(_) | Outcome::Unknown => self.operator.steps.push_front(step),
        }
        self.operator.pending = None;
        true
    }

    fn step_done(&mut self, step: Step, reply: &Reply) {
        match (step, reply) {
            (Step::Join(at), Reply::Int(life)) => {
                self.note(at, &[62], || format!("joins, life {life}"));
                if self.nodes[at].member.is_none() {
                    self.nodes[at].member = Some(u32::try_from(*life).expect("the number of lives is small"));
                    let soon = self.time + 1000;
                    self.schedule(soon, Event::Start { node: at });
                }
            }
            // The cluster has rejected MEMBER ADD, because an earlier member with this ID is not
            // removed yet. The operator tries again later.
            (Step::Join(_), _) => self.operator.steps.push_back(step),
            _ => {}
        }
    }

    fn send_next_step(&mut self) {
        if self.operator.steps.is_empty() && self.plan.membership && self.fault_rng.chance(350) {
            let step = self.random_step();
            self.operator.steps.push_back(step);
        }
        if self.operator.steps.is_empty() && self.plan.zones && self.zones.rng.chance(100) {
            self.operator.steps.push_back(Step::Lead);
        }
        // A refused step is repeated, so an old cluster would block all later steps.
        let may_spread = self.operator.steps.is_empty() && self.plan.shards > 1 && !self.plan.upgrade;
        if may_spread && Rng::new(self.plan.seed, self.time).chance(20) {
            self.operator.steps.push_back(Step::Spread);
        }
        let client = self.operator.client;
        if self.clients[client].conn.is_none() {
            return self.client_step(client);
        }
        let Some(step) = self.operator.steps.pop_front() else { return };
        let of = |at: usize| self.nodes[at].id;
        let op = match step {
            Step::Join(at) => Op::Member(MemberOp::Join(MemberAdd {
                node: of(at),
                peer_address: format!("peer-{}:1", of(at).0),
            })),
            Step::Lead => Op::Lead(self.zones.leader_choice(self.nodes.len())),
            Step::Spread => Op::Spread,
            Step::Drain(at) => Op::Member(MemberOp::Drain(of(at))),
            Step::Remove(at) => Op::Member(MemberOp::Remove(of(at))),
            Step::Cancel(at) => Op::Member(MemberOp::Cancel(of(at))),
        };
        let id = self.checks.history.invoke(client, op, true, self.time);
        self.operator.pending = Some((id, step));
        self.send_operations(client, &[id]);
    }

    /// Chooses a random change that leaves at least three active nodes. With only two, a single
    /// damaged disk would leave the shards without a majority.
    fn random_step(&mut self) -> Step {
        let at = self.fault_rng.index(self.nodes.len());
        if self.nodes[at].member.is_none() {
            return Step::Join(at);
        }
        let leader = self
            .nodes
            .iter()
            .filter_map(|node| node.engine.as_ref())
            .find(|engine| engine.leads_first_shard());
        let is_active = |node: &&Node| {
            leader.is_some_and(|leader| leader.standing_of(node.id) == Some(MemberStanding::Active))
        };
        let active = self.nodes.iter().filter(is_active).count();
        match self.fault_rng.below(4) {
            0 if active > 3 => Step::Remove(at),
            1 if active > 3 => Step::Drain(at),
            _ => Step::Cancel(at),
        }
    }
}
