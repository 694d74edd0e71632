//! The paths by which a message, or anything else in a topic, may go.

use bytes::Bytes;
use quorate_engine::state::id_hash::IdHash;
use quorate_engine::state::inventory::{GroupName, Inventory, Item, Lifetime, ListedMessage, content_hash};
use quorate_protocol::limits::{REASONS_BYTES_MAX, SHORT_REASON_BYTES};
use quorate_protocol::op::{DEAD_LETTERS, DEFAULT_GROUP, JobIds, Nack, Op, Pub};
use quorate_protocol::reply::Reply;

use super::change::{Change, Path};

fn is_named(place: &GroupName, topic: &Bytes, group: Option<&Bytes>) -> bool {
    place.topic == topic && place.group == group.map_or(DEFAULT_GROUP, |group| group)
}

pub(super) fn message_of(item: &Item) -> Option<&ListedMessage> {
    if let Item::Message(message) = item { Some(message) } else { None }
}

/// The group for which a message was published.
fn home(message: &ListedMessage) -> &GroupName {
    message.origin.as_ref().unwrap_or(&message.place)
}

pub(super) fn first_id(message: &ListedMessage) -> u64 {
    message.first_id.unwrap_or(message.id)
}

fn names_job(op: &JobIds, message: &ListedMessage) -> bool {
    [&message.place.topic, &home(message).topic].contains(&&op.topic)
        && (op.ids.contains(&message.id) || op.ids.contains(&first_id(message)))
}

/// Returns true if the step has removed a child together with all jobs between it and a named one.
fn descends_from_named_job(change: &Change<'_>, op: &JobIds, child: u64) -> bool {
    let gone = |job: u64| {
        change
            .gone
            .iter()
            .filter_map(|(item, _)| message_of(item))
            .filter(move |message| first_id(message) == job)
    };
    let parent_if_dead = change.parents.get(&child).copied().filter(|_| op.dead_children);
    gone(child).find_map(|message| message.parent.or(parent_if_dead)).is_some_and(|parent| {
        gone(parent).any(|message| names_job(op, message)) || descends_from_named_job(change, op, parent)
    })
}

fn deletes_group(op: &Op, place: &GroupName) -> Option<Path> {
    match op {
        Op::QDel(topic) if place.topic == topic => Some(Path::QDel),
        Op::GroupDel(op) if is_named(place, &op.topic, op.group.as_ref()) => Some(Path::GroupDel),
        _ => None,
    }
}

fn empties_group(op: &Op, place: &GroupName) -> Option<Path> {
    matches!(op, Op::Purge(topic) if place.topic == topic).then_some(Path::Purge).or(deletes_group(op, place))
}

pub(super) fn explain_message(
    change: &Change<'_>,
    message: &ListedMessage,
    lifetime: &Lifetime,
) -> Option<Path> {
    let by_command = change.by_command(|op| match op {
        Op::Ack(op) if is_named(&message.place, &op.topic, op.group.as_ref()) => {
            op.receipts.iter().any(|receipt| receipt.id == message.id).then_some(Path::Ack)
        }
        Op::RemoveJobs(op) if names_job(op, message) => Some(Path::Remove),
        Op::RemoveJobs(op) if op.children && message.origin.is_none() => {
            descends_from_named_job(change, op, first_id(message)).then_some(Path::RemoveChildren)
        }
        Op::RemoveJobs(op) if op.dead_children => {
            descends_from_named_job(change, op, first_id(message)).then_some(Path::RemoveDeadChildren)
        }
        _ => empties_group(op, &message.place),
    });
    let is_returned = |op: &Op| matches!(op, Op::Nack(op) if op.receipt.id == message.id && is_named(&message.place, &op.topic, op.group.as_ref()));
    let keeps_expired = |inventory: &Inventory| {
        inventory.items().any(|item| matches!(item, Item::Settings { topic, keeps_expired: true, .. } if message.place.topic == topic))
    };
    let has_expired = change.is_over(lifetime.deadline)
        && !(keeps_expired(change.before) && keeps_expired(change.after))
        && lifetime.holder.is_none_or(|conn| {
            change.is_lease_over(lifetime.leased_until)
                || change.has_ended(conn)
                || change.withdrawn().is_some_and(|withdrawn| withdrawn.request.conn == conn)
                || change.commands.iter().any(|(op, _)| is_returned(op))
        });
    by_command
        .or_else(|| explain_move(change, message))
        .or(has_expired.then_some(Path::MessageTtl))
        .or_else(|| is_old_dead_letter(change, message, lifetime).then_some(Path::DeadTtl))
}

