//! Simulated users: an administrator creates, changes and deletes users through random nodes, and
//! users try to resume the client sessions of others.
//!
//! Few random faults last as long as a node session. So at the end of a run, one node is cut off or
//! frozen for longer, while the changes go on.
//!
//! Checks:
//! - Every valid copy of the users has all acknowledged changes (`check/user_copies.rs`).
//! - To another user, a client session looks ended.
//! - After all faults have ended, changes are acknowledged, and nodes get valid copies.

use quorate_engine::effect::{Input, Request, RequestKind};
use quorate_engine::state::member_list::MemberStanding;
use quorate_protocol::acl::{User, UserRule};
use quorate_protocol::id::{ClientId, ShardId};
use quorate_protocol::op::{Op, SetUser};
use quorate_protocol::reply::{Code, Reply};

use super::World;
use crate::check::user_copies::{self, Stage, name};
use crate::parts::event::Event;
use crate::parts::users::AdminRequest;

/// Longer than a node session lasts without a renewal.
const ISOLATION_US: u64 = 12_000_000;
/// After the isolation, a change must hold on all nodes within this time.
const RECOVERY_TIMEOUT_US: u64 = 60_000_000;

impl World {
    /// Schedules the first request of the administrator, if the run has users.
    pub fn schedule_admin(&mut self) {
        if self.plan.users {
            self.schedule(500_000, Event::Admin);
        }
    }

    /// Sends a request of the administrator, and schedules the next one.
    pub fn admin_step(&mut self) {
        if self.load_stopped {
            return;
        }
        if self.admin.rng.chance(100) {
            let shard = ShardId(u16::try_from(self.admin.rng.index(self.plan.shards.into())).unwrap_or(0));
            let user = self.random_user();
            self.send_as(user.clone(), AdminRequest::Open(shard, user));
        } else {
            self.change_user();
        }
        let longest_us = self.admin.rng.pick(&[5_000, 300_000]);
        let next = self.time + self.admin.rng.below(longest_us);
        self.schedule(next, Event::Admin);
    }

    fn random_user(&mut self) -> Option<String> {
        self.admin.rng.pick(&[None, Some(0), Some(1)]).map(name)
    }

    fn change_user(&mut self) {
        let change = self.admin.choose_change();
        self.send_as(None, change);
    }

    /// Sends a request to a random node, if it runs.
    fn send_as(&mut self, user: Option<String>, request: AdminRequest) {
        let at = self.admin.rng.index(self.nodes.len());
        if self.nodes[at].engine.is_none() {
            return self.settle_change(&request, false);
        }
        let conn = self.admin.next_conn;
        self.admin.next_conn += 1;
        self.note(at, &[80, conn], || format!("gets {request:?} as {user:?} on {conn}"));
        self.post(at, Input::Connected { conn, ordered: false, user });
        self.send_admin_request(at, conn, 1, request);
    }

    fn send_admin_request(&mut self, at: usize, conn: u64, id: u64, request: AdminRequest) {
        let kind = match request {
            AdminRequest::Change(number, Stage::Deleted) => {
                RequestKind::from(Op::DeleteUsers(vec![name(number)]))
            }
            AdminRequest::Change(number, stage) => {
                let rules = if stage == Stage::Enabled { vec![UserRule::Enable(true)] } else { Vec::new() };
                RequestKind::from(Op::SetUser(SetUser { name: name(number), rules }))
            }
            AdminRequest::Open(shard, _) => RequestKind::OpenClient(shard),
            AdminRequest::Close(client, _) => RequestKind::CloseClient(client),
            AdminRequest::ResumeForeign(client) | AdminRequest::ResumeClosed(client) => {
                RequestKind::ResumeClient(client)
            }
        };
        self.admin.pending.insert(conn, request);
        let requests = vec![Request { id, kind, client: None, after: None }];
        self.post(at, Input::Requests { conn, requests });
    }

    /// Processes a node's reply to the administrator.
    pub fn check_admin_reply(&mut self, at: usize, conn: u64, reply: &Reply) {
        self.note(at, &[81, conn], || format!("replies on {conn}: {reply:?}"));
        let request = self.admin.pending.remove(&conn);
        if let (Some(AdminRequest::Open(_, owner)), Some(client)) = (&request, opened_session(reply))
            && self.admin.rng.chance(500)
        {
            return self.send_admin_request(at, conn, 2, AdminRequest::Close(client, owner.clone()));
        }
        self.post(at, Input::Disconnected { conn });
        let Some(request) = request else { return };
        match (&request, reply.failure().map(|failure| failure.code)) {
            (AdminRequest::Change(..), None) => {
                self.settle_change(&request, true);
                (0..self.nodes.len()).for_each(|node| self.check_user_copy(node));
            }
            (AdminRequest::Change(..), Some(Code::InDoubt)) => {}
            (AdminRequest::Change(..), Some(_)) => self.settle_change(&request, false),
            (AdminRequest::Open(_, owner), None) => self.resume_as_other(owner.as_ref(), reply),
            (AdminRequest::ResumeForeign(client), None) => {
                self.fail(
                    "client sessions belong to their users",
                    format!("{client:?} was resumed by another user"),
                );
            }
            (AdminRequest::Close(client, owner), None) => {
                self.send_as(owner.clone(), AdminRequest::ResumeClosed(*client));
            }
            (AdminRequest::ResumeClosed(client), None) => {
                self.fail("a closed client session has ended", format!("{client:?} was resumed"));
            }
            (_, Some(_)) => {}
        }
    }

