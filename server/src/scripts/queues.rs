//! The scripts that wait on a node, by their first key. The scripts of a queue run in batches, one
//! batch after another. Otherwise they would begin again and again, because the others have changed
//! the key.
//!
//! Invariant: a queue exists exactly while a `Runner` serves it.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::num::NonZeroUsize;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use quorate_protocol::limits::MANY_MAX;

use super::evaluation::Evaluation;
use super::round::BATCH_SCRIPTS_MAX;
use crate::clock;

/// The scripts of a key reserve it for this time after another client has disturbed one of them.
const CONTENDED_US: u64 = 1_000_000;
/// The node remembers this number of such keys.
const CONTENDED_KEYS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum QueueName {
    Key(Bytes),
    /// A script without a first key waits for no other one. This is its connection.
    Connection(u64),
}

#[derive(Debug)]
pub(super) struct ScriptQueues {
    queues: Mutex<HashMap<QueueName, VecDeque<Evaluation>>>,
    /// The contended keys, each with the time until which it counts as such.
    contended: Mutex<LruCache<QueueName, u64>>,
    shards: u16,
}

impl ScriptQueues {
    pub(super) fn new(shards: u16) -> Self {
        Self { queues: Mutex::default(), contended: Mutex::new(LruCache::new(CONTENDED_KEYS_MAX)), shards }
    }

    /// Returns true if the queue is new. The caller must then start its runner.
    #[must_use]
    pub(super) fn push(&self, name: &QueueName, script: Evaluation) -> bool {
        let mut queues = self.queues.lock();
        let entry = queues.entry(name.clone());
        let is_new = matches!(entry, Entry::Vacant(_));
        entry.or_insert_with(|| VecDeque::with_capacity(1)).push_back(script);
        is_new
    }

    /// Frees the memory of the scripts whose clients have left.
    pub(super) fn remove_withdrawn(&self, name: &QueueName) {
        if let Some(queue) = self.queues.lock().get_mut(name) {
            queue.retain(|script| !script.ticket.is_withdrawn());
        }
    }

    /// Puts the `unfinished` scripts of the last batch at the front, and takes the next batch.
    /// Returns `None`, and removes the queue, if it is empty.
    pub(super) fn next_batch(
        &self,
        name: &QueueName,
        unfinished: Vec<Evaluation>,
    ) -> Option<Vec<Evaluation>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(name)?;
        let wanted = unfinished.into_iter().filter(|script| !script.ticket.is_withdrawn());
        wanted.rev().for_each(|script| queue.push_front(script));
        if queue.is_empty() {
            queues.remove(name);
            return None;
        }
        let count = if queue.len() == 1 { 1 } else { self.sharing(&*queue).max(1) };
        Some(queue.drain(..count).collect())
    }

    /// Returns how many of the first scripts can share a batch.
    pub(super) fn sharing<'a>(&self, scripts: impl IntoIterator<Item = &'a Evaluation>) -> usize {
        let mut keys = BTreeSet::new();
        let fits = |script: &&'a Evaluation| {
            keys.extend(script.copied_keys());
            keys.len() <= MANY_MAX && script.may_share(self.shards)
        };
        scripts.into_iter().take(BATCH_SCRIPTS_MAX).take_while(fits).count()
    }

    pub(super) fn is_contended(&self, name: &QueueName) -> bool {
        self.contended.lock().peek(name).is_some_and(|until_us| clock::mono() < *until_us)
    }

    pub(super) fn set_contended(&self, name: &QueueName, is_contended: bool) {
        let mut contended = self.contended.lock();
        match name {
            QueueName::Key(_) if is_contended => {
                _ = contended.put(name.clone(), clock::mono() + CONTENDED_US)
            }
            _ => _ = contended.pop(name),
        }
    }
}
