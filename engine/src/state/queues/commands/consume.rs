//! FETCH, SUB and UNSUB.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{NodeId, SessionId};
use quorate_protocol::limits::{CONSUMERS_MAX, FETCH_BYTES_MAX};
use quorate_protocol::op::{Fetch, Group as GroupName, Serve, Sub};
use quorate_protocol::peer::CancelledRequest;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::failures::Cause;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcome, Outcomes, Requester, push_reply};
use crate::state::queues::parts::consumers::{FetchWaiter, Subscription, Worker};
use crate::state::queues::types::{DeliveryKey, GroupNumber, Label, Receiver};
use crate::state::queues::views::checks::plan::FetchBudget;

impl Queues {
    /// Applies FETCH: returns ready messages, or waits for them.
    pub fn fetch(&mut self, ctx: &Ctx, requester: &Requester, op: Fetch, out: &mut Outcomes) {
        let group = match self.topics.find_group(&op.topic, op.group.as_ref()) {
            Ok(group) => group,
            Err(unknown) => return push_reply(out, *requester, unknown),
        };
        let waiter = |group| waiter(ctx, requester, &op, group);
        let messages = group.and_then(|group| {
            self.fetch_ready(ctx, &waiter(group), &mut FetchBudget::default(), out.audience)
        });
        if messages.is_some() || op.block == 0 {
            push_reply(out, *requester, messages.unwrap_or(Reply::Nil));
        } else {
            match self.open_for_consumer(ctx, &op.topic, group) {
                Ok(group) => self.consumers.add_waiter(ctx.at.serial(), waiter(group)),
                Err(full) => return push_reply(out, *requester, full),
            }
            out.push(Outcome::Waits { to: *requester });
        }
        self.deliver(ctx, out);
    }

    /// Returns true if a FETCH would get no message, and would begin no pause after crashes.
    #[must_use]
    pub fn has_nothing_for(&self, op: &Fetch) -> bool {
        let has_nothing = |group| {
            (self.view().ready(group) == 0 || self.view().is_throttled(group))
                && self.throttles.crash_streak(group).is_none_or(|streak| streak.until.is_some())
        };
        self.topics.find_group(&op.topic, op.group.as_ref()).is_ok_and(|group| group.is_none_or(has_nothing))
    }

    /// Applies a FETCH without BLOCK in a transaction. Its messages reduce `budget`.
    pub(crate) fn fetch_within(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &Fetch,
        budget: &mut FetchBudget,
        out: &mut Outcomes,
    ) {
        // Below `FETCH_BYTES_MAX`, the limit holds for the first message too. So the reply to the
        // transaction cannot become too large.
        let mut own = FetchBudget { bytes: budget.bytes.min(FETCH_BYTES_MAX - 1), ..*budget };
        let reply = match self.topics.find_group(&op.topic, op.group.as_ref()) {
            Err(unknown) => unknown,
            Ok(None) => Reply::Nil,
            Ok(_) if own.bytes == 0 && ctx.level.has(LevelChange::MessageBytesBudgeted) => Reply::Nil,
            Ok(Some(group)) => self
                .fetch_ready(ctx, &waiter(ctx, requester, op, group), &mut own, out.audience)
                .unwrap_or(Reply::Nil),
        };
        *budget = FetchBudget { bytes: budget.bytes.saturating_sub(reply.weight()), work: own.work };
        push_reply(out, *requester, reply);
    }

    /// Replies nil to a waiting FETCH.
    pub(super) fn end_waiting_fetch(&mut self, position: u64, out: &mut Outcomes) {
        let waiter = self.consumers.remove_waiter(position);
        push_reply(out, waiter.requester, Reply::Nil);
        self.dispatch.wake(waiter.group);
    }

    /// Ends the wait of a cancelled request and returns true, if it is a waiting FETCH.
    pub(crate) fn cancel(&mut self, ctx: &Ctx, cancelled: &CancelledRequest, out: &mut Outcomes) -> bool {
        let Some(position) = self.consumers.waiters().find(cancelled) else { return false };
        self.end_waiting_fetch(position, out);
        self.deliver(ctx, out);
        true
    }

