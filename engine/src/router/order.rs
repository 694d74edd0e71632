//! The order of the commands of one connection. Each rule of docs/reference/order.md that the node
//! of the client enforces is one method here.
//!
//! Invariants for ordered connections (RESP and inline text):
//! - The commands of a connection to one shard take effect in order (`check_same_shard`,
//!   `must_log`).
//! - If a command is refused, all later commands for the same shard that the client sent before it
//!   got the refusal are refused too. The router refuses those that it has not sent to the leader
//!   yet (`refuse_later`). The leader refuses those that are on their way
//!   (`ShardUsage::rejection_epoch`). `note_arrival` finds those that reach the router later.
//! - While a command waits in its shard (LOCK WAIT, FETCH BLOCK), the later commands of the
//!   connection are not sent. Exceptions are the commands with `Op::passes_waiting`, such as UNLOCK
//!   with a token: they take effect at once, but the client gets their replies after that of the
//!   waiting command. They pass an unsent command, or one on a whole topic, only when the shard has
//!   reported that the command really waits (`check_waiting_command`, `may_pass_unsent`).
//!   An ACK or NACK passes no unsent command that needs its delivery (`UnsentJobs`).
//! - A waiting command changes nothing for earlier ones that must be sent again, for example to a
//!   new leader: they do not wait for it, and nothing passes them (`blocking_before`).
//! - Lock commands and EXEC are sent only when every command that the connection sent earlier to
//!   another shard is answered (`check_other_shards`).
//! - PUBLISH begins when the shards have answered all earlier commands. Later commands are sent
//!   meanwhile, except lock commands and EXEC, whose messages must not pass it (`is_settled`,
//!   `check_delayed_publish`).

use alloc::collections::BTreeSet;
use core::ops::Range;

use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Reply};

use super::connection_shards::{ConnectionShards, ShardUsage};
use super::pending_request::{Part, PendingRequest};
use super::routes::Routes;
use super::wait::WaitReason;
use crate::deliberate_bugs::{ActiveBug, Bug};

/// Many requests can wait behind a command such as LOCK WAIT. When it is answered, a request that
/// can have a large reply is sent only while fewer than this number of requests are unanswered.
/// Otherwise the replies could need gigabytes at once.
const HELD_BACK_READS_MAX: u32 = 2;

/// An unanswered command that may wait in its shard, such as LOCK WAIT.
#[derive(Debug, Clone, Copy)]
struct Blocking {
    request: u64,
    /// True if the shard has reported that the command really waits.
    is_confirmed: bool,
    /// True for a command on a whole topic, such as PURGE. It seldom waits, so an UNLOCK passes it
    /// only if `is_confirmed`. Otherwise the lock could end before the write that it protects.
    is_on_whole_topic: bool,
}

/// The topics and IDs of the jobs for which unsent commands act, such as QSTEP.
#[derive(Default)]
pub(super) struct UnsentJobs(BTreeSet<(Bytes, u64)>);

impl UnsentJobs {
    pub(super) fn add(&mut self, request: &PendingRequest) {
        for op in request.parts.iter().filter_map(|part| part.work.op()) {
            self.0.extend(op.continued_jobs().map(|(topic, id)| (topic.clone(), id)));
        }
    }

