//! Compares the result of each logged LOCK with a plain model of the rules
//! (docs/reference/commands/locks.md):
//! - a request gets `-DEADLOCK` exactly if it would otherwise wait forever, also with WITHIN;
//! - a request that nobody is ahead of is granted if the holders admit it;
//! - a LOCK without OWNER never gets an old token, and no node sends one of them twice.
//!
//! The model takes the holders and the queues from LOCKINFO, and the outer locks from the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::state::outcome::Requester;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::op::{Fence, Lock, LockMode, Op};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};

use super::violation::CheckResult;
use crate::log_replay::Step;
use crate::replies::elements;

pub const PROPERTY: &str = "rules of locks";

/// The model is slow, so it skips a shard with more holders and waiting requests.
const ROWS_MAX: usize = 200;

/// A holder or a waiting request.
#[derive(Debug, Clone)]
struct Row {
    name: Bytes,
    owner: Bytes,
    mode: LockMode,
    /// 0 for a waiting request, and for a grant by the model.
    token: u64,
    within: Vec<Fence>,
}

impl Row {
    fn is_within(&self, hold: &Self) -> bool {
        self.within.iter().any(|outer| (&outer.lock, outer.token) == (&hold.name, hold.token))
    }
}

#[derive(Debug)]
struct Model {
    holds: Vec<Row>,
    /// The requests for each lock are in the order of its queue.
    waits: Vec<Row>,
    level: FeatureLevel,
}

impl Model {
    fn admits(&self, request: &Row) -> bool {
        let others =
            || self.holds.iter().filter(|hold| hold.name == request.name && hold.owner != request.owner);
        others().all(|hold| match (request.mode, hold.mode) {
            (LockMode::Shared, LockMode::Shared) => true,
            (LockMode::Slots(own), LockMode::Slots(other)) => {
                (own == other || self.level.has(LevelChange::SlotsMixed)) && others().count() < own as usize
            }
            _ => false,
        })
    }

    /// Releases and grants all that can be. Returns true if a request still waits then.
    fn ends_in_deadlock(mut self) -> bool {
        let modes: BTreeMap<u64, LockMode> = self.holds.iter().map(|hold| (hold.token, hold.mode)).collect();
        loop {
            self.holds.retain(|hold| {
                self.waits.iter().any(|wait| wait.owner == hold.owner || wait.is_within(hold))
            });
            // An upgrade may be withdrawn, so an outer lock stays as it was.
            for hold in &mut self.holds {
                if self.waits.iter().all(|wait| wait.owner != hold.owner) {
                    hold.mode = modes[&hold.token];
                }
            }
            let is_first = |at: usize| self.waits[..at].iter().all(|ahead| ahead.name != self.waits[at].name);
            let Some(at) = (0..self.waits.len()).find(|at| is_first(*at) && self.admits(&self.waits[*at]))
            else {
                return !self.waits.is_empty();
            };
            let granted = self.waits.remove(at);
            match self
                .holds
                .iter_mut()
                .find(|hold| (&hold.name, &hold.owner) == (&granted.name, &granted.owner))
            {
                // It admits only what both modes admit.
                Some(hold) if self.level.has(LevelChange::NestedLocksSearched) => {
                    hold.mode = LockMode::Exclusive
                }
                Some(hold) => hold.mode = granted.mode,
                None => self.holds.push(granted),
            }
        }
    }
}

/// The check for one shard.
#[derive(Debug, Default)]
pub struct LockRules {
    /// The outer locks of the request that has begun to wait last, by its lock and its owner.
    within: BTreeMap<(Bytes, Bytes), Vec<Fence>>,
    /// The lock and the owner of each request that has got its place in the queue as an upgrade.
    /// It keeps this place if the owner loses the lock.
    upgrades: BTreeSet<(Bytes, Bytes)>,
    /// The executed LOCKs without OWNER.
    unnamed: BTreeSet<Requester>,
    last_token: u64,
}

impl LockRules {
    pub fn check(&mut self, step: &Step<'_>) -> CheckResult {
        let last_token = std::mem::replace(&mut self.last_token, step.state.locks.last_token());
        let Some(logged) = step.command.filter(|_| step.is_executed) else { return Ok(()) };
        let Work::Op(Op::Lock(op)) = &logged.work else { return Ok(()) };
        let reply = step.replies.get(&step.ctx.at);
        let is_old_token = matches!(reply, Some(Reply::Int(token)) if token.cast_unsigned() <= last_token);
        let verdict = match &op.owner {
            None if !self.unnamed.insert(logged.requester) => Err("its node has sent it twice"),
            None if is_old_token && step.ctx.level.has(LevelChange::RepeatedLocksRefused) => {
                Err("its connection had this token already")
            }
            _ => self.check_wait(step, op, &logged.requester, reply),
        };
        verdict.map_err(|why| format!("{op:?} in entry {} has got {reply:?}, but {why}", step.ctx.at.index))
    }

