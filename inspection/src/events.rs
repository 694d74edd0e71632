//! Reads what the history knows about one job.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_protocol::op::DEAD_LETTERS;
use quorate_protocol::reply::{Failure, Reply};

use super::reader::{Reader, field, number_in, page, words};

const EVENTS_MAX: usize = 100;

/// Whether a topic keeps events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistorySetting {
    /// It does, as far as the user can tell.
    On,
    /// It does not.
    Off,
    /// The events cannot be read.
    Unknown(Failure),
}

/// The newest events of a job.
#[derive(Debug)]
pub struct JobEvents {
    /// The maps of QHISTORY, the newest first.
    pub events: Vec<Reply>,
    /// True if there may be older ones.
    pub has_more: bool,
    /// Says why there may be none.
    pub setting: HistorySetting,
}

/// The words of a command that turns the history of a topic on, for 100,000 events and a week.
#[must_use]
pub fn turn_on_history(topic: &[u8]) -> [&[u8]; 5] {
    let topic = topic.strip_suffix(DEAD_LETTERS).unwrap_or(topic);
    [b"QSET", topic, b"HISTORY", b"100000", b"604800000"]
}

/// Reads the events of a job. For one in `topic.dlq`, those in `topic` are included.
pub async fn events_of_job(reader: &impl Reader, topic: &[u8], first_id: u64, max_body: usize) -> JobEvents {
    let mut all = events_in(reader, topic, first_id, max_body).await;
    if let Some(first_topic) = topic.strip_suffix(DEAD_LETTERS) {
        let earlier = events_in(reader, first_topic, first_id, max_body).await;
        all.events.extend(earlier.events);
        all.events.sort_by_key(|event| Reverse(number_in(event, "ended_at")));
        all.has_more |= earlier.has_more;
        if all.setting == HistorySetting::Off {
            all.setting = earlier.setting;
        }
    }
    all
}

async fn events_in(reader: &impl Reader, topic: &[u8], first_id: u64, max_body: usize) -> JobEvents {
    let (id, max_body) = (first_id.to_string(), max_body.to_string());
    let mut found = JobEvents { events: Vec::new(), has_more: false, setting: HistorySetting::On };
    let mut cursor = Bytes::from("0");
    loop {
        let count = (EVENTS_MAX - found.events.len()).to_string();
        let mut request = words(&[b"QHISTORY", topic, b"JOB", id.as_bytes(), b"CURSOR", &cursor]);
        request.extend(words(&[b"COUNT", count.as_bytes(), b"MAXBODY", max_body.as_bytes()]));
        let (events, next) = match page(reader.read(request).await) {
            Ok(page) => page,
            Err(failure) => return JobEvents { setting: HistorySetting::Unknown(failure), ..found },
        };
        found.events.extend(events);
        found.has_more = next.is_some();
        match next {
            Some(next) if found.events.len() < EVENTS_MAX && reader.has_time() => cursor = next,
            _ => break,
        }
    }
    if found.events.is_empty() {
        let info = reader.read(words(&[b"QINFO", topic])).await;
        if info.failure().is_none() && *field(&info, "history") == Reply::Nil {
            found.setting = HistorySetting::Off;
        }
    }
    found
}