fn is_old_dead_letter(change: &Change<'_>, message: &ListedMessage, lifetime: &Lifetime) -> bool {
    let ttl_ms = change.before.items().find_map(|item| match item {
        Item::Settings { topic, dead_ttl_ms, .. } if message.place.topic == topic => *dead_ttl_ms,
        _ => None,
    });
    let end = change.deaths.get(&message.id).zip(ttl_ms).map(|(died, ttl_ms)| died + ttl_ms);
    change.is_over(end) && lifetime.holder.is_none_or(|conn| change.has_ended(conn))
}

/// A message that moves must arrive whole.
fn explain_move(change: &Change<'_>, message: &ListedMessage) -> Option<Path> {
    let is_same_job = |new: &ListedMessage| {
        new.first_id.is_none_or(|id| id == first_id(message))
            && new.content == message.content
            && home(new) == home(message)
    };
    if change.adds(|item| message_of(item).is_some_and(is_same_job)) {
        return Some(if message.origin.is_some() { Path::Redrive } else { Path::DeadLetter });
    }
    // A deletion that has waited for the last move follows it in the same step.
    let dead = GroupName {
        topic: [&message.place.topic, DEAD_LETTERS].concat().into(),
        group: DEFAULT_GROUP.into(),
    };
    let target = message.origin.as_deref().unwrap_or(&dead);
    change.by_command(|op| empties_group(op, target)).filter(|_| change.step.command.is_none())
}

pub(super) fn explain_group(change: &Change<'_>, place: &GroupName) -> Option<Path> {
    change
        .by_command(|op| deletes_group(op, place))
        .or_else(|| is_idle(change.after, place).then_some(Path::IdleTopic))
}

/// Returns true for the default group of a topic of which nothing else is left.
pub(super) fn is_idle(after: &Inventory, place: &GroupName) -> bool {
    place.group == DEFAULT_GROUP
        && after.items().all(|item| match item {
            Item::Group(other) => other.topic != place.topic,
            Item::Settings { topic, .. }
            | Item::Tenant { topic, .. }
            | Item::History { topic, .. }
            | Item::PublisherId { topic, .. } => place.topic != topic,
            _ => true,
        })
}

pub(super) fn explain_settings(change: &Change<'_>, topic: &Bytes) -> Option<Path> {
    change.by_command(|op| match op {
        Op::QDel(deleted) if deleted == topic => Some(Path::QDel),
        Op::QSet(op) if op.topic == topic => Some(Path::NewSettings),
        Op::SetTenant(op) if op.topic == topic => Some(Path::NewSettings),
        Op::Pause(op) | Op::Resume(op) if op.topic == topic => Some(Path::NewSettings),
        _ => None,
    })
}

pub(super) fn explain_throttle(change: &Change<'_>, place: &GroupName) -> Option<Path> {
    change.by_command(|op| deletes_group(op, place)).or(explain_settings(change, &place.topic))
}

pub(super) fn explain_reason(change: &Change<'_>, id: u64, place: &GroupName) -> Option<Path> {
    if change
        .adds(|item| matches!(item, Item::Reason { id: of, place: at, .. } if *of == id && **at == *place))
    {
        return Some(Path::NewReason);
    }
    let with_message = change.gone.iter().find_map(|(item, lifetime)| {
        let message = message_of(item).filter(|message| message.id == id && *message.place == *place)?;
        explain_message(change, message, lifetime)
    });
    with_message.or(change.by_command(|op| {
        let (topic, receipt) = match op {
            Op::Spawn(op) => (&op.topic, &op.receipt),
            Op::Step(op) => (&op.topic, &op.receipt),
            Op::AwaitEntries(op) => (&op.topic, &op.receipt),
            _ => return None,
        };
        (receipt.id == id && is_named(place, topic, None)).then_some(Path::Progress)
    }))
}

