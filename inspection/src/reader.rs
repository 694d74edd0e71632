//! Sends the reads of an inspection, and takes their replies apart.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use quorate_protocol::reply::{Code, Failure, Reply};

/// A way to the cluster, with the time limit of one inspection.
pub trait Reader: Sync {
    /// Sends a command that only reads. Any failure is an error reply.
    fn read(&self, words: Vec<Bytes>) -> impl Future<Output = Reply> + Send;

    /// Returns false when the inspection must end with what it has.
    fn has_time(&self) -> bool;
}

/// Sends all requests at once, and returns their replies in the same order.
pub(super) async fn read_all(reader: &impl Reader, requests: Vec<Vec<Bytes>>) -> Vec<Reply> {
    let mut reads = Vec::new();
    for words in requests {
        reads.push((Box::pin(reader.read(words)), None));
    }
    poll_fn(|context| {
        for (read, reply) in &mut reads {
            if reply.is_none()
                && let Poll::Ready(value) = read.as_mut().poll(context)
            {
                *reply = Some(value);
            }
        }
        if reads.iter().all(|(_, reply)| reply.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    reads.into_iter().filter_map(|(_, reply)| reply).collect()
}

pub(super) fn words(words: &[&[u8]]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

/// Appends an option to a command, if it has a value.
pub(super) fn add_option(words: &mut Vec<Bytes>, name: &'static str, value: Option<&[u8]>) {
    if let Some(value) = value {
        words.extend([name.into(), Bytes::copy_from_slice(value)]);
    }
}

/// Returns the rows of a page of a list, and the cursor of the next page if there is one.
pub(super) fn page(mut reply: Reply) -> Result<(Vec<Reply>, Option<Bytes>), Failure> {
    if let Reply::Array(parts) = &mut reply
        && let [Reply::Bulk(next), Reply::Array(rows)] = &mut parts[..]
    {
        return Ok((std::mem::take(rows), Some(next.clone()).filter(|next| next != "0")));
    }
    let unknown = || Failure { code: Code::Err, text: "the reply is not a page of a list".into() };
    Err(reply.failure().cloned().unwrap_or_else(unknown))
}

/// Returns a field of a map, or nil.
pub(super) fn field<'a>(map: &'a Reply, name: &str) -> &'a Reply {
    let Reply::Map(pairs) = map else { return &Reply::Nil };
    let pair = pairs.iter().find(|(key, _)| matches!(key, Reply::Bulk(key) if key == name));
    pair.map_or(&Reply::Nil, |(_, value)| value)
}

/// Returns no bytes if the field is missing.
pub(super) fn bytes_in<'a>(map: &'a Reply, name: &str) -> &'a [u8] {
    if let Reply::Bulk(bytes) = field(map, name) { bytes } else { &[] }
}

pub(super) fn number_in(map: &Reply, name: &str) -> Option<u64> {
    if let Reply::Int(number) = field(map, name) { u64::try_from(*number).ok() } else { None }
}

/// Returns the elements of an array, or none.
pub(super) fn rows_of(reply: &Reply) -> &[Reply] {
    if let Reply::Array(rows) = reply { rows } else { &[] }
}
