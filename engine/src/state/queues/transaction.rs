//! Checks the queue commands of a transaction, and delays deliveries until its end.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use core::slice;

use bytes::Bytes;
use quorate_protocol::op::{Op, Pub, Receipt};
use quorate_protocol::reply::Reply;

use super::Queues;
use super::tables::{DeliveryKey, State};
use crate::state::outcome::{Ctx, Outcomes, Requester};

/// The changes to queues by those commands of a transaction that are already checked. EXEC checks
/// all commands before it applies the first one.
#[derive(Debug, Default)]
pub struct QueuePlan {
    /// The deliveries that an ACK, NACK or EXTEND of the transaction names. A transaction may
    /// contain only one such command for each delivery: a second one could only be checked after
    /// the first one was applied.
    settled: BTreeSet<DeliveryKey>,
    /// The deliveries that ACK removes, and those that NACK removes because the message becomes a
    /// dead letter.
    removed: BTreeSet<DeliveryKey>,
    /// For each topic: the number of messages that ACK and NACK remove. They make room for new
    /// messages.
    freed: BTreeMap<Bytes, usize>,
    /// The number of messages that ACK and NACK remove from the shard.
    pub(super) removed_items: u64,
    /// The additions of all PUBs, by topic.
    added: BTreeMap<Bytes, Added>,
    /// The number of messages and publisher IDs that PUBs add to the shard, and of the dead letters
    /// that NACKs add.
    pub(super) added_items: u64,
    /// The number of topics that PUBs create.
    new_topics: usize,
    /// The topics from which the transaction fetches messages. A fetched message does not wait any
    /// more, so a later PUB with the same UNIQUE text may store another one.
    fetched: BTreeSet<Bytes>,
}

/// The messages, publisher IDs and UNIQUE texts that the PUBs of a transaction add to a topic.
#[derive(Debug, Default)]
struct Added {
    messages: usize,
    /// The publisher IDs (option ID). A later PUB with one of them adds nothing.
    ids: BTreeSet<Bytes>,
    /// The UNIQUE texts of the added messages that wait for their first delivery. A later PUB with
    /// one of them adds no message.
    uniques: BTreeSet<Bytes>,
}

impl QueuePlan {
    /// The numbers of messages and publisher IDs that the transaction adds to a topic, and the
    /// number of messages that it removes.
    pub(super) fn of_topic(&self, topic: &Bytes) -> (usize, usize, usize) {
        let (messages, ids) = self.added.get(topic).map_or((0, 0), |added| (added.messages, added.ids.len()));
        (messages, ids, self.freed.get(topic).copied().unwrap_or(0))
    }

    /// Records a FETCH. It may deliver the messages that earlier commands have published.
    pub fn add_fetch(&mut self, topic: &Bytes) {
        self.fetched.insert(topic.clone());
        if let Some(added) = self.added.get_mut(topic) {
            added.uniques.clear();
        }
    }

    /// Records a PUB that stores its publisher ID, if it has one.
    fn add_id(&mut self, op: &Pub) {
        let added = self.added.entry(op.topic.clone()).or_default();
        added.ids.extend(op.id.clone());
        self.added_items += u64::from(op.id.is_some());
    }

    /// Records a PUB that stores a message. `is_new` is true if the topic does not exist yet.
    fn add_message(&mut self, op: &Pub, is_new: bool) {
        self.new_topics += usize::from(is_new && !self.added.contains_key(&op.topic));
        self.add_id(op);
        let added = self.added.entry(op.topic.clone()).or_default();
        added.messages += 1;
        added.uniques.extend(op.unique.clone());
        self.added_items += 1;
    }
}

fn error_text(reply: &Reply) -> String {
    reply.failure().map_or_else(String::new, |failure| failure.text.clone())
}

