//! Recognizes the keys that Quorate's libraries keep beside a topic or a computed key
//! (docs/coding/writing-a-library.md).
//!
//! They mean something only in their own cluster. For example, a result is named after the id of its
//! job, and a job of the target will get the same id.

use super::key::{Key, Value};

enum Kind {
    ResultOrProgress,
    Schedule,
    InvalidationMarker,
}

/// Returns the parts of a name from the end of its `{tag}` on, which each of these names has.
fn after_tag(name: &[u8]) -> Option<Vec<&[u8]>> {
    let open = name.iter().position(|&byte| byte == b'{')?;
    let close = open + name[open..].iter().position(|&byte| byte == b'}')?;
    Some(name[close..].split(|&byte| byte == b':').collect())
}

fn kind_of(name: &[u8]) -> Option<Kind> {
    match &after_tag(name)?[1..] {
        [.., b"result" | b"progress", id] if !id.is_empty() && id.iter().all(u8::is_ascii_digit) => {
            Some(Kind::ResultOrProgress)
        }
        [parts @ .., _] if parts.contains(&&b"schedule"[..]) => Some(Kind::Schedule),
        [.., b"invalidated"] => Some(Kind::InvalidationMarker),
        _ => None,
    }
}

pub(super) fn has_library_name(name: &[u8]) -> bool {
    kind_of(name).is_some()
}

/// An application may use such a name too, so the value must also have the libraries' format.
pub(super) fn is_library_key(key: &Key) -> bool {
    let Value::String(value) = &key.value else { return false };
    match kind_of(&key.name) {
        Some(Kind::ResultOrProgress) => value.starts_with(b"json:") || value.starts_with(b"bytes:"),
        Some(Kind::Schedule) => serde_json::from_slice::<serde_json::Value>(value)
            .is_ok_and(|schedule| schedule["rule"].is_object() && schedule["next"].is_number()),
        Some(Kind::InvalidationMarker) => value.is_empty(),
        None => false,
    }
}

/// Returns true for the topic with the ticks of a schedule. Its workers create them again.
pub(super) fn holds_ticks(topic: &[u8]) -> bool {
    after_tag(topic).is_some_and(|parts| parts[..parts.len() - 1].contains(&&b"ticks"[..]))
}
