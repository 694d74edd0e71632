//! Lets an inspection of jobs read with the rights of the viewer, for a limited time.

use bytes::Bytes;
use quorate_inspection::{ListReader, Reader};
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;

use super::query::Query;
use crate::os::clock;

/// The time for a part of a response that the page polls.
pub(super) const POLLED_TIME_MAX_US: u64 = 1_000_000;

pub(super) struct TimedReader<'a> {
    query: &'a Query<'a>,
    until_us: u64,
}

impl<'a> TimedReader<'a> {
    pub(super) fn new(query: &'a Query<'a>, time_us: u64) -> Self {
        Self { query, until_us: clock::mono() + time_us }
    }
}

impl Reader for TimedReader<'_> {
    async fn read(&self, words: Vec<Bytes>) -> Reply {
        let words = Vec::from_iter(words.iter().map(Bytes::as_ref));
        self.query.ask(&words).await
    }

    fn has_time(&self) -> bool {
        clock::mono() < self.until_us
    }
}

impl ListReader for TimedReader<'_> {
    async fn read_each_shard(&self, words: Vec<Bytes>) -> Option<Reply> {
        let words = Vec::from_iter(words.iter().map(Bytes::as_ref));
        let shards = (0..).map(ShardId).zip(self.query.readable_shards());
        let shards = Vec::from_iter(shards.filter_map(|(shard, is_readable)| is_readable.then_some(shard)));
        Some(self.query.list(&words, &shards).await)
    }
}
