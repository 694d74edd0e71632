//! PUB: checks the limits, and stores a message.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::{LEVEL_3_DEDUPE_MAX, PRIORITY, TOPIC_MESSAGES_MAX};
use quorate_protocol::op::{Pub, Start};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Added;

use super::Queues;
use super::duplicates::publish_reply;
use super::messages::Recipients;
use super::plan::QueuePlan;
use super::rows::{JobDetails, Message, MessageOptions, MessageState, Tenant, TopicNumber};
use super::statistics::Event;
use crate::compact_bytes::compact_bytes;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

impl Queues {
    /// Applies PUB: stores a message, and delivers it if a consumer is ready. `clock` is the
    /// wall-clock time at which shard time was 0.
    pub fn publish(&mut self, ctx: &Ctx, requester: &Requester, mut op: Pub, clock: i64, out: &mut Outcomes) {
        if self.bug.is(Bug::SimilarIsDuplicate) {
            op.id.iter_mut().chain(&mut op.unique).for_each(|text| text.truncate(1));
        }
        if op.id.is_some() || op.unique.is_some() {
            self.remove_leftover_unique(ctx, &op, out);
            if let Some(reply) = self.publish_duplicate(ctx, &op, clock) {
                return push_reply(out, *requester, reply);
            }
        }
        // The PUBs of a transaction were checked before its first command. To refuse one of them
        // now would leave the transaction half done. So it may exceed a limit, for example if
        // another command of the transaction has moved a dead letter to the same topic.
        if !self.in_transaction
            && let Err(full) = self.check_publish(ctx, &op, &QueuePlan::default())
        {
            return push_reply(out, *requester, Reply::error(Code::QFull, full));
        }
        let id = self.counters.next_published_id(ctx);
        push_reply(out, *requester, publish_reply(&op, id, false));
        self.store_message(ctx, id, op, false);
        self.deliver(ctx, out);
    }

    /// With `needs_rows`, the message has a row in each group from the beginning.
    #[inline]
    pub(super) fn store_message(&mut self, ctx: &Ctx, id: u64, mut op: Pub, needs_rows: bool) {
        let topic = self.open_topic(&op.topic);
        self.count(ctx, &op.topic, Event::Published);
        if let Some(publisher_id) = op.id.take() {
            self.store_publisher_id(ctx, topic, publisher_id, id);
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
            && let Some(first) = self.groups.of_topic(topic).first()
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

    /// Checks that a PUB would not exceed a limit. `plan` contains the effects of earlier commands
    /// of the same transaction.
    ///
    /// # Errors
    /// If the PUB would exceed a limit. The text says which one, and what the client can do.
    pub(super) fn check_publish(&self, ctx: &Ctx, op: &Pub, plan: &QueuePlan) -> Result<(), String> {
        let topic = self.topics.find(&op.topic);
        self.check_new_topics(ctx, usize::from(topic.is_none()))?;
        if let Some(tenant) = &*op.tenant {
            self.check_tenant(op, tenant, plan)?;
        }
        let (messages, _, freed) = plan.of_topic(&op.topic);
        let (stored, max) = topic.map_or((0, TOPIC_MESSAGES_MAX), |topic| {
            let max = topic.settings.max_len.and_then(|max| usize::try_from(max).ok());
            (self.backlogs.of(topic.number).len(), max.unwrap_or(TOPIC_MESSAGES_MAX))
        });
        if stored + messages >= max + freed {
            return Err(format!("the topic holds {max} messages; FETCH and ACK some first"));
        }
        self.check_publisher_id(ctx, op, plan)
    }

    /// Like `check_publish`, but without MAXLEN. A topic full of parents would stop for ever.
    pub(super) fn check_child(&self, ctx: &Ctx, op: &Pub) -> Result<(), String> {
        self.check_topic_limit(ctx, &op.topic)?;
        if let Some((topic, tenant)) = self.topics.number(&op.topic).zip(op.tenant.as_deref()) {
            self.check_tenant_count(topic, &Tenant::new(tenant))?;
        }
        self.check_publisher_id(ctx, op, &QueuePlan::default())
    }

    /// Checks that the option ID of a PUB can be stored, and that the shard has room for one more
    /// item. This also holds for a PUB that stores only its ID, because a message with the same
    /// UNIQUE text waits.
    ///
    /// # Errors
    /// If a limit would be exceeded. The text says which one, and what the client can do.
    pub(super) fn check_publisher_id(&self, ctx: &Ctx, op: &Pub, plan: &QueuePlan) -> Result<(), String> {
        let (_, ids, _) = plan.of_topic(&op.topic);
        let known_ids = || {
            let Some(topic) = self.topics.number(&op.topic) else { return 0 };
            let ignores_forgotten = ctx.level.has(LevelChange::LeftoversIgnored);
            if ignores_forgotten { self.publisher_ids.known(topic) } else { self.publisher_ids.stored(topic) }
        };
        if op.id.is_some()
            && !ctx.level.has(LevelChange::QueueLimitsRaised)
            && known_ids() + ids >= LEVEL_3_DEDUPE_MAX
        {
            return Err(format!(
                "the topic stores {LEVEL_3_DEDUPE_MAX} publisher IDs; retry later, or publish without ID"
            ));
        }
        let max = self.max_items;
        let (items, room) = (self.items() + plan.added_items, max + plan.removed_items);
        let purged =
            || self.swept_topics(ctx).map(|topic| self.backlogs.of(topic).purged() as u64).sum::<u64>();
        if items >= room && items >= room + purged() {
            return Err(format!(
                "this shard holds {max} messages and publisher IDs; FETCH and ACK some messages, or retry later"
            ));
        }
        Ok(())
    }
}
