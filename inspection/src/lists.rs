//! Reads the lists of topics, workers and lock waiters of a whole cluster.
//!
//! Invariant: a list that may lack rows says so. A shard without a leader is left out, so that the
//! others can still be inspected.

use bytes::Bytes;
use quorate_protocol::limits::MATCH_WORK;
use quorate_protocol::op::ListCursor;
use quorate_protocol::pattern::matches_pattern;
use quorate_protocol::reply::{Failure, Reply};
use quorate_protocol::rights::offered_patterns;

use super::reader::{Reader, bytes_in, number_in, page, words};

/// The search for problems reads the longest topics: first this many of each shard, and if they all
/// have jobs, `TOPICS_PER_SHARD_MAX`.
const FIRST_TOPICS: usize = 200;
const TOPICS_PER_SHARD_MAX: usize = 1000;
/// A list has about this many rows of all shards together.
const ROWS_MAX: usize = 16_000;

/// A reader that can ask all shards for the beginning of a list.
pub trait ListReader: Reader {
    /// Returns the rows of all shards that have a leader. `None` if this needs a cursor.
    fn read_each_shard(&self, words: Vec<Bytes>) -> impl Future<Output = Option<Reply>> + Send;
}

/// The names and shards that an inspection covers.
#[derive(Debug, Clone, Default)]
pub struct Scope {
    /// The pattern that names must match.
    pub wanted: Vec<u8>,
    /// The patterns under which the user may look for them. No name matches two.
    pub patterns: Vec<Vec<u8>>,
    /// True if the user has further patterns, which are unknown.
    pub lacks_patterns: bool,
    /// For each shard, whether it has a leader. Empty if that is unknown.
    pub has_leader: Vec<bool>,
}

/// The rows that an inspection has read.
#[derive(Debug, Default)]
pub struct List {
    /// Maps, as the command returns them.
    pub rows: Vec<Reply>,
    /// True if there may be further rows.
    pub has_more: bool,
    /// Why the list has ended early.
    pub failure: Option<Failure>,
}

/// The rows of QSTATS for the longest topics.
#[derive(Debug, Default)]
pub struct Topics {
    /// The rows.
    pub list: List,
    /// True if topics with jobs may be missing. A topic with one job can be stuck too.
    pub has_unchecked: bool,
}

impl Scope {
    /// Finds the patterns of the user by a first request.
    pub async fn find(reader: &impl Reader, wanted: &[u8], has_leader: Vec<bool>) -> Self {
        let patterns = vec![wanted.to_vec()];
        let mut scope = Self { wanted: wanted.to_vec(), patterns, lacks_patterns: false, has_leader };
        let Some(cursor) = scope.readable_from(ListCursor::default()) else { return scope };
        let request = words(&[b"QSTATS", b"CURSOR", &cursor, b"MATCH", wanted, b"COUNT", b"1"]);
        if let Some((own, has_more)) = reader.read(request).await.failure().and_then(offered_patterns)
            && !own.is_empty()
        {
            scope.patterns = own.into_iter().map(String::into_bytes).collect();
            scope.lacks_patterns = has_more;
        }
        scope
    }

    fn readable_from(&self, cursor: ListCursor) -> Option<Bytes> {
        readable_from(&self.has_leader, cursor)
    }

    pub(super) fn wants(&self, name: &[u8]) -> bool {
        self.wanted == b"*" || matches_pattern(&self.wanted, name, &mut { MATCH_WORK })
    }

    /// Reads all pages of a command with CURSOR, under each pattern.
    pub(super) async fn pages(&self, reader: &impl Reader, command: &[u8]) -> List {
        let mut list = List { has_more: self.lacks_patterns, ..List::default() };
        for pattern in &self.patterns {
            let mut next = self.readable_from(ListCursor::default());
            while let Some(cursor) = next {
                if list.rows.len() >= ROWS_MAX || !reader.has_time() {
                    return List { has_more: true, ..list };
                }
                let request = words(&[command, b"CURSOR", &cursor, b"MATCH", pattern, b"COUNT", b"1000"]);
                let (rows, cursor) = match page(reader.read(request).await) {
                    Ok(page) => page,
                    Err(failure) => return List { has_more: true, failure: Some(failure), ..list },
                };
                list.rows.extend(rows);
                next = cursor.and_then(|cursor| self.readable_from(ListCursor::parse(&cursor)?));
            }
        }
        list
    }

