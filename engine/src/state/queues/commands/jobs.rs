//! QREMOVE and QRETRY.
//!
//! Invariant: a command is checked for all its IDs and their children before it changes anything.

use alloc::vec::Vec;
use quorate_protocol::limits::MULTI_WORK_MAX;
use quorate_protocol::op::JobIds;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::job_end::JobEnd;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::steps::{DEAD, JobKey, job_key};
use crate::state::queues::types::{DeliveryKey, MessageState, NEVER, TopicNumber};
use crate::state::queues::views::descendants::Descendants;
use crate::state::queues::views::jobs::{JobAction, Located};

const TOO_MANY_JOBS: &str =
    "nothing was done: these jobs would delay other clients for too long; name fewer at a time";
const TOO_MANY_CHILDREN: &str = "nothing was done: these jobs would delay other clients for too long; name fewer at \
    a time, or first name their children, which QSTEPS lists";

impl Queues {
    /// Applies QREMOVE or QRETRY.
    pub(crate) fn change_jobs(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &JobIds,
        action: JobAction,
        out: &mut Outcomes,
    ) {
        let descendants = self.view().descendants(op, action);
        if !self.in_transaction {
            if self.view().named_jobs_work(op, action) + descendants.work > MULTI_WORK_MAX {
                let text = if op.children { TOO_MANY_CHILDREN } else { TOO_MANY_JOBS };
                return push_reply(out, *requester, Reply::error(Code::TooBig, text));
            }
            if let Some(refusal) = self.view().check_jobs(op).err().or(descendants.refusal.clone()) {
                return push_reply(out, *requester, refusal);
            }
        }
        let mut jobs = descendants.jobs;
        self.change_descendants(ctx, op, descendants, action, out);
        for &id in &op.ids {
            // In a transaction, the job may have become a dead letter since the check.
            let is_permitted = |message: &Located| op.rights.cover(self.topics.name(message.topic));
            let messages: Vec<Located> = self.view().named_messages(op, id).filter(is_permitted).collect();
            let mut has_changed = false;
            let forgotten = self
                .view()
                .forgotten_job(op, id)
                .filter(|first| self.publisher_ids.of_message(first.topic, first.id).next().is_some());
            // `deliver` then removes the topic if it is empty.
            if let Some(group) = forgotten.and_then(|first| self.topics.groups_of(first.topic).first()) {
                self.dispatch.wake(*group);
            }
            for message in messages {
                has_changed |= match action {
                    JobAction::Remove => {
                        self.remove(ctx, message, out);
                        true
                    }
                    JobAction::Retry => self.retry(ctx, op, message),
                };
            }
            // The events of the removal have needed the name.
            if let Some(Located { topic, id }) = forgotten {
                for key in self.publisher_ids.of_message(topic, id).collect::<Vec<_>>() {
                    self.publisher_ids.remove(self.topics.get(topic), key);
                }
                self.statistics.mark_changed(topic);
            }
            jobs += u64::from(has_changed);
        }
        push_reply(out, *requester, Reply::int(jobs));
        self.deliver(ctx, out);
    }

    fn change_descendants(
        &mut self,
        ctx: &Ctx,
        op: &JobIds,
        found: Descendants,
        action: JobAction,
        out: &mut Outcomes,
    ) {
        for (parent, labels) in &found.forgotten {
            self.steps.forget_children(*parent, labels);
            self.statistics.mark_changed(parent.group);
        }
        // Children go before their parents, so that their events still show them.
        for message in found.messages.into_iter().rev() {
            match action {
                JobAction::Remove => self.remove_job(ctx, message.topic, message.id, out),
                JobAction::Retry => _ = self.retry(ctx, op, message),
            }
        }
    }

    /// Removes a job from all groups of a topic, in whichever state it is.
    pub(super) fn remove_job(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64, out: &mut Outcomes) {
        self.pass_on_abandonment(ctx, JobKey { id, group: DEAD }, true);
        for group in self.topics.groups_of(topic).to_vec() {
            if self.view().is_unsettled(DeliveryKey { group, id }) {
                self.end_job(ctx, DeliveryKey { group, id }, JobEnd::Removed(out));
            }
            self.dispatch.wake(group);
        }
        self.delete_message(ctx, topic, id);
    }

    fn remove(&mut self, ctx: &Ctx, Located { topic, id }: Located, out: &mut Outcomes) {
        let is_leased = |group: &u64| {
            self.deliveries.get(DeliveryKey { group: *group, id }).is_some_and(|row| row.lease().is_some())
        };
        if !(self.bug.is(Bug::RemovedJobCommits) && self.topics.groups_of(topic).iter().any(is_leased)) {
            self.remove_job(ctx, topic, id, out);
            self.take_next_message(Bug::RemoveTakesNextMessage, ctx, topic, id);
        }
    }

    /// With this deliberate bug, removes the job that follows `id` in its topic.
    pub(super) fn take_next_message(&mut self, bug: Bug, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if !self.bug.is(bug) {
            return;
        }
        let next = self.messages.backlog(topic).main().range(id + 1..).next().copied();
        if let Some(next) = next {
            self.remove_job(ctx, topic, next, &mut Outcomes::new());
        }
    }

    /// Revives a dead letter, or ends the delay or the wait of a job. Returns false if that changes
    /// nothing.
    fn retry(&mut self, ctx: &Ctx, op: &JobIds, message @ Located { topic, id }: Located) -> bool {
        let groups = self.topics.groups_of(topic).to_vec();
        if self.messages.origin(id).is_some() {
            if self.bug.is(Bug::RetriedJobLost) {
                self.remove(ctx, message, &mut Outcomes::new());
                return true;
            }
            // `deliver` then removes the topic if it is empty.
            if let Some(group) = groups.first() {
                self.dispatch.wake(*group);
            }
            return self.return_dead_letter(ctx, topic, id);
        }
        let mut has_changed = false;
        for key in groups.into_iter().map(|group| DeliveryKey { group, id }) {
            if !op.reaches(&self.topics.group(key.group).name) && !self.bug.is(Bug::RetryIgnoresGroup) {
                continue;
            }
            // A message that waits for an earlier one with its UNIQUE text must not run beside it.
            let state = self.deliveries.get(key).map(|row| &row.state);
            if matches!(state, Some(MessageState::Delayed(..NEVER) | MessageState::Scheduled(_)))
                || self.view().current_wait(job_key(key)).is_some()
            {
                // Groups share a TTL. If it began now, it could end while the others still wait.
                let due = state.and_then(|state| state.delay_end(self.clock)).filter(|_| op.group.is_some());
                if let Some(due) = due {
                    self.messages.start_ttl(&Ctx { time: due.max(ctx.time), ..*ctx }, id);
                }
                self.end_delay(ctx, key);
                has_changed = true;
            }
        }
        has_changed
    }
}
