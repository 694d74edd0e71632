//! JSON fields of the first release (`04eefe0`) that scripts may still read. The manual does not
//! show them.

use serde_json::Value;

/// Adds `groups` to the output of `status` or `snapshot save`: a copy of `shards`, in which each
/// `shard` is called `group`.
pub(crate) fn with_groups(mut output: Value) -> Value {
    let mut groups = output["shards"].clone();
    for row in groups.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        let number = row.remove("shard").unwrap_or_default();
        row.insert("group".to_owned(), number);
    }
    output["groups"] = groups;
    output
}
