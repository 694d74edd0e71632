//! Lets an inspection of jobs read from the cluster, for a limited time.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error};
use quorate_protocol::inspection::Reader;
use rustix::time::{ClockId, clock_gettime};

/// The time for an inspection that only adds to the output of a command.
pub(crate) const DETAILS_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) struct TimedReader<'a> {
    client: &'a Client,
    until: Duration,
    /// The first error that is no reply of the cluster. It ends the inspection.
    error: OnceLock<Error>,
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
        Self { client, until: now(ClockId::Monotonic).saturating_add(time), error: OnceLock::new() }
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
