//! Finds the fields of replies.

use quorate_protocol::reply::Reply;
use quorate_thread_cluster::{Client, ThreadCluster};

/// The values of all fields with this name in an inline reply, at any depth.
pub(crate) fn values(reply: &str, name: &str) -> Vec<String> {
    quorate_transcript::field(reply, name).lines().map(str::to_owned).collect()
}

/// Sends an inline command, and returns the `values` of its reply.
pub(crate) fn ask_values(cluster: &mut ThreadCluster, client: Client, line: &str, name: &str) -> Vec<String> {
    values(&cluster.ask_inline(client, line), name)
}

/// The text of a field in a reply of the binary protocol.
pub(crate) fn field(reply: &Reply, name: &'static str) -> String {
    let Reply::Map(fields) = reply else { panic!("{reply:?}") };
    match &fields.iter().find(|field| field.0 == Reply::text(name)).expect("the field exists").1 {
        Reply::Nil => "nil".into(),
        Reply::Int(number) => number.to_string(),
        Reply::Bulk(text) => text.escape_ascii().to_string(),
        other => panic!("{other:?}"),
    }
}
