//! Checks that nothing goes without a cause (docs/concepts/deletions.md).
//!
//! After each step of `log_replay.rs`, the check lists all that clients have stored in the shard.
//! Each item that is gone or changed needs a `Path`: a successful command that names it, a deadline
//! that has passed, or a limit that is reached. So does each message, reason and reply that the
//! step has accepted, but not stored whole.
//!
//! The same lists show whether a name has one job, and whether each end of a job has its event.

mod change;
mod history;
mod keys;
mod locks;
mod names;
mod queues;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::state::inventory::{Inventory, Item, Listed};
use quorate_protocol::id::{ConnId, LogPos};
use quorate_protocol::limits::SCRIPTS_BYTES_MAX;
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::log_replay::Step;
use change::Change;
pub use change::Path;
use names::Names;

pub const PROPERTY: &str = "deletions take nothing else";
pub const NAMES: &str = "a name has one job";
pub const EVENTS: &str = "each end of a job has one event";

/// The check of one shard.
#[derive(Default)]
pub struct Deletions {
    inventory: Inventory,
    /// The commands such as PURGE that have no reply yet. They continue when an entry begins.
    unfinished: BTreeMap<LogPos, Op>,
    closed: BTreeSet<ConnId>,
    parents: BTreeMap<u64, u64>,
    deaths: BTreeMap<u64, u64>,
    names: Names,
    shards: u16,
}

impl Deletions {
    /// `shards` is the number of shards, which share some limits.
    #[must_use]
    pub fn new(shards: u16) -> Self {
        Self { shards, ..Self::default() }
    }

    /// Checks a step, and adds the paths that it has taken to `taken`.
    ///
    /// # Errors
    /// The violated property, and the reason.
    pub fn check(
        &mut self,
        step: &Step<'_>,
        taken: &mut BTreeSet<Path>,
    ) -> Result<(), (&'static str, String)> {
        let mut names = std::mem::take(&mut self.names);
        let work = step.command.filter(|_| step.is_executed).map(|logged| &logged.work);
        self.closed.extend(work.and_then(Work::ended_conn));
        let (before, after) = (&self.inventory, step.state.inventory(&self.inventory));
        let (gone, added, commands) =
            (before.without(&after), after.without(before), self.commands(step, work));
        let change = Change {
            step,
            commands,
            before,
            after: &after,
            gone,
            added,
            closed: &self.closed,
            parents: &self.parents,
            deaths: &self.deaths,
            shards: self.shards,
        };
        for (property, result) in [
            (PROPERTY, check_change(&change, taken)),
            (NAMES, names.check(&change)),
            (EVENTS, history::check_events(&change)),
        ] {
            result.map_err(|why| {
                (property, format!("{why:.600} at {:?}, by {:.600}", step.ctx, format!("{work:?}")))
            })?;
        }
        let added = change.added.iter().filter_map(|(item, _)| queues::message_of(item));
        let dead = Vec::from_iter(added.clone().filter(|job| job.origin.is_some()).map(|job| job.id));
        let children = Vec::from_iter(added.filter_map(|job| Some((queues::first_id(job), job.parent?))));
        for id in dead {
            self.deaths.entry(id).or_insert(step.ctx.time);
        }
        self.parents.extend(children);
        self.names = names;
        if let Some(Work::Op(op)) = work
            && op.whole_topic().is_some()
        {
            self.unfinished.insert(step.ctx.at, op.clone());
        }
        self.unfinished.retain(|at, _| !step.replies.contains_key(at));
        self.inventory = after;
        Ok(())
    }

