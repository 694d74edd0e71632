//! What one search among the jobs, the dead letters and the events of many topics asks and finds.
//! `search_progress.rs` runs it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use quorate_protocol::user_text::unescaped;

use super::reader::bytes_in;

/// The states of a job that exists, and then the outcomes that only an event has.
pub const STATES: [&str; 8] = ["ready", "delayed", "leased", "dead", "done", "failed", "removed", "expired"];

/// What each search for a text in a history must tell its user.
pub const NOT_IN_HISTORY: &str = "a history keeps no body over 16 KiB or of a failed attempt, and not every result, \
    so these were not searched";

/// What to search for. A job must match all that is given, either exactly, or as `shown_as` reads
/// it.
#[derive(Debug, Clone, Default)]
pub struct Search {
    /// A pattern for the names of the topics.
    pub topics: Bytes,
    /// The NAME of the job.
    pub name: Option<Bytes>,
    /// Its TENANT.
    pub tenant: Option<Bytes>,
    /// Its KEY.
    pub key: Option<Bytes>,
    /// A text in its body or reason.
    pub text: Option<Bytes>,
    /// One of `STATES`.
    pub state: Option<&'static str>,
    /// Only hits from this time on, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Only hits before this time.
    pub until_ms: Option<u64>,
    /// The last hit of the page before.
    pub after: Option<SearchCursor>,
    /// The most hits to return.
    pub count: usize,
    /// The most bytes of each body to return.
    pub max_body: usize,
    /// The present time in milliseconds since 1970.
    pub now_ms: u64,
}

/// The place of a hit in the order of a search. Many hits can have the same time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SearchCursor {
    pub(super) time_ms: u64,
    first_id: u64,
    pub(super) topic: Bytes,
}

impl SearchCursor {
    /// The inverse of `to_bytes`.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let number = |digits: &[u8]| str::from_utf8(digits).ok()?.parse::<u64>().ok();
        let mut parts = text.splitn(3, |byte| *byte == b'-');
        let time_ms = number(parts.next()?)?;
        let first_id = number(parts.next()?)?;
        Some(Self { time_ms, first_id, topic: Bytes::copy_from_slice(parts.next()?) })
    }

    /// The form that users pass on.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [format!("{}-{}-", self.time_ms, self.first_id).as_bytes(), &self.topic[..]].concat()
    }
}

/// A job that matches. If it has neither `job` nor `event`, only its name is still known.
#[derive(Debug)]
pub struct Hit {
    /// The topic under which it was found.
    pub topic: Bytes,
    /// The id that its publisher got.
    pub first_id: u64,
    /// The last known time at which it was published, failed or ended.
    pub time_ms: Option<u64>,
    /// The map of QGET, if the job matches as it is now.
    pub job: Option<Reply>,
    /// Its newest event that matches.
    pub event: Option<Reply>,
}

impl Hit {
    /// The map with the name, tenant, key, body and reason.
    #[must_use]
    pub fn fields(&self) -> &Reply {
        self.job.as_ref().or(self.event.as_ref()).unwrap_or(&Reply::Nil)
    }

    /// Its state for people. After an event `dead` or `failed`, a job may have run again.
    #[must_use]
    pub fn state(&self) -> &[u8] {
        match (&self.job, self.event.as_ref().map(|event| bytes_in(event, "outcome"))) {
            (Some(job), _) => bytes_in(job, "state"),
            (None, Some(b"dead")) => b"was dead",
            (None, Some(b"failed")) => b"had failed",
            (None, Some(outcome)) => outcome,
            (None, None) => b"ended",
        }
    }

    /// With this in `Search::after`, a search continues after this hit.
    #[must_use]
    pub fn cursor(&self) -> SearchCursor {
        SearchCursor {
            time_ms: self.time_ms.unwrap_or(0),
            first_id: self.first_id,
            topic: self.topic.clone(),
        }
    }
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Found {
    /// The newest first.
    pub hits: Vec<Hit>,
    /// True if more than `Search::count` jobs match.
    pub has_more: bool,
    /// The number of topics that the search has asked.
    pub topics: usize,
    /// True if further topics may match the pattern.
    pub has_more_topics: bool,
    /// The topics that may have further hits, and why they were not read to their end.
    pub unfinished: BTreeMap<Bytes, String>,
    /// The topics that forget a job when it ends.
    pub without_history: BTreeSet<Bytes>,
    /// True if a text was searched in a history, so that `NOT_IN_HISTORY` applies.
    pub has_searched_history: bool,
}

/// Returns the bytes for which a pasted text stands, if they are not its own: a table escapes some
/// characters, and ends a text that it has cut with `…`.
#[must_use]
pub fn shown_as(text: &[u8], may_be_cut: bool) -> Option<Bytes> {
    let start = text.strip_suffix("…".as_bytes()).filter(|start| may_be_cut && !start.is_empty());
    Some(Bytes::from(unescaped(start.unwrap_or(text)))).filter(|bytes| bytes != text)
}
