//! Repeats the counts of the group `default` at the top of the reply to QINFO, because most topics
//! have no other group.
//!
//! Invariant: the client's node adds the fields when it writes the reply. So they are neither
//! stored nor sent to other nodes.

use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::reply::Reply;

const COUNTS: [&str; 5] = ["ready", "delayed", "unacknowledged", "subscriptions", "waiting"];

/// Adds the counts behind the present fields. An error or nil stays as it is.
pub(super) fn add_counts(info: &mut Reply) {
    let groups = if let Some(Reply::Array(groups)) = field(info, "groups") { &groups[..] } else { &[] };
    let default =
        groups.iter().find(|group| field(group, "group").is_some_and(|name| is_text(name, DEFAULT_GROUP)));
    let count = |name: &str| default.and_then(|group| field(group, name)).cloned().unwrap_or(Reply::Int(0));
    let counts = COUNTS.map(|name| (Reply::text(name), count(name)));
    if let Reply::Map(fields) = info {
        fields.extend(counts);
    }
}

fn is_text(reply: &Reply, text: &[u8]) -> bool {
    matches!(reply, Reply::Bulk(bytes) if bytes == text)
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| is_text(key, name.as_bytes())).map(|(_, value)| value)
}
