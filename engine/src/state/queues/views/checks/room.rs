//! Checks the limits of topics, tenants, groups and the shard. Each error text says which limit is
//! reached, and what the client can do.

use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::{GROUPS_MAX, LEVEL_3_DEDUPE_MAX, TOPIC_MESSAGES_MAX};
use quorate_protocol::op::{GroupAdd, Pub};

use super::plan::QueuePlan;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{GroupNumber, Tenant};
use crate::state::queues::views::View;

/// Before `LevelChange::QueueLimitsRaised`, one log entry does the whole backfill. So it may copy
/// only this many rows.
const COPIED_MAX: usize = 20_000;

impl View<'_> {
    /// Checks that a command may use this topic: it exists, or the limit permits a new topic.
    pub(crate) fn check_topic_limit(&self, ctx: &Ctx, topic: &Bytes) -> Result<(), String> {
        self.check_new_topics(ctx, usize::from(self.topics.number(topic).is_none()))
    }

    pub(crate) fn check_new_topics(&self, ctx: &Ctx, new: usize) -> Result<(), String> {
        let leftovers = || self.swept_topics(ctx).filter(|topic| self.is_leftover(*topic)).count();
        let (total, max) = (self.topics.len() + new, self.limits.topics_at(ctx.level));
        if new > 0 && total > max && total > max + leftovers() {
            return Err(format!("this shard has {max} topics, which is the limit; delete some with QDEL"));
        }
        Ok(())
    }

    /// Checks that a PUB would not exceed a limit. `plan` contains the effects of earlier commands
    /// of the same transaction.
    ///
    /// # Errors
    /// If the PUB would exceed a limit. The text says which one, and what the client can do.
    pub(crate) fn check_publish(&self, ctx: &Ctx, op: &Pub, plan: &QueuePlan) -> Result<(), String> {
        let topic = self.topics.find(&op.topic);
        self.check_new_topics(ctx, usize::from(topic.is_none()))?;
        if let Some(tenant) = &*op.tenant {
            self.check_tenant(op, tenant, plan)?;
        }
        let (messages, _, freed) = plan.of_topic(&op.topic);
        let (stored, max) = topic.map_or((0, TOPIC_MESSAGES_MAX), |topic| {
            let max = topic.settings.max_len.and_then(|max| usize::try_from(max).ok());
            (self.messages.backlog(topic.number).len(), max.unwrap_or(TOPIC_MESSAGES_MAX))
        });
        if stored + messages >= max + freed {
            return Err(format!("the topic holds {max} messages; FETCH and ACK some first"));
        }
        self.check_publisher_id(ctx, op, plan)
    }

    /// Like `check_publish`, but without MAXLEN. If a topic is full of parents, none of them could
    /// publish its children, and so none could end.
    pub(crate) fn check_child(&self, ctx: &Ctx, op: &Pub) -> Result<(), String> {
        self.check_topic_limit(ctx, &op.topic)?;
        if let Some((topic, tenant)) = self.topics.number(&op.topic).zip(op.tenant.as_deref()) {
            self.tenants.check_room(self.topics.get(topic), &Tenant::new(tenant), self.limits.tenants)?;
        }
        self.check_publisher_id(ctx, op, QueuePlan::NONE)
    }

    /// Checks that the option ID of a PUB can be stored, and that the shard has room for one more
    /// item. This also holds for a PUB that stores only its ID, because a message with the same
    /// UNIQUE text waits.
    ///
    /// # Errors
    /// If a limit would be exceeded. The text says which one, and what the client can do.
    pub(crate) fn check_publisher_id(&self, ctx: &Ctx, op: &Pub, plan: &QueuePlan) -> Result<(), String> {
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
        self.check_items(ctx, plan)
    }

    /// Checks that the shard has room for one more message or publisher ID.
    pub(super) fn check_items(&self, ctx: &Ctx, plan: &QueuePlan) -> Result<(), String> {
        let max = self.limits.items;
        let (items, room) = (self.items() + plan.added_items, max + plan.removed_items);
        let purged =
            || self.swept_topics(ctx).map(|topic| self.messages.backlog(topic).purged() as u64).sum::<u64>();
        if items >= room && items >= room + purged() {
            return Err(format!(
                "this shard holds {max} messages and publisher IDs; FETCH and ACK some messages, or retry later"
            ));
        }
        Ok(())
    }

    /// Checks that a topic has room for a message of a tenant. `plan` contains the effects of
    /// earlier commands of the same transaction.
    pub(crate) fn check_tenant(&self, op: &Pub, name: &Bytes, plan: &QueuePlan) -> Result<(), String> {
        let Some(topic) = self.topics.number(&op.topic) else { return Ok(()) };
        let tenant = Tenant::new(name);
        self.tenants.check_room(self.topics.get(topic), &tenant, self.limits.tenants)?;
        let Some(max) = self.tenants.max_len(self.topics.get(topic), &tenant) else { return Ok(()) };
        let (added, groups) = (plan.added_of_tenant(&op.topic, name), self.topics.groups_of(topic));
        // A transaction that ends a job of the tenant may publish any number of further ones.
        // Otherwise the jobs of a full tenant could never end.
        if groups.iter().any(|group| plan.advances_tenant(*group, &tenant)) {
            return Ok(());
        }
        let is_full = |&group: &GroupNumber| {
            let rows = self.deliveries.of(group);
            let stored = match rows.share(&tenant) {
                _ if self.bug.is(Bug::TenantsShareMaxLen) => rows.unleased_count(),
                share => share.map_or(0, |share| share.len()),
            };
            (stored + added) as u64 >= max
        };
        if groups.iter().any(is_full) {
            let name = name.escape_ascii();
            return Err(format!(
                "the topic holds {max} messages of the tenant '{name}'; FETCH and ACK some, or raise its MAXLEN"
            ));
        }
        Ok(())
    }

    /// Checks that GROUPADD may create the group. Returns false if the group exists already.
    pub(crate) fn check_new_group(&self, ctx: &Ctx, op: &GroupAdd) -> Result<bool, String> {
        self.check_topic_limit(ctx, &op.topic)?;
        if matches!(self.topics.find_group(&op.topic, op.group.as_ref()), Ok(Some(_))) {
            return Ok(false);
        }
        let Some(topic) = self.topics.number(&op.topic) else { return Ok(true) };
        let backlog = self.messages.backlog(topic);
        if self.topics.groups_of(topic).len() >= GROUPS_MAX {
            return Err(format!(
                "the topic has {GROUPS_MAX} groups, which is the limit; delete one with GROUPDEL"
            ));
        }
        let purged_separate = || {
            if !ctx.level.has(LevelChange::LeftoversIgnored) {
                return 0;
            }
            backlog.purged() - backlog.main().range(..=backlog.last_purged()).count()
        };
        let separate = backlog.stored() - backlog.main().len();
        let is_limited = op.from_start && !ctx.level.has(LevelChange::QueueLimitsRaised);
        if is_limited && separate > COPIED_MAX && separate > COPIED_MAX + purged_separate() {
            return Err(format!(
                "the topic holds more than {COPIED_MAX} messages with a key, a priority or a delay; send GROUPADD without \
                 FROM START, or create groups before such messages are published"
            ));
        }
        Ok(true)
    }
}