pub(super) fn explain_id(
    change: &Change<'_>,
    topic: &Bytes,
    message: u64,
    lifetime: &Lifetime,
) -> Option<Path> {
    let by_command = change.by_command(|op| match op {
        Op::QDel(deleted) if deleted == topic => Some(Path::QDel),
        // The name of an existing job has no deadline. `scenarios/ended_names.rs` checks the ages.
        Op::ForgetNames(op) if op.topic == topic && lifetime.deadline.is_some() => Some(Path::ForgetOld),
        Op::RemoveJobs(op) if op.forget.is_some() => {
            let mut removed = change.gone.iter().filter_map(|(item, _)| message_of(item));
            let is_named = op.topic == topic && op.ids.contains(&message);
            (is_named || removed.any(|job| names_job(op, job) && first_id(job) == message))
                .then_some(Path::Forget)
        }
        _ => None,
    });
    by_command.or(change.is_lease_over(lifetime.deadline).then_some(Path::DedupWindow))
}

/// Checks that a confirmed message is stored for every group, or returns why it need not be.
pub(super) fn check_publication(
    change: &Change<'_>,
    op: &Pub,
    reply: &Reply,
) -> Result<Option<Path>, String> {
    let id = if let Reply::Map(fields) = reply { &fields[0].1 } else { reply };
    let Reply::Int(message) = id else { return Err(format!("PUB returns {reply:?}")) };
    let (message, content) = (message.cast_unsigned(), content_hash(&op.body, op.headers.0.as_ref()));
    let groups =
        change.after.items().filter(|item| matches!(item, Item::Group(of) if of.topic == op.topic)).count();
    let is_this = |stored: &&ListedMessage| stored.id == message && stored.place.topic == op.topic;
    let added = change.added.iter().filter_map(|(item, _)| message_of(item)).filter(is_this);
    let known_id =
        op.id.as_deref().map(IdHash::of).map(|id| Item::PublisherId { topic: op.topic.clone(), id, message });
    if known_id.is_some_and(|known| change.before.items().any(|item| *item == known)) {
        Ok(Some(Path::DuplicateId))
    } else if added.filter(|stored| stored.content == content).count() == groups {
        Ok((groups == 0).then_some(Path::NoGroup))
    } else if op.unique.is_some()
        && change
            .after
            .items()
            .filter_map(message_of)
            .filter(is_this)
            .filter(|stored| stored.unique == op.unique)
            .count()
            == groups
    {
        Ok(Some(Path::DuplicateUnique))
    } else {
        Err(format!("message {message} is confirmed, but not stored for all {groups} groups"))
    }
}

/// Checks that a message that stays in its group has the reason of a NACK, as far as there is room.
pub(super) fn check_reason(change: &Change<'_>, op: &Nack) -> Result<Option<Path>, String> {
    let is_this =
        |id: u64, place: &GroupName| id == op.receipt.id && is_named(place, &op.topic, op.group.as_ref());
    let stays =
        || change.after.items().filter_map(message_of).any(|message| is_this(message.id, &message.place));
    let Some(given) = op.reason.0.as_ref().filter(|_| stays()) else { return Ok(None) };
    let (mut stored, mut other_bytes) = (None, 0);
    for item in change.after.items() {
        match item {
            Item::Reason { id, place, text } if is_this(*id, place) => stored = Some(&text[..]),
            Item::Reason { text, .. } => other_bytes += text.len(),
            _ => {}
        }
    }
    let is_full = other_bytes >= REASONS_BYTES_MAX / usize::from(change.shards);
    match stored {
        Some(text) if text == given => Ok(None),
        Some(_) if is_full && stored == given.get(..SHORT_REASON_BYTES) => Ok(Some(Path::ReasonLimit)),
        _ => Err(format!("the reason is stored as {:?}", stored.map(String::from_utf8_lossy))),
    }
}
