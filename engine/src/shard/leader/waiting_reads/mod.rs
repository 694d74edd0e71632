//! GETV and LOCKINFO with AFTER, GETPREFIX, and QGET with WAIT: reads that wait until keys or the
//! holders of a lock change, or until a job ends.
//!
//! Only the leader knows these reads. When its term ends or a link fails, the node of the client
//! sends them again, with the rest of their time.
//!
//! ```text
//!                        unchanged             changed
//!  accept ──▶ Confirming ─────────▶ Parked ───────────────┬──────────────▶ reply
//!               │    ▲                │                   │                  ▲
//!               │    └────────────────┘ deadline          └──▶ Paced ────────┘
//!               └─────────────────────────────────────────▲    (large reply)
//!                 changed, or confirmed after the deadline
//! ```
//!
//! A GETPREFIX is `Indexing` before that, if its prefix has no complete index yet.
//!
//! Invariants:
//! - A read first passes `Reads`, like any other. Each state that this replica applies afterwards
//!   was current while the client waited. So the reply is linearizable even without a lease.
//! - The reply "unchanged" needs a second pass through `Reads`, after the deadline. So a former
//!   leader cannot hide a change.
//! - A turn continues reads within the `TurnBudget` of all shards. But each shard always gets its
//!   share, so that a crowd in one shard does not stop the others.
//! - Large replies leave at `WAITING_REPLY_BYTES_PER_TICK`. Without this, a crowd that waits for a
//!   large value would overflow the links to other nodes, and the memory for clients.

mod parked;
mod subject;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;
use quorate_protocol::limits::{WAITING_READS_MAX, WAITING_REPLY_BYTES_PER_TICK, WAITING_REPLY_SMALL};
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Response, Work};
use quorate_protocol::reply::{Code, Reply};

use super::context::Context;
use super::prefixes::{NO_REVISION, Prefixes};
use super::reads::Reads;
use super::request::{ConnKey, Read, RequestKey};
use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::ActiveBug;
use crate::shard::applied_state::AppliedState;
use crate::shard::output::PendingOutput;
use crate::state::outcome::Requester;
use crate::state::queues::JobChange;
use crate::turn_budget::{SOCKET_WORK, TurnBudget};
use parked::Parked;
use subject::Subject;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The read is in `Admission` or in `Reads`.
    Confirming,
    /// The read is parked without a deadline, until its prefix has a revision.
    Indexing,
    Parked,
    /// The reply is due, but large.
    Paced(PacedOrder),
}

/// Smaller replies go first, so that a large value delays no election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PacedOrder {
    reply_bytes: usize,
    since_us: u64,
}

struct ReadWaiter {
    requester: Requester,
    attempt: u32,
    subject: Subject,
    after: u64,
    deadline_us: u64,
    /// True from the beginning of the second pass through `Reads`, and for a read without a time.
    is_overdue: bool,
    stage: Stage,
}

#[derive(Default)]
pub(in crate::shard) struct WaitingReads {
    waiters: BTreeMap<RequestKey, ReadWaiter>,
    parked: Parked,
    prefixes: Prefixes,
    /// The deadlines of the parked reads.
    deadlines: BTreeSet<(u64, RequestKey)>,
    paced: BTreeSet<(PacedOrder, RequestKey)>,
    /// The bytes of large replies that no tick has paid for yet.
    paced_bytes: usize,
    work_in_turn: usize,
    /// True if `resume` has left reads that are due.
    is_over_budget: bool,
}

impl WaitingReads {
    pub(super) fn new(bug: ActiveBug) -> Self {
        Self { prefixes: Prefixes::new(bug), ..Self::default() }
    }

    /// The memory of the indexes of prefixes.
    pub(in crate::shard) fn index_bytes(&self) -> usize {
        self.prefixes.memory_bytes()
    }

    pub(in crate::shard) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Notes a read that has arrived, if it may wait. So the end of its connection finds it at
    /// each stage. Returns false if the read must not go on to `Reads`.
    pub(super) fn accept(&mut self, cx: &mut Context<'_>, read: &Read) -> bool {
        let Some((subject, after, wait_ms)) = Subject::of(&read.work) else { return true };
        let Read { requester, attempt, .. } = *read;
        let key = RequestKey::from(&requester);
        if let Some(earlier) = self.waiters.get_mut(&key)
            && matches!(earlier.stage, Stage::Paced(_))
        {
            // The node has sent the read again because the reply takes long. It keeps its place.
            earlier.attempt = attempt;
            return false;
        }
        self.remove(key);
        if self.waiters.len() >= WAITING_READS_MAX {
            let shard = cx.config.shard.0;
            let text = format!("{WAITING_READS_MAX} reads wait in shard {shard} already; retry later");
            cx.counters.refused_busy += 1;
            cx.output.reject(&requester, attempt, Response::Reply(Reply::error(Code::Busy, text)));
            return false;
        }
        let deadline_us = cx.now.saturating_add(wait_ms.saturating_mul(1000));
        let (is_overdue, stage) = (wait_ms == 0, Stage::Confirming);
        self.insert(ReadWaiter { requester, attempt, subject, after, deadline_us, is_overdue, stage });
        true
    }

