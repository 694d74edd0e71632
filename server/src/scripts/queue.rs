//! The scripts that wait on a node with the same first key. They run in batches, one batch after
//! another. Otherwise they would begin again and again, because the others have changed the key.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_protocol::limits::MANY_MAX;
use quorate_protocol::long_keys::{WATCHED_BYTES_MAX, name_bytes};

use super::evaluation::Evaluation;
use super::key_values::KeyValues;
use super::round::BATCH_SCRIPTS_MAX;
use super::ticket::Ticket;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum QueueName {
    Key(Bytes),
    /// A script without a first key waits for no other one. This is its connection.
    Connection(u64),
}

impl QueueName {
    pub(super) fn of(ticket: &Ticket) -> Self {
        ticket.first_key.clone().map_or(Self::Connection(ticket.conn), Self::Key)
    }
}

pub(super) struct ScriptQueue {
    scripts: VecDeque<Evaluation>,
    shards: u16,
}

impl ScriptQueue {
    pub(super) fn new(shards: u16) -> Self {
        Self { scripts: VecDeque::with_capacity(1), shards }
    }

    pub(super) fn push(&mut self, script: Evaluation) {
        self.scripts.push_back(script);
    }

    /// Frees the memory of the scripts whose clients have left.
    pub(super) fn remove_withdrawn(&mut self) {
        self.scripts.retain(|script| !script.ticket.is_withdrawn());
    }

    pub(super) fn put_back(&mut self, unfinished: Vec<Evaluation>) {
        let wanted = unfinished.into_iter().filter(|script| !script.ticket.is_withdrawn());
        for script in wanted.rev() {
            self.scripts.push_front(script);
        }
    }

    pub(super) fn next_batch(&mut self) -> Vec<Evaluation> {
        let count = match self.scripts.len() {
            count @ (0 | 1) => count,
            _ => self.sharing(&self.scripts).max(1),
        };
        self.scripts.drain(..count).collect()
    }

    /// Adds the first scripts to a batch that has read their keys already.
    pub(super) fn join(&mut self, batch: &mut Vec<Evaluation>, values: &KeyValues) {
        let fits = |script: &&Evaluation| {
            script.may_share(self.shards) && script.keys_to_read().all(|key| values.by_key.contains_key(key))
        };
        let count = self.scripts.iter().take(BATCH_SCRIPTS_MAX - batch.len()).take_while(fits).count();
        batch.extend(self.scripts.drain(..count));
    }

    /// Returns how many of the first scripts can share a batch.
    pub(super) fn sharing<'a>(&self, scripts: impl IntoIterator<Item = &'a Evaluation>) -> usize {
        let (mut keys, mut bytes) = (BTreeSet::new(), 0);
        let fits = |script: &&'a Evaluation| {
            bytes += name_bytes(script.keys_to_read().filter(|key| keys.insert(*key)));
            keys.len() <= MANY_MAX && bytes <= WATCHED_BYTES_MAX && script.may_share(self.shards)
        };
        scripts.into_iter().take(BATCH_SCRIPTS_MAX).take_while(fits).count()
    }
}
