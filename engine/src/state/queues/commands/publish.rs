//! PUB: stores a message, unless an earlier one stands for it (the options ID, NAME and UNIQUE).

use alloc::boxed::Box;
use alloc::string::String;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::PRIORITY;
use quorate_protocol::op::{Pub, Start};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Added;

use super::Queues;
use super::messages::Recipients;
use crate::collections::compact_bytes::compact_bytes;
use crate::deliberate_bugs::Bug;
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::messages::{JobDetails, Message, MessageOptions};
use crate::state::queues::parts::statistics::Counted;
use crate::state::queues::parts::uniques::Unique;
use crate::state::queues::types::{DeliveryKey, IdHolder, MessageState, NEVER, TenantHash, TopicNumber};
use crate::state::queues::views::checks::plan::QueuePlan;
use crate::state::read_context::map;

impl Queues {
    /// Applies PUB: stores a message, and delivers it if a consumer is ready. `clock` is the
    /// wall-clock time at which shard time was 0.
    pub fn publish(&mut self, ctx: &Ctx, requester: &Requester, mut op: Pub, clock: i64, out: &mut Outcomes) {
        if self.bug.is(Bug::SimilarIsDuplicate) {
            for text in op.id.iter_mut().chain(&mut op.unique) {
                text.truncate(1);
            }
        }
        if op.id.is_some() || op.unique.is_some() {
            self.remove_leftover_unique(ctx, &op, out);
            if let Some(reply) = self.publish_duplicate(ctx, &op, clock).unwrap_or_else(Some) {
                return push_reply(out, *requester, reply);
            }
        }
        // The PUBs of a transaction were checked before its first command. To refuse one of them
        // now would leave the transaction half done. So it may exceed a limit, for example if
        // another command of the transaction has moved a dead letter to the same topic.
        if !self.in_transaction
            && let Err(full) = self.view().check_publish(ctx, &op, QueuePlan::NONE)
        {
            return push_reply(out, *requester, Reply::error(Code::QFull, full));
        }
        let id = self.counters.next_published_id(ctx);
        push_reply(out, *requester, self.publish_reply(&op, id, false));
        self.store_message(ctx, id, op, false);
        self.deliver(ctx, out);
    }

    fn publish_reply(&self, op: &Pub, id: u64, is_duplicate: bool) -> Reply {
        if op.full.is_none() {
            return Reply::int(id);
        }
        let fields = [("id", Reply::int(id)), ("duplicate", Reply::Int(is_duplicate.into()))];
        let retention = self.topics.find(&op.topic).and_then(|topic| self.view().retention_field(topic));
        map(fields.into_iter().chain(retention))
    }

    /// Stores the message of a PUB that has passed its checks. With `needs_rows`, it has
    /// a row in each group from the beginning.
    #[inline]
    pub(super) fn store_message(&mut self, ctx: &Ctx, id: u64, mut op: Pub, needs_rows: bool) {
        let topic = self.open_topic(&op.topic);
        self.count(ctx, &op.topic, Counted::Published);
        if let Some(publisher_id) = op.id.take() {
            self.statistics.mark_changed(topic);
            let holder =
                IdHolder { message: id, tenant: TenantHash::stored_at(ctx.level, op.tenant.as_deref()) };
            // A message that no group gets has ended already.
            if op.is_name.is_some() && !self.topics.groups_of(topic).is_empty() {
                self.publisher_ids.add_name(self.topics.get(topic), publisher_id, holder);
            } else {
                self.publisher_ids.add(
                    &self.downtime.for_leases(ctx),
                    self.topics.get(topic),
                    publisher_id,
                    holder,
                );
            }
        }
        if self.bug.is(Bug::LostMessage) {
            return self.remove_topic_if_idle(ctx.level, topic);
        }
        let state = match op.start {
            Start::Now => MessageState::Ready,
            Start::After(ms) => MessageState::Delayed(ctx.time.saturating_add(ms)),
            Start::At(unix_ms) => MessageState::Scheduled(unix_ms),
        };
        self.apply_deliberate_bugs(topic, &mut op);
        let waits = op.unique.as_ref().is_some_and(|text| self.uniques.add(topic, text, id, &state));
        let mut recipients = if waits { Recipients::Later } else { Recipients::All };
        if self.bug.is(Bug::GroupOverlooked)
            && recipients == Recipients::All
            && let Some(first) = self.topics.groups_of(topic).first()
        {
            recipients = Recipients::One(*first);
        }
        let options = MessageOptions {
            priority: op.priority,
            tenant: Added(op.tenant.0.map(compact_bytes)),
            key: op.key.map(compact_bytes),
            unique: op.unique.map(compact_bytes),
            is_separate: needs_rows || state != MessageState::Ready || recipients != Recipients::All,
            ttl: op.ttl,
            origin: None,
            details: Added(
                op.headers.0.map(|headers| Box::new(JobDetails { headers, ..JobDetails::default() })),
            ),
            is_redriven: false,
        };
        let options = (options != MessageOptions::default()).then(|| Box::new(options));
        self.add_message(ctx, id, Message { topic, options, body: op.body }, (&state, recipients));
    }

    /// Removes options of a PUB, if a test has enabled a deliberate bug that ignores them.
    fn apply_deliberate_bugs(&self, topic: TopicNumber, op: &mut Pub) {
        if self.bug.is(Bug::PriorityIgnored) {
            op.priority = PRIORITY;
        }
        if self.bug.is(Bug::KeyOrderIgnored) {
            op.key = None;
        }
        if let Some(text) = &op.unique
            && self.bug.is(Bug::UniqueOverlaps)
            && self.uniques.get(topic, text).is_some()
        {
            op.unique = None;
        }
    }

