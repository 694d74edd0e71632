//! Creates one page of LOCKS, LOCKWAITS, QLIST, QSTATS or QTENANTS with the option CURSOR.
//!
//! Invariants:
//! - A row that exists from the first call to the last is returned exactly once. The rows are
//!   sorted by name and number, and the cursor is the position of the first row that was not
//!   examined. So no node stores anything between two calls.
//! - A page examines at least one row, and its work is limited.
//! - A page examines only names that begin like the pattern, whatever the cursor is. A user needs
//!   the right to all these names (`rights.rs`), so a cursor shows no other name.

use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::{MATCH_WORK, PAGE_BYTES};
use quorate_protocol::op::{ListCursor, ListPage};
use quorate_protocol::pattern::{literal_prefix, matches_pattern};
use quorate_protocol::reply::Reply;

/// The work of a page, in comparisons of a byte with a pattern.
const PAGE_WORK: usize = MATCH_WORK / 4;
/// The work of visiting a row, in the same unit.
const ROW_WORK: usize = 8;

/// Returns the reply to `op`. `rows_from` returns the rows from a name and a number on, each with
/// its name and number. `describe` returns `None` for a row that clients must not see.
pub(crate) fn page<'a, Row, Rows: Iterator<Item = (&'a [u8], u64, Row)>>(
    op: &ListPage,
    rows_from: impl FnOnce(&Bytes, u64) -> Rows,
    describe: impl Fn(Row) -> Option<Reply>,
) -> Reply {
    let (next, list) = rows_of_page(op, rows_from, describe);
    let next = next
        .unwrap_or_else(|| ListCursor { shard: op.cursor.shard.saturating_add(1), ..ListCursor::default() });
    Reply::Array([Reply::text(next.to_string()), Reply::Array(list)].into())
}

/// Like `page`. Returns the cursor if this shard has further rows, and the rows.
pub(crate) fn rows_of_page<'a, Row, Rows: Iterator<Item = (&'a [u8], u64, Row)>>(
    op: &ListPage,
    rows_from: impl FnOnce(&Bytes, u64) -> Rows,
    describe: impl Fn(Row) -> Option<Reply>,
) -> (Option<ListCursor>, Vec<Reply>) {
    let prefix = op.pattern.as_ref().map(literal_prefix).unwrap_or_default();
    let is_one_name = op.pattern.as_ref() == Some(&prefix);
    let may_match = |name: &[u8]| if is_one_name { name == prefix } else { name.starts_with(&prefix) };
    let (first_name, first_number) = (&op.cursor.name, op.cursor.number).max((&prefix, 0));
    let (mut list, mut bytes, mut work) = (Vec::new(), 0, PAGE_WORK);
    for (name, number, row) in rows_from(first_name, first_number).take_while(|(name, ..)| may_match(name)) {
        if list.len() >= op.count as usize || bytes >= PAGE_BYTES || work == 0 {
            return (
                Some(ListCursor { shard: op.cursor.shard, name: Bytes::copy_from_slice(name), number }),
                list,
            );
        }
        work = work.saturating_sub(ROW_WORK);
        if op.pattern.as_ref().is_none_or(|pattern| matches_pattern(pattern, name, &mut work))
            && let Some(reply) = describe(row)
        {
            bytes += reply.weight();
            list.push(reply);
        }
    }
    (None, list)
}
