//! The requests that the lists of queues and of locks have in common.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Code, Error};
use quorate_inspection::readable_from;
use quorate_protocol::op::ListCursor;

use crate::fields::items;

/// The number of rows that a page may have.
const PAGE_ROWS: usize = 1000;

/// The names to show.
pub(super) struct Selection {
    /// They do not overlap. `None` stands for all names.
    pub(super) patterns: Vec<Option<Bytes>>,
    pub(super) count: usize,
    /// True if the user has further patterns, which are unknown.
    pub(super) lacks_patterns: bool,
    /// For each shard, whether it has a leader. Empty if that is unknown.
    pub(super) has_leader: Vec<bool>,
}

impl Selection {
    pub(super) fn is_partial(&self) -> bool {
        self.lacks_patterns || self.has_leader.contains(&false)
    }
}

fn words(command: &'static str, pattern: Option<&Bytes>, count: usize) -> Vec<Bytes> {
    let mut words: Vec<Bytes> = vec![command.into(), "COUNT".into(), count.to_string().into()];
    if let Some(pattern) = pattern {
        words.extend(["MATCH".into(), pattern.clone()]);
    }
    words
}

/// Sends a command that takes MATCH and COUNT, and returns its rows. If the list is too long for
/// one request, or a shard is lost, reads it page by page: `add` adds a page to the rows, and says
/// whether to continue.
pub(super) async fn list(
    client: &Client,
    command: &'static str,
    selection: &Selection,
    count: usize,
    add: impl Fn(&mut Vec<Reply>, Vec<Reply>) -> ControlFlow<()>,
) -> Result<Vec<Reply>, Error> {
    let by_pages = async || {
        let mut rows = Vec::new();
        pages(client, command, selection, |page| add(&mut rows, page)).await.map(|()| rows)
    };
    if selection.has_leader.contains(&false) {
        return by_pages().await;
    }
    let mut all = Vec::new();
    for pattern in &selection.patterns {
        match client.call(words(command, pattern.as_ref(), count)).await {
            Ok(Reply::Array(rows)) => all.extend(rows),
            Ok(other) => return Err(Error::Unexpected(Box::new(other))),
            Err(error) if matches!(error.code(), Some(Code::Err | Code::TooBig)) => return by_pages().await,
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}

/// Passes the pages of a list to `take`, until it breaks.
pub(super) async fn pages(
    client: &Client,
    command: &'static str,
    selection: &Selection,
    mut take: impl FnMut(Vec<Reply>) -> ControlFlow<()>,
) -> Result<(), Error> {
    for pattern in &selection.patterns {
        let mut place = Some(ListCursor::default());
        while let Some(cursor) = place.and_then(|place| readable_from(&selection.has_leader, place)) {
            let request =
                [words(command, pattern.as_ref(), PAGE_ROWS), vec!["CURSOR".into(), cursor]].concat();
            let page = client.call(request).await?;
            let [Reply::Bulk(next), Reply::Array(rows)] = items(Some(&page)) else {
                return Err(Error::Unexpected(Box::new(page)));
            };
            if take(rows.clone()).is_break() {
                return Ok(());
            }
            place = ListCursor::parse(next).filter(|_| next != "0");
        }
    }
    Ok(())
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
