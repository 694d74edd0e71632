//! Finds jobs by their IDs, and applies QREMOVE and QRETRY.
//!
//! A job consists of several messages if it has become a dead letter in some of its groups. Its
//! first ID names them all, and any other ID only its own message.
//!
//! Invariants:
//! - To find a job reads no message file, and does not depend on the length of a backlog.
//! - A command is checked for all its IDs before it changes anything.

use alloc::format;
use alloc::vec::Vec;
use core::iter;

use bytes::Bytes;
use quorate_protocol::limits::MULTI_WORK_MAX;
use quorate_protocol::op::{DeadLetterRights, JobIds};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::rows::{MessageState, NEVER, TopicNumber};
use super::step_rows::record_key;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

/// A message, and the topic that holds it.
#[derive(Clone, Copy)]
pub(super) struct Located {
    pub topic: TopicNumber,
    pub id: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobAction {
    Remove,
    Retry,
}

impl Queues {
    /// The messages of a job that are in the topic `name`, or have died there.
    pub(super) fn find_job(&self, name: &Bytes, id: u64) -> impl Iterator<Item = Located> {
        let named = self.topics.number(name);
        iter::once(id).chain(self.backlogs.moved_from(id)).filter_map(move |id| self.locate(name, named, id))
    }

    /// Finds one message for `find_job`. `named` is the number of the topic, if it exists.
    pub(super) fn locate(&self, name: &Bytes, named: Option<TopicNumber>, id: u64) -> Option<Located> {
        let dead = self
            .backlogs
            .options(id)
            .filter(|options| options.origin().is_some_and(|origin| origin.0 == name));
        let topic = dead.map(|options| options.topic).or(named)?;
        self.groups
            .of_topic(topic)
            .iter()
            .any(|group| self.is_unsettled((*group, id)))
            .then_some(Located { topic, id })
    }

    pub(super) fn check_rights(&self, rights: &DeadLetterRights, topic: TopicNumber) -> Result<(), Reply> {
        let name = self.topics.name(topic);
        if rights.cover(name) {
            return Ok(());
        }
        let text = format!("the user has no permissions for the dead letters in '{}'", name.escape_ascii());
        Err(Reply::error(Code::NoPerm, text))
    }

    /// The messages that a QREMOVE or QRETRY names, if the user may change them all.
    pub(super) fn check_jobs(&self, op: &JobIds) -> Result<Vec<Located>, Reply> {
        let found: Vec<Located> = op.ids.iter().flat_map(|id| self.find_job(&op.topic, *id)).collect();
        // The publisher IDs of a dead letter belong to its first topic.
        let first_topics = op.ids.iter().filter_map(|id| Some(self.forgotten_ids(op, *id).next()?.0));
        let mut topics = found.iter().map(|message| message.topic).chain(first_topics);
        topics.try_for_each(|topic| self.check_rights(&op.rights, topic))?;
        Ok(found)
    }

    /// Applies QREMOVE or QRETRY.
    pub(crate) fn steer(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &JobIds,
        action: JobAction,
        out: &mut Outcomes,
    ) {
        if !self.in_transaction {
            if self.jobs_work(op, action) > MULTI_WORK_MAX {
                let text = "nothing was done: these jobs would delay other clients for too long; name fewer at a time";
                return push_reply(out, *requester, Reply::error(Code::TooBig, text));
            }
            if let Err(refusal) = self.check_jobs(op) {
                return push_reply(out, *requester, refusal);
            }
        }
        let mut jobs = 0;
        for &id in &op.ids {
            // A NACK of the same transaction may have made a dead letter since the check.
            let is_permitted = |message: &Located| op.rights.cover(self.topics.name(message.topic));
            let messages: Vec<Located> = self.find_job(&op.topic, id).filter(is_permitted).collect();
            let mut has_changed = false;
            self.forget_publisher_ids(op, id);
            for message in messages {
                has_changed |= match action {
                    JobAction::Remove => {
                        let groups = self.groups.of_topic(message.topic).iter();
                        groups.for_each(|group| self.report_removal(ctx, (*group, message.id), out));
                        self.remove(ctx, message)
                    }
                    JobAction::Retry => self.retry(ctx, message),
                };
            }
            jobs += u64::from(has_changed);
        }
        push_reply(out, *requester, Reply::int(jobs));
        self.deliver(ctx, out);
    }

    /// The publisher IDs that a QREMOVE frees for one of its ids, also if that job is gone.
    pub(super) fn forgotten_ids(&self, op: &JobIds, id: u64) -> impl Iterator<Item = &(TopicNumber, Bytes)> {
        let forgets = (op.forget.is_some() && !self.bug.is(Bug::ForgetIgnored))
            || self.bug.is(Bug::RemoveAlwaysForgets);
        let first_id = forgets.then(|| self.first_id_of_job(&op.topic, id)).flatten();
        first_id.into_iter().flat_map(|id| self.publisher_ids.of_message(id))
    }

    /// A job that is gone is known only by the publisher IDs in its topic.
    fn first_id_of_job(&self, name: &Bytes, id: u64) -> Option<u64> {
        if let Some(Located { id, .. }) = self.find_job(name, id).next() {
            return Some(self.backlogs.options(id).and_then(|options| options.first_id()).unwrap_or(id));
        }
        let (topic, _) = self.publisher_ids.of_message(id).next()?;
        (self.topics.name(*topic) == name).then_some(id)
    }

    fn forget_publisher_ids(&mut self, op: &JobIds, id: u64) {
        for (topic, id) in self.forgotten_ids(op, id).cloned().collect::<Vec<_>>() {
            self.publisher_ids.remove(self.topics.get(topic), id);
            // `deliver` then removes the topic if it is empty.
            self.groups.of_topic(topic).first().into_iter().for_each(|group| self.dispatch.wake(*group));
        }
    }

    fn remove(&mut self, ctx: &Ctx, Located { topic, id }: Located) -> bool {
        let is_leased =
            |group: &u64| self.deliveries.get((*group, id)).is_some_and(|row| row.lease().is_some());
        if !(self.bug.is(Bug::RemovedJobCommits) && self.groups.of_topic(topic).iter().any(is_leased)) {
            self.delete_in_all_groups(ctx, topic, id);
            self.take_next_message(Bug::RemoveTakesNextMessage, ctx, topic, id);
        }
        true
    }

    fn retry(&mut self, ctx: &Ctx, message @ Located { topic, id }: Located) -> bool {
        let groups = self.groups.of_topic(topic).to_vec();
        if self.backlogs.origin(id).is_some() {
            if self.bug.is(Bug::RetriedJobLost) {
                return self.remove(ctx, message);
            }
            // `deliver` then removes the topic if it is empty.
            groups.first().into_iter().for_each(|group| self.dispatch.wake(*group));
            return self.return_dead_letter(ctx, topic, id);
        }
        let mut has_changed = false;
        for key in groups.into_iter().map(|group| (group, id)) {
            // A message that waits for an earlier one with its UNIQUE text must not run beside it.
            let state = self.deliveries.get(key).map(|row| &row.state);
            if matches!(state, Some(MessageState::Delayed(..NEVER) | MessageState::Scheduled(_)))
                || self.present_wait(record_key(key)).is_some()
            {
                self.end_delay(ctx, key);
                has_changed = true;
            }
        }
        has_changed
    }
}
