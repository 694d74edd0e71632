//! Lists the names of keys (SCAN and KEYS).
//!
//! Invariant: a key that exists from the first call of SCAN to the last is returned, whatever
//! changes meanwhile. SCAN returns keys in the order of the hashes of their names. The cursor
//! contains the hash with which the next call continues, so the server stores no state between
//! calls. The cursor has room for only the upper bits of the hash. Keys whose hashes agree in these
//! bits are returned in one call.
//!
//! Subtlety: to match a name with a pattern that has many stars may take many comparisons.
//! They are counted, and a call of SCAN ends early if there are too many. A call exceeds this
//! limit only if the hashes of many keys agree in these bits, because it must return them all.
//! An attacker could hardly find enough such names.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::{MATCH_WORK, NAME_MAX, PAGE_BYTES, SCANNED_KEYS_MAX};
use quorate_protocol::op::{Cursor, KeyType, Scan, ScanScope};
use quorate_protocol::pattern::matches_pattern;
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
        let rows = self.spaces[database].search_from(from.hash).take_while(|_| !op.none);
        let (mut names, mut work, mut last, mut next) = (Vec::new(), MATCH_WORK, None, None);
        // Short names do not count, so that their pages are the same at all feature levels.
        let mut long_name_bytes = 0;
        for (examined, row) in (0..).zip(rows) {
            let cursor = Some(Cursor { hash: row.hash(), ..from }.number(level));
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