    /// Returns true if the request would end the delivery of one of these jobs.
    pub(super) fn is_answered_by(&self, request: &PendingRequest) -> bool {
        let answered = request.parts.first().and_then(|part| part.work.op()?.answered_deliveries());
        // Only the default group has steps.
        let Some((topic, None, receipts)) = answered else { return false };
        receipts.iter().any(|receipt| self.0.contains(&(topic.clone(), receipt.id)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Order {
    /// False for a binary connection, to which no rule here applies.
    pub(super) is_ordered: bool,
    pub(super) shards: ConnectionShards,
    blocking: Option<Blocking>,
    /// The newest request that had to wait for the reply to a blocking command.
    held_back_upto: u64,
    /// From the first request for which a PUBLISH waits, to the last such PUBLISH.
    pub(super) delayed_messages: Range<u64>,
    /// The highest `ShardUsage::refused_request`.
    last_refused: u64,
}

/// Commands that follow unanswered ones.
impl Order {
    pub(super) fn new(is_ordered: bool) -> Self {
        Self { is_ordered, ..Self::default() }
    }

    /// Returns true for a read that must be written to the log like a write, because it follows
    /// unanswered writes. Otherwise neither the read nor the writes after it could be sent before
    /// the replies to the earlier writes.
    pub(super) fn must_log(&self, request: &PendingRequest, bug: ActiveBug) -> bool {
        let follows_writes = |part: &Part| self.shards.get(part.shard).is_some_and(|usage| usage.writes > 0);
        let reads_keys = |part: &Part| part.work.op().is_some_and(Op::reads_named_keys);
        !request.access.is_logged()
            && self.is_ordered
            && !bug.is(Bug::ReadOvertakesWrites)
            && request.parts.iter().any(follows_writes)
            && request.parts.iter().all(|part| reads_keys(part) && !part.is_sent())
    }

    /// Checks that a request can be sent although earlier ones are unanswered.
    pub(super) fn check_earlier_requests(
        &self,
        id: u64,
        request: &PendingRequest,
        routes: &Routes,
        bug: ActiveBug,
    ) -> Result<(), WaitReason> {
        if !self.is_ordered {
            return Ok(());
        }
        request.pending_parts().try_for_each(|part| {
            if request.is_lock_command {
                self.check_delayed_publish(id)?;
                self.check_other_shards(part.shard, bug)?;
            }
            self.check_same_shard(request, part.shard, routes, bug)
        })
    }

    fn check_same_shard(
        &self,
        request: &PendingRequest,
        shard: ShardId,
        routes: &Routes,
        bug: ActiveBug,
    ) -> Result<(), WaitReason> {
        let Some(usage) = self.shards.get(shard) else { return Ok(()) };
        let others = match request.access.is_logged() {
            true => usage.reads,
            false if bug.is(Bug::ReadOvertakesWrites) => 0,
            false => usage.writes,
        };
        wait_if(others > 0, WaitReason::OtherAccess)?;
        wait_if(!usage.is_idle() && usage.term != routes.get(shard).term, WaitReason::FormerLeader)
    }

    fn check_other_shards(&self, shard: ShardId, bug: ActiveBug) -> Result<(), WaitReason> {
        let is_busy = self.shards.iter().any(|(other, usage)| *other != shard && !usage.is_idle());
        wait_if(is_busy && !bug.is(Bug::LockOrderIgnored), WaitReason::OtherShards)
    }

    fn check_delayed_publish(&self, id: u64) -> Result<(), WaitReason> {
        wait_if(
            !self.delayed_messages.is_empty() && self.delayed_messages.end <= id,
            WaitReason::DelayedPublish,
        )
    }

    /// Returns true if all commands that were sent or delayed have taken effect.
    pub(super) fn is_settled(&self) -> bool {
        !self.has_blocking()
            && self.delayed_messages.is_empty()
            && self.shards.iter().all(|(_, usage)| usage.is_idle())
    }
}

/// Commands behind one that may wait in its shard.
impl Order {
    pub(super) fn has_blocking(&self) -> bool {
        self.blocking.is_some()
    }

    pub(super) fn is_blocking(&self, id: u64) -> bool {
        self.blocking.is_some_and(|blocking| blocking.request == id)
    }

    pub(super) fn is_confirmed_wait(&self, id: u64) -> bool {
        self.blocking.is_some_and(|blocking| blocking.request == id && blocking.is_confirmed)
    }

    fn blocking_before(&self, id: u64, bug: ActiveBug) -> Option<Blocking> {
        self.blocking.filter(|blocking| blocking.request <= id || bug.is(Bug::WaitHoldsEarlierCommands))
    }

    pub(super) fn is_behind_blocking(&self, id: u64, bug: ActiveBug) -> bool {
        self.blocking_before(id, bug).is_some()
    }

    /// Called when a request is sent. Returns true if later ones must wait for its reply.
    pub(super) fn begin_blocking(&mut self, id: u64, request: &PendingRequest, bug: ActiveBug) -> bool {
        let is_blocking = self.is_ordered && request.wait_us > 0;
        if is_blocking {
            let is_on_whole_topic = request.parts.iter().any(|part| part.work.summary().is_on_whole_topic);
            self.blocking =
                Some(Blocking { request: id, is_confirmed: bug.is(Bug::WaitAssumed), is_on_whole_topic });
        }
        is_blocking
    }

    /// Called when the shard reports that the blocking command really waits.
    pub(super) fn confirm_blocking(&mut self) {
        if let Some(blocking) = &mut self.blocking {
            blocking.is_confirmed = true;
        }
    }

    pub(super) fn end_blocking(&mut self, last_request: u64) {
        self.blocking = None;
        self.held_back_upto = last_request;
    }

    pub(super) fn may_pass_unsent(&self, request: &PendingRequest) -> bool {
        request.passes_waiting && self.blocking.is_some_and(|blocking| blocking.is_confirmed)
    }

    pub(super) fn check_waiting_command(
        &self,
        id: u64,
        request: &PendingRequest,
        bug: ActiveBug,
    ) -> Result<(), WaitReason> {
        // A GETPREFIX goes to the new leader of one shard while it still waits in the others.
        if let Some(blocking) = self.blocking_before(id, bug).filter(|blocking| blocking.request != id) {
            let passes = request.passes_waiting
                && (blocking.is_confirmed || !blocking.is_on_whole_topic)
                && !bug.is(Bug::PassingCommandWaits);
            wait_if(!passes, WaitReason::WaitingCommand)?;
        }
        let unanswered = || self.shards.iter().map(|(_, usage)| usage.reads + usage.writes).sum::<u32>();
        let is_held_back = id <= self.held_back_upto && request.may_have_large_reply;
        wait_if(is_held_back && unanswered() >= HELD_BACK_READS_MAX, WaitReason::LargeReplies)
    }
}

/// Commands after a refusal.
impl Order {
    /// Called for a request that the client has sent without knowing any reply after `known`.
    pub(super) fn note_arrival(&mut self, id: u64, known: u64, bug: ActiveBug) {
        if known < self.last_refused && !bug.is(Bug::RefusalEndsAtRouter) {
            self.shards.extend_refusals(known, id);
        }
    }

    /// Lets the requests fail that arrive before the client knows of the refusal of request `id`.
    pub(super) fn note_lasting_refusal(&mut self, id: u64, shard: ShardId) {
        let usage = self.shards.get_or_insert(shard);
        usage.refused_request = usage.refused_request.max(id);
        self.last_refused = self.last_refused.max(id);
    }

    /// Called when a request was refused for `shard`. Those up to `last_request` fail with it.
    pub(super) fn refuse_later(
        &mut self,
        id: u64,
        request: &PendingRequest,
        shard: ShardId,
        last_request: u64,
    ) {
        if !self.is_ordered {
            return;
        }
        self.shards.get_or_insert(shard).refused_upto = last_request;
        // A RENEW may have passed a waiting command, whose reply then delays that of the RENEW.
        // Such a refusal does not last. Otherwise all renewals would fail until that reply.
        let has_passed = self.blocking.is_some_and(|blocking| blocking.request < id);
        if request.has_lasting_refusal && !has_passed {
            self.note_lasting_refusal(id, shard);
        }
    }

    /// Returns the error for a request that fails with an earlier one.
    pub(super) fn refusal(&self, id: u64, request: &PendingRequest) -> Option<Reply> {
        let is_refused = |usage: &ShardUsage| id <= usage.refused_upto;
        let is_behind = |part: &Part| self.shards.get(part.shard).is_some_and(is_refused);
        let text =
            "an earlier command of this connection to the same shard was rejected; resend both in order";
        (self.is_ordered && request.parts.iter().any(is_behind) && request.parts.iter().all(Part::is_pending))
            .then(|| Reply::error(Code::TryAgain, text))
    }

    /// Called when the router refuses a request itself. Later commands to all its shards fail too.
    pub(super) fn share_refusals(&mut self, request: &PendingRequest) {
        if self.is_ordered {
            self.shards.share_refusals(request.parts.iter().map(|part| part.shard));
        }
    }
}

fn wait_if(must_wait: bool, reason: WaitReason) -> Result<(), WaitReason> {
    if must_wait { Err(reason) } else { Ok(()) }
}
