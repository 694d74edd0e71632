//! Measures the topics for metrics, and answers QSTATS.

use crate::usage::Space;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use quorate_protocol::limits::MATCH_WORK;
use quorate_protocol::op::{DEFAULT_GROUP, ListPage, ListTopics, holds_dead_letters};
use quorate_protocol::pattern::{literal_prefix, matches_pattern};
use quorate_protocol::reply::{Code, Reply};

use crate::state::activity::Activity;
use crate::state::queues::parts::statistics::{Amounts, Summary, Suspect, TopicThroughput};
use crate::state::queues::types::TopicNumber;
use crate::state::queues::views::View;
use crate::state::read_context::{ReadContext, bounded_list, count, map};

/// QSTATS examines COUNT and this many topics in the order of their names. If more topics may
/// match, it relies on the summaries.
const EXAMINED_BEYOND_COUNT: usize = 256;
/// QSTATS lists a removed topic for this time after its last message.
const REMOVED_TOPIC_LISTED_MS: u64 = 3_600_000;

impl View<'_> {
    /// Sets the amounts of messages in `activity`. `time` is the present shard time.
    pub(crate) fn measure(&self, time: u64, activity: &mut Activity) {
        let Amounts { ready, delayed, leased, dead } = self.statistics.summaries().total();
        activity.messages_ready = ready as u64;
        activity.messages_delayed = delayed as u64;
        activity.messages_leased = leased as u64;
        activity.messages_dead = dead as u64;
        activity.step_entries = self.steps.entry_count() as u64;
        activity.events = self.messages.event_totals().0 as u64;
        activity.oldest_ready_ms =
            self.statistics.summaries().ready_since_ms().map_or(0, |since| time.saturating_sub(since));
    }

    pub(crate) fn summary(&self, topic: TopicNumber) -> Summary {
        let (name, messages) = (self.topics.name(topic).clone(), self.messages.backlog(topic).len());
        let space = self.topic_space(topic);
        let owed = self.growing_history(topic).map_or_else(Space::default, |history| history.owed);
        let mut amounts = Amounts::default();
        if self.is_dead_letter_topic(topic) {
            return Summary {
                name,
                messages,
                space,
                owed,
                amounts: Amounts { dead: messages, ..amounts },
                ready_since_ms: None,
            };
        }
        let groups = self.topics.groups_of(topic);
        for &group in groups {
            amounts.ready += self.ready(group);
            amounts.delayed += self.deliveries.of(group).delayed();
            amounts.leased += self.deliveries.of(group).leased();
        }
        Summary {
            name,
            messages,
            space,
            owed,
            amounts,
            ready_since_ms: self.unheld_ready_since(topic).map(|(since, _)| since).min(),
        }
    }

    /// Returns true if the name of a topic ends with `.dlq`, or if all its messages are dead
    /// letters, because QSET DLQ can choose any name.
    fn is_dead_letter_topic(&self, topic: TopicNumber) -> bool {
        holds_dead_letters(self.topics.name(topic)) || self.messages.backlog(topic).stores_only_dead_letters()
    }

    /// Answers QSTATS: describes the topics with the most messages; among equals, the busiest.
    pub(crate) fn stats(&self, cx: &ReadContext<'_>, op: &ListTopics) -> Reply {
        let Some(names) = self.candidates(op) else {
            let text =
                "QSTATS would compare too many names; use CURSOR, or begin the pattern with more letters";
            return Reply::error(Code::Err, text);
        };
        let mut ranked = Vec::new();
        for name in names {
            let (topic, throughput) =
                (self.visible_topic(name).map(|topic| topic.number), self.statistics.throughput().of(name));
            let is_recent =
                |one: &TopicThroughput| cx.time.saturating_sub(one.changed_ms) < REMOVED_TOPIC_LISTED_MS;
            if topic.is_some() || throughput.is_some_and(is_recent) {
                let rank = (self.depth(topic), throughput.map_or(0, |throughput| throughput.published));
                ranked.push((Reverse(rank), name, topic));
            }
        }
        ranked.sort_unstable();
        ranked.truncate(op.count as usize);
        let rows = ranked.iter().map(|(_, name, topic)| self.topic_stats(cx, name, *topic));
        // The later fields do not count toward the limit. Otherwise a COUNT that fits an older
        // release could be refused after the upgrade.
        match bounded_list(rows, "use a smaller COUNT") {
            Reply::Array(rows) => Reply::Array(
                rows.into_iter()
                    .zip(&ranked)
                    .map(|(row, (_, name, topic))| self.with_later_fields(cx, row, name, *topic))
                    .collect(),
            ),
            refusal => refusal,
        }
    }

    /// Adds the run times if a consumer of the topic has answered, and the failures.
    fn with_later_fields(
        &self,
        cx: &ReadContext<'_>,
        mut row: Reply,
        name: &Bytes,
        topic: Option<TopicNumber>,
    ) -> Reply {
        let Reply::Map(fields) = &mut row else { return row };
        let none = TopicThroughput::default();
        let throughput = self.statistics.throughput().of(name).unwrap_or(&none);
        if let Some(times) = &throughput.run_times {
            fields.push((Reply::text("run_times"), Reply::Array(times.counts.map(Reply::int).into())));
            fields.push((Reply::text("run_time_sum"), Reply::int(times.sum_ms)));
        }
        fields.push((Reply::text("failures"), Reply::int(throughput.failures)));
        fields.push((Reply::text("crashes"), Reply::int(throughput.crashes)));
        fields.extend(
            self.recent_failures(cx, throughput, name, topic).map(|recent| (Reply::text("recent"), recent)),
        );
        let groups = topic.map_or(&[][..], |topic| self.topics.groups_of(topic));
        let streaks = groups.iter().filter_map(|group| self.throttles.crash_streak(*group));
        if let Some(crashes) = streaks.filter(|it| it.is_slowed()).map(|it| it.crashes).max() {
            fields.push((Reply::text("crash_streak"), Reply::int(crashes.into())));
        }
        if let Some(last) = throughput.lock_return.as_deref().filter(|it| it.due_ms > cx.time) {
            let job = map([("id", Reply::int(last.first_id)), ("delay", Reply::int(last.delay_ms))]);
            fields.push((Reply::text("lock_return"), job));
        }
        row
    }

    fn recent_failures(
        &self,
        cx: &ReadContext<'_>,
        throughput: &TopicThroughput,
        name: &Bytes,
        topic: Option<TopicNumber>,
    ) -> Option<Reply> {
        let recent = throughput.recent.as_deref()?;
        let (age_ms, counts) = (recent.age_ms(cx.time)?, recent.counts(throughput.totals()));
        let groups = topic.map_or(&[][..], |topic| self.topics.groups_of(topic));
        // A dead suspect may have been redriven or removed since.
        let is_current = |it: &&Suspect| {
            if it.is_dead {
                self.find_job(name, it.first_id).any(|message| self.messages.origin(message.id).is_some())
            } else {
                self.deliveries.is_suspect_in(groups, it.id)
            }
        };
        let suspects = recent.suspects().iter().filter(is_current).map(|it| {
            let fields = [
                ("id", Reply::int(if it.is_dead { it.first_id } else { it.id })),
                ("crashes", Reply::int(it.crashes.into())),
                ("is_dead", Reply::Int(it.is_dead.into())),
            ];
            map(fields.into_iter().chain(it.ran_alone.then_some(("ran_alone", Reply::Int(1)))))
        });
        Some(map([
            ("age", Reply::int(age_ms)),
            ("failures", Reply::int(counts.failures)),
            ("crashes", Reply::int(counts.crashes)),
            ("acknowledged", Reply::int(counts.acknowledged)),
            ("suspects", Reply::Array(suspects.collect())),
            ("acknowledged_since", Reply::int(recent.acknowledged_since(throughput.totals()))),
            ("jobs", Reply::Array(recent.failed_jobs().iter().copied().map(Reply::int).collect())),
        ]))
    }

    /// Answers QSTATS with CURSOR: describes the existing topics in the order of their names.
    pub(crate) fn stats_page(&self, cx: &ReadContext<'_>, op: &ListPage) -> Reply {
        self.page_of(op, |name, topic| {
            self.with_later_fields(cx, self.topic_stats(cx, name, Some(topic)), name, Some(topic))
        })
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
            add_matching(&mut self.statistics.summaries().by_depth(prefix.clone()), wanted);
        }
        for counted in self.statistics.throughput().starting_at(&prefix) {
            add_matching(&mut counted.take_while(may_match), examined);
        }
        (work > 0).then_some(names)
    }

    fn depth(&self, topic: Option<TopicNumber>) -> usize {
        topic.map_or(0, |topic| self.messages.backlog(topic).len())
    }

    /// `topic` is `None` if the topic was removed because it is empty. It is then described as the
    /// next PUB would find it.
    fn topic_stats(&self, cx: &ReadContext<'_>, name: &Bytes, topic: Option<TopicNumber>) -> Reply {
        let none = TopicThroughput::default();
        let throughput = self.statistics.throughput().of(name).unwrap_or(&none);
        let groups = topic.map_or(&[][..], |topic| self.topics.groups_of(topic));
        let existing = groups.iter().map(|group| (self.topics.group(*group).name.clone(), Some(*group)));
        let removed = topic.is_none().then(|| (Bytes::from_static(DEFAULT_GROUP), None));
        let rows = existing.chain(removed).map(|(name, group)| {
            let acknowledged = ("acknowledged", Reply::int(throughput.acknowledged_by(&name)));
            map(self
                .group_fields(cx, name, group)
                .into_iter()
                .chain([acknowledged])
                .chain(self.consumer_fields(group)))
        });
        let dlq = self.topics.dlq_name(name).and_then(|dlq| self.topics.number(&dlq));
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
