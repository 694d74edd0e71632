//! REDRIVE: returns dead letters to the groups in which they failed.
//!
//! A topic can hold millions of dead letters, so each log entry moves a limited number. Those
//! for which `View::no_redrive` names a cause stay.
//!
//! Invariant: the reply comes after the last move, and counts the moves (`topic_commands.rs`).
//! Before `LevelChange::TopicCommandsReplyLast`, the reply comes first.

use alloc::boxed::Box;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Added;

use super::Queues;
use super::dead_letters::{MOVE_COST, MOVED_BYTES_PER_UNIT};
use super::job_end::JobEnd;
use super::messages::Recipients;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::messages::{Message, MessageOptions};
use crate::state::queues::parts::topic_work::{AnsweredRedrive, Redrive, Stage};
use crate::state::queues::types::{DeliveryKey, MessageState, TopicNumber};
use crate::state::work_budget::WorkBudget;

impl Queues {
    /// Begins a REDRIVE. Either replies, or returns the work that comes before the reply.
    pub(super) fn redrive(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        topic: &Bytes,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        let Some(topic) = self.topics.number(topic) else {
            push_reply(out, *requester, Reply::Int(0));
            return None;
        };
        let replies_last =
            ctx.level.has(LevelChange::TopicCommandsReplyLast) || self.bug.is(Bug::LevelIgnored);
        if !replies_last || self.bug.is(Bug::RedriveRepliesFirst) {
            self.begin_answered_redrive(ctx, requester, topic, out);
            return None;
        }
        let last = self.messages.backlog(topic).main().last().copied().unwrap_or(0);
        Some(Stage::Redriving(Redrive { topic, next: 0, last, moved: 0 }))
    }

    /// Moves as many dead letters as `budget` permits. Returns the reply if none is left.
    pub(super) fn advance_redrive(
        &mut self,
        ctx: &Ctx,
        redrive: &mut Redrive,
        budget: &mut WorkBudget,
    ) -> Option<Reply> {
        while let Some(id) = self.next_dead_letter(redrive) {
            let payload_bytes = self.messages.payload_bytes(id).expect("an indexed message is stored");
            let events = self
                .history
                .of_topic(redrive.topic)
                .map_or(0, |_| self.topics.groups_of(redrive.topic).len());
            if !budget.take((1 + events) * (1 + payload_bytes as usize / MOVED_BYTES_PER_UNIT)) {
                return None;
            }
            redrive.next = id + 1;
            if self.view().no_redrive(ctx.level, id).is_none() {
                redrive.moved += u64::from(self.return_dead_letter(ctx, redrive.topic, id));
            }
        }
        self.remove_topic_if_idle(ctx.level, redrive.topic);
        Some(Reply::int(redrive.moved))
    }

    fn next_dead_letter(&self, redrive: &Redrive) -> Option<u64> {
        // Consumers may have settled the messages, and so removed the topic.
        let backlog = self.topics.contains(redrive.topic).then(|| self.messages.backlog(redrive.topic))?;
        let first = redrive.next.max(backlog.last_purged() + 1);
        backlog.main().range(first..).next().copied().filter(|id| *id <= redrive.last)
    }

    /// Applies REDRIVE as before `LevelChange::TopicCommandsReplyLast`.
    fn begin_answered_redrive(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        topic: TopicNumber,
        out: &mut Outcomes,
    ) {
        let backlog = self.messages.backlog(topic);
        let returned = backlog
            .dead_letters()
            .filter(|(origin, _)| self.topics.find_named_group(&origin.0, &origin.1).is_ok());
        let count: usize = returned.map(|(_, count)| count).sum();
        push_reply(out, *requester, Reply::int(count as u64));
        if let Some(&last) = backlog.main().last() {
            let next = backlog.last_purged() + 1;
            self.topic_work.save_answered_redrive(topic, AnsweredRedrive { next, last });
            self.continue_answered_redrives(ctx, &mut WorkBudget::of_command());
            self.deliver(ctx, out);
        }
    }

    pub(super) fn continue_answered_redrives(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        while let Some((topic, AnsweredRedrive { next, last })) = self.topic_work.first_answered_redrive() {
            let id = self.messages.backlog(topic).main().range(next..=last.max(next)).next().copied();
            let Some(id) = id.filter(|id| *id <= last) else {
                self.topic_work.finish_answered_redrive(topic);
                self.remove_topic_if_idle(ctx.level, topic);
                continue;
            };
            if !budget.take(MOVE_COST) {
                break;
            }
            self.topic_work.save_answered_redrive(topic, AnsweredRedrive { next: id + 1, last });
            self.return_dead_letter(ctx, topic, id);
        }
    }

    /// Moves a dead letter back to the group in which it failed. Returns false and does nothing if
    /// a consumer has the dead letter now, or if the group does not exist any more.
    pub(super) fn return_dead_letter(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) -> bool {
        if !self.view().may_return(id) {
            return false;
        }
        let message = self.messages.get(id).expect("an indexed message is stored");
        let Some(origin) = message.origin().cloned() else { return false };
        let Ok(group) = self.topics.find_named_group(&origin.topic, &origin.group) else { return false };
        let target = self.open_topic(&origin.topic);
        let group = group.unwrap_or_else(|| self.topics.groups_of(target)[0]);
        let options = MessageOptions {
            priority: origin.priority,
            tenant: Added(origin.tenant.0.filter(|_| !self.bug.is(Bug::DeadLetterLosesTenant))),
            key: origin.key,
            is_separate: true,
            is_redriven: true,
            details: self.messages.moved_details(ctx, id, &message, None),
            ..MessageOptions::default()
        };
        let returned = Message { topic: target, options: Some(Box::new(options)), body: message.body };
        let new_id = self.counters.next_moved_id(ctx);
        self.add_message(ctx, new_id, returned, (&MessageState::Ready, Recipients::One(group)));
        self.revive_steps(ctx, id, DeliveryKey { group, id: new_id });
        if self.bug.is(Bug::RetriedJobDoubled) {
            return true;
        }
        for group in self.topics.groups_of(topic).to_vec() {
            if self.view().is_unsettled(DeliveryKey { group, id }) {
                self.end_job(ctx, DeliveryKey { group, id }, JobEnd::Revived);
            }
        }
        self.delete_message(ctx, topic, id);
        true
    }
}
