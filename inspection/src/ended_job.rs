//! Says what has become of a job that is gone, and of its children.
//!
//! The last event of a job shows the time of its end. The later end of its dead letter or of a
//! child is in the history of another topic, or in none.

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use super::reader::{Reader, bytes_in, field, number_in, page, read_all, rows_of, words};

/// The page polls these, so only the newest open children are looked up.
const CHILDREN_MAX: usize = 25;
/// The state of a child that has ended without an event.
const GONE: &[u8] = b"removed or done";
/// The state of an open child that was not looked up, and of an open wait.
const UNKNOWN: &[u8] = b"was open";

/// Takes the newest event of a job that has left `topic`. If its dead letter is gone too, it
/// counts as removed.
#[must_use]
pub fn final_outcome<'a>(topic: &[u8], newest: &'a Reply) -> &'a [u8] {
    match bytes_in(newest, "outcome") {
        // A dead letter also leaves its dead-letter queue when it is retried.
        b"dead" if bytes_in(newest, "dlq") == topic => b"was dead",
        b"dead" | b"failed" => b"removed",
        outcome => outcome,
    }
}

/// Returns the entries of the event of an end. A child is `open` only if it still exists, and the
/// job awaits nothing.
pub async fn present_entries(reader: &impl Reader, end: &Reply) -> Vec<Reply> {
    let mut entries = rows_of(field(end, "entries")).to_vec();
    let is_open =
        |entry: &&mut Reply| bytes_in(entry, "state") == b"open" && bytes_in(entry, "kind") != b"message";
    let mut children_left = CHILDREN_MAX;
    for entry in entries.iter_mut().rev().filter(is_open) {
        let state = if bytes_in(entry, "kind") == b"child" && children_left > 0 && reader.has_time() {
            children_left -= 1;
            state_of_child(reader, entry).await
        } else {
            UNKNOWN.into()
        };
        set(entry, "state", &Reply::Bulk(state));
        set(entry, "awaited", &Reply::Int(0));
        set(entry, "due_in", &Reply::Nil);
    }
    entries
}

async fn state_of_child(reader: &impl Reader, entry: &Reply) -> Bytes {
    let (topic, id) = (bytes_in(entry, "topic"), number_in(entry, "id").unwrap_or(0).to_string());
    let id = id.as_bytes();
    let requests = vec![
        words(&[b"QGET", topic, id, b"MAXBODY", b"0"]),
        words(&[b"QHISTORY", topic, b"JOB", id, b"CURSOR", b"0", b"COUNT", b"1", b"MAXBODY", b"0"]),
    ];
    let Ok([job, history]) = <[Reply; 2]>::try_from(read_all(reader, requests).await) else {
        return UNKNOWN.into();
    };
    match job {
        Reply::Nil => {
            let newest = page(history).ok().and_then(|(events, _)| events.into_iter().next());
            newest.map_or(GONE.into(), |event| Bytes::copy_from_slice(final_outcome(topic, &event)))
        }
        Reply::Error(_) => UNKNOWN.into(),
        _ if bytes_in(&job, "state") == b"dead" => "failed".into(),
        _ => "open".into(),
    }
}

fn set(map: &mut Reply, name: &str, value: &Reply) {
    let Reply::Map(pairs) = map else { return };
    for (key, old) in pairs {
        if matches!(key, Reply::Bulk(key) if key == name) {
            old.clone_from(value);
        }
    }
}
