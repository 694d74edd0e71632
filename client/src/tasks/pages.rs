//! Reads a long list page by page, and decodes the fields that its rows share.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use super::error::TaskError;
use super::format::{RESULT_HEADER, SCHEDULED_HEADER};
use crate::client::Client;
use crate::decode::{bytes, headers, int, list, number, optional};
use crate::error::Error;
use crate::jobs::pair;
use crate::transport::RetryPolicy;
use crate::worker::identity::IDENTITY_HEADER;

/// A list of any length. It holds one page at a time, and reads the next one when needed.
#[derive(Debug)]
#[must_use = "nothing is read before next() or collect()"]
pub struct Pages<T> {
    client: Client,
    verb: &'static str,
    args: Result<Vec<Bytes>, Error>,
    decode: fn(Reply) -> Result<T, Error>,
    /// `None` after the last page.
    cursor: Option<Bytes>,
    unread: VecDeque<T>,
}

impl<T> Pages<T> {
    pub(super) fn new(
        client: &Client,
        verb: &'static str,
        args: Result<Vec<Bytes>, Error>,
        decode: fn(Reply) -> Result<T, Error>,
    ) -> Self {
        Self { client: client.clone(), verb, args, decode, cursor: Some("0".into()), unread: VecDeque::new() }
    }

    /// Returns the next element, or `None` at the end. After an error or a dropped future, the next
    /// call continues at the same place.
    ///
    /// # Errors
    /// `Client` if a request fails.
    pub async fn next(&mut self) -> Result<Option<T>, TaskError> {
        // A page can be empty although more follow.
        while self.unread.is_empty()
            && let Some(cursor) = self.cursor.clone()
        {
            let mut args = self.args.clone()?;
            args.extend(["CURSOR".into(), cursor]);
            let [cursor, rows] = pair(self.client.send(self.verb, args, RetryPolicy::Read).await?)?;
            self.unread = list(rows, self.decode)?.into();
            self.cursor = Some(bytes(cursor)?).filter(|cursor| cursor != "0");
        }
        Ok(self.unread.pop_front())
    }

    /// Returns all remaining elements.
    ///
    /// # Errors
    /// `Client` if a request fails.
    pub async fn collect(mut self) -> Result<Vec<T>, TaskError> {
        let mut all = Vec::new();
        while let Some(element) = self.next().await? {
            all.push(element);
        }
        Ok(all)
    }
}

/// A plain PUB can give a job any bytes as its name. Such a job must not end a search.
pub(super) fn lossy_text(reply: Reply) -> Result<String, Error> {
    Ok(String::from_utf8_lossy(&bytes(reply)?).into_owned())
}

/// Decodes a number that a node omits if it is 0.
pub(super) fn count(reply: Reply) -> Result<u64, Error> {
    Ok(optional(reply, number)?.unwrap_or(0))
}

pub(super) fn time(reply: Reply) -> Result<SystemTime, Error> {
    Ok(UNIX_EPOCH + Duration::from_millis(int(reply)?.try_into().unwrap_or(0)))
}

pub(super) fn headers_of_sender(reply: Reply) -> Result<BTreeMap<String, Bytes>, Error> {
    let mut all = optional(reply, headers)?.unwrap_or_default();
    all.retain(|name, _| ![RESULT_HEADER, IDENTITY_HEADER, SCHEDULED_HEADER].contains(&name.as_str()));
    Ok(all)
}

pub(super) fn unreadable(what: &str, job_id: u64, why: &str) -> TaskError {
    TaskError::InvalidValue(format!("cannot read the {what} of job {job_id}: {why}"))
}
