//! Parses the options of the commands that list locks and topics.

use bytes::Bytes;

use super::argument_reader::{Words, failure};
use crate::op::{ListCursor, ListPage};
use crate::reply::{Code, Failure};

pub(super) enum ListOptions {
    /// The pattern and the number of rows, for the beginning of the list of each shard.
    EachShard(Option<Bytes>, u32),
    Page(Box<ListPage>),
}

pub(super) fn cursor(words: &mut Words<'_>) -> Result<ListCursor, Failure> {
    let invalid = || failure(Code::Err, "invalid cursor; send 0, or the cursor of the previous reply");
    ListCursor::parse(&words.next()?).ok_or_else(invalid)
}

/// Reads CURSOR, MATCH and COUNT. `count` is the default of COUNT, and `max` its highest value.
pub(super) fn list_options(words: &mut Words<'_>, mut count: u32, max: u32) -> Result<ListOptions, Failure> {
    let (mut first, mut pattern, mut seen) = (None, None, 0);
    while let Some(option) = words.option(&["CURSOR", "MATCH", "COUNT"], &mut seen)? {
        match option {
            "CURSOR" => first = Some(cursor(words)?),
            "MATCH" => pattern = Some(words.name("pattern")?),
            _ => count = words.count("COUNT", max)?,
        }
    }
    Ok(match first {
        Some(cursor) => ListOptions::Page(ListPage { cursor, pattern, count }.into()),
        None => ListOptions::EachShard(pattern, count),
    })
}