    /// Returns true if `take_confirmed` would answer this read with a job, which may be in a file.
    pub(super) fn answers_with_job(&mut self, cx: &Context<'_>, read: &Read) -> bool {
        matches!(*read.work, Work::Op(Op::AwaitJob(_)))
            && self.waiters.get(&RequestKey::from(&read.requester)).is_some_and(|waiter| {
                waiter.is_overdue || waiter.subject.revision(cx.applied, &mut self.prefixes) != waiter.after
            })
    }

    /// Takes a read that has passed `Reads`, and returns true, if it is a waiting read. `time_ms`
    /// is the present shard time.
    pub(super) fn take_confirmed(&mut self, cx: &mut Context<'_>, time_ms: u64, read: &Read) -> bool {
        if !read.work.is_waiting_read() {
            return false;
        }
        let key = RequestKey::from(&read.requester);
        // Otherwise its connection has ended, or its node has sent it again.
        if let Some(waiter) = self.waiters.get(&key).filter(|waiter| waiter.attempt == read.attempt) {
            if let Subject::Prefix(prefix) = &waiter.subject {
                self.prefixes.request(cx.now, cx.resources.memory.capacity_bytes, prefix);
            }
            self.advance(cx, time_ms, key);
        }
        true
    }

    /// Continues the reads whose subject has changed, whose deadline has passed, or whose large
    /// reply may leave now.
    pub(super) fn resume(
        &mut self,
        cx: &mut Context<'_>,
        time_ms: u64,
        reads: &mut Reads,
        budget: &mut TurnBudget,
    ) {
        self.note_changed_prefixes();
        while (budget.has_room() || self.work_in_turn < budget.shard_share()) && self.has_due(cx.now) {
            // Usually each read has a connection of its own.
            budget.spend(SOCKET_WORK);
            self.work_in_turn += SOCKET_WORK;
            if self.parked.has_changes() {
                if let Some(key) = self.parked.examine_next(cx.applied, &mut self.prefixes) {
                    self.advance(cx, time_ms, key);
                }
            } else if let Some(&(_, key)) = self.deadlines.first().filter(|first| first.0 <= cx.now) {
                self.confirm_again(key, reads);
            } else if let Some(&(_, key)) = self.paced.first() {
                self.advance(cx, time_ms, key);
            }
        }
        self.prefixes.scan(cx.applied, budget);
        self.note_changed_prefixes();
        self.is_over_budget = self.has_due(cx.now) || self.prefixes.is_scanning();
    }

    fn has_due(&self, now: u64) -> bool {
        self.parked.has_changes()
            || self.deadlines.first().is_some_and(|first| first.0 <= now)
            || (!self.paced.is_empty() && self.may_send_large())
    }

    /// Takes a confirmed read to the stage that the applied state calls for, or answers it.
    fn advance(&mut self, cx: &mut Context<'_>, time_ms: u64, key: RequestKey) {
        let Some(waiter) = self.remove(key) else { return };
        let revision = waiter.subject.revision(cx.applied, &mut self.prefixes);
        if revision == NO_REVISION {
            return self.insert(ReadWaiter { stage: Stage::Indexing, ..waiter });
        }
        if !waiter.is_overdue && revision == waiter.after {
            if waiter.stage != Stage::Parked {
                cx.output.answer(&waiter.requester, Response::Waits, None);
            }
            self.parked.note_deadline(&waiter.subject, cx.applied, &self.prefixes);
            return self.insert(ReadWaiter { stage: Stage::Parked, ..waiter });
        }
        let reply_bytes = waiter.subject.reply_bytes(waiter.after, cx.applied, &self.prefixes);
        let is_paced = matches!(waiter.stage, Stage::Paced(_));
        if reply_bytes > WAITING_REPLY_SMALL && !is_paced {
            let stage = Stage::Paced(PacedOrder { reply_bytes, since_us: cx.now });
            return self.insert(ReadWaiter { stage, ..waiter });
        }
        let reply = waiter.subject.reply(cx, time_ms, waiter.after, &mut self.prefixes);
        if is_paced {
            self.paced_bytes += reply.weight();
        }
        cx.output.answer(&waiter.requester, Response::Reply(reply), None);
    }

    fn confirm_again(&mut self, key: RequestKey, reads: &mut Reads) {
        let Some(waiter) = self.remove(key) else { return };
        let ReadWaiter { requester, attempt, after, .. } = waiter;
        reads.push(Read {
            requester,
            attempt,
            lease_claim: None,
            work: waiter.subject.work(after, 1).into(),
            loads: 0,
        });
        self.insert(ReadWaiter { is_overdue: true, stage: Stage::Confirming, ..waiter });
    }

