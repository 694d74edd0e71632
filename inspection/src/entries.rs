//! Names and dates the entries of a job: its steps, waits, messages and children.

use quorate_protocol::reply::Reply;

use super::reader::{bytes_in, field, number_in};

/// Takes a map of QSTEPS. An entry of the inbox has its name in another field.
#[must_use]
pub fn entry_name(entry: &Reply) -> &[u8] {
    if let Reply::Bulk(label) = field(entry, "label") { label } else { bytes_in(entry, "name") }
}

/// Returns milliseconds since 1970. `job` is a map of QGET, or the event that has the entry.
#[must_use]
pub fn entry_time_ms(entry: &Reply, job: &Reply, now_ms: u64) -> u64 {
    if let Some(at) = number_in(entry, "at") {
        return at;
    }
    // Stored data from below level 6 has only an age, without the time of a stopped cluster.
    let by_age = now_ms.saturating_sub(number_in(entry, "age").unwrap_or(0));
    by_age.max(number_in(job, "published_at").unwrap_or(0)).min(number_in(job, "ended_at").unwrap_or(now_ms))
}