    /// Returns true for a waiting FETCH, and for an unfinished command on a whole topic.
    pub(crate) fn is_waiting(&self, requester: &Requester) -> bool {
        let fetch = CancelledRequest { conn: requester.conn, request: requester.request, client: None };
        self.consumers.waiters().find(&fetch).is_some()
            || self
                .topic_work
                .commands_from(0)
                .any(|(_, command)| command.requester.is_same_attempt(requester))
    }

    /// Returns the messages that a FETCH has got, without a failure. Returns true if it had any.
    pub(crate) fn take_back(&mut self, ctx: &Ctx, requester: &Requester, out: &mut Outcomes) -> bool {
        let keys: Vec<DeliveryKey> = self.deliveries.fetched_by(requester.conn, requester.request).collect();
        for key in &keys {
            self.return_message(ctx, *key, Cause::Aborted, None);
        }
        self.deliver(ctx, out);
        !keys.is_empty()
    }

    /// Applies SUB: the connection receives the messages of a group without further requests.
    pub fn sub(&mut self, ctx: &Ctx, requester: &Requester, op: Sub, out: &mut Outcomes) {
        let found = self.topics.find_group(&op.topic, op.group.as_ref()).and_then(|group| match group {
            Some(group) if self.consumers.subscriptions().contains((group, requester.conn)) => Ok(group),
            _ => self.open_for_consumer(ctx, &op.topic, group),
        });
        let group = match found {
            Ok(group) => group,
            Err(refusal) => return push_reply(out, *requester, refusal),
        };
        let worker = op.worker.as_deref().map(|name| Label::new(name));
        let subscription = Subscription {
            prefetch: op.prefetch,
            full: op.full,
            lease: op.lease,
            worker,
            isolates: op.isolates,
            last_served: 0,
        };
        self.consumers.subscribe((group, requester.conn), subscription);
        self.throttles.note_consumer(group, ctx.time);
        self.dispatch.wake(group);
        push_reply(out, *requester, Reply::OK);
        self.deliver(ctx, out);
    }

    /// Applies UNSUB: ends a subscription.
    pub fn unsub(&mut self, ctx: &Ctx, requester: &Requester, op: &GroupName, out: &mut Outcomes) {
        let group = match self.topics.find_group(&op.topic, op.group.as_ref()) {
            Ok(group) => group,
            Err(unknown) => return push_reply(out, *requester, unknown),
        };
        let existed = group.is_some_and(|group| {
            while self.consumers.forget_unanswered((group, requester.conn)) {}
            self.dispatch.wake(group);
            self.consumers.unsubscribe((group, requester.conn))
        });
        self.deliver(ctx, out);
        push_reply(out, *requester, Reply::Int(i64::from(existed)));
    }

    /// Applies QSERVE: the connection becomes a worker of a group, or with no slots announces its
    /// stop.
    pub fn serve(&mut self, ctx: &Ctx, requester: &Requester, op: &Serve, out: &mut Outcomes) {
        let excuses_stops =
            ctx.level.has(LevelChange::StopsExcused) && !self.bug.is(Bug::AnnouncedStopCounts);
        let result = self.topics.find_group(&op.topic, op.group.as_ref()).and_then(|group| {
            if let Some(group) = group.filter(|_| excuses_stops) {
                self.deliveries.set_stopping(requester.conn, group, &op.worker, op.slots == 0);
            }
            let workers = self.consumers.workers();
            let known = group.and_then(|group| Some((group, workers.get((requester.conn, group))?)));
            if op.slots == 0 {
                // Another worker on this connection may have replaced the row.
                if let Some((group, _)) = known.filter(|(_, worker)| *worker.name == *op.worker) {
                    self.consumers.workers_mut().remove((requester.conn, group));
                    self.dispatch.wake(group);
                }
                return Ok(());
            }
            let group = match group {
                Some(group) if known.is_some() || workers.count(group) < CONSUMERS_MAX => group,
                Some(_) => return Err(too_many_consumers()),
                None => self.open_for_consumer(ctx, &op.topic, None)?,
            };
            let worker = Worker { name: Label::new(&op.worker), slots: op.slots };
            self.consumers.workers_mut().insert((requester.conn, group), worker);
            Ok(())
        });
        self.deliver(ctx, out);
        push_reply(out, *requester, result.err().unwrap_or(Reply::OK));
    }

