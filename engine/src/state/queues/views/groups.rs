//! Which messages a group has, and whether it may deliver them now.

use super::View;
use crate::deliberate_bugs::Bug;
use crate::state::queues::parts::topic_work::Backfill;
use crate::state::queues::types::{DeliveryKey, GroupNumber, TopicNumber};

impl View<'_> {
    /// The number of ready messages, including those that a limit holds back.
    #[inline(always)]
    pub(crate) fn ready(&self, group: GroupNumber) -> usize {
        self.topics.new_messages(group) + self.deliveries.of(group).ready()
    }

    /// Returns true if a message is in the main subqueue, and the group has not received it yet.
    #[inline(always)]
    pub(crate) fn is_new(&self, key: DeliveryKey) -> bool {
        let messages = self.messages;
        self.topics.is_new(key, |topic| messages.backlog(topic).main())
    }

    #[inline(always)]
    pub(crate) fn next_new(&self, group: GroupNumber) -> Option<u64> {
        let messages = self.messages;
        self.topics.next_new(group, |topic| messages.backlog(topic).main())
    }

    /// Returns true if a message is not settled in a group.
    #[inline(always)]
    pub(crate) fn is_unsettled(&self, key: DeliveryKey) -> bool {
        self.is_new(key) || self.deliveries.contains(key)
    }

    /// The groups of a topic that have not settled a message.
    pub(crate) fn unsettled(&self, topic: TopicNumber, id: u64) -> impl Iterator<Item = DeliveryKey> {
        self.topics
            .groups_of(topic)
            .iter()
            .map(move |group| DeliveryKey { group: *group, id })
            .filter(|key| self.is_unsettled(*key))
    }

    #[inline(always)]
    pub(crate) fn is_throttled(&self, group: GroupNumber) -> bool {
        let (deliveries, uncounted) = (self.deliveries, usize::from(self.bug.is(Bug::MaxLeasedExceeded)));
        !self.throttles.admit(group, || deliveries.of(group).leased().saturating_sub(uncounted))
    }

    /// Returns true while a new group still gets older messages, and so delivers none.
    #[inline(always)]
    pub(crate) fn is_backfilling(&self, group: GroupNumber) -> bool {
        self.topic_work.has_backfills()
            && self
                .topic_work
                .backfill(self.topics.topic_of(group))
                .is_some_and(|backfill| backfill.group == group)
    }

    /// The group whose backfill will still come to a message of this topic.
    #[inline(always)]
    pub(crate) fn group_awaiting(&self, topic: TopicNumber, id: u64) -> Option<GroupNumber> {
        let Backfill { group, next, last } = self.topic_work.backfill(topic)?;
        ((next..=last).contains(&id) && self.needs_copy(topic, DeliveryKey { group, id })).then_some(group)
    }

    /// Returns true if a backfill must give a group a row for a message. The main subqueue needs no
    /// rows, and a message that REDRIVE has returned belongs to one group only. An expired one may
    /// have left the new group already.
    #[inline(always)]
    pub(crate) fn needs_copy(&self, topic: TopicNumber, key: DeliveryKey) -> bool {
        let id = key.id;
        !self.messages.backlog(topic).main().contains(&id)
            && self.messages.options(id).is_none_or(|options| !options.is_redriven())
            && !self.deliveries.contains(key)
            && self.messages.ttls().by_group(id).is_none_or(|by_group| !by_group.has_ended)
    }

    /// Returns true if a group of the topic has a message that `next_failed_message` returns.
    pub(crate) fn has_failed_messages(&self, topic: TopicNumber) -> bool {
        self.topics.groups_of(topic).iter().any(|group| self.next_failed_message(*group).is_some())
    }

    /// The failures and the ID of an unleased message that has reached MAXDELIVER, because QSET has
    /// lowered it.
    pub(crate) fn next_failed_message(&self, group: GroupNumber) -> Option<(u32, u64)> {
        self.deliveries.of(group).failed(self.topics.max_deliver(group)).next()
    }
}
