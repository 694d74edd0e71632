//! Reads the result and the progress of a job, in the format of the libraries.

use bytes::Bytes;
use quorate_protocol::limits::NAME_MAX;
use quorate_protocol::op::DEAD_LETTERS;
use quorate_protocol::reply::{Failure, Reply};

use super::reader::{Reader, field, number_in, read_all, words};

/// The result or the progress of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobValue {
    /// The job has none, or no longer.
    Missing,
    /// From a key or an event.
    Found {
        /// The first bytes, including `json:` or `bytes:`.
        start: Bytes,
        /// The length of the whole value.
        size: u64,
    },
    /// No key has the result, and it was too large for the event.
    TooLarge,
    /// The key cannot be read.
    Unknown(Failure),
}

/// What the handler of a job has reported.
#[derive(Debug)]
pub struct JobOutput {
    /// From its key, or else from its event.
    pub result: JobValue,
    /// From its key.
    pub progress: JobValue,
}

impl JobOutput {
    /// Reads up to `max_bytes` of each key. `events` are those of the job, the newest first.
    pub async fn read(
        reader: &impl Reader,
        topic: &[u8],
        first_id: u64,
        events: &[Reply],
        max_bytes: usize,
    ) -> Self {
        let prefix = key_prefix(topic.strip_suffix(DEAD_LETTERS).unwrap_or(topic));
        let key = |kind: &str| [&prefix[..], format!(":{kind}:{first_id}").as_bytes()].concat();
        let in_key = read_key(reader, &key("result"), max_bytes).await;
        // With several groups, the key has the first result. So the oldest event counts.
        let result = match (in_key, events.iter().rev().find_map(result_in_event)) {
            (JobValue::Missing, Some(in_event)) => in_event,
            (JobValue::Unknown(_), Some(in_event @ JobValue::Found { .. })) => in_event,
            (in_key, _) => in_key,
        };
        Self { result, progress: read_key(reader, &key("progress"), max_bytes).await }
    }
}

/// Takes a map of QHISTORY.
#[must_use]
pub fn result_in_event(event: &Reply) -> Option<JobValue> {
    if let Reply::Bulk(start) = field(event, "result") {
        return Some(JobValue::Found { start: start.clone(), size: number_in(event, "result_size")? });
    }
    number_in(event, "result_too_large").map(|_| JobValue::TooLarge)
}

/// A topic without a tag becomes the tag of its keys, so that they are in its shard.
fn key_prefix(topic: &[u8]) -> Vec<u8> {
    let after_brace = topic.splitn(2, |byte| *byte == b'{').nth(1).unwrap_or_default();
    let has_tag = after_brace.iter().position(|byte| *byte == b'}').is_some_and(|length| length > 0);
    if has_tag { topic.to_vec() } else { [topic, b"{", topic, b"}"].concat() }
}

async fn read_key(reader: &impl Reader, key: &[u8], max_bytes: usize) -> JobValue {
    if key.len() > NAME_MAX {
        return JobValue::Missing;
    }
    let last = max_bytes.saturating_sub(1).to_string();
    let requests = vec![words(&[b"GETRANGE", key, b"0", last.as_bytes()]), words(&[b"STRLEN", key])];
    match &read_all(reader, requests).await[..] {
        [Reply::Error(failure), _] | [_, Reply::Error(failure)] => JobValue::Unknown((**failure).clone()),
        [Reply::Bulk(start), Reply::Int(size)] if !start.is_empty() => {
            // The key may change between the two reads.
            let is_whole = start.len() < max_bytes;
            let size = if is_whole { start.len() as u64 } else { size.unsigned_abs() };
            JobValue::Found { start: start.clone(), size }
        }
        _ => JobValue::Missing,
    }
}
