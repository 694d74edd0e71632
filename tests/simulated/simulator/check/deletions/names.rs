//! Checks that a name has one job at a time: until FORGET or QDEL frees the name, each PUB with it
//! returns the job that has it, as long as any group or any topic for dead letters has that job.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::state::id_hash::IdHash;
use quorate_engine::state::inventory::{Inventory, Item};
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::change::{Change, Path};
use super::queues::{explain_id, first_id, message_of};
use crate::check::violation::CheckResult;
use crate::replies::{field, number};

/// The first IDs of the jobs that were stored with a name and still exist, by topic and name.
#[derive(Default)]
pub(super) struct Names(BTreeMap<(Bytes, IdHash), u64>);

fn has_job(inventory: &Inventory, id: u64) -> bool {
    inventory.items().filter_map(message_of).any(|message| first_id(message) == id)
}

impl Names {
    pub(super) fn check(&mut self, change: &Change<'_>) -> CheckResult {
        for (item, lifetime) in &change.gone {
            if let Item::PublisherId { topic, id: name, message } = item
                && self.0.remove(&(topic.clone(), *name)).is_some()
                && explain_id(change, topic, *message, lifetime) == Some(Path::DedupWindow)
            {
                return Err(format!("the name {name:?} ends while its job {message} exists"));
            }
        }
        for (op, reply) in &change.commands {
            let (Op::Pub(op), Some(reply)) = (op, reply) else { continue };
            let Some(name) = &op.id else { continue };
            let id = number(if let Reply::Map(_) = reply { field(reply, "id") } else { reply });
            let key = (op.topic.clone(), IdHash::of(name));
            if let Some(holder) = self.0.get(&key).filter(|holder| **holder != id) {
                return Err(format!("the jobs {holder} and {id} both have the name {name:?}"));
            }
            if op.is_name.is_some() && !has_job(change.before, id) {
                self.0.insert(key, id);
            }
        }
        self.0.retain(|_, id| has_job(change.after, *id));
        Ok(())
    }
}