    /// Returns `Change::commands`.
    fn commands<'a>(
        &'a self,
        step: &'a Step<'_>,
        work: Option<&'a Work>,
    ) -> Vec<(&'a Op, Option<&'a Reply>)> {
        let mut commands = match (work, step.replies.get(&step.ctx.at)) {
            (Some(Work::Op(Op::Multi(multi))), Some(Reply::Array(replies))) => {
                multi.commands.0.iter().zip(replies.iter().map(Some)).collect()
            }
            (Some(Work::Op(Op::Multi(_))), _) => Vec::new(),
            (Some(Work::Op(op)), reply) => vec![(op, reply)],
            _ if step.command.is_none() => self.unfinished.values().map(|op| (op, None)).collect(),
            _ => Vec::new(),
        };
        commands.retain(|(_, reply)| reply.and_then(Reply::failure).is_none());
        commands
    }
}

fn check_change(change: &Change<'_>, taken: &mut BTreeSet<Path>) -> CheckResult {
    for listed in &change.gone {
        taken.insert(explain(change, listed).ok_or_else(|| format!("{listed:?} is gone"))?);
    }
    for command in &change.commands {
        taken.extend(match command {
            (Op::Pub(op), Some(reply)) => queues::check_publication(change, op, reply)?,
            (Op::Nack(op), Some(Reply::Int(1))) => queues::check_reason(change, op)?,
            _ => None,
        });
    }
    taken.extend(sessions::check_reply(change)?);
    Ok(())
}

/// Returns the path by which an item may have gone.
fn explain(change: &Change<'_>, (item, lifetime): &Listed) -> Option<Path> {
    match item {
        Item::Key { key, .. } => keys::explain(change, key, None, lifetime),
        Item::Field { key, field, .. } => keys::explain(change, key, Some(field), lifetime),
        Item::Group(place) => queues::explain_group(change, place),
        Item::Settings { topic, .. } => queues::explain_settings(change, topic),
        Item::Tenant { topic, .. } | Item::History { topic, .. } => queues::explain_settings(change, topic),
        Item::Throttle { place, .. } => queues::explain_throttle(change, place),
        Item::Message(message) => queues::explain_message(change, message, lifetime),
        Item::Reason { id, place, .. } => queues::explain_reason(change, *id, place),
        Item::PublisherId { topic, message, .. } => queues::explain_id(change, topic, *message, lifetime),
        Item::Event(event) => history::explain_event(change, event, lifetime),
        Item::Lock { name, token, owner } => locks::explain(change, (name, *token), owner.as_ref(), lifetime),
        Item::NodeSession(node, _) => sessions::explain_node(change, *node, lifetime),
        Item::ClientSession(client) => sessions::explain_client(change, *client, lifetime),
        Item::Reply { client, seq, .. } => sessions::explain_reply(change, *client, *seq),
        Item::Script { loaded, sha, .. } => change.by_command(|op| match op {
            Op::DeleteScripts => Some(Path::ScriptFlush),
            Op::SaveScript(op) if op.sha == sha => Some(Path::Overwrite),
            Op::SaveScript(op) => (script_bytes_since(change, *loaded) + op.text.len() > SCRIPTS_BYTES_MAX)
                .then_some(Path::ScriptLimit),
            _ => None,
        }),
        Item::User(name) => change.by_command(|op| {
            matches!(op, Op::DeleteUsers(names) if names.contains(name)).then_some(Path::UserDelete)
        }),
    }
}

fn script_bytes_since(change: &Change<'_>, since: u64) -> usize {
    let bytes = |item: &Item| match item {
        Item::Script { loaded, bytes, .. } if *loaded >= since => *bytes,
        _ => 0,
    };
    change.before.items().map(bytes).sum()
}

/// Checks that a restore removes only what belongs to the clients of the old cluster.
pub fn check_restore(before: &Inventory, after: &Inventory) -> CheckResult {
    before.without(after).into_iter().try_for_each(|(item, _)| match item {
        Item::Lock { .. } | Item::NodeSession(..) | Item::ClientSession(_) | Item::Reply { .. } => Ok(()),
        Item::Group(place) if queues::is_idle(after, place) => Ok(()),
        _ => Err(format!("{item:?} is gone")),
    })
}
