//! Lists the names of keys (SCAN and KEYS).
//!
//! Invariant: a key that exists from the first call of SCAN to the last is returned, whatever
//! changes meanwhile. SCAN returns keys in the order of the hashes of their names. The cursor
//! contains the hash with which the next call continues, so the server stores no state between
//! calls. The cursor has room for only the upper bits of the hash. Keys whose hashes agree in these
//! bits are returned in one call.
//!
//! Invariant: no key outside the literal prefix of the pattern decides where a page ends. The user
//! may have the right only to that prefix, and could compare the cursor with the hash of a guessed
//! name. So a range of hashes, and not a count, limits how many other keys a page passes.
//!
//! Subtlety: to match a name with a pattern that has many stars may take many comparisons.
//! They are counted, and a call of SCAN ends early if there are too many. A call exceeds this
//! limit only if the hashes of many keys agree in these bits, because it must return them all.
//! An attacker could hardly find enough such names.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::{MATCH_WORK, NAME_MAX, PAGE_BYTES, SCANNED_KEYS_MAX};
use quorate_protocol::op::{Cursor, KeyType, Scan, ScanScope};
use quorate_protocol::pattern::{literal_prefix, matches_pattern};
use quorate_protocol::reply::{Code, Reply};

use super::Keys;
use crate::collections::hash_trie::Hashed;

impl Keys {
    /// Answers SCAN. The reply contains the cursor for the next call. After the last key of this
    /// shard, this is the cursor for the beginning of the next shard.
    #[must_use]
    pub fn scan(&self, op: &Scan, time: u64, level: FeatureLevel) -> Reply {
        let Some(from) = Cursor::read(op.cursor) else { return Reply::error(Code::Err, "invalid cursor") };
        let (names, next) = self.page(op, from, time, level);
        let next = next.unwrap_or_else(|| Cursor { shard: from.shard + 1, hash: 0 }.number(level));
        Reply::Array([Reply::text(format!("{next}")), names].into())
    }

    /// Answers KEYS if one page has all its names.
    pub(super) fn keys_at_once(&self, op: &Scan, time: u64) -> Reply {
        if let (names, None) = self.page(op, Cursor { shard: 0, hash: 0 }, time, self.level) {
            return names;
        }
        let text = format!(
            "KEYS would read too many names (this shard has {} keys); use SCAN with MATCH",
            self.len()
        );
        Reply::error(Code::Err, text)
    }

    /// Returns the names of a page, and the next cursor if this shard has further keys.
    fn page(&self, op: &Scan, from: Cursor, time: u64, level: FeatureLevel) -> (Reply, Option<u64>) {
        let ScanScope { database, only } = op.scope.unwrap_or_default();
        let (space, number) = (&self.spaces[database], |hash| Cursor { hash, ..from }.number(level));
        let pattern = op.pattern.as_ref().filter(|_| level.has(LevelChange::ScanCursorsPrivate));
        let prefix = pattern.map(literal_prefix).unwrap_or_default();
        let end = if prefix.is_empty() || op.none {
            None
        } else {
            end_of_range(from.hash, space.len()).map(number)
        };
        let rows = space
            .search_from(from.hash)
            .take_while(|row| !op.none && end.is_none_or(|end| number(row.hash()) < end))
            .filter(|row| row.name().starts_with(&prefix));
        let (mut names, mut work, mut last, mut next) = (Vec::new(), MATCH_WORK, None, end);
        // Short names do not count, so that their pages are the same at all feature levels.
        let mut long_name_bytes = 0;
        for (examined, row) in (0..).zip(rows) {
            let cursor = Some(number(row.hash()));
            let is_full = names.len() >= op.count as usize || long_name_bytes >= PAGE_BYTES;
            if (is_full || examined >= SCANNED_KEYS_MAX || work == 0) && last != cursor {
                next = cursor;
                break;
            }
            last = cursor;
            if op.pattern.as_ref().is_none_or(|pattern| matches_pattern(pattern, row.name(), &mut work))
                && only.is_none_or(|only| row.is_hash() == (only == KeyType::Hash))
                && self.is_live(row, time)
            {
                names.push(row.name());
                long_name_bytes += if row.name().len() > NAME_MAX { row.name().len() } else { 0 };
            }
        }
        let mut joined = Bytes::from(names.concat());
        (Reply::Array(names.iter().map(|name| Reply::Bulk(joined.split_to(name.len()))).collect()), next)
    }
}

/// Returns the end of a range of hashes that begins at `from`, and has about `SCANNED_KEYS_MAX` of
/// so many keys. Returns `None` if the range reaches the last hash.
fn end_of_range(from: u64, keys: usize) -> Option<u64> {
    let ranges = (keys as u64).div_ceil(SCANNED_KEYS_MAX.into()).max(1);
    // A cursor has only the upper bits, so without this rounding, a tiny range would be left over.
    let last = from.checked_add((u64::MAX / ranges) | u64::from(u32::MAX))?;
    last.checked_add(1)
}
