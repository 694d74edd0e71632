//! Commands on a whole topic (`Op::whole_topic`), whose work may need many log entries.
//!
//! PURGE and QDEL take effect at once, because they only mark messages as deleted. REDRIVE,
//! GROUPADD FROM START, GROUPDEL and a lower MAXDELIVER must examine each message, QFORGET each
//! name, and new default limits each tenant.
//!
//! Invariants:
//! - A command replies after its last slice. So a command that follows the reply sees the complete
//!   result.
//! - Of two such commands on related topics, the later one begins when the earlier one has replied.
//!   So it neither deletes nor misses the messages that are about to move.
//!
//! Other commands, such as PUB and FETCH, never wait here.

use alloc::format;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::REDRIVES_MAX;
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcome, Outcomes, Requester, push_reply};
use crate::state::queues::parts::topic_work::{Stage, TopicCommand};
use crate::state::work_budget::WorkBudget;

/// The cost of beginning a command that has waited, in units of `WorkBudget`.
const BEGIN_COST: usize = 32;
/// A GROUPDEL deletes this many messages for one unit of `WorkBudget`, because its client waits.
const SWEPT_PER_UNIT: usize = 16;

impl Queues {
    /// Applies REDRIVE, PURGE, QDEL, QFORGET, GROUPADD, GROUPDEL or QSET.
    pub fn apply_to_topic(&mut self, ctx: &Ctx, requester: &Requester, op: Op, out: &mut Outcomes) {
        let Some(topic) = op.whole_topic().cloned() else {
            let rest = self.begin(ctx, requester, op, out);
            return assert!(rest.is_none(), "only a command on a whole topic needs several entries");
        };
        if self.topic_work.command_count() >= REDRIVES_MAX {
            let text = format!(
                "{REDRIVES_MAX} commands such as REDRIVE or PURGE are in progress, which is the limit; retry later"
            );
            return push_reply(out, *requester, Reply::error(Code::Err, text));
        }
        let must_wait = self.must_wait(ctx, &topic);
        let command = TopicCommand { requester: *requester, topic, stage: Stage::Waiting(op) };
        let rest = if must_wait {
            Some(command)
        } else {
            let mut budget = WorkBudget::of_command();
            self.advance(ctx, command, &mut budget, out)
        };
        if let Some(rest) = rest {
            self.topic_work.save_command(ctx.at.serial(), rest);
            out.push(Outcome::Waits { to: *requester });
        }
    }

    /// Returns true if an earlier command is in progress whose result may depend on this topic.
    fn must_wait(&self, ctx: &Ctx, topic: &Bytes) -> bool {
        if !ctx.level.has(LevelChange::TopicCommandsReplyLast) || self.bug.is(Bug::DeletionOvertakesRedrive) {
            return false;
        }
        self.has_answered_redrives()
            || self.view().has_backfill(topic)
            || self
                .topic_work
                .commands_from(0)
                .any(|(_, command)| self.view().are_related(&command.topic, topic))
    }

    /// Returns true while a REDRIVE of an earlier feature level moves dead letters after its reply.
    fn has_answered_redrives(&self) -> bool {
        self.topic_work.has_answered_redrives() && !self.bug.is(Bug::RedriveRepliesFirst)
    }

    /// Continues the commands in progress, the oldest first, as far as `budget` permits.
    pub(super) fn continue_topic_commands(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        let mut next = 0;
        let mut may_begin = !self.has_answered_redrives();
        while self.topic_work.command_count() > 0 && budget.has_units() {
            let Some((position, command)) = self.topic_work.commands_from(next).next() else { return };
            next = position + 1;
            may_begin = may_begin && !self.view().has_backfill(&command.topic);
            if matches!(command.stage, Stage::Waiting(_)) && !(may_begin && budget.take(BEGIN_COST)) {
                continue;
            }
            if let Some(rest) = self.advance(ctx, command.clone(), budget, out) {
                self.topic_work.save_command(position, rest);
                may_begin = false;
            } else {
                self.topic_work.finish_command(position);
            }
        }
    }

    /// Does as much of a command as `budget` permits. Either replies, or returns the rest.
    fn advance(
        &mut self,
        ctx: &Ctx,
        mut command: TopicCommand,
        budget: &mut WorkBudget,
        out: &mut Outcomes,
    ) -> Option<TopicCommand> {
        // Consumers may have settled all messages, and so removed the topic.
        let topic = self.topics.number(&command.topic);
        let reply = match command.stage {
            Stage::Waiting(op) => {
                command.stage = self.begin(ctx, &command.requester, op, out)?;
                return self.advance(ctx, command, budget, out);
            }
            Stage::Redriving(ref mut redrive) => self.advance_redrive(ctx, redrive, budget),
            Stage::Forgetting(ref mut progress) => self.advance_forgetting(ctx, progress, budget),
            Stage::MovingFailed => {
                let is_done = topic.is_none_or(|topic| {
                    for group in self.topics.groups_of(topic).to_vec() {
                        self.move_failed_messages(ctx, group, budget);
                    }
                    !self.view().has_failed_messages(topic)
                });
                is_done.then_some(Reply::OK)
            }
            Stage::Backfilling => (!self.view().has_backfill(&command.topic)).then_some(Reply::OK),
            Stage::ScanningTenants => (!self.view().is_scanning_tenants(&command.topic)).then_some(Reply::OK),
            Stage::Sweeping => {
                let is_done = topic.is_none_or(|topic| {
                    budget.spend_in_parts(SWEPT_PER_UNIT, |parts| {
                        self.continue_deletions_in(ctx, topic..=topic, parts, out)
                    })
                });
                is_done.then_some(Reply::Int(1))
            }
        };
        let rest = match reply {
            Some(reply) => {
                push_reply(out, command.requester, reply);
                None
            }
            None => Some(command),
        };
        self.deliver(ctx, out);
        rest
    }

    /// Does the first slice of a command. Either replies, or returns the work that comes before the
    /// reply.
    fn begin(&mut self, ctx: &Ctx, requester: &Requester, op: Op, out: &mut Outcomes) -> Option<Stage> {
        match op {
            Op::Redrive(topic) => return self.redrive(ctx, requester, &topic, out),
            Op::GroupDel(op) => return self.delete_consumer_group(ctx, requester, &op, out),
            Op::QSet(op) => return self.qset(ctx, requester, *op, out),
            Op::SetTenant(op) => return self.set_tenant(ctx, requester, &op, out),
            Op::GroupAdd(op) => return self.add_consumer_group(ctx, requester, op, out),
            Op::ForgetNames(op) => return self.forget_names(ctx, requester, &op, out),
            Op::Purge(topic) => self.purge(ctx, requester, &topic, out),
            Op::QDel(topic) => self.delete_topic(ctx, requester, &topic, out),
            _ => push_reply(out, *requester, Reply::error(Code::Err, "this is not a command on a topic")),
        }
        None
    }
}
