//! Lets an inspection of jobs read from the cluster, for a limited time.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error};
use quorate_inspection::{ListReader, Reader};
use rustix::time::{ClockId, clock_gettime};

/// The time for an inspection that only adds to the output of a command.
pub(crate) const DETAILS_TIME_MAX: Duration = Duration::from_secs(5);

/// The time for lists of the whole cluster, which take a round trip for each shard.
pub(crate) const LISTS_TIME_MAX: Duration = Duration::from_secs(30);

pub(crate) struct TimedReader<'a> {
    client: &'a Client,
    until: Duration,
    /// The first error that is no reply of the cluster. It ends the inspection.
    error: OnceLock<Error>,
    has_all_leaders: bool,
}

fn now(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// The present time in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    now(ClockId::Realtime).as_millis().try_into().unwrap_or(u64::MAX)
}

impl<'a> TimedReader<'a> {
    pub(crate) fn new(client: &'a Client, time: Duration) -> Self {
        Self {
            client,
            until: now(ClockId::Monotonic).saturating_add(time),
            error: OnceLock::new(),
            has_all_leaders: true,
        }
    }

    /// Takes for each shard whether it has a leader.
    pub(crate) fn with_leaders(self, leaders: &[bool]) -> Self {
        Self { has_all_leaders: !leaders.contains(&false), ..self }
    }

    /// Fails if a read has not reached the cluster.
    pub(crate) fn finish(self) -> Result<(), Error> {
        self.error.into_inner().map_or(Ok(()), Err)
    }
}

impl Reader for TimedReader<'_> {
    async fn read(&self, words: Vec<Bytes>) -> Reply {
        match self.client.call(words).await {
            Ok(reply) => reply,
            Err(Error::Refused(failure)) => Reply::Error(failure.into()),
            Err(error) => Reply::error(Code::ClusterDown, self.error.get_or_init(|| error).to_string()),
        }
    }

    fn has_time(&self) -> bool {
        self.error.get().is_none() && now(ClockId::Monotonic) < self.until
    }
}

impl ListReader for TimedReader<'_> {
    async fn read_each_shard(&self, words: Vec<Bytes>) -> Option<Reply> {
        if !self.has_all_leaders {
            return None;
        }
        // The rows of all shards together may be too long for one reply.
        Some(self.read(words).await).filter(|reply| reply.failure().is_none_or(|it| it.code != Code::TooBig))
    }
}
