//! Adds events to the histories of topics, and removes the oldest ones.
//!
//! Invariants:
//! - An event never keeps a command from its effect. An exhausted node writes none instead,
//!   unless it has a result.
//! - Each event that goes is counted with its cause, unless a client has deleted its history.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::EventOutcome;
use quorate_protocol::peer::HistorySize;
use quorate_protocol::wire::Wire;

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcome, Outcomes};
use crate::state::queues::parts::history::KeptResult;
use crate::state::queues::types::{DeliveryKey, HistoryNumber};
use crate::state::queues::views::events::unix_ms;
use crate::state::work_budget::WorkBudget;

/// One unit of `WorkBudget` pays for the removal of this many events.
const REMOVALS_PER_UNIT: usize = 4;
/// One `Work::DropEvents` drops at most this many events, which takes a few milliseconds.
const DROPPED_AT_ONCE_MAX: u64 = 4096;
/// An ordinary event has about this many bytes beside its message.
const EVENT_OVERHEAD_BYTES: usize = 256;

impl Queues {
    /// Notes the Unix time at which shard time was 0, or 0 while no leader has known it. Each log
    /// entry begins with this call.
    ///
    /// The first known time becomes the salt. If a topic comes first, the salt stays 0, because a
    /// delivery may have shown that.
    pub(crate) fn set_clock(&mut self, ctx: &Ctx, clock: i64) {
        self.clock = clock;
        if clock != 0 && ctx.level.has(LevelChange::JobsDated) {
            self.clock_changes.note(ctx.time, clock);
        }
        if ctx.level.has(LevelChange::Salt) && (clock != 0 || !self.is_empty()) {
            self.counters.init_salt(if clock == 0 { 0 } else { unix_ms(ctx.time, clock) });
        }
    }

    /// Adds an event, if the topic has a history. The job must still be as it was before the event.
    pub(super) fn add_event(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        outcome: EventOutcome,
        reason: Option<&Bytes>,
        result: Option<&Bytes>,
    ) {
        let Some(history) = self.view().history_of_group(key.group) else { return };
        if self.history.is_paused() && result.is_none() {
            self.statistics.note_dropped_event(self.topics.topic_name_of(key.group));
            return self.statistics.count_drop(DropCause::HistoryRoom);
        }
        if self.history.is_full(history) {
            self.drop_oldest_event(history, DropCause::HistoryLimit);
            if self.bug.is(Bug::FullHistoryDropsTwo) {
                self.drop_oldest_event(history, DropCause::HistoryLimit);
            }
        }
        let mut event = self.view().new_event(ctx, self.clock, key, outcome, reason);
        if let Some(job) = event.job.as_mut().filter(|_| !self.bug.is(Bug::EventLosesResult)) {
            job.result.0 = result.map(KeptResult::of);
        }
        let message = event.job.as_ref().and_then(|job| job.message.as_ref());
        let mut encoded =
            Vec::with_capacity(EVENT_OVERHEAD_BYTES + message.map_or(0, |(_, body)| body.len()));
        event.put(&mut encoded);
        self.dispatch.count_moved(ctx, encoded.len());
        let id = self.counters.next_moved_id(ctx);
        self.statistics.mark_changed(key.group);
        self.history.add(history, id, &event);
        self.messages.add_event(id, history, encoded.into());
    }

    /// Removes the events that exceed a limit of their history, and those of deleted histories.
    pub(super) fn remove_due_events(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        self.log_dropped_events(ctx, out);
        if self.history.first_deadline().is_none() {
            return;
        }
        budget.spend_in_parts(REMOVALS_PER_UNIT, |parts| {
            while let Some((deadline, history)) = self.history.first_deadline()
                && is_over(deadline, ctx.time)
                && parts.take(1)
            {
                self.drop_oldest_event(history, DropCause::HistoryLimit);
            }
        });
    }

    /// Applies `Work::PauseEvents`.
    pub(crate) fn pause_events(&mut self, is_paused: bool) {
        self.history.set_paused(is_paused);
    }

    /// Applies `Work::DropEvents`, which logs below `LevelChange::EventsKept` have, and returns the
    /// number of dropped events.
    pub(crate) fn drop_events(&mut self, ctx: &Ctx, kept: HistorySize, out: &mut Outcomes) -> u64 {
        let mut dropped = 0;
        while let Some(history) = self.history.longest().filter(|_| dropped < DROPPED_AT_ONCE_MAX) {
            let size = self.view().history_size();
            if size.memory_bytes <= kept.memory_bytes && size.disk_bytes <= kept.disk_bytes {
                break;
            }
            if let Some(topic) = self.history.row(history).topic {
                self.statistics.note_dropped_event(self.topics.name(topic));
            }
            self.drop_oldest_event(history, DropCause::HistoryRoom);
            dropped += 1;
        }
        self.log_dropped_events(ctx, out);
        dropped
    }

    #[inline]
    fn log_dropped_events(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        if let Some((events, topic)) = self.statistics.take_dropped_events(ctx.time) {
            out.push(Outcome::Notice(format!(
                "a node is full, so {events} history events were not kept, the last one of the topic \"{}\"; add memory \
                 or disk space, or lower the count of QSET HISTORY",
                topic.escape_ascii()
            )));
        }
    }

    fn drop_oldest_event(&mut self, history: HistoryNumber, cause: DropCause) {
        let topic = self.history.row(history).topic;
        let Some(id) = self.history.remove_oldest(history) else { return };
        self.messages.remove_event(history, id);
        if let Some(topic) = topic {
            self.statistics.mark_changed(topic);
            self.statistics.count_drop(cause);
        }
    }
}