impl Queues {
    /// Checks that an ACK, NACK or EXTEND in a transaction can be applied: it names the newest
    /// delivery of each message, and the delivery is not settled yet. The consumer group of a FETCH
    /// must exist.
    ///
    /// # Errors
    /// If the command cannot be applied. The error text says why, and the whole transaction is
    /// aborted.
    pub fn check_settlement(&self, asker: &Requester, op: &Op, plan: &mut QueuePlan) -> Result<(), String> {
        match op {
            Op::Ack(ack) => {
                for receipt in &ack.receipts {
                    let key = self.check_delivery(&ack.topic, ack.group.as_ref(), receipt, plan)?;
                    self.plan_removal(&ack.topic, key, plan);
                }
            }
            Op::Fetch(fetch) => {
                self.find_group(&fetch.topic, fetch.group.as_ref()).map_err(|reply| error_text(&reply))?;
            }
            Op::Nack(nack) => {
                let key = self.check_lease(asker, &nack.topic, nack.group.as_ref(), &nack.receipt, plan)?;
                if nack.dead && self.is_dead_letter(key) {
                    return Err(
                        "the message is a dead letter already; ACK it, or NACK it without DEAD".to_owned()
                    );
                }
                let failures = self.deliveries.get(&key).map_or(0, |delivery| delivery.failures);
                if nack.dead || self.has_failed(key, failures + u32::from(!nack.keep)) {
                    self.plan_removal(&nack.topic, key, plan);
                    plan.added_items += 1;
                }
            }
            Op::Extend(op) => {
                self.check_lease(asker, &op.topic, op.group.as_ref(), &op.receipt, plan)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Records that a command removes a delivery. If no other group needs the message, then its
    /// topic and the shard have room for another one.
    fn plan_removal(&self, topic: &Bytes, key: DeliveryKey, plan: &mut QueuePlan) {
        plan.removed.insert(key);
        if !self.is_needed_by_others(key, &plan.removed) {
            *plan.freed.entry(topic.clone()).or_default() += 1;
            plan.removed_items += 1;
        }
    }

    fn check_lease(
        &self,
        asker: &Requester,
        topic: &Bytes,
        group: Option<&Bytes>,
        receipt: &Receipt,
        plan: &mut QueuePlan,
    ) -> Result<DeliveryKey, String> {
        let key = self.check_delivery(topic, group, receipt, plan)?;
        match self.deliveries.get(&key).map(|delivery| &delivery.state) {
            Some(State::Leased(lease)) if receipt.attempt.is_some() || lease.conn == asker.conn => Ok(key),
            Some(State::Leased(_)) => {
                Err("another connection received this message; name the delivery as id@attempt".to_owned())
            }
            _ => Err("the lease of this delivery has ended".to_owned()),
        }
    }

    fn check_delivery(
        &self,
        topic: &Bytes,
        group: Option<&Bytes>,
        receipt: &Receipt,
        plan: &mut QueuePlan,
    ) -> Result<DeliveryKey, String> {
        let group = self.find_group(topic, group).map_err(|reply| error_text(&reply))?;
        let key = group.map(|group| (group, receipt.id));
        let is_newest = |key: &DeliveryKey| {
            self.deliveries.get(key).is_some_and(|delivery| {
                delivery.attempt > 0 && receipt.attempt.is_none_or(|attempt| attempt == delivery.attempt)
            })
        };
        let key = key.filter(is_newest).ok_or_else(|| {
            let attempt = receipt.attempt.map_or_else(String::new, |attempt| format!("@{attempt}"));
            format!(
                "the delivery {}{attempt} has ended; the message is settled, a dead letter, or was delivered again",
                receipt.id
            )
        })?;
        if !plan.settled.insert(key) {
            return Err(format!("two commands of the transaction settle message {}", receipt.id));
        }
        Ok(key)
    }

    /// Checks that a PUB in a transaction would not exceed a limit. `plan` contains the effects of
    /// the commands before it.
    ///
    /// # Errors
    /// If the command cannot be applied. The error text says why, and the whole transaction is
    /// aborted.
    pub fn check_publish_within(&self, ctx: &Ctx, op: &Pub, plan: &mut QueuePlan) -> Result<(), String> {
        let added = plan.added.get(&op.topic);
        let has_id = |added: &Added| op.id.as_ref().is_some_and(|id| added.ids.contains(id));
        if self.has_known_id(op) || added.is_some_and(has_id) {
            return Ok(());
        }
        let has_text = |added: &Added| op.unique.as_ref().is_some_and(|text| added.uniques.contains(text));
        let is_fetched = plan.fetched.contains(&op.topic);
        if added.is_some_and(has_text) || (!is_fetched && self.has_waiting_duplicate(ctx, op)) {
            if op.id.is_some() {
                self.check_publisher_id(ctx, op, plan)?;
                plan.add_id(op);
            }
            return Ok(());
        }
        let is_new = self.topic_number(&op.topic).is_none();
        self.check_new_topics(
            ctx,
            plan.new_topics + usize::from(is_new && !plan.added.contains_key(&op.topic)),
        )?;
        self.check_publish(ctx, op, plan)?;
        plan.add_message(op, is_new);
        Ok(())
    }

    /// Records that a client has answered the deliveries that an aborted transaction names. A
    /// client that has not answered a delivery in time gets no further messages until it answers.
    /// Its ACK counts as an answer even if it has no other effect.
    pub fn record_answers(&mut self, ctx: &Ctx, asker: &Requester, commands: &[Op], out: &mut Outcomes) {
        for op in commands {
            let (topic, group, receipts) = match op {
                Op::Ack(op) => (&op.topic, &op.group, &op.receipts[..]),
                Op::Nack(op) => (&op.topic, &op.group, slice::from_ref(&op.receipt)),
                _ => continue,
            };
            if let Ok(Some(group)) = self.find_group(topic, group.as_ref()) {
                receipts.iter().for_each(|receipt| self.record_answer(asker.conn, group, receipt));
            }
        }
        self.deliver(ctx, out);
    }

    /// Lowers the maximum number of messages to the present number, so that the next PUB is
    /// refused.
    #[cfg(test)]
    pub(crate) fn fill_for_tests(&mut self) {
        self.max_items = self.items();
    }

    /// Must be called before the commands of a transaction are applied. The messages that they make
    /// ready are delivered to waiting consumers only when `deliver_deferred` is called.
    pub fn defer_deliveries(&mut self) {
        self.in_transaction = true;
    }

    /// Must be called after the last command of a transaction. Delivers the messages that the
    /// transaction has made ready.
    pub fn deliver_deferred(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        self.in_transaction = false;
        self.deliver(ctx, out);
    }
}
