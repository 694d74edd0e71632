//! The replicated state of a shard: locks, queues, keys and sessions. Shard 0 also has the
//! membership and the users.
//!
//! `State` applies log entries and answers reads. It passes a command to the part whose data the
//! command changes. A transaction may change locks, queues and keys; `transaction.rs` applies it.
//! All replicated data is in tables (`table_id.rs`), and a snapshot contains their rows.
//!
//! Invariants:
//! - The result of an entry depends on the shard's log alone, never on another shard.
//! - Some state belongs to a client's connection, for example a lock. When the node of the
//!   connection loses its session (`sessions.rs`), the shard releases this state. Later commands
//!   that were sent under the old session are rejected if they would create or use such state.

pub mod activity;
pub mod command_batch;
pub mod dedup;
pub mod downtime;
pub mod id_hash;
pub mod inventory;
pub(crate) mod job_keys;
pub mod keys;
mod library_keys;
pub(crate) mod list_page;
pub mod locks;
pub mod member_list;
pub mod membership;
pub mod ordered_table;
pub mod outcome;
pub mod queues;
pub mod read_context;
mod refusals;
mod request_rings;
mod restore_skip;
mod resume;
pub mod scripts;
pub mod sessions;
pub mod sorted_map;
pub mod table_id;
pub(crate) mod tables;
#[cfg(test)]
pub(crate) mod test_commands;
pub mod timeline;
mod transaction;
#[cfg(test)]
mod transcript;
mod unchanged;
mod usage;
pub mod users;
mod withdrawal;
pub mod work_budget;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{ClientId, ConnId, NodeId, SessionId, ShardId};
use quorate_protocol::op::{GetJob, Op, WaitingRead};
use quorate_protocol::peer::{HistorySize, OpenSession, Renewal, Work};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::{key_read, key_write, leader_read, other_read, other_write};
use xxhash_rust::xxh3::xxh3_64;

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::persistent_types::Meta;
use crate::state::activity::{Activity, ActivityCounter, DropCause};
use crate::state::dedup::Dedup;
use crate::state::downtime::StoredDowntime;
use crate::state::inventory::Inventory;
use crate::state::keys::Keys;
use crate::state::locks::Locks;
use crate::state::member_list::MemberStanding;
use crate::state::membership::Membership;
use crate::state::ordered_table::Rows;
use crate::state::outcome::{Ctx, EndedBy, Outcome, Outcomes, Requester, push_reply};
use crate::state::queues::JobAction;
use crate::state::queues::Queues;
use crate::state::read_context::ReadContext;
use crate::state::restore_skip::RestoreSkip;
use crate::state::scripts::Scripts;
use crate::state::sessions::{ExpiredSessions, Sessions};
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, UNKNOWN_TABLE};
use crate::state::users::Users;
use crate::state::work_budget::WorkBudget;

/// The replicated state of one shard.
pub struct State {
    /// The feature level of the last applied entry. Snapshots have the form of this level.
    level: FeatureLevel,
    pub keys: Keys,
    pub queues: Queues,
    pub locks: Locks,
    /// The stored replies of client sessions. A retried request gets its stored reply and is not
    /// executed again.
    pub dedup: Dedup,
    sessions: Sessions,
    /// The texts that SCRIPT LOAD has stored. They are all in shard 0.
    scripts: Scripts,
    pub(crate) users: Users,
    /// The members of the cluster; `None` in all shards but shard 0.
    membership: Option<Box<Membership>>,
    pub(crate) downtime: StoredDowntime,
    restore_skip: RestoreSkip,
    activity: ActivityCounter,
    bug: ActiveBug,
}

impl State {
    /// The state of a shard before its first log entry.
    #[must_use]
    pub fn new(shard: ShardId, meta: &Meta) -> Self {
        Self {
            level: FeatureLevel::FIRST,
            keys: Keys::new(),
            queues: Queues::with_seed(meta.shards, xxh3_64(&meta.identity.0.to_le_bytes())),
            locks: Locks::default(),
            dedup: Dedup::default(),
            sessions: Sessions::new(shard),
            scripts: Scripts::default(),
            users: Users::default(),
            membership: (shard == ShardId::FIRST).then(|| Box::new(Membership::new(meta))),
            downtime: StoredDowntime::default(),
            restore_skip: RestoreSkip::default(),
            activity: ActivityCounter::default(),
            bug: ActiveBug::default(),
        }
    }

    /// A state whose tables have no rows, so that a snapshot can be loaded into it. The result of
    /// `new` is not suitable for this: it already contains counters and members, and the snapshot
    /// contains them too.
    #[must_use]
    pub fn empty(shard: ShardId, meta: &Meta) -> Self {
        let mut state = Self::new(shard, meta);
        for table in state.tables(FeatureLevel::NEWEST) {
            table.clear();
        }
        state
    }