    /// If an earlier message stands for this PUB, returns the reply. No message is stored then.
    ///
    /// # Errors
    /// If that message is another tenant's, or the option ID cannot be stored.
    fn publish_duplicate(&mut self, ctx: &Ctx, op: &Pub, clock: i64) -> Result<Option<Reply>, Reply> {
        let refuse = |text| Reply::error(Code::Err, text);
        let repeated = self.repeat_id(ctx, op).map_err(refuse)?;
        let is_repeated = repeated.is_some();
        if !is_repeated && !self.in_transaction {
            self.view().check_unique_tenant(ctx, op, QueuePlan::NONE).map_err(refuse)?;
        }
        let first = repeated.or_else(|| {
            let text = op.unique.as_ref()?;
            self.view().waiting_duplicate(ctx, self.topics.number(&op.topic)?, text)
        });
        let Some(first) = first else { return Ok(None) };
        self.add_new_groups(op, first);
        if !is_repeated {
            self.store_id_of_duplicate(ctx, op, first).map_err(|full| Reply::error(Code::QFull, full))?;
        }
        // A client that repeats its PUB after a lost reply asks for nothing new.
        if !is_repeated || self.messages.asks_for_longer_ttl(op, first) {
            self.messages.extend_ttl(ctx, first, op, clock);
        }
        self.statistics.count_drop(DropCause::Duplicate);
        Ok(Some(self.publish_reply(op, first, !self.bug.is(Bug::DuplicateHidden))))
    }

    /// Removes the messages with the UNIQUE text of a PUB that are purged or expired, but still
    /// stored. Otherwise the new message would wait until a later log entry has removed them.
    fn remove_leftover_unique(&mut self, ctx: &Ctx, op: &Pub, out: &mut Outcomes) {
        if !ctx.level.has(LevelChange::LeftoversIgnored) || self.bug.is(Bug::PurgedUniqueAwaited) {
            return;
        }
        while let (Some(text), Some(topic)) = (&op.unique, self.topics.number(&op.topic))
            && let Some(&Unique { first, .. }) = self.uniques.get(topic, text)
        {
            if first <= self.topics.get(topic).purged {
                self.delete_message(ctx, topic, first);
            } else if self.messages.ttls().is_due(first, ctx.time) {
                self.expire_message(ctx, first);
            } else {
                return;
            }
            self.deliver(ctx, out);
        }
    }

    /// If an earlier PUB had the same ID or NAME, returns the ID of its message.
    ///
    /// # Errors
    /// If that PUB was another tenant's.
    fn repeat_id(&mut self, ctx: &Ctx, op: &Pub) -> Result<Option<u64>, String> {
        let id = op.id.as_ref().filter(|_| !self.bug.is(Bug::DedupeIgnored));
        let Some((id, topic)) = id.zip(self.topics.find(&op.topic)) else { return Ok(None) };
        let Some((_, holder)) = self.publisher_ids.find(topic.number, id) else { return Ok(None) };
        if holder.message > topic.forgotten && !self.in_transaction {
            self.view().check_id_tenant(ctx.level, op, holder)?;
        }
        // `repeat` may remove a forgotten ID.
        self.statistics.mark_changed(topic.number);
        let renewed_at = op.is_name.is_none().then_some(self.downtime.lease_time(ctx.time));
        let first = self.publisher_ids.repeat(topic, id, renewed_at);
        if op.is_name.is_some() && first.is_some_and(|first| self.view().has_messages_of_job(first)) {
            self.publisher_ids.turn_into_name(topic, id);
        }
        Ok(first)
    }

    /// Stores the option ID of a PUB whose UNIQUE text belongs to the waiting message `first`. If
    /// the client repeats this PUB later, it gets the same reply, even if `first` is settled then.
    ///
    /// # Errors
    /// If no further publisher ID can be stored.
    fn store_id_of_duplicate(&mut self, ctx: &Ctx, op: &Pub, first: u64) -> Result<(), String> {
        let topic = self.topics.find(&op.topic).expect("the topic has a message with this text");
        let Some(id) = op.id.as_ref().filter(|id| self.publisher_ids.find(topic.number, id).is_none()) else {
            return Ok(());
        };
        if !self.in_transaction {
            self.view().check_publisher_id(ctx, op, QueuePlan::NONE)?;
        }
        let holder =
            IdHolder { message: first, tenant: TenantHash::stored_at(ctx.level, op.tenant.as_deref()) };
        self.publisher_ids.add(&self.downtime.for_leases(ctx), topic, id.clone(), holder);
        self.statistics.mark_changed(topic.number);
        Ok(())
    }

    /// Called when a PUB stores nothing, because the message `id` with the same UNIQUE text waits
    /// until an earlier one is settled. The consumer groups that were added since then must get
    /// this message too, because they exist at the present PUB.
    fn add_new_groups(&mut self, op: &Pub, id: u64) {
        let (Some(topic), Some(text)) = (self.topics.number(&op.topic), &op.unique) else { return };
        let next = self.uniques.get(topic, text).and_then(|row| row.next);
        let is_in_all = || {
            self.topics
                .groups_of(topic)
                .iter()
                .all(|group| self.deliveries.contains(DeliveryKey { group: *group, id }))
        };
        if next != Some(id) || id <= self.topics.get(topic).purged || is_in_all() {
            return;
        }
        let message = self.messages.get(id).expect("a waiting message is stored");
        let row = Delivery::new(message.payload_bytes(), message.order(), MessageState::Delayed(NEVER));
        for group in self.topics.groups_of(topic).to_vec() {
            if !self.deliveries.contains(DeliveryKey { group, id }) {
                self.insert_delivery(DeliveryKey { group, id }, row.clone());
            }
        }
    }
}
