//! The requests that the lists of queues and of locks have in common.

use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};

use crate::arguments::Selection;

/// Sends a command that takes MATCH and COUNT, and returns its rows.
pub(super) async fn list(
    client: &Client,
    command: &'static str,
    selection: &Selection,
    count: usize,
) -> Result<Vec<Reply>, Error> {
    let mut words: Vec<Bytes> = vec![command.into(), "COUNT".into(), count.to_string().into()];
    if let Some(pattern) = &selection.pattern {
        words.extend(["MATCH".into(), Bytes::copy_from_slice(pattern.as_bytes())]);
    }
    match client.call(words).await? {
        Reply::Array(rows) => Ok(rows),
        other => Err(Error::Unexpected(Box::new(other))),
    }
}

/// Sends a command once for each name, concurrently. Returns the results in the order of the names.
pub(super) async fn describe<'a>(
    client: &Client,
    command: &'static str,
    names: impl IntoIterator<Item = &'a [u8]>,
) -> Vec<Result<Reply, Error>> {
    let start = |name| {
        let (client, name) = (client.clone(), Bytes::copy_from_slice(name));
        tokio::spawn(async move { client.call([command.into(), name]).await })
    };
    let mut results = Vec::new();
    for task in names.into_iter().map(start).collect::<Vec<_>>() {
        results.push(task.await.unwrap_or(Err(Error::Closed)));
    }
    results
}
