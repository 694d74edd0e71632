//! The names and formats that the libraries of all languages share.
//! docs/coding/writing-a-library.md describes them.

use std::fmt::Display;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::limits::NAME_MAX;

use crate::error::Error;
use crate::worker::commits::tag;

pub(super) const RESULT_HEADER: &str = "quorate-result";
/// The time for which a schedule has planned its job, in Unix milliseconds.
pub(super) const SCHEDULED_HEADER: &str = "quorate-scheduled";
/// The end of the year 9999, which is the latest time in Python.
const SCHEDULED_MS_MAX: u64 = 253_402_300_799_999;
/// The value of a signal or a message that ends its wait as a timeout.
pub(super) const TIMED_OUT: &str = "timeout:";
/// Begins the value of a step that has failed for good.
pub(super) const FAILED_PREFIX: &str = "error:";

/// Reads a `SCHEDULED_HEADER`, which any publisher can have written.
pub(super) fn scheduled_time(header: &[u8]) -> Option<SystemTime> {
    if !header.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let time_ms = str::from_utf8(header).ok()?.parse().ok().filter(|&ms| ms <= SCHEDULED_MS_MAX)?;
    UNIX_EPOCH.checked_add(Duration::from_millis(time_ms))
}

/// Returns a name that has the shard of a topic, and the prefix of its user.
pub(super) fn beside(topic: &[u8], kind: &str, name: impl Display) -> Bytes {
    let topic = String::from_utf8_lossy(topic);
    if tag(&topic) == topic {
        format!("{topic}{{{topic}}}:{kind}:{name}").into()
    } else {
        format!("{topic}:{kind}:{name}").into()
    }
}

/// Refuses a name that could not commit with the jobs of its topic.
pub(super) fn check_beside(topic: &[u8], kind: &str, name: impl Display) -> Result<(), Error> {
    let key = beside(topic, kind, name);
    if tag(&String::from_utf8_lossy(&key)) != tag(&String::from_utf8_lossy(topic)) {
        let text = "the topic of a task needs a tag such as {shop}, or a name without braces";
        return Err(Error::Usage(text.into()));
    }
    if key.len() > NAME_MAX {
        return Err(Error::Usage(format!(
            "a key of this task would have {} bytes, but the limit is {NAME_MAX}; shorten its topic or schedule",
            key.len()
        )));
    }
    Ok(())
}
