//! What the JSON responses for the status page have in common.

use quorate_inspection::readable_error;
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::names::printable;
use super::node::Node;
use super::query::{Query, bytes_of};
use crate::os::clock;

/// The line at the top of the page.
pub(super) fn identity(query: &Query<'_>, node: &Node) -> String {
    let user = query.user().map(|name| format!(" · user {name}")).unwrap_or_default();
    format!("node {} · version {}{user}", node.own.0.0, env!("CARGO_PKG_VERSION"))
}

/// The present time in milliseconds since 1970. The page derives times of day from it and an age.
pub(super) fn now_ms() -> u64 {
    let (seconds, micros) = clock::wall();
    1000 * seconds + micros / 1000
}

/// Converts a reply. Each array in it keeps at most `elements_max` elements.
pub(super) fn to_json(reply: &Reply, elements_max: usize) -> Value {
    match reply {
        Reply::Nil => Value::Null,
        Reply::Status(word) => json!(word),
        Reply::Int(number) => json!(number),
        Reply::Bulk(bytes) => json!(printable(bytes)),
        Reply::Error(failure) => {
            json!({ "error": readable_error(&failure.text), "code": failure.code.word() })
        }
        Reply::Array(values) => values.iter().take(elements_max).map(|v| to_json(v, elements_max)).collect(),
        Reply::Map(pairs) => pairs
            .iter()
            .map(|(name, value)| (printable(bytes_of(name)), to_json(value, elements_max)))
            .collect(),
    }
}