    /// Returns the group for a new consumer. Creates the topic if it does not exist.
    ///
    /// At a limit, the error code is ERR, because BUSY tells the client that its command was not
    /// written to the log. This command was.
    fn open_for_consumer(
        &mut self,
        ctx: &Ctx,
        topic: &Bytes,
        group: Option<GroupNumber>,
    ) -> Result<GroupNumber, Reply> {
        // The limit for topics does not apply, so that a worker can start while others have many
        // topics. The empty topic is removed with its last consumer.
        if !ctx.level.has(LevelChange::QueueLimitsRaised) {
            self.view().check_topic_limit(ctx, topic).map_err(|full| Reply::error(Code::Err, full))?;
        }
        if group.is_some_and(|group| self.consumers.count(group) >= CONSUMERS_MAX) {
            return Err(too_many_consumers());
        }
        Ok(group.unwrap_or_else(|| {
            let topic = self.open_topic(topic);
            self.topics.groups_of(topic)[0]
        }))
    }

    /// Applies `Work::SetUnreached`.
    pub(crate) fn set_unreached(&mut self, ctx: &Ctx, sessions: &[(NodeId, SessionId)], out: &mut Outcomes) {
        let old: Vec<_> = self.consumers.unreached().collect();
        for conn in self.consumers.sessions() {
            let session = (conn.node, conn.session);
            let change = match (old.contains(&session), sessions.contains(&session)) {
                (false, true) => "is unreached; its consumers get no messages until it is back",
                (true, false) => "is reached again; its consumers get messages",
                _ => continue,
            };
            out.push(Outcome::Notice(format!("node {} {change}", conn.node.0)));
        }
        for group in self.consumers.set_unreached(sessions) {
            if self.view().ready(group) > 0 {
                self.dispatch.wake(group);
            }
        }
        self.deliver(ctx, out);
    }

    /// Gives a waiting FETCH to the connection on which its client session has repeated it. The
    /// client may have left an unreached node, where the FETCH would get no message.
    pub(crate) fn move_detached_fetch(&mut self, requester: &Requester) {
        let Requester { conn, request, client } = *requester;
        if let Some(position) = self.consumers.waiters().find(&CancelledRequest { conn, request, client })
            && self.consumers.waiters().get(position).receiver == Receiver::Detached
        {
            let waiter = self.consumers.remove_waiter(position);
            self.topics.interrupt(waiter.group);
            self.consumers.add_waiter(position, FetchWaiter { requester: *requester, ..waiter });
        }
    }

    /// Notes that messages to subscribers may have been lost on their way, if log entries before
    /// `index` have delivered them. This happens when the leader changes or a link fails.
    pub fn note_lost_pushes(&mut self, index: u64) {
        if self.bug.is(Bug::LostPushesCounted) {
            return;
        }
        self.lose_throttles_with_leader();
        self.counters.note_lost_pushes(index);
        // Some leases may have ended before the failure was noticed. Their subscriptions must not
        // wait for an answer any more.
        for group in self.consumers.forget_all_unanswered() {
            self.topics.interrupt(group);
        }
    }
}

fn too_many_consumers() -> Reply {
    let text = format!("the group has {CONSUMERS_MAX} consumers, which is the limit; end some of them");
    Reply::error(Code::Err, text)
}

fn waiter(ctx: &Ctx, requester: &Requester, op: &Fetch, group: GroupNumber) -> FetchWaiter {
    let receiver = if op.detached { Receiver::Detached } else { Receiver::Fetch };
    let deadline = ctx.time.saturating_add(op.block);
    FetchWaiter {
        group,
        requester: *requester,
        count: op.count,
        worker: op.worker.as_deref().map(|name| Label::new(name)),
        lease: op.lease,
        receiver,
        deadline,
        is_full: op.full,
        isolates: op.isolates,
    }
}
