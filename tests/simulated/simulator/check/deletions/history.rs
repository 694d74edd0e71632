//! The paths by which an event may leave its history, and the check that each end of a job has one
//! event.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::state::inventory::{GroupName, Inventory, Item, Lifetime, ListedEvent};
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::{EventOutcome, Op};
use quorate_protocol::peer::Work;

use super::change::{Change, Path};
use super::queues::{explain_message, first_id, message_of};
use crate::check::violation::CheckResult;

fn event_of(item: &Item) -> Option<&ListedEvent> {
    if let Item::Event(event) = item { Some(event) } else { None }
}

fn events<'a>(inventory: &'a Inventory, topic: &'a Bytes) -> impl Iterator<Item = &'a ListedEvent> {
    inventory.items().filter_map(event_of).filter(move |event| event.place.topic == topic)
}

/// The most events that a topic keeps, if it has a history.
fn limit(inventory: &Inventory, topic: &Bytes) -> Option<usize> {
    inventory.items().find_map(|item| match item {
        Item::History { topic: of, events, .. } if of == topic => Some(*events as usize),
        _ => None,
    })
}

fn is_full(inventory: &Inventory, topic: &Bytes) -> bool {
    limit(inventory, topic).is_some_and(|limit| events(inventory, topic).count() >= limit)
}

pub(super) fn explain_event(change: &Change<'_>, event: &ListedEvent, lifetime: &Lifetime) -> Option<Path> {
    let topic = &event.place.topic;
    let by_command = change.by_command(|op| match op {
        Op::QDel(deleted) if deleted == topic => Some(Path::QDel),
        Op::QSet(op) if op.topic == topic && *op.history == Some(None) => Some(Path::HistoryOff),
        _ => None,
    });
    if events(change.after, topic).any(|kept| kept.id < event.id) {
        return None;
    }
    let may_give_way = !change.step.ctx.level.has(LevelChange::EventsKept);
    by_command
        .or(change.is_over(lifetime.deadline).then_some(Path::HistoryAge))
        .or((may_give_way && matches!(change.work(), Some(Work::DropEvents(_)))).then_some(Path::HistoryRoom))
        .or(is_full(change.after, topic).then_some(Path::HistoryLimit))
}

/// What a step has done to the messages of one job in one group.
#[derive(Debug, Default)]
struct Ends {
    /// The outcomes and the contents of the messages that have left the group.
    due: Vec<(EventOutcome, Option<u64>)>,
    /// The number of messages that have gone with their group. A deadline of the same step may have
    /// ended them first.
    purged: usize,
    recorded: Vec<(EventOutcome, Option<u64>)>,
}

/// Checks that each job that leaves a group has one event with its outcome and its message, and
/// that no other job has one. Only a full history may have lost the event again, and only an
/// exhausted node writes none.
pub(super) fn check_events(change: &Change<'_>) -> CheckResult {
    let mut jobs: BTreeMap<(&GroupName, u64), Ends> = BTreeMap::new();
    for (item, lifetime) in &change.gone {
        let Some(message) = message_of(item) else { continue };
        if [change.before, change.after].iter().any(|all| limit(all, &message.place.topic).is_none()) {
            continue;
        }
        let ends = jobs.entry((&message.place, first_id(message))).or_default();
        match explain_message(change, message, lifetime).and_then(outcome_of) {
            Some(outcome) => ends.due.push((outcome, Some(message.content))),
            None => ends.purged += 1,
        }
    }
    for event in change.added.iter().filter_map(|(item, _)| event_of(item)) {
        if event.outcome != EventOutcome::Failed {
            jobs.entry((&event.place, event.first_id))
                .or_default()
                .recorded
                .push((event.outcome, event.content));
        }
    }
    for ((place, id), mut ends) in jobs {
        ends.due.sort();
        ends.recorded.sort();
        let is_dropped = ends.recorded.len() < ends.due.len()
            && (is_full(change.after, &place.topic) || change.step.state.are_events_paused());
        let is_purged = change.step.command.is_none() && (1..=ends.purged).contains(&ends.recorded.len());
        if ends.due != ends.recorded && !is_dropped && !is_purged && !ends_in_backfill(change, id, &ends) {
            return Err(format!("job {id} in {place:?} has {ends:?}"));
        }
    }
    Ok(())
}

fn outcome_of(path: Path) -> Option<EventOutcome> {
    match path {
        Path::Ack => Some(EventOutcome::Done),
        Path::DeadLetter => Some(EventOutcome::Dead),
        Path::Remove | Path::RemoveChildren | Path::RemoveDeadChildren | Path::Redrive => {
            Some(EventOutcome::Removed)
        }
        Path::MessageTtl | Path::DeadTtl => Some(EventOutcome::Expired),
        _ => None,
    }
}

/// A group that was added with FROM START may get a message in the step in which that expires.
fn ends_in_backfill(change: &Change<'_>, id: u64, ends: &Ends) -> bool {
    let expires = |(item, lifetime): &&(Item, Lifetime)| {
        message_of(item).is_some_and(|message| message.id == id) && change.is_over(lifetime.deadline)
    };
    ends.due.is_empty() && ends.recorded.len() == 1 && change.gone.iter().any(expires)
}
