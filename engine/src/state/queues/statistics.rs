//! Measures the topics for metrics, and answers QSTATS. Nothing here affects the tables.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use quorate_protocol::limits::MATCH_WORK;
use quorate_protocol::op::{DEFAULT_GROUP, ListPage, ListTopics, holds_dead_letters};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::parts::census::{Amounts, Summary};
use super::parts::throughput::TopicThroughput;
use super::rows::TopicNumber;
use crate::pattern::{literal_prefix, matches_pattern};
use crate::state::activity::Activity;
use crate::state::outcome::Ctx;
use crate::state::read_context::{ReadContext, bounded_list, count, map};

/// A tick summarizes this many changed topics, and one more for each `TOPICS_PER_SUMMARY` topics.
/// So a summary is at most 10 s old, even if 125,000 topics change. With more, the limit for a tick
/// counts.
const SUMMARIES_PER_TICK: usize = 4;
const SUMMARIES_PER_TICK_MAX: usize = 256;
const TOPICS_PER_SUMMARY: usize = 500;
/// QSTATS examines COUNT and this many topics in the order of their names. If more topics may
/// match, it relies on the summaries.
const EXAMINED_BEYOND_COUNT: usize = 256;
/// QSTATS lists a removed topic for this time after its last message.
const REMOVED_TOPIC_LISTED_MS: u64 = 3_600_000;

/// What happens to messages of a topic.
#[derive(Clone, Copy)]
pub(super) enum Event<'a> {
    Published,
    Acknowledged { group: &'a [u8], messages: u64 },
    Redelivered,
    DeadLetter,
}

impl Queues {
    /// See `State::set_counting`.
    pub(crate) fn set_counting(&mut self, is_counting: bool) {
        if self.tally.is_counting && !is_counting {
            self.throughput.remove_all();
        }
        self.tally.is_counting = is_counting;
    }

    pub(super) fn count(&mut self, ctx: &Ctx, topic: &Bytes, event: Event<'_>) {
        let Some(all) = self.tally.counters() else { return };
        self.throughput.change(topic, self.topics.len(), |one| {
            one.changed_ms = ctx.time;
            let counters = match event {
                Event::Published => [&mut all.published, &mut one.published],
                Event::Redelivered => [&mut all.redelivered, &mut one.redelivered],
                Event::DeadLetter => [&mut all.dead_letters, &mut one.dead_letters],
                Event::Acknowledged { group, messages } => {
                    all.acknowledged += messages;
                    return one.acknowledge(group, messages);
                }
            };
            counters.into_iter().for_each(|counter| *counter += 1);
        });
    }

    /// Summarizes some of the topics that have changed. Each tick calls this.
    pub(crate) fn update_census(&mut self) {
        for _ in 0..SUMMARIES_PER_TICK_MAX.min(SUMMARIES_PER_TICK + self.topics.len() / TOPICS_PER_SUMMARY) {
            let Some(marked) = self.census.take_marked() else { return };
            let topic = self.groups.find(marked).map_or(marked, |group| group.topic);
            self.groups.of_topic(topic).iter().for_each(|group| self.census.unmark(*group));
            if self.topics.contains(topic) {
                self.census.set(topic, self.summary(topic));
            }
        }
    }

    /// Sets the amounts of messages in `activity`. `time` is the present shard time.
    pub(crate) fn measure(&self, time: u64, activity: &mut Activity) {
        let Amounts { ready, delayed, leased, dead } = self.census.total();
        (activity.messages_ready, activity.messages_delayed) = (ready as u64, delayed as u64);
        (activity.messages_leased, activity.messages_dead) = (leased as u64, dead as u64);
        activity.step_entries = self.steps.entries.len() as u64;
        activity.oldest_ready_ms = self.census.ready_since_ms().map_or(0, |since| time.saturating_sub(since));
    }

    pub(super) fn summary(&self, topic: TopicNumber) -> Summary {
        let (name, messages) = (self.topics.name(topic).clone(), self.backlogs.of(topic).len());
        let mut amounts = Amounts::default();
        if self.is_dead_letter_topic(topic) {
            return Summary {
                name,
                messages,
                amounts: Amounts { dead: messages, ..amounts },
                ready_since_ms: None,
            };
        }
        let groups = self.groups.of_topic(topic);
        for &group in groups {
            amounts.ready += self.deliveries.ready(group, &self.groups);
            amounts.delayed += self.deliveries.of(group).delayed();
            amounts.leased += self.deliveries.of(group).leased();
        }
        Summary {
            name,
            messages,
            amounts,
            ready_since_ms: self.unpaused_waits(topic).map(|(since, _)| since).min(),
        }
    }

    /// QSET DLQ can choose any name, so the messages count too. A work queue that also gets
    /// dead letters remains a work queue.
    fn is_dead_letter_topic(&self, topic: TopicNumber) -> bool {
        holds_dead_letters(self.topics.name(topic)) || self.backlogs.of(topic).stores_only_dead_letters()
    }