    fn insert(&mut self, waiter: ReadWaiter) {
        let key = RequestKey::from(&waiter.requester);
        match waiter.stage {
            Stage::Confirming => {}
            Stage::Indexing => self.parked.insert(&waiter.subject, NO_REVISION, key),
            Stage::Parked => {
                self.parked.insert(&waiter.subject, waiter.after, key);
                self.deadlines.insert((waiter.deadline_us, key));
            }
            Stage::Paced(order) => _ = self.paced.insert((order, key)),
        }
        if let Subject::Prefix(prefix) = &waiter.subject
            && waiter.stage != Stage::Confirming
        {
            self.prefixes.count_parked(prefix, 1);
        }
        self.waiters.insert(key, waiter);
    }

    fn remove(&mut self, key: RequestKey) -> Option<ReadWaiter> {
        let waiter = self.waiters.remove(&key)?;
        match waiter.stage {
            Stage::Confirming => {}
            Stage::Indexing => self.parked.remove(&waiter.subject, NO_REVISION, key),
            Stage::Parked => {
                self.parked.remove(&waiter.subject, waiter.after, key);
                self.deadlines.remove(&(waiter.deadline_us, key));
            }
            Stage::Paced(order) => _ = self.paced.remove(&(order, key)),
        }
        if let Subject::Prefix(prefix) = &waiter.subject
            && waiter.stage != Stage::Confirming
        {
            self.prefixes.count_parked(prefix, -1);
        }
        Some(waiter)
    }

    /// Called when keys may have got another version.
    pub(super) fn keys_changed(&mut self, keys: &[Bytes], applied: &AppliedState) {
        self.prefixes.keys_changed(keys, applied);
        if !self.parked.is_empty() {
            let subjects =
                keys.iter().flat_map(|key| [Subject::Key(key.clone()), Subject::Hash(key.clone())]);
            for subject in subjects {
                self.parked.note_change(subject);
            }
        }
    }

    fn note_changed_prefixes(&mut self) {
        for prefix in self.prefixes.take_changes() {
            self.parked.note_change(Subject::Prefix(prefix));
        }
    }

    pub(super) fn all_keys_changed(&mut self) {
        self.prefixes.all_keys_changed();
        self.parked.note_all_changed();
    }

    /// Returns true if the state must collect the locks whose holders change.
    pub(super) fn awaits_locks(&self) -> bool {
        self.parked.has_locks()
    }

    /// Returns true if a read waits for a key that has a deadline, or for a job, which may have
    /// one.
    pub(super) fn awaits_expiry(&self) -> bool {
        self.parked.has_expiring() || self.parked.has_jobs()
    }

    pub(super) fn lock_changed(&mut self, name: Bytes) {
        self.parked.note_change(Subject::Lock(name));
    }

    /// Returns true if the state must collect the jobs that may have ended.
    pub(super) fn awaits_jobs(&self) -> bool {
        self.parked.has_jobs()
    }

    pub(super) fn jobs_changed(&mut self, change: JobChange) {
        self.parked.note_changes(Subject::range_of(change));
    }

    /// Removes the reads of connections that have closed, or whose link is down.
    pub(super) fn close(&mut self, conns: RangeInclusive<ConnKey>) {
        let (first, last) = conns.into_inner();
        let keys = RequestKey { conn: first, request: 0 }..=RequestKey { conn: last, request: u64::MAX };
        let closed: Vec<RequestKey> = self.waiters.range(keys).map(|(key, _)| *key).collect();
        for key in closed {
            self.remove(key);
        }
    }

    pub(super) fn cancel(&mut self, key: RequestKey) -> Option<Requester> {
        self.remove(key).map(|waiter| waiter.requester)
    }

    fn may_send_large(&self) -> bool {
        self.paced_bytes < WAITING_REPLY_BYTES_PER_TICK
    }

    pub(super) fn tick(&mut self, now: u64) {
        self.prefixes.tick(now);
        self.paced_bytes = self.paced_bytes.saturating_sub(WAITING_REPLY_BYTES_PER_TICK);
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.is_over_budget
    }

    pub(super) fn end_turn(&mut self, deferred: &mut DeferredDrop) {
        self.prefixes.take_deferred_drops(deferred);
        self.work_in_turn = 0;
    }

    /// `Admission` and `Reads` redirect the reads that they hold.
    pub(super) fn end(self, output: &mut PendingOutput, deferred: &mut DeferredDrop) {
        self.prefixes.discard(deferred);
        for waiter in self.waiters.into_values().filter(|waiter| waiter.stage != Stage::Confirming) {
            output.reject(&waiter.requester, waiter.attempt, Response::Moved);
        }
    }
}
