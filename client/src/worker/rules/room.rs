//! Decides how long a worker repeats a commit that finds no room, instead of running the job again.
//!
//! The jobs that would drain a full topic may need the slots or locks of those that wait. So all
//! jobs of a worker share one lease of waiting for full topics, and none waits during the next.
//! None waits for a full tenant, because the other tenants need its slot.

use std::time::Duration;

use quorate_protocol::cause::Cause;
use tokio::time::Instant;

pub(crate) struct RoomWait {
    lease: Duration,
    topic_full_since: Option<Instant>,
}

impl RoomWait {
    pub(crate) fn new(lease: Duration) -> Self {
        Self { lease, topic_full_since: None }
    }

    /// `since` is the time of the first refusal of this commit.
    pub(crate) fn may_wait(&mut self, cause: Option<Cause>, mut since: Instant, now: Instant) -> bool {
        if cause == Some(Cause::TopicFull) {
            self.topic_full_since.take_if(|shared| (now - *shared) / 2 > self.lease);
            since = since.min(*self.topic_full_since.get_or_insert(now));
        }
        now - since < self.lease && cause != Some(Cause::TenantFull)
    }

    /// Called when a commit has found room after a wait.
    pub(crate) fn note_success(&mut self) {
        self.topic_full_since = None;
    }
}
