//! Recognizes the keys that Quorate's libraries keep beside a topic or a computed key
//! (docs/coding/writing-a-library.md).
//!
//! They mean something only in their own cluster. For example, a result is named after the id of
//! its job, and a job of the target will get the same id.

use quorate_protocol::library_keys::LibraryKey;

use super::key::{Key, Value};

/// The key of a schedule is shorter.
pub(super) const VALUE_START_BYTES: usize = 1024;

/// Returns the parts of a name from the end of its `{tag}` on.
fn after_tag(name: &[u8]) -> Option<Vec<&[u8]>> {
    let open = name.iter().position(|&byte| byte == b'{')?;
    let close = open + name[open..].iter().position(|&byte| byte == b'}')?;
    Some(name[close..].split(|&byte| byte == b':').collect())
}

fn is_invalidation_marker(name: &[u8]) -> bool {
    name.ends_with(b":invalidated") && after_tag(name).is_some()
}

pub(super) fn has_library_name(name: &[u8]) -> bool {
    LibraryKey::parse(name).is_some() || is_invalidation_marker(name)
}

/// An application may use such a name too, so the value must also have the libraries' format.
pub(super) fn is_library_key(key: &Key) -> bool {
    matches!(&key.value, Value::String(value) if has_library_value(&key.name, value))
}

/// `value` may be cut after `VALUE_START_BYTES`.
pub(super) fn has_library_value(name: &[u8], value: &[u8]) -> bool {
    match LibraryKey::parse(name) {
        Some(LibraryKey { schedule: None, .. }) => {
            value.starts_with(b"json:") || value.starts_with(b"bytes:")
        }
        Some(_) => serde_json::from_slice::<serde_json::Value>(value)
            .is_ok_and(|schedule| schedule["rule"].is_object() && schedule["next"].is_number()),
        None => value.is_empty() && is_invalidation_marker(name),
    }
}

/// Returns true for the topic with the ticks of a schedule. Its workers create them again.
pub(super) fn holds_ticks(topic: &[u8]) -> bool {
    after_tag(topic).is_some_and(|parts| parts[..parts.len() - 1].contains(&&b"ticks"[..]))
}
