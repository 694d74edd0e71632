//! Moves messages that cannot be processed to a topic of dead letters, and returns them from there.
//!
//! Invariants:
//! - A dead letter is moved, never dropped. Its new topic is in the same shard, so a single log
//!   entry removes it from the old topic and adds it to the new one.
//! - A moved message gets a new ID, so a late ACK with its old `id@attempt` never settles it. Other
//!   consumer groups still have the message with the old ID.
//! - The setting DLQ at the time of the move determines the new topic. A later QSET DLQ does not
//!   affect older dead letters.

use alloc::boxed::Box;

use bytes::Bytes;
use quorate_protocol::limits::MAX_DELIVER;
use quorate_protocol::op::{DEAD_LETTERS, DEFAULT_GROUP};
use quorate_protocol::reply::Reply;

use super::Queues;
use super::publish::Recipients;
use super::tables::{DeliveryKey, GroupNumber, Message, MessageOptions, Origin, Redrive, State, TopicNumber};
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::work_budget::WorkBudget;

/// The cost of moving a message to another topic, in units of `WorkBudget`, which limits the work
/// of one log entry.
const MOVE_COST: usize = 4;

impl Queues {
    /// Moves a message from a group to the topic of dead letters, because it has failed too often
    /// or was rejected with NACK DEAD. The limits for PUB do not apply: the message is not new, and
    /// must not be lost. `failures` is the number of its failures, including the last one.
    pub(super) fn dead_letter(&mut self, ctx: &Ctx, key: DeliveryKey, failures: u32) {
        let (group, id) = key;
        let message = self.messages.get(id).expect("the caller has seen it");
        assert!(self.deliveries.contains(&key), "a failed message has a row");
        self.remove_delivery(key);
        let row = self.groups.get(&group).expect("every indexed group has a row");
        let (topic, group_name) = (row.topic, row.name.clone());
        let name = self.index.topics[&topic].name.clone();
        let target = self.topic(topic).settings.dlq.clone();
        let target = target.unwrap_or_else(|| Bytes::from([&name, DEAD_LETTERS].concat()));
        let order = message.order();
        let origin =
            Origin { topic: name, group: group_name, failures, priority: order.priority, key: order.key };
        let options = MessageOptions { origin: Some(origin), ..MessageOptions::default() };
        let target = self.open_topic(&target);
        self.ensure_group(ctx, target);
        let new_id = self.next_moved_id(ctx);
        let moved = Message { topic: target, options: Some(Box::new(options)), body: message.body };
        self.add_message(ctx, new_id, moved, (&State::Ready, Recipients::All));
        self.delete_if_settled(ctx, topic, id);
        self.pending.push(group);
    }

    /// Makes dead letters of the waiting messages of a group that have failed too often, because
    /// QSET has lowered MAXDELIVER. If `budget` is used up, the next log entry continues.
    pub(super) fn move_failed_messages(&mut self, ctx: &Ctx, group: GroupNumber, budget: &mut WorkBudget) {
        let max = self.settings(group).max_deliver.unwrap_or(MAX_DELIVER);
        while let Some(&(failures, id)) = self.index.groups[&group].retried.range((max, 0)..).next() {
            if !budget.take(MOVE_COST) {
                return self.interrupt(group);
            }
            self.dead_letter(ctx, (group, id), failures);
        }
    }

    /// Applies REDRIVE: returns the dead letters of a topic to the groups in which they failed.
    pub fn redrive(&mut self, ctx: &Ctx, asker: &Requester, topic: &Bytes, out: &mut Outcomes) {
        let Some(number) = self.topic_number(topic) else { return push_reply(out, *asker, Reply::Int(0)) };
        let index = &self.index.topics[&number];
        let returned =
            index.letters.iter().filter(|(origin, _)| self.find_origin(&origin.0, &origin.1).is_ok());
        let count: usize = returned.map(|(_, count)| count).sum();
        push_reply(out, *asker, Reply::int(count as u64));
        if let Some(&last) = index.main.last() {
            let next = self.topic(number).purged + 1;
            self.redriving.insert(number, Redrive { next, last });
            self.continue_redrives(ctx, &mut WorkBudget::of_command(), out);
        }
    }

    /// Continues REDRIVE: returns as many dead letters as `budget` permits for one log entry. Later
    /// entries return the rest.
    pub(super) fn continue_redrives(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        while let Some((&topic, &Redrive { next, last })) = self.redriving.first() {
            let id = self.index.topics[&topic].main.range(next..=last.max(next)).next().copied();
            let Some(id) = id.filter(|id| *id <= last) else {
                self.redriving.remove(&topic);
                self.remove_topic_if_idle(topic);
                continue;
            };
            if !budget.take(MOVE_COST) {
                break;
            }
            self.redriving.change(&topic, |redrive| redrive.next = id + 1);
            self.return_dead_letter(ctx, topic, id);
        }
        self.deliver(ctx, out);
    }

    /// Finds the group to which a dead letter returns. Returns `None` if its topic does not exist
    /// any more, but can be created again with this group.
    fn find_origin(&self, topic: &Bytes, group: &Bytes) -> Result<Option<GroupNumber>, Reply> {
        self.find_group(topic, Some(group).filter(|name| *name != DEFAULT_GROUP))
    }

    /// Moves a dead letter back to the group in which it failed. Does nothing if a consumer has the
    /// dead letter now, or if the group does not exist any more.
    fn return_dead_letter(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if self.index.special.get(&id).is_none_or(|special| !special.is_free) {
            return;
        }
        let message = self.messages.get(id).expect("an indexed message is stored");
        let Some(origin) = message.origin().cloned() else { return };
        let Ok(group) = self.find_origin(&origin.topic, &origin.group) else { return };
        let target = self.open_topic(&origin.topic);
        let group = group.unwrap_or_else(|| self.index.topics[&target].groups[0]);
        let options = MessageOptions {
            priority: origin.priority,
            key: origin.key,
            is_separate: true,
            is_redriven: true,
            ..MessageOptions::default()
        };
        let returned = Message { topic: target, options: Some(Box::new(options)), body: message.body };
        let new_id = self.next_moved_id(ctx);
        self.add_message(ctx, new_id, returned, (&State::Ready, Recipients::One(group)));
        for group in self.index.topics[&topic].groups.clone() {
            self.remove_delivery((group, id));
        }
        self.delete_message(ctx, topic, id);
    }
}