    /// Answers QSTATS: describes the topics with the most messages; among equals, the busiest.
    #[must_use]
    pub fn stats(&self, cx: &ReadContext<'_>, op: &ListTopics) -> Reply {
        let Some(names) = self.candidates(op) else {
            let text =
                "QSTATS would compare too many names; use CURSOR, or begin the pattern with more letters";
            return Reply::error(Code::Err, text);
        };
        let mut ranked = Vec::new();
        for name in names {
            let (topic, throughput) =
                (self.visible_topic(name).map(|topic| topic.number), self.throughput.of(name));
            let is_recent =
                |one: &TopicThroughput| cx.time.saturating_sub(one.changed_ms) < REMOVED_TOPIC_LISTED_MS;
            if topic.is_some() || throughput.is_some_and(is_recent) {
                let rank = (self.depth(topic), throughput.map_or(0, |throughput| throughput.published));
                ranked.push((Reverse(rank), name, topic));
            }
        }
        ranked.sort_unstable();
        let rows = ranked.into_iter().take(op.count as usize);
        bounded_list(rows.map(|(_, name, topic)| self.topic_stats(cx, name, topic)), "use a smaller COUNT")
    }

    /// Answers QSTATS with CURSOR: describes the existing topics in the order of their names.
    #[must_use]
    pub fn stats_page(&self, cx: &ReadContext<'_>, op: &ListPage) -> Reply {
        self.page_of(op, |name, topic| self.topic_stats(cx, name, Some(topic)))
    }

    /// The matching names among which QSTATS chooses. `None` if the comparisons take too long.
    fn candidates<'a>(&'a self, op: &ListTopics) -> Option<BTreeSet<&'a Bytes>> {
        let prefix = op.pattern.as_ref().map(literal_prefix).unwrap_or_default();
        let is_one_name = op.pattern.as_ref() == Some(&prefix);
        let may_match =
            |name: &&Bytes| if is_one_name { **name == prefix } else { name.starts_with(&prefix) };
        let (wanted, mut work) = (op.count as usize, MATCH_WORK);
        let mut names = BTreeSet::new();
        let mut add_matching = |from: &mut dyn Iterator<Item = &'a Bytes>, mut max: usize| {
            while max > 0
                && work > 0
                && let Some(name) = from.next()
            {
                if op.pattern.as_ref().is_none_or(|pattern| matches_pattern(pattern, name, &mut work)) {
                    names.insert(name);
                    max -= 1;
                }
            }
        };
        let examined = wanted + EXAMINED_BEYOND_COUNT;
        let mut existing =
            self.topics.starting_at(prefix.clone()).map(|(name, _)| name).take_while(may_match);
        add_matching(&mut existing.by_ref().take(examined), examined);
        if existing.next().is_some() {
            add_matching(&mut self.census.by_depth(prefix.clone()), wanted);
        }
        for counted in self.throughput.starting_at(&prefix) {
            add_matching(&mut counted.take_while(may_match), examined);
        }
        (work > 0).then_some(names)
    }

    fn depth(&self, topic: Option<TopicNumber>) -> usize {
        topic.map_or(0, |topic| self.backlogs.of(topic).len())
    }

    /// `topic` is `None` if the topic was removed because it is empty. It is then described as the
    /// next PUB would find it.
    fn topic_stats(&self, cx: &ReadContext<'_>, name: &Bytes, topic: Option<TopicNumber>) -> Reply {
        let none = TopicThroughput::default();
        let throughput = self.throughput.of(name).unwrap_or(&none);
        let groups = topic.map_or(&[][..], |topic| self.groups.of_topic(topic));
        let existing = groups.iter().map(|group| (self.groups.get(*group).name.clone(), Some(*group)));
        let removed = topic.is_none().then(|| (Bytes::from_static(DEFAULT_GROUP), None));
        let rows = existing.chain(removed).map(|(name, group)| {
            let acknowledged = ("acknowledged", Reply::int(throughput.acknowledged_by(&name)));
            map(self
                .group_fields(cx, name, group)
                .into_iter()
                .chain([acknowledged])
                .chain(self.consumer_fields(group)))
        });
        let dlq = self.dlq_name(name).and_then(|dlq| self.topics.number(&dlq));
        let is_dlq = topic.map_or_else(|| holds_dead_letters(name), |topic| self.is_dead_letter_topic(topic));
        let fields = [
            ("topic", Reply::Bulk(name.clone())),
            ("messages", count(self.depth(topic))),
            ("age", self.age(cx, groups)),
            ("published", Reply::int(throughput.published)),
            ("acknowledged", Reply::int(throughput.acknowledged)),
            ("redelivered", Reply::int(throughput.redelivered)),
            ("dead_letters", Reply::int(throughput.dead_letters)),
            ("dead", count(self.depth(dlq))),
            ("is_dlq", Reply::Int(i64::from(is_dlq))),
            ("groups", Reply::Array(rows.collect())),
        ];
        map(fields.into_iter().chain(topic.and_then(|topic| self.paused_tenants(topic))))
    }
}