    /// Reads the first `count` rows of each shard, and keeps those whose field `name` is wanted.
    pub async fn first_rows(
        &self,
        reader: &impl ListReader,
        command: &[u8],
        name: &str,
        count: usize,
    ) -> List {
        let mut list = List { has_more: self.lacks_patterns, ..List::default() };
        // One row more shows whether the list is complete.
        let requested = (count + 1).to_string();
        for pattern in &self.patterns {
            if !reader.has_time() {
                list.has_more = true;
                break;
            }
            let request = words(&[command, b"MATCH", pattern, b"COUNT", requested.as_bytes()]);
            match reader.read_each_shard(request).await {
                Some(Reply::Array(rows)) => {
                    list.has_more |= rows.len() > count;
                    list.rows.extend(rows);
                }
                Some(error) => return List { has_more: true, failure: error.failure().cloned(), ..list },
                None => {
                    list = self.pages(reader, command).await;
                    break;
                }
            }
        }
        list.rows.retain(|row| self.wants(bytes_in(row, name)));
        list
    }

    /// Reads the topics that can have a problem.
    pub async fn topics(&self, reader: &impl ListReader) -> Topics {
        let with_jobs =
            |list: &List| list.rows.iter().filter(|row| number_in(row, "messages") > Some(0)).count();
        let first = self.first_rows(reader, b"QSTATS", "topic", FIRST_TOPICS).await;
        // The topic of a dead-letter queue is needed even if it is empty, and so is a failing one.
        let is_sick = |row| number_in(row, "is_dlq") == Some(1) || number_in(row, "failures") > Some(0);
        let needs_more = with_jobs(&first) > FIRST_TOPICS || first.rows.iter().any(is_sick);
        if first.failure.is_some() || !first.has_more || !needs_more {
            let has_unchecked = self.lacks_patterns || (first.has_more && !reader.has_time());
            return Topics { list: first, has_unchecked };
        }
        let count = TOPICS_PER_SHARD_MAX.min(ROWS_MAX / self.has_leader.len().max(1));
        let more = self.first_rows(reader, b"QSTATS", "topic", count).await;
        // For example, the longer reply was too large.
        if more.failure.is_some() || more.rows.len() < first.rows.len() {
            return Topics { list: first, has_unchecked: true };
        }
        let has_unchecked = self.lacks_patterns || (more.has_more && fullest_shard_may_lack(&more, count));
        Topics { list: more, has_unchecked }
    }

    /// Reads the requests that wait for a lock.
    pub async fn lock_waits(&self, reader: &impl ListReader) -> List {
        let mut list = self.pages(reader, b"LOCKWAITS").await;
        list.rows.retain(|row| self.wants(bytes_in(row, "name")));
        list
    }
}

/// Moves a cursor past the shards without a leader. `None` if no shard is left.
#[must_use]
pub fn readable_from(has_leader: &[bool], mut cursor: ListCursor) -> Option<Bytes> {
    while !has_leader.is_empty() && !*has_leader.get(usize::from(cursor.shard))? {
        cursor = ListCursor { shard: cursor.shard.checked_add(1)?, ..ListCursor::default() };
    }
    Some(cursor.to_string().into())
}

/// Each shard lists its longest topics first. So a shard has further topics with jobs only if more
/// than `count` such rows follow each other, and their lengths never rise.
fn fullest_shard_may_lack(list: &List, count: usize) -> bool {
    let lengths = Vec::from_iter(list.rows.iter().map(|row| number_in(row, "messages").unwrap_or(0)));
    list.rows.len() >= ROWS_MAX || lengths.chunk_by(|a, b| a >= b && *b > 0).any(|run| run.len() > count)
}
