//! The limits of one shard. They are values and not constants, so that tests can reach them.

use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::{
    LEVEL_3_TOPICS_MAX, MESSAGES_MAX, REASONS_BYTES_MAX, TENANTS_MAX, TOPICS_MAX,
};

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// For the sum of the messages and the publisher IDs.
    pub items: u64,
    pub topics: usize,
    /// For each topic.
    pub tenants: usize,
    /// For all reasons of failures. Beyond it, new reasons are cut short.
    pub reasons_bytes: usize,
}

impl Limits {
    /// `shards` is the number of shards, which share the limits of a node.
    pub(crate) fn new(shards: u16) -> Self {
        let items = if cfg!(test) { 100_000 } else { MESSAGES_MAX };
        Self {
            items: items / u64::from(shards.max(1)),
            topics: TOPICS_MAX,
            tenants: TENANTS_MAX,
            reasons_bytes: REASONS_BYTES_MAX / usize::from(shards.max(1)),
        }
    }

    pub(crate) fn topics_at(&self, level: FeatureLevel) -> usize {
        if level.has(LevelChange::QueueLimitsRaised) { self.topics } else { LEVEL_3_TOPICS_MAX }
    }
}
