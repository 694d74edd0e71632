//! When dead letters end (QSET DEADTTL), and which of them must stay.

use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use quorate_protocol::op::holds_dead_letters;

use super::View;
use crate::deliberate_bugs::Bug;
use crate::state::queues::parts::steps::{DEAD, JobKey};
use crate::state::queues::types::{NEVER, TopicNumber};

impl View<'_> {
    /// The IDs of a topic from `first` on, each with the shard time at which its DEADTTL ends.
    pub(crate) fn dead_letter_ends(
        &self,
        topic: TopicNumber,
        first: u64,
    ) -> impl Iterator<Item = (u64, u64)> {
        let (backlog, messages) = (self.messages.backlog(topic), self.messages);
        let ttl_ms = self.topics.dead_ttl_ms(topic).unwrap_or(NEVER);
        let counts_from_pub = self.bug.is(Bug::DeadTtlCountsFromPub);
        backlog.main().range(first.max(backlog.last_purged() + 1)..).map(move |&id| {
            let dated = messages.first_id(id).filter(|_| counts_from_pub).unwrap_or(id);
            (id, messages.latest_time_of(dated).unwrap_or(0).saturating_add(ttl_ms))
        })
    }

    /// Returns true for a message that is no dead letter, is leased, or is a child whose parent
    /// exists.
    pub(crate) fn outlives_dead_ttl(&self, id: u64) -> bool {
        let is_free = self.messages.options(id).is_some_and(|it| it.origin().is_some() && !it.is_leased());
        let parent = self.steps.job(JobKey { id, group: DEAD }).and_then(|job| job.parent.as_ref());
        let has_parent = parent.is_some_and(|parent| self.find_parent(parent).is_some());
        !is_free || (has_parent && !self.bug.is(Bug::DeadChildExpires))
    }

    /// On the topic from which dead letters come, DEADTTL would have no effect.
    pub(crate) fn check_dead_letter_queue(&self, name: &Bytes) -> Result<(), String> {
        let has_dead_letters = |topic| self.messages.backlog(topic).has_dead_letters();
        let is_queue = holds_dead_letters(name)
            || self.topics.is_chosen_dlq(name)
            || self.topics.number(name).is_some_and(has_dead_letters);
        if is_queue {
            return Ok(());
        }
        let dlq = self.topics.dlq_name(name).unwrap_or_default();
        Err(format!(
            "DEADTTL is a setting of a dead-letter queue, and '{}' is none; set it on '{}', or first name this \
             topic in a QSET with DLQ",
            name.escape_ascii(),
            dlq.escape_ascii()
        ))
    }
}