    /// Records that a change has taken effect, or never will.
    fn settle_change(&mut self, request: &AdminRequest, is_acknowledged: bool) {
        let AdminRequest::Change(number, stage) = *request else { return };
        let lacks_copy = (0..self.nodes.len()).any(|at| self.nodes[at].is_up() && !self.serves_users(at));
        let user = &mut self.admin.users[number];
        user.open_writes -= u32::from(stage != Stage::Deleted);
        if is_acknowledged {
            user.acknowledged = user.acknowledged.max(stage);
            self.admin.changes += 1;
            self.admin.changes_without_node += u64::from(lacks_copy);
        }
    }

    fn resume_as_other(&mut self, owner: Option<&String>, opened: &Reply) {
        let user = self.random_user();
        if let Some(client) = opened_session(opened)
            && user.as_ref() != owner
        {
            self.send_as(user, AdminRequest::ResumeForeign(client));
        }
    }

    /// Performs `Effect::Users`.
    pub fn set_users(&mut self, at: usize, users: &[User]) {
        self.note(at, &[82, users.len() as u64], || format!("has {} users", users.len()));
        self.admin.copies[at].stages = user_copies::stages(users);
        self.check_user_copy(at);
    }

    /// Performs `Effect::UsersValidUntil`.
    pub fn set_users_valid_until(&mut self, at: usize, until: u64) {
        self.admin.copies[at].valid_until = until;
        self.check_user_copy(at);
    }

    fn serves_users(&self, at: usize) -> bool {
        self.nodes[at].is_up()
            && self.nodes[at].clock.read(self.time).mono < self.admin.copies[at].valid_until
    }

    fn check_user_copy(&mut self, at: usize) {
        if self.serves_users(at)
            && let Err(text) = user_copies::check(&self.admin.copies[at].stages, &self.admin.users)
        {
            self.fail("changes of users hold on all nodes", format!("on node {}, {text}", at + 1));
        }
    }

    /// Changes users while a node is cut off or frozen, and after its return. Returns false if a
    /// check fails.
    pub fn changes_users_without_node(&mut self) -> bool {
        if !self.plan.users || !(0..self.nodes.len()).any(|at| self.nodes[at].engine.is_some()) {
            return true;
        }
        let (isolated, end) = (self.admin.rng.index(self.nodes.len()), self.time + ISOLATION_US);
        if self.admin.rng.chance(300) {
            self.nodes[isolated].paused_until = end;
        } else {
            for peer in (0..self.nodes.len()).filter(|peer| *peer != isolated) {
                (self.network.blocked[isolated][peer], self.network.blocked[peer][isolated]) = (true, true);
            }
        }
        if !self.change_users_until(end, |_| false) {
            return false;
        }
        self.network.heal();
        let (changes, deadline) = (self.admin.changes, self.time + RECOVERY_TIMEOUT_US);
        let has_recovered = |world: &Self| world.admin.changes > changes && world.active_nodes_serve_users();
        if self.change_users_until(deadline, has_recovered) && !has_recovered(self) {
            self.fail(
                "service recovers",
                "no change of users holds on all nodes a minute after the last fault".into(),
            );
        }
        self.checks.violation.is_none()
    }

    fn change_users_until(&mut self, end: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        while self.time < end && !is_done(self) {
            self.change_user();
            let next = self.time + self.admin.rng.below(600_000);
            if !self.run_until(next) {
                return false;
            }
        }
        true
    }

    fn active_nodes_serve_users(&self) -> bool {
        let mut engines = self.nodes.iter().filter_map(|node| node.engine.as_ref());
        engines.find(|engine| engine.leads_first_shard()).is_some_and(|leader| {
            let is_active =
                |at: &usize| leader.standing_of(self.nodes[*at].id) == Some(MemberStanding::Active);
            (0..self.nodes.len()).filter(is_active).all(|at| !self.nodes[at].is_up() || self.serves_users(at))
        })
    }
}

/// The ID in a successful reply to SESSION OPEN.
fn opened_session(reply: &Reply) -> Option<ClientId> {
    let Reply::Array(values) = reply else { return None };
    let Some(Reply::Int(id)) = values.first() else { return None };
    Some(ClientId(id.unsigned_abs()))
}