    /// Converts the state of a backup into the first state of a restored cluster. Keys, messages
    /// and users remain. Locks, sessions and subscriptions are removed, because their owners belong
    /// to the old cluster. Tokens and IDs of client sessions skip `generation` times their usual
    /// gap.
    ///
    /// # Errors
    /// If the cluster was restored so often that no fencing tokens or client session IDs are left.
    pub fn restored(self, shard: ShardId, meta: &Meta, generation: u16) -> Result<Self, &'static str> {
        let Self { level, keys, mut queues, locks, sessions, scripts, users, membership, .. } = self;
        queues.restore(level);
        Ok(Self {
            level,
            keys,
            queues,
            locks: locks.restored(generation)?,
            sessions: sessions.restored(generation)?,
            scripts,
            users: users.restored(),
            membership: membership.map(|membership| Box::new(membership.restored(meta))),
            downtime: self.downtime,
            restore_skip: self.restore_skip,
            ..Self::new(shard, meta)
        })
    }

    /// The ID of the newest client session. The next one is higher.
    #[must_use]
    pub fn last_client_id(&self) -> u64 {
        self.sessions.last_client_id()
    }

    /// See `RestoreSkip::skipped_positions`.
    pub(crate) fn skipped_positions(&self) -> u64 {
        self.restore_skip.skipped_positions()
    }

    /// Returns true if the node session of a connection has not ended.
    pub(crate) fn has_session(&self, conn: &ConnId) -> bool {
        self.sessions.is_live(conn)
    }

    pub(crate) fn client_session_count(&self) -> usize {
        self.sessions.client_count()
    }

    /// The room that all histories need.
    #[must_use]
    pub fn history_size(&self) -> HistorySize {
        self.queues.view().history_size()
    }

    /// Returns true while histories get only the events with a result.
    #[must_use]
    pub fn are_events_paused(&self) -> bool {
        self.queues.view().history.is_paused()
    }

    /// Returns true if a user exists. Only shard 0 has users.
    #[must_use]
    pub fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// The nodes with a session that have not confirmed the newest users.
    pub(crate) fn nodes_with_old_users(&self) -> impl Iterator<Item = NodeId> {
        self.users.nodes_below(self.users.version(), &self.sessions)
    }

    /// Enables a deliberate bug. The tests must then report an error, which proves that they would
    /// find a real bug of this kind.
    pub fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
        self.locks.set_bug(bug);
        self.queues.set_bug(bug);
        self.keys.set_bug(bug);
        self.users.set_bug(bug);
        self.dedup.bug = bug;
        self.sessions.set_bug(bug);
        self.scripts.bug = bug;
    }

    /// The feature level of the last applied entry.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Sets the level of a state into which a snapshot of this level is loaded.
    pub(crate) fn set_snapshot_level(&mut self, level: FeatureLevel) {
        self.level = level;
        self.keys.set_level(level);
    }

    /// Begins a log entry. The first entry of a higher level migrates the state.
    pub fn begin_entry(&mut self, level: FeatureLevel) {
        assert!(level >= self.level, "the feature level never falls along the log");
        if level == self.level {
            return;
        }
        self.level = level;
        self.keys.set_level(level);
        if let Some(membership) = &mut self.membership
            && level.has(LevelChange::EntryRaisesCluster)
        {
            membership.raise_level_to(level);
        }
    }

    /// The members of the cluster; `None` in all shards but shard 0.
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_deref()
    }

    /// The members of the cluster, for changes; `None` in all shards but shard 0.
    pub fn membership_mut(&mut self) -> Option<&mut Membership> {
        self.membership.as_deref_mut()
    }

    /// A hash of the whole state. If the digests of two replicas differ at the same log position,
    /// then their states differ.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let parts = [
            self.keys.digest(),
            self.queues.digest(),
            self.locks.digest(),
            self.dedup.digest(),
            self.sessions.digest(),
            self.scripts.digest(),
            self.users.digest(),
            self.downtime.digest(),
            self.restore_skip.digest(),
            self.membership().map_or(0, Tables::digest),
        ];
        parts.into_iter().fold(0, u64::wrapping_add)
    }

    /// Lists all that clients have stored. The parts that have not changed come from `earlier`.
    #[must_use]
    pub fn inventory(&self, earlier: &Inventory) -> Inventory {
        let parts: [&dyn Part; 7] =
            [&self.keys, &self.queues, &self.locks, &self.dedup, &self.sessions, &self.scripts, &self.users];
        let lists = parts.into_iter().enumerate().map(|(at, part)| {
            earlier.0.get(at).filter(|(digest, _)| *digest == part.digest()).cloned().unwrap_or_else(|| {
                let mut items = Vec::new();
                part.list_items(&mut items);
                items.sort_by(|a, b| a.0.cmp(&b.0));
                (part.digest(), items.into())
            })
        });
        Inventory(lists.collect())
    }

    /// Removes expired sessions, leases and keys. This happens at the beginning of each log entry.
    /// One entry removes only as many as `budget` permits, and later entries remove the rest.
    pub fn expire(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        let ExpiredSessions { nodes, clients } =
            self.sessions.expire(&self.for_leases(ctx), budget, |client| self.dedup.request_count(client));
        for (node, session) in nodes {
            self.end_session(ctx, node, session, out);
            out.push(session_end_notice(node, session.0));
        }
        for client in clients {
            self.activity.count_drop(DropCause::SessionTimeout);
            self.end_client(ctx, client, out);
        }
        self.locks.expire(&self.for_leases(ctx), budget, out);
        let mut half = budget.split_off_half();
        self.release_job_keys(ctx, &mut half);
        budget.join(half);
        self.queues.expire(ctx, self.keys.clock(), |conn| self.sessions.is_live(conn), budget, out);
        let before = self.keys.len();
        self.keys.expire(ctx, budget, out);
        self.activity.count(|counters| counters.expired_keys += (before - self.keys.len()) as u64);
    }

    /// Follows `expire` in an entry without commands. If many old deadlines have used up its
    /// budget, this ends some newer ones, so that their clients need not wait for all the old ones.
    pub fn expire_newest(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        let is_behind = self.next_deadline().is_some_and(|deadline| deadline <= ctx.time);
        if !is_behind
            || !ctx.level.has(LevelChange::LateDeadlinesPassed)
            || self.bug.is(Bug::TimersWaitForCrowd)
        {
            return;
        }
        self.locks.expire_newest(&self.for_leases(ctx), out);
        self.queues.expire_newest(ctx, self.keys.clock(), |conn| self.sessions.is_live(conn), out);
        let before = self.keys.len();
        self.keys.expire_newest(ctx, out);
        self.activity.count(|counters| counters.expired_keys += (before - self.keys.len()) as u64);
    }

    /// Says whether the next entry counts for metrics. Only the leader that has proposed an entry
    /// counts it, so nothing counts twice: neither on two nodes, nor after a restart.
    pub(crate) fn set_counting(&mut self, is_counting: bool) {
        self.activity.is_counting = is_counting;
        self.locks.activity.is_counting = is_counting;
        self.dedup.activity.is_counting = is_counting;
        self.scripts.activity.is_counting = is_counting;
        self.queues.set_counting(is_counting);
    }

    /// Returns the counts since the last call. Only a leader passes the present shard time, and
    /// also gets the present amounts. Each tick calls this; it walks no table.
    pub(crate) fn take_activity(&mut self, time: Option<u64>) -> Activity {
        // Followers do this too, so a new leader has right figures at once.
        self.queues.update_summaries();
        let mut activity = self.activity.take();
        activity.add_counters(&self.queues.take_counts());
        for counter in [&mut self.locks.activity, &mut self.dedup.activity, &mut self.scripts.activity] {
            activity.add_counters(&counter.take());
        }
        if let Some(time) = time {
            self.locks.measure(self.downtime().lease_time(time), &mut activity);
            self.queues.view().measure(time, &mut activity);
            activity.keys = self.keys.len() as u64;
            activity.expiring_keys = self.keys.len_with_deadline() as u64;
        }
        activity
    }

    /// See `Locks::describe_wait`.
    pub(crate) fn describe_lock_wait(&self, time: u64, began: RangeInclusive<u64>) -> Option<String> {
        let lease_time = |time| self.downtime().lease_time(time);
        let (time, began) = (lease_time(time), lease_time(*began.start())..=lease_time(*began.end()));
        self.locks.describe_wait(
            &ReadContext { time, level: self.level, has_session: &|conn| self.sessions.is_live(conn) },
            began,
        )
    }

    fn end_session(&mut self, ctx: &Ctx, node: NodeId, session: SessionId, out: &mut Outcomes) {
        self.locks.end_session(&self.for_leases(ctx), node, session, out);
        self.queues.end_session(ctx, node, session, out);
        self.users.end_session(node, &self.sessions, out);
    }

    fn end_client(&mut self, ctx: &Ctx, client: ClientId, out: &mut Outcomes) {
        self.dedup.remove_session(client, ctx.level);
        if self.bug.is(Bug::SessionEndTakesOtherReplies) {
            self.dedup.remove_session(ClientId(self.last_client_id()), ctx.level);
        }
        self.locks.end_client(&self.for_leases(ctx), client, out);
    }

    /// The earliest shard time at which `expire` may find something to remove. At this time, the
    /// leader writes a log entry even if there are no commands, because only a log entry removes
    /// expired state.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        let all = [
            self.in_shard_time(self.sessions.next_deadline()),
            self.in_shard_time(self.locks.next_deadline())
                .filter(|_| !self.bug.is(Bug::LockDeadlinesOverlooked)),
            self.queues.view().next_deadline(self.keys.clock()),
            self.queues.view().has_old_names(self.level).then_some(0),
            self.keys.next_deadline(),
            // While there is any deadline, the leader logs the time each second. Without that, the
            // next leader would continue from an old time, and messages would look younger.
            self.queues.view().messages.has_ages().then_some(u64::MAX),
        ];
        all.into_iter().flatten().min()
    }

    /// Converts the next deadline of locks or sessions. 0 stands for work that is left.
    fn in_shard_time(&self, deadline: Option<u64>) -> Option<u64> {
        deadline.map(|deadline| if deadline == 0 { 0 } else { self.downtime().shard_time(deadline) })
    }

    /// The context for locks and sessions.
    fn for_leases(&self, ctx: &Ctx) -> Ctx {
        self.downtime().for_leases(ctx)
    }

    /// Returns true if a deadline has passed at `time` whose end may wake a client. Only the leader
    /// knows whether a client waits for the end of a key.
    pub(crate) fn has_awaited_deadline(&self, time: u64) -> bool {
        let deadlines = [self.sessions.next_deadline(), self.locks.next_deadline()];
        deadlines.into_iter().flatten().any(|deadline| deadline <= self.downtime().lease_time(time))
            || self.queues.view().has_old_names(self.level)
            || self.queues.view().has_awaited_deadline(time, self.keys.clock())
    }

    /// Returns true if a key expires at a wall-clock time (EXPIREAT), or a message waits for such a
    /// time (PUB AT). The leader must then write changes of its wall clock to the log, so that all
    /// replicas agree when the time has come.
    #[must_use]
    pub fn has_absolute_deadlines(&self) -> bool {
        self.keys.has_absolute_deadlines() || self.queues.view().has_scheduled()
    }

    /// Applies one command of a log entry.
    pub fn apply(&mut self, ctx: &Ctx, requester: &Requester, work: Work, out: &mut Outcomes) {
        let reply = match work {
            Work::Op(op) => {
                // A few keys need no further log entry. Many must not slow each command down.
                let has_backlog = self.queues.jobs_with_keys().first_ended().is_some();
                self.apply_op(ctx, requester, op, out);
                if !has_backlog {
                    self.release_job_keys(ctx, &mut WorkBudget::of_command());
                }
                return;
            }
            Work::OpenSession(open) => self.open_session(ctx, open, out),
            Work::Renew(renewal) => Reply::Int(i64::from(self.renew(ctx, &renewal))),
            Work::ReportClients(report) => {
                Reply::Int(i64::from(self.sessions.apply_report(&self.for_leases(ctx), &report)))
            }
            Work::CloseConn(conn) => self.end_conn(ctx, conn, EndedBy::Client, out),
            Work::AbortConn(conn) => self.end_conn(ctx, conn, EndedBy::Node, out),
            Work::OpenClient => self.open_client(ctx, None, out),
            Work::OpenUserClient(user) => self.open_client(ctx, Some(user), out),
            Work::CloseClient(client) => self.close_client(ctx, client, out),
            Work::ConfirmUsers(of) => Reply::Int(i64::from(self.users.confirm(of, &self.sessions, out))),
            Work::Cancel(request) => {
                self.locks.cancel(&self.for_leases(ctx), &request, out);
                self.queues.cancel(ctx, &request, out);
                Reply::Nil
            }
            Work::Withdraw(withdrawn) => self.withdraw(ctx, &withdrawn, out),
            Work::Evict(keys) => {
                self.keys.evict(&keys);
                Reply::OK
            }
            Work::HoldJobs(hold) => {
                self.queues.hold_jobs(ctx, hold.map(|hold| *hold), out);
                Reply::OK
            }
            Work::SetUnreached(sessions) => {
                self.queues.set_unreached(ctx, &sessions, out);
                Reply::OK
            }
            Work::EndFormerSession((node, boot)) => {
                if let Some(session) = self.sessions.end_if_before(node, boot) {
                    self.end_session(ctx, node, session, out);
                    out.push(session_end_notice(node, session.0));
                }
                Reply::OK
            }
            Work::SetClock(origin_ms) => self.set_clock(ctx, origin_ms),
            Work::SetClocks((origin_ms, latest_origin_ms)) => {
                self.set_latest_origin(latest_origin_ms);
                self.set_clock(ctx, origin_ms)
            }
            // `count_downtime` has applied it.
            Work::CountDowntime(_) => Reply::OK,
            Work::DropEvents(kept) => Reply::int(self.queues.drop_events(ctx, kept, out)),
            Work::PauseEvents(is_paused) => {
                self.queues.pause_events(is_paused);
                Reply::OK
            }
            Work::Forget(node) => Reply::Int(i64::from(self.forget(ctx, node, out))),
            Work::Move(member) => self.change_member(|it| it.set_address(&member)),
            Work::SetZone((node, zone)) => self.change_member(|it| it.set_zone(node, zone)),
            Work::SetSpread(plan) => self.change_member(|it| it.set_spread(*plan)),
            Work::SetSettings((node, settings)) => self.change_member(|it| it.set_settings(node, settings)),
            Work::Renounce(node) => self.renounce(node),
            Work::SeeClient(_)
            | Work::SeeIndex
            | Work::SeeUsers(_)
            | Work::CancelFill(_)
            | Work::FailFill(_) => Reply::error(Code::Err, "a read cannot be logged"),
        };
        push_reply(out, *requester, reply);
    }

    fn renounce(&mut self, node: NodeId) -> Reply {
        let life = self.membership.as_mut().and_then(|membership| membership.renounce(node));
        life.map_or(Reply::Nil, |life| Reply::int(u64::from(life)))
    }

    fn set_clock(&mut self, ctx: &Ctx, origin_ms: i64) -> Reply {
        self.keys.set_clock(origin_ms);
        self.queues.set_clock(ctx, origin_ms);
        Reply::OK
    }

    fn change_member(&mut self, change: impl FnOnce(&mut Membership)) -> Reply {
        if let Some(membership) = &mut self.membership {
            change(membership);
        }
        Reply::OK
    }

    fn open_client(&mut self, ctx: &Ctx, user: Option<String>, out: &mut Outcomes) -> Reply {
        let (client, ended) = match self.sessions.open_client(&self.for_leases(ctx)) {
            Ok(opened) => opened,
            Err(full) => return full,
        };
        if let Some(ended) = ended {
            self.activity.count_drop(DropCause::SessionLimit);
            self.end_client(ctx, ended, out);
        }
        if let Some(user) = user {
            self.sessions.set_client_user(client, user);
        }
        self.dedup.add_session(client);
        Reply::int(client.0)
    }

    fn close_client(&mut self, ctx: &Ctx, client: ClientId, out: &mut Outcomes) -> Reply {
        if !self.bug.is(Bug::ClosedSessionStays) {
            self.sessions.remove_client(client);
        }
        self.end_client(ctx, client, out);
        Reply::OK
    }

    fn end_conn(&mut self, ctx: &Ctx, conn: ConnId, by: EndedBy, out: &mut Outcomes) -> Reply {
        self.locks.close(&self.for_leases(ctx), conn, out);
        self.queues.close(ctx, conn, by, out);
        if self.locks.is_disconnecting(conn) || self.queues.is_disconnecting(conn) {
            Reply::error(Code::Err, "later log entries release the rest of what the connection holds")
        } else {
            Reply::OK
        }
    }

    /// Handles a retry of a command that took effect earlier or still waits, for example for a
    /// lock. The command is not executed again. But if it is a LOCK or RENEW, then later messages
    /// about this lock go to the connection of the retry.
    pub fn apply_repeated(&mut self, requester: &Requester, work: &Work) {
        if self.level.has(LevelChange::FailedWaitsWithdrawn)
            && matches!(work, Work::Op(op) if op.wait_ms() > 0)
        {
            self.dedup.note_repetition(requester);
        }
        match work {
            Work::Op(Op::Multi(multi)) => {
                for op in &multi.commands.0 {
                    self.locks.move_notification(requester, op);
                }
            }
            Work::Op(Op::Fetch(_))
                if self.level.has(LevelChange::UnreachedPassedOver)
                    && self.sessions.is_live(&requester.conn) =>
            {
                self.queues.move_detached_fetch(requester);
            }
            Work::Op(op) => self.locks.move_notification(requester, op),
            _ => {}
        }
    }

    fn apply_op(&mut self, ctx: &Ctx, requester: &Requester, op: Op, out: &mut Outcomes) {
        if op.needs_session() && !self.sessions.is_live(&requester.conn) {
            let text = "the session of this connection's node has ended; reconnect and retry";
            return push_reply(out, *requester, Reply::error(Code::Err, text));
        }
        self.locks.catch_up(&self.for_leases(ctx), &op, out);
        if let Op::Multi(multi) = op {
            return self.exec(ctx, requester, *multi, out);
        }
        match self.check_fences(ctx, &op, false) {
            Err(refusal) => push_reply(out, *requester, refusal),
            Ok(()) => self.apply_command(ctx, requester, op, out),
        }
    }

    /// Checks the fencing tokens of a command. A repeated PUB with the same ID changes nothing, so
    /// it gets its reply even if the lock was released since, unless its transaction `frees_id`.
    ///
    /// # Errors
    /// If a token is stale. Returns the reply for the client.
    fn check_fences(&self, ctx: &Ctx, op: &Op, frees_id: bool) -> Result<(), Reply> {
        match op {
            Op::Pub(publish)
                if publish.fence.is_some() && !frees_id && self.queues.view().has_known_id(publish) =>
            {
                Ok(())
            }
            _ => op
                .fences()
                .try_for_each(|fence| self.locks.check_fence(self.for_leases(ctx).time, fence).map(drop)),
        }
    }

    /// Applies a command. The caller has already checked the node's session and the fencing tokens.
    pub(crate) fn apply_command(&mut self, ctx: &Ctx, requester: &Requester, op: Op, out: &mut Outcomes) {
        let leases = &self.for_leases(ctx);
        match op {
            Op::Lock(op) => self.locks.lock(leases, requester, op, out),
            Op::Unlock(op) => self.locks.unlock(leases, requester, op, out),
            Op::Renew(op) => self.locks.renew(leases, requester, op, out),
            Op::Downgrade(op) => self.locks.downgrade(leases, requester, op, out),
            Op::KeepAlive(op) => push_reply(out, *requester, self.locks.keep_alive(leases, &op)),
            Op::ForceUnlock(name) => self.locks.force_unlock(leases, requester, &name, out),
            // The caller has checked the fencing token, so the reply is always 1.
            Op::CheckFence(_) => push_reply(out, *requester, Reply::Int(1)),
            Op::Pub(op) => self.queues.publish(ctx, requester, *op, self.keys.clock(), out),
            Op::Fetch(op) => self.queues.fetch(ctx, requester, op, out),
            Op::Ack(op) => self.queues.ack(ctx, requester, op, out),
            Op::Nack(op) => self.queues.nack(ctx, requester, *op, out),
            Op::RemoveJobs(op) => self.queues.change_jobs(ctx, requester, &op, JobAction::Remove, out),
            Op::RetryJobs(op) => self.queues.change_jobs(ctx, requester, &op, JobAction::Retry, out),
            Op::Step(op) => self.queues.step(ctx, requester, &op, out),
            Op::Signal(op) => self.queues.signal(ctx, requester, &op, self.keys.clock(), out),
            Op::AddToInbox(op) => self.queues.add_to_inbox(ctx, requester, &op, out),
            Op::AwaitEntries(op) => self.queues.await_entries(ctx, requester, &op, self.keys.clock(), out),
            Op::Reopen(op) => self.queues.reopen(ctx, requester, &op, out),
            Op::Spawn(op) => self.queues.spawn(ctx, requester, *op, out),
            Op::Pause(op) => self.queues.set_paused(ctx, requester, &op, true, out),
            Op::Resume(op) => self.queues.set_paused(ctx, requester, &op, false, out),
            Op::Sub(op) => self.queues.sub(ctx, requester, op, out),
            Op::Serve(op) => self.queues.serve(ctx, requester, &op, out),
            Op::Unsub(op) => self.queues.unsub(ctx, requester, &op, out),
            Op::Extend(op) => self.queues.extend(ctx, requester, &op, out),
            Op::GroupAdd(_)
            | Op::GroupDel(_)
            | Op::Redrive(_)
            | Op::Purge(_)
            | Op::QDel(_)
            | Op::ForgetNames(_)
            | Op::QSet(_)
            | Op::SetTenant(_) => {
                self.queues.apply_to_topic(ctx, requester, op, out);
            }
            Op::Member(op) => push_reply(out, *requester, self.with_membership(|it| it.change(op))),
            Op::Spread => push_reply(out, *requester, self.with_membership(Membership::start_spread)),
            Op::Lead(choice) => {
                push_reply(out, *requester, self.with_membership(|it| it.choose_leaders(choice)))
            }
            Op::SaveScript(op) => push_reply(out, *requester, self.scripts.save(ctx, op)),
            Op::SetUser(op) => {
                let result = self.users.set(op);
                self.users.reply_when_confirmed(ctx, *requester, result, &self.sessions, out);
            }
            Op::DeleteUsers(names) => {
                let result = self.users.delete(&names);
                self.users.reply_when_confirmed(ctx, *requester, result, &self.sessions, out);
            }
            Op::DeleteScripts | Op::FlushAll if self.bug.is(Bug::FlushesConfused) => {
                self.scripts.delete_all();
                push_reply(out, *requester, self.keys.apply(ctx, Op::FlushAll));
            }
            Op::DeleteScripts => push_reply(out, *requester, self.scripts.delete_all()),
            Op::FlushDb | Op::FlushAll => push_reply(out, *requester, self.flush_keys(ctx, op)),
            key_write!() | key_read!() => {
                let of_job =
                    if let Op::JobSet(op) = &op { Some((op.set.key.clone(), op.job.clone())) } else { None };
                let reply = self.apply_to_key(ctx, op, out);
                push_reply(out, *requester, reply);
                if let Some((key, job)) = of_job {
                    self.tie_to_job(ctx, &key, Some(&job));
                }
            }
            Op::Multi(_) | leader_read!() | other_read!() => {
                push_reply(out, *requester, Reply::error(Code::Err, "this is not a command on keys"))
            }
        }
    }

    fn apply_to_key(&mut self, ctx: &Ctx, op: Op, out: &mut Outcomes) -> Reply {
        keys::full_keys::apply_and_log(
            op,
            |op| self.keys.apply(ctx, op),
            |line| out.push(Outcome::Notice(line)),
        )
    }

    fn with_membership(&mut self, change: impl FnOnce(&mut Membership) -> Reply) -> Reply {
        let refusal = || Reply::error(Code::Err, "only shard 0 can change the membership");
        self.membership.as_deref_mut().map_or_else(refusal, change)
    }

    fn open_session(&mut self, ctx: &Ctx, open: OpenSession, out: &mut Outcomes) -> Reply {
        if let Some(Err(refusal)) = self.membership().map(|membership| membership.check_session(&open)) {
            return refusal;
        }
        let before = self.sessions.live_session(open.node);
        let session = match self.sessions.open(&self.for_leases(ctx), &open) {
            Ok(session) => session,
            Err(refusal) => return refusal,
        };
        if let Some(before) = before {
            self.end_session(ctx, open.node, before, out);
            out.push(session_end_notice(open.node, before.0));
        }
        if let Some(membership) = &mut self.membership {
            membership.note_session(open);
        }
        match self.users.version() {
            0 => Reply::int(session.0),
            version => Reply::Array([session.0, version].map(Reply::int).into()),
        }
    }

    /// Renews a node's session. Returns false if the session has ended, or if the node is a member
    /// in the state `Closing`: such a member is removed as soon as its session has ended.
    fn renew(&mut self, ctx: &Ctx, renewal: &Renewal) -> bool {
        let standing = self.membership().and_then(|membership| membership.standing(renewal.node));
        standing != Some(MemberStanding::Closing) && self.sessions.renew(&self.for_leases(ctx), renewal)
    }

    /// Completes the removal of a member whose replicas have all moved to other nodes. Returns
    /// false if the member is not leaving, or still has a session. In the second case, the session
    /// is not renewed any more, and the leader of shard 0 tries again later.
    fn forget(&mut self, ctx: &Ctx, node: NodeId, out: &mut Outcomes) -> bool {
        let Some(membership) = &mut self.membership else { return false };
        let has_session = self.sessions.live_session(node).is_some();
        if has_session && !self.bug.is(Bug::MemberSessionEndsEarly) {
            membership.close(node);
            return false;
        }
        let was_leaving = membership.forget(ctx.at.serial(), node);
        if was_leaving {
            if let Some(session) = self.sessions.end(node) {
                self.end_session(ctx, node, session, out);
            }
            self.sessions.remove_node(node);
            out.push(Outcome::Notice(format!("node {} was removed from the cluster", node.0)));
        }
        was_leaving
    }

    /// Answers a command that only reads. Keys and leases whose deadline is before `time` count as
    /// expired.
    #[must_use]
    pub fn read(&self, time: u64, work: &Work) -> Reply {
        match work {
            Work::Op(op) => self.read_op(time, op),
            Work::SeeClient(client) => self.sessions.describe_client(*client),
            Work::SeeUsers(after) => Reply::Bulk(self.users.page(*after).to_wire()),
            _ => Reply::error(Code::Err, "this is not a read"),
        }
    }

    pub(crate) fn read_op(&self, time: u64, op: &Op) -> Reply {
        let cx = &ReadContext { time, level: self.level, has_session: &|conn| self.sessions.is_live(conn) };
        let of_locks = &ReadContext { time: self.downtime().lease_time(time), ..*cx };
        match op {
            Op::LockInfo(name) | Op::LockInfoAfter(WaitingRead { name, .. }) => {
                self.locks.info(of_locks, name)
            }
            Op::ListLocks(list) => self.locks.list(of_locks, list),
            Op::LockWaits => self.locks.list_waits(of_locks),
            Op::LocksPage(page) => self.locks.holders_page(of_locks, page),
            Op::LockWaitsPage(page) => self.locks.waits_page(of_locks, page),
            Op::TopicsPage(page) => self.queues.view().topics_page(page),
            Op::WorkersPage(page) => self.queues.view().workers_page(cx, page),
            Op::TopicStatsPage(page) => self.queues.view().stats_page(cx, page),
            Op::CheckFence(fence) => Reply::Int(i64::from(self.locks.is_held(of_locks.time, fence))),
            Op::QInfo(topic) => self.queues.view().info(cx, topic),
            Op::TopicStats(list) => self.queues.view().stats(cx, list),
            Op::ListLeases(list) => self.queues.view().leases(cx, list),
            Op::ListTopics(list) => self.queues.view().list(self.level, list),
            Op::ListTenants(list) => self.queues.view().list_tenants(cx, list),
            Op::ListEntries(list) => self.queues.view().list_entries(cx, self.keys.clock(), list),
            Op::ListNewEntries(list) => self.queues.view().list_new_entries(cx, self.keys.clock(), list),
            Op::Peek(peek) => self.queues.view().peek(peek),
            Op::JobsPage(page) => self.queues.view().jobs_page(cx, self.level, self.keys.clock(), page),
            Op::FindName(op) => self.queues.view().find_name(op),
            Op::FindTenantName(op) => self.queues.view().find_tenant_name(op),
            Op::ListEvents(op) => self.queues.view().events_page(cx, self.level, op),
            Op::GetJob(op) => self.queues.view().get_job(cx, self.keys.clock(), op),
            Op::AwaitJob(op) => {
                let job = self.queues.view().get_job(cx, self.keys.clock(), &op.job);
                match op.result.as_ref().map(|key| self.read_result(&op.job, key, time)) {
                    Some(error @ Reply::Error(_)) => error,
                    Some(value) if value != Reply::Nil || job.failure().is_none() => {
                        Reply::Array([value, job].into())
                    }
                    _ => job,
                }
            }
            Op::ReadScript(sha) => self.scripts.read(sha),
            Op::FindScripts(shas) => self.scripts.find(shas),
            Op::Reserve(reserve) => self.keys.read(&Op::read_for_scripts(&reserve.keys), time),
            Op::EndReservation(_) => Reply::OK,
            Op::Strict => {
                Reply::error(Code::Err, "STRICT without MULTI; send it in each transaction, before EXEC")
            }
            key_read!() => self.keys.read(op, time),
            Op::Multi(_) => self.exec_reads(op, time),
            // The leader answers the first two itself.
            Op::CacheInfo(_) | Op::GetPrefix(_) | key_write!() | other_write!() => {
                Reply::error(Code::Err, "this is not a read")
            }
        }
    }

    /// The value for the option RESULT of QGET.
    fn read_result(&self, job: &GetJob, key: &Bytes, time: u64) -> Reply {
        match self.keys.read(&Op::Get(key.clone()), time) {
            Reply::Nil if self.level.has(LevelChange::ResultsStoredOnce) => {
                self.queues.view().result_in_event(time, job, key).map_or(Reply::Nil, Reply::Bulk)
            }
            value => value,
        }
    }

    /// Returns true if a key or a lock lease that a read names expires between the shard times
    /// `time` and `later`. The replies at these two times then differ.
    #[must_use]
    pub fn expires_between(&self, op: &Op, time: u64, later: u64) -> bool {
        match op {
            Op::CheckFence(fence) => {
                let is_held = |time| self.locks.is_held(self.downtime().lease_time(time), fence);
                is_held(time) && !is_held(later)
            }
            op => self.keys.expires_between(op, time, later),
        }
    }

    /// Moves all data to `deferred`, which frees the memory in slices. Freeing it at once
    /// would block the engine.
    pub fn discard(self, deferred: &mut DeferredDrop) {
        self.keys.discard(deferred);
        self.queues.discard(deferred);
        self.locks.discard(deferred);
        self.dedup.discard(deferred);
        self.sessions.discard(deferred);
    }

    /// Moves removed rows, for example those of FLUSHALL, to `deferred`, which frees their memory
    /// in slices.
    pub fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.keys.take_deferred_drops(deferred);
        self.queues.take_deferred_drops(deferred);
    }

    fn parts(&mut self) -> impl Iterator<Item = &mut dyn Part> {
        let Self {
            keys,
            queues,
            locks,
            dedup,
            sessions,
            scripts,
            users,
            membership,
            downtime,
            restore_skip,
            level: _,
            activity: _,
            bug: _,
        } = self;
        let parts: [&mut dyn Part; 9] =
            [keys, queues, locks, dedup, sessions, scripts, users, downtime, restore_skip];
        parts.into_iter().chain(membership.as_deref_mut().map(|membership| membership as &mut dyn Part))
    }

    /// All tables of a level, in the order in which a snapshot contains them.
    pub(crate) fn tables(&mut self, level: FeatureLevel) -> Vec<&mut dyn Rows> {
        let mut tables = Vec::new();
        for part in self.parts() {
            part.for_each_table(&mut |table| tables.push(table));
        }
        tables.retain(|table| table.id().exists_at(level));
        tables.sort_by_key(|table| table.id());
        tables
    }

    /// The number of rows in a table. 0 for the tables of messages, which count their size
    /// themselves.
    pub fn row_count(&mut self, id: TableId) -> usize {
        // The two sections of a database share one ID.
        let tables = self.tables(FeatureLevel::NEWEST).into_iter();
        tables.filter(|table| table.id() == id).map(|table| table.count()).sum()
    }

    /// The sums of `Rows::count` and `Rows::excess_bytes` over the tables of the present level.
    pub(crate) fn row_totals(&mut self) -> (usize, u64) {
        let (level, mut rows, mut excess_bytes) = (self.level, 0, 0);
        let mut add = |table: &mut dyn Rows| {
            if table.count() > 0 && table.id().exists_at(level) {
                rows += table.count();
                excess_bytes += table.excess_bytes();
            }
        };
        for part in self.parts() {
            part.for_each_table(&mut |table| add(table));
        }
        (rows, excess_bytes)
    }

    /// Finds a table by its number in a snapshot, and the part that has it.
    pub(crate) fn find_table(&mut self, number: u64) -> Result<(TableId, &mut dyn Part), Malformed> {
        let table = TableId::from_number(number).ok_or(UNKNOWN_TABLE)?;
        let part = self.parts().find_map(|part| part.table(table).is_some().then_some(part));
        Ok((table, part.ok_or(Malformed("membership rows outside shard 0"))?))
    }

    /// Returns true if the rows exist that every state has from its beginning.
    pub(crate) fn has_counters(&mut self) -> bool {
        self.parts().all(|part| part.has_counters())
    }

    /// Cancels the scan of a snapshot that is not complete.
    pub fn cancel_snapshot_scan(&mut self) {
        for table in self.tables(self.level) {
            table.cancel_snapshot_scan();
        }
    }
}

/// The line about the end of a node's session, for the server's log file.
fn session_end_notice(node: NodeId, session: u64) -> Outcome {
    Outcome::Notice(format!("session {session} of node {} has ended; its locks are released", node.0))
}

#[cfg(test)]
mod tests;
