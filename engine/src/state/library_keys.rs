//! The results, progress and schedules of a topic belong to this topic, as its messages do. So
//! commands that are meant for a cache leave them: FLUSHDB, FLUSHALL, and eviction by LRU. DEL
//! removes them, and so does QDEL (`shard/leader/deleted_topics.rs`).
//!
//! Only their names tell them from other keys (`protocol/src/library_keys.rs`).

use quorate_protocol::database::{Database, DatabaseSet};
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::library_keys::LibraryKey;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::State;
use super::outcome::Ctx;
use super::queues::Queues;
use crate::deliberate_bugs::Bug;

fn has_topic(queues: &Queues, key: LibraryKey<'_>) -> bool {
    key.topics().any(|topic| queues.view().topics.number(&topic.into()).is_some())
}

impl State {
    /// Applies FLUSHALL, or FLUSHDB for database 0.
    pub(super) fn flush_keys(&mut self, ctx: &Ctx, op: Op) -> Reply {
        if !ctx.level.has(LevelChange::LibraryKeysKept) || self.bug.is(Bug::FlushTakesResults) {
            return self.keys.apply(ctx, op);
        }
        self.keys.flush_except(ctx, op, |key| has_topic(&self.queues, key))
    }

    /// The memory of the keys that LRU leaves. To be quick, it takes each key with such a name for
    /// that of a topic, if there is any topic.
    pub(crate) fn durable_key_bytes(&self, evictable: DatabaseSet) -> u64 {
        let are_spared = evictable.contains(Database::FIRST) && !self.queues.is_empty();
        self.keys.bytes_outside(evictable) + if are_spared { self.keys.library_bytes() } else { 0 }
    }

    /// Returns true if a qualified key belongs to an existing topic.
    pub(crate) fn is_key_of_topic(&self, key: &[u8]) -> bool {
        self.keys.as_library_key(key).is_some_and(|key| has_topic(&self.queues, key))
    }
}
