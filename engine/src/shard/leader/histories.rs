//! Keeps the histories of a shard within their room. `capacity/admission/histories.rs` has the
//! rules.

use alloc::format;
use alloc::string::String;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{HistorySize, SharedWork, Work};
use quorate_protocol::reply::{Code, Reply};

use super::context::{Context, usage_of};
use crate::capacity::admission::histories::{HistoryRoom, fitting_events, pauses_events};
use crate::capacity::usage::{Growth, Resource, ShardResources};
use crate::deliberate_bugs::Bug;
use crate::state::State;
use crate::state::command_batch::Logged;
use crate::state::queues::GrowingHistory;
use crate::usage::Size;

#[derive(Debug, Default)]
pub(super) struct HistoryKeeper {
    /// True if a history may lack room before the next tick. Until then, no write needs a check.
    is_short: bool,
    /// Below `LevelChange::EventsKept`: the size at which the histories have used up their room.
    last_size: Option<HistorySize>,
}

impl HistoryKeeper {
    /// Called once in each tick. Returns a command for the log, which may be repeated.
    pub(super) fn tick(&mut self, cx: &Context<'_>, pending: Growth) -> Option<Work> {
        let (state, usage, bug) = (&cx.applied.state, cx.usage(pending), cx.config.bug);
        let (queues, rooms) = (state.queues.view(), Resource::ALL.map(|it| HistoryRoom::of(&usage, it)));
        if !state.level().has(LevelChange::EventsKept) || bug.is(Bug::EventsGiveWay) {
            // Nodes of the last release may lead too, and their operators expect no refusal yet.
            let size = state.history_size();
            let is_used_up = rooms.iter().any(|room| room.is_used_up());
            self.last_size = is_used_up.then(|| self.last_size.unwrap_or(size));
            let exceeds = |last: &HistorySize| {
                size.memory_bytes > last.memory_bytes || size.disk_bytes > last.disk_bytes
            };
            return self.last_size.filter(exceeds).map(Work::DropEvents);
        }
        let is_near = |room: &HistoryRoom| {
            room.for_new_jobs(room.stored_bytes) < room.kept_free_bytes(room.stored_bytes)
        };
        self.is_short = rooms.iter().any(is_near) && !bug.is(Bug::HistoryFillsNode);
        let pauses = !queues.history.is_unused() && pauses_events(&usage);
        (pauses != queues.history.is_paused()).then_some(Work::PauseEvents(pauses))
    }

    /// Returns the error for a write that would let a history grow beyond its room.
    #[inline]
    pub(super) fn refusal(
        &self,
        cx: &Context<'_>,
        pending: Growth,
        logged: &Logged<SharedWork>,
    ) -> Option<Reply> {
        let op = logged.work.op().filter(|_| self.is_short)?;
        let (usage, queues) = (cx.usage(pending), cx.applied.state.queues.view());
        let is_queued = op.commands().iter().any(|op| matches!(op, Op::Ack(_) | Op::Spawn(_)))
            && !cx.config.bug.is(Bug::HistoryRefusesQueuedJobs);
        let text = op.commands().iter().find_map(|op| {
            let (topic, resources) = match op {
                Op::Pub(op) => (&op.topic, &Resource::ALL[..]),
                Op::Spawn(op) => (&op.child.topic, &Resource::ALL[..]),
                Op::Ack(op) if op.keeps_result => (&op.topic, &[Resource::Disk][..]),
                _ => return None,
            };
            let history = queues.growing_history(queues.topics.number(topic)?)?;
            resources.iter().find_map(|&resource| {
                let room = HistoryRoom::of(&usage, resource);
                let left_bytes = room.for_new_jobs(resource.of(history.topic));
                let is_refused = if is_queued {
                    history.events < history.limits.events.into()
                        && room.stops_queued_jobs(resource.of(history.stored))
                } else {
                    history.is_below_count() && left_bytes < 0
                };
                let refused = if is_queued { "results and further jobs" } else { "new jobs" };
                is_refused.then(|| describe(&history, &format!("takes no {refused}"), resource, left_bytes))
            })
        })?;
        // A retry only gets its stored reply.
        let is_retry =
            logged.requester.client.as_ref().is_some_and(|seq| cx.applied.state.dedup.is_retry(seq));
        (!is_retry).then(|| Reply::error(Code::Oom, text))
    }
}

/// Returns the warning about the history that refuses new jobs first, if it does or soon will. The
/// number is the room that it has left.
pub(in crate::shard) fn history_warning(state: &State, nodes: &ShardResources) -> Option<(i64, String)> {
    let (usage, queues) = (usage_of(state, nodes), state.queues.view());
    let histories = queues.largest_histories().filter(GrowingHistory::is_below_count);
    let warnings = histories.flat_map(|history| {
        Resource::ALL.map(|resource| {
            let (room, topic_bytes) = (HistoryRoom::of(&usage, resource), resource.of(history.topic));
            let (left_bytes, early_bytes) =
                (room.for_new_jobs(topic_bytes), room.kept_free_bytes(topic_bytes));
            let outcome = match (state.level().has(LevelChange::EventsKept), u64::try_from(left_bytes)) {
                _ if left_bytes >= early_bytes => return None,
                (true, Err(_)) => "takes no new jobs".into(),
                (false, Err(_)) => "will take no new jobs at feature level 9".into(),
                (true, Ok(bytes)) => format!("will take no new jobs after {} more", Size(bytes)),
                (false, Ok(bytes)) => {
                    format!("will take no new jobs after {} more at feature level 9", Size(bytes))
                }
            };
            Some((left_bytes, describe(&history, &outcome, resource, left_bytes)))
        })
    });
    warnings.flatten().min()
}

/// Other data may have taken the room, so the advice that loses events comes last. It is a count,
/// because the libraries raise a lowered time again.
fn describe(history: &GrowingHistory, outcome: &str, resource: Resource, left_bytes: i64) -> String {
    let GrowingHistory { name, events, queued, limits, .. } = history;
    let (name, missing_bytes) = (name.escape_ascii(), left_bytes.min(0).unsigned_abs());
    let count = fitting_events(events + queued, resource.of(history.with_queued), missing_bytes);
    let last_cure = count.map_or_else(String::new, |count| {
        format!(", or keep only the newest events with QSET {name} HISTORY {count} {}", limits.age_ms)
    });
    let resource = resource.name();
    format!(
        "the topic '{name}' {outcome}, because its history lacks {resource} beyond its {events} events and {queued} \
         queued jobs; add {resource}, or delete other data (see quorate show usage){last_cure}"
    )
}
