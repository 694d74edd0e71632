//! Reads a list of a topic page by page, and tells whether a topic is unknown.

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error, JobState, ListJobs};

use crate::cells;

/// A command with the option CURSOR.
pub(crate) struct Pages<'a> {
    client: &'a Client,
    words: Vec<Bytes>,
    /// `None` after the last page.
    pub(crate) cursor: Option<Bytes>,
}

impl<'a> Pages<'a> {
    pub(crate) fn new(client: &'a Client, command: &'static str, topic: &Bytes) -> Self {
        Self { client, words: vec![command.into(), topic.clone()], cursor: Some("0".into()) }
    }

    pub(crate) fn option(mut self, name: &str, value: Option<&[u8]>) -> Self {
        let words = value.into_iter().flat_map(|value| [name.as_bytes(), value]);
        self.words.extend(words.map(Bytes::copy_from_slice));
        self
    }

    /// Returns up to `count` rows, or `None` after the last page. A page may be empty.
    pub(crate) async fn next(&mut self, count: usize) -> Result<Option<Vec<Reply>>, Error> {
        let Some(cursor) = self.cursor.clone().filter(|_| count > 0) else { return Ok(None) };
        let place = ["CURSOR".into(), cursor, "COUNT".into(), count.to_string().into()];
        let mut page = self.client.call(self.words.iter().cloned().chain(place)).await?;
        if let Reply::Array(parts) = &mut page
            && let [Reply::Bulk(next), Reply::Array(rows)] = &mut parts[..]
        {
            self.cursor = Some(next.clone()).filter(|next| next != "0");
            return Ok(Some(std::mem::take(rows)));
        }
        Err(Error::Unexpected(Box::new(page)))
    }
}

/// Returns a sentence if the cluster has nothing under this name. That is no error, because a topic
/// exists only while it is in use.
pub(crate) async fn unknown_topic(client: &Client, topic: &Bytes) -> Option<String> {
    let dead = ListJobs::default().state(JobState::Dead).count(1).max_body(0);
    let is_unknown = client.topic_info(topic.clone()).await == Ok(None)
        && !client.jobs(topic.clone(), dead).await.is_ok_and(|page| !page.jobs.is_empty());
    let name = cells::name(topic);
    is_unknown.then(|| {
        format!("the topic {name} is unknown: it has no jobs, settings or consumers; check its name")
    })
}