    /// `reply` is `None` if the request waits.
    fn check_wait(
        &mut self,
        step: &Step<'_>,
        op: &Lock,
        requester: &Requester,
        reply: Option<&Reply>,
    ) -> Result<(), &'static str> {
        let conn = requester.conn;
        let unnamed = || format!("conn:{}.{}.{}", conn.node.0, conn.boot().0, conn.number()).into();
        let held = op.within.iter().filter(|outer| step.state.locks.is_held(step.lease_time(), outer));
        let (name, owner) = (op.name.clone(), op.owner.clone().unwrap_or_else(unnamed));
        let request = Row { name, owner, mode: op.mode, token: 0, within: held.cloned().collect() };
        if reply.is_none() {
            self.within.insert((request.name.clone(), request.owner.clone()), request.within.clone());
        }
        let has_code = |reply: &Reply, code| reply.failure().is_some_and(|failure| failure.code == code);
        // The state no longer shows the place of a request that this one has replaced.
        let has_replaced = step.replies.values().any(|reply| has_code(reply, Code::InDoubt));
        let is_refused = reply.is_some_and(|reply| has_code(reply, Code::Deadlock)) && !has_replaced;
        let key = (request.name.clone(), request.owner.clone());
        let is_new_wait = reply.is_none() && !has_replaced;
        if is_new_wait {
            self.upgrades.remove(&key);
        }
        if step.state.locks.len() > ROWS_MAX || !(is_refused || matches!(reply, None | Some(Reply::Nil))) {
            return Ok(());
        }
        let mut model = self.model(step, &op.name);
        let is_own = |row: &Row| (&row.name, &row.owner) == (&request.name, &request.owner);
        let is_upgrade = model.holds.iter().any(is_own);
        if is_new_wait && is_upgrade {
            self.upgrades.insert(key);
        }
        if is_refused {
            let is_ahead = |wait: &Row| {
                !is_upgrade
                    || (wait.name == op.name
                        && self.upgrades.contains(&(op.name.clone(), wait.owner.clone())))
            };
            let at = model.waits.iter().rposition(is_ahead).map_or(0, |last| last + 1);
            model.waits.insert(at, request);
            return if model.ends_in_deadlock() { Ok(()) } else { Err("all owners could finish") };
        }
        let first = model.waits.iter().find(|wait| wait.name == op.name);
        if first.is_none_or(|first| reply.is_none() && is_own(first)) && model.admits(&request) {
            return Err("the holders admit it");
        }
        // Below this level, a withdrawn change between SHARED and SLOTS can leave a deadlock.
        let is_missed = step.ctx.level.has(LevelChange::NestedLocksSearched) && model.ends_in_deadlock();
        if is_missed { Err("some owners now wait forever") } else { Ok(()) }
    }

    /// Reads this lock, and all for which requests wait.
    fn model(&self, step: &Step<'_>, requested: &Bytes) -> Model {
        let read = |op| step.state.read(step.ctx.time, &Work::Op(op));
        let mut names = BTreeSet::from([requested.clone()]);
        names.extend(elements(&read(Op::LockWaits)).iter().map(|wait| text(wait, "name")));
        let mut model = Model { holds: Vec::new(), waits: Vec::new(), level: step.ctx.level };
        for name in names {
            let info = read(Op::LockInfo(name.clone()));
            let row = |fields: &Reply| {
                let owner = text(fields, "owner");
                let within = self.within.get(&(name.clone(), owner.clone())).cloned().unwrap_or_default();
                let token =
                    if let Reply::Int(token) = field(fields, "token") { token.cast_unsigned() } else { 0 };
                Row { name: name.clone(), owner, mode: mode_of(&text(fields, "mode")), token, within }
            };
            model.holds.extend(elements(field(&info, "holders")).iter().map(row));
            model.waits.extend(elements(field(&info, "waiters")).iter().map(row));
        }
        model
    }
}

fn mode_of(text: &[u8]) -> LockMode {
    match String::from_utf8_lossy(text).strip_prefix("slots ") {
        Some(count) => LockMode::Slots(count.parse().expect("a number of slots")),
        None if text == b"shared" => LockMode::Shared,
        None => LockMode::Exclusive,
    }
}

fn field<'a>(map: &'a Reply, name: &str) -> &'a Reply {
    let Reply::Map(fields) = map else { panic!("{map:?} is no map") };
    fields.iter().find(|(field, _)| *field == Reply::text(name)).map_or(&Reply::Nil, |(_, value)| value)
}

fn text(map: &Reply, name: &str) -> Bytes {
    let Reply::Bulk(text) = field(map, name) else { panic!("{map:?} has no text {name}") };
    text.clone()
}
