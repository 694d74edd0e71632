//! When dead letters end (QSET DEADTTL), which of them must stay, and which REDRIVE leaves.

use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::op::holds_dead_letters;

use super::View;
use crate::deliberate_bugs::Bug;
use crate::state::queues::parts::steps::{Abandoned, DEAD, JobKey};
use crate::state::queues::types::{NEVER, TopicNumber};

/// `abandonment` asks at most this many ancestors, because a chain of children has no limit.
const ANCESTORS_MAX: usize = 32;

impl View<'_> {
    /// Returns true for a dead letter that is no job, but holds the unread messages of one.
    pub(crate) fn is_unread_letter(&self, id: u64) -> bool {
        self.messages.options(id).is_some_and(|it| it.is_unread_letter())
            && !self.bug.is(Bug::UnreadLetterRedriven)
    }

    /// The topic for such a dead letter. A topic of dead letters has no other one.
    pub(crate) fn unread_letter_topic(&self, topic: &Bytes) -> Bytes {
        self.topics.dlq_name(topic).unwrap_or_else(|| topic.clone())
    }

    /// Why REDRIVE leaves a dead letter: the field `no_redrive` of QGET.
    pub(crate) fn no_redrive(&self, level: FeatureLevel, id: u64) -> Option<&'static str> {
        if !level.has(LevelChange::AbandonedChildrenSkipped) {
            return None;
        }
        if self.is_unread_letter(id) {
            return Some("unread");
        }
        self.abandonment(JobKey { id, group: DEAD }).map(|cause| match cause {
            Abandoned::Caught => "caught",
            Abandoned::Cancelled => "cancelled",
        })
    }

    /// Why the work of a job is not wanted any more, if an ancestor has given it up.
    pub(crate) fn abandonment(&self, job: JobKey) -> Option<Abandoned> {
        let mut row = self.steps.job(job)?;
        for _ in 0..ANCESTORS_MAX {
            if let Some(cause) = self.steps.abandoned(row.number) {
                return Some(cause);
            }
            let parent = row.parent.as_ref()?;
            let is_joined = self.steps.has_joined_failure(parent);
            let Some(job) = self.find_parent(parent) else {
                // Later log entries mark the children of a parent that has just ended.
                let is_caught = is_joined || self.bug.is(Bug::RedriveSkipsAllOrphans);
                return self.steps.abandoned(parent.entry.0).or(is_caught.then_some(Abandoned::Caught));
            };
            if self.is_purged(job) {
                return Some(Abandoned::Cancelled);
            }
            // A running parent may act on the failure before it stores anything.
            let is_running = self.deliveries.get(job.delivery_key()).is_some_and(|it| it.lease().is_some());
            if (is_joined && is_running) || self.steps.has_stored_failure(job, parent) {
                return Some(Abandoned::Caught);
            }
            row = self.steps.job(job)?;
        }
        None
    }

    /// Returns true for a job that is deleted, although later log entries must still remove it.
    fn is_purged(&self, JobKey { id, group }: JobKey) -> bool {
        if group == DEAD {
            return self.messages.options(id).is_some_and(|it| id <= self.topics.get(it.topic()).purged);
        }
        self.topics.try_group(group).is_none_or(|group| group.is_deleted)
    }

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
