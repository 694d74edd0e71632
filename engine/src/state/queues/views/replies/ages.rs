//! How long ready messages have waited.
//!
//! A message of the main subqueue waits from its publication, whose time follows from its ID
//! (`timeline.rs`). Every other message has a row in its group, which says when it became ready.

use alloc::format;
use alloc::string::String;
use core::ops::RangeInclusive;
use quorate_protocol::reply::Reply;

use crate::state::queues::types::{GroupNumber, TopicNumber};
use crate::state::queues::views::View;
use crate::state::read_context::ReadContext;

impl View<'_> {
    /// Each group of a topic with its `ready_since_ms`, for alerts. Groups whose messages wait on
    /// purpose are left out.
    pub(crate) fn unheld_ready_since(&self, topic: TopicNumber) -> impl Iterator<Item = (u64, GroupNumber)> {
        let groups =
            self.topics.groups_of(topic).iter().filter(|group| self.hold_of_group(**group).is_none());
        groups.filter_map(|&group| Some((self.ready_since_ms(&[group])?, group)))
    }

    /// The shard time since which the oldest ready message of these groups waits.
    pub(crate) fn ready_since_ms(&self, groups: &[GroupNumber]) -> Option<u64> {
        let times = groups.iter().flat_map(|&group| {
            let rows = self.deliveries.of(group);
            let ids = self.next_new(group).into_iter().chain(rows.first_untimed());
            ids.filter_map(|id| self.messages.time_of(id)).chain(rows.ready_since_ms())
        });
        times.min()
    }

    /// A line for the log about a group whose oldest ready message `began` to wait within these
    /// shard times. `time` is the present one.
    pub(crate) fn describe_wait(&self, time: u64, began: RangeInclusive<u64>) -> Option<String> {
        let topic = self.statistics.summaries().last_ready_since(*began.end())?;
        let (since, group) =
            self.unheld_ready_since(topic).filter(|(since, _)| began.contains(since)).max()?;
        Some(format!(
            "a message has waited {} s in the topic \"{}\", whose group \"{}\" has {} ready messages, {} leased ones \
             and {} consumers; see quorate show queues",
            time.saturating_sub(since) / 1000,
            self.topics.name(topic).escape_ascii(),
            self.topics.group(group).name.escape_ascii(),
            self.ready(group),
            self.deliveries.of(group).leased(),
            self.consuming_connections(group)
        ))
    }

    /// The field `age` for these groups: 0 if no message is ready, and nil in a log of level 1.
    pub(crate) fn age(&self, cx: &ReadContext<'_>, groups: &[GroupNumber]) -> Reply {
        let has_ready = groups.iter().any(|group| self.ready(*group) > 0);
        let has_tenants = groups.iter().any(|group| self.deliveries.of(*group).has_tenants());
        match self.ready_since_ms(groups) {
            // All ready messages belong to tenants that are held back.
            None if has_tenants => Reply::Int(0),
            since if has_ready => cx.since(since),
            _ => Reply::Int(0),
        }
    }
}
