//! Lets the event of a job stand for its result key, so that the result is stored once.
//!
//! Invariants:
//! - An ACK with ATLEAST takes effect only if its event will have the whole result for that time.
//!   Only a later QSET or QDEL can remove the event earlier.
//! - QGET shows the result of an event only for the job's own result key. So a user needs the same
//!   rights as if the key had it.

use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use quorate_protocol::library_keys::result_key;
use quorate_protocol::limits::{EVENT_RESULT_BYTES_MAX, EVENTS_MAX};
use quorate_protocol::op::{Ack, GetJob};

use super::View;
use crate::deliberate_bugs::Bug;

impl View<'_> {
    /// Checks the option ATLEAST of an ACK.
    pub(crate) fn check_result_stays(&self, ack: &Ack) -> Result<(), String> {
        let obstacle = (ack.kept_ms > 0).then(|| self.obstacle_to_result(ack)).flatten();
        obstacle.map_or(Ok(()), |obstacle| {
            Err(format!("the history cannot keep the result, because {obstacle}; store it in its key"))
        })
    }

    fn obstacle_to_result(&self, ack: &Ack) -> Option<&'static str> {
        let topic = self.topics.number(&ack.topic);
        let Some((topic, history)) = topic.and_then(|topic| Some((topic, self.history.of_topic(topic)?)))
        else {
            return Some("the topic has none");
        };
        let limits = self.history.row(history).limits;
        if ack.result.as_ref().is_none_or(|result| result.len() > EVENT_RESULT_BYTES_MAX) {
            Some("it is too large for an event")
        } else if limits.age_ms < u64::from(ack.kept_ms) && !self.bug.is(Bug::ShortHistoryTakesResult) {
            Some("events expire earlier")
        } else if limits.events < EVENTS_MAX {
            Some("the topic limits the number of events")
        } else if self.topics.groups_of(topic).len() > 1 {
            // Callers get the result of the first group, and only a key ends their wait so early.
            Some("the topic has several groups")
        } else {
            None
        }
    }

    /// A bound for the size of `result_in_event`, which reads no file.
    pub(crate) fn done_event_bytes(&self, job: &GetJob) -> usize {
        let history = self.topics.number(&job.topic).and_then(|topic| self.history.of_topic(topic));
        let id = history.and_then(|history| self.history.events(history).newest_done(job.id, 0));
        id.and_then(|id| self.messages.payload_bytes(id)).map_or(0, |bytes| bytes as usize)
    }

    /// The result for a QGET whose `key` does not exist.
    pub(crate) fn result_in_event(&self, time: u64, job: &GetJob, key: &[u8]) -> Option<Bytes> {
        let history = self.history.of_topic(self.topics.number(&job.topic)?)?;
        let since = time.saturating_sub(self.history.row(history).limits.age_ms);
        let id = self.history.events(history).newest_done(job.id, since)?;
        if key != result_key(&job.topic, job.id) {
            return None;
        }
        self.read_event(id)?.job?.result.as_ref()?.value().cloned()
    }
}
