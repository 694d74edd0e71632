//! How long ready messages have waited.
//!
//! A message of the main subqueue waits from its publication, whose time follows from its ID
//! (`timeline.rs`). Every other message has a row in its group, which says when it became ready.

use alloc::format;
use alloc::string::String;
use core::ops::RangeInclusive;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::reply::Reply;

use super::Queues;
use super::rows::{GroupNumber, Message, TopicNumber};
use crate::state::outcome::Ctx;
use crate::state::read_context::ReadContext;

impl Queues {
    /// Lets the messages from before `LevelChange::Ages` wait from the first entry that has it.
    /// Otherwise a queue that stood still during the upgrade would never look old.
    pub(super) fn start_ages(&mut self, ctx: &Ctx) {
        if self.message_times.is_empty() && self.messages.len() > 0 && ctx.level.has(LevelChange::Ages) {
            self.message_times.record(ctx, 0, true);
            self.census.mark_all();
        }
    }

    /// Returns true if the passing of shard time changes the age of a message.
    pub(crate) fn has_ages(&self) -> bool {
        !self.message_times.is_empty() && self.messages.len() > 0
    }

    /// The shard time of the PUB from which a message comes.
    pub(super) fn published(&self, id: u64, message: &Message) -> Option<u64> {
        message.details().and_then(|details| details.published).or_else(|| self.message_times.time_of(id))
    }

    /// Each group of a topic with its `ready_since_ms`, for alerts. A paused group is not stalled.
    pub(super) fn unpaused_waits(&self, topic: TopicNumber) -> impl Iterator<Item = (u64, GroupNumber)> {
        let groups = self.groups.of_topic(topic).iter().filter(|group| !self.throttles.is_paused(**group));
        groups.filter_map(|&group| Some((self.ready_since_ms(&[group])?, group)))
    }

    /// The shard time since which the oldest ready message of these groups waits.
    pub(super) fn ready_since_ms(&self, groups: &[GroupNumber]) -> Option<u64> {
        let times = groups.iter().flat_map(|&group| {
            let rows = self.deliveries.of(group);
            let ids = self.groups.next_new(group, &self.backlogs).into_iter().chain(rows.first_untimed());
            ids.filter_map(|id| self.message_times.time_of(id)).chain(rows.ready_since_ms())
        });
        times.min()
    }

    /// A line for the log about a group whose oldest ready message `began` to wait within these
    /// shard times. `time` is the present one.
    pub(crate) fn describe_wait(&self, time: u64, began: RangeInclusive<u64>) -> Option<String> {
        let topic = self.census.last_ready_since(*began.end())?;
        let (since, group) = self.unpaused_waits(topic).filter(|(since, _)| began.contains(since)).max()?;
        Some(format!(
            "a message has waited {} s in the topic \"{}\", whose group \"{}\" has {} ready messages, {} leased ones \
             and {} consumers; see quorate show queues",
            time.saturating_sub(since) / 1000,
            self.topics.name(topic).escape_ascii(),
            self.groups.get(group).name.escape_ascii(),
            self.deliveries.ready(group, &self.groups),
            self.deliveries.of(group).leased(),
            self.consuming_connections(group)
        ))
    }

    /// The field `age` for these groups: 0 if no message is ready, and nil at feature level 1.
    pub(super) fn age(&self, cx: &ReadContext<'_>, groups: &[GroupNumber]) -> Reply {
        let has_ready = groups.iter().any(|group| self.deliveries.ready(*group, &self.groups) > 0);
        let has_tenants = groups.iter().any(|group| self.deliveries.of(*group).has_tenants());
        match self.ready_since_ms(groups) {
            // All ready messages belong to tenants that are held back.
            None if has_tenants => Reply::Int(0),
            since if has_ready => cx.since(since),
            _ => Reply::Int(0),
        }
    }
}
