//! Lists the names of keys (SCAN and KEYS).
//!
//! Invariant: a key that exists from the first call of SCAN to the last is returned, whatever
//! changes meanwhile. SCAN returns keys in the order of the hashes of their names. The cursor
//! contains the hash with which the next call continues, so the server stores no state between
//! calls. The cursor has room for only the upper bits of the hash. Keys whose hashes agree in these
//! bits are returned in one call.
//!
//! Subtlety: the comparison of a name with a pattern that contains many stars may take many steps.
//! The steps are counted, and a call of SCAN ends early if there are too many. A call exceeds this
//! limit only if the hashes of many keys agree in these bits, because it must return them all.
//! An attacker could hardly find enough such names.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::{KEYS_MAX, MATCH_WORK};
use quorate_protocol::op::{Cursor, Scan};
use quorate_protocol::reply::{Code, Reply};

use super::{Keys, Row};
use crate::state::pattern::matches_pattern;

impl Keys {
    /// Answers SCAN. The reply contains the cursor for the next call. After the last key of this
    /// shard, this is the cursor for the beginning of the next shard.
    #[must_use]
    pub fn scan(&self, op: &Scan, time: u64, level: FeatureLevel) -> Reply {
        let Some(from) = Cursor::read(op.cursor) else { return Reply::error(Code::Err, "invalid cursor") };
        let first = Row::first_with(from.hash);
        let (mut names, mut work, mut examined, mut last) = (Vec::new(), MATCH_WORK, 0, None);
        let mut next = Cursor { shard: from.shard + 1, hash: 0 }.number(level);
        for (row, _) in self.rows.range(first..) {
            let cursor = Cursor { hash: row.hash(), ..from }.number(level);
            if (examined >= op.count || work == 0) && last != Some(cursor) {
                next = cursor;
                break;
            }
            (examined, last) = (examined + 1, Some(cursor));
            let matches =
                op.pattern.as_ref().is_none_or(|pattern| matches_pattern(pattern, row.name(), &mut work));
            if matches && !op.none && self.is_live(row, time) {
                names.push(Reply::Bulk(Bytes::copy_from_slice(row.name())));
            }
        }
        Reply::Array([Reply::text(format!("{next}")), Reply::Array(names)].into())
    }

    /// Answers KEYS. Returns an error if the shard has too many keys, or if the comparison of their
    /// names with the pattern takes too long.
    pub(super) fn keys(&self, pattern: &Bytes, time: u64) -> Reply {
        let mut work = MATCH_WORK;
        let mut names = Vec::new();
        for (row, _) in self.rows.iter().take(KEYS_MAX + 1) {
            if matches_pattern(pattern, row.name(), &mut work) && self.is_live(row, time) {
                names.push(Reply::Bulk(Bytes::copy_from_slice(row.name())));
            }
            if work == 0 {
                break;
            }
        }
        if work == 0 || self.len() > KEYS_MAX {
            let text = format!(
                "KEYS would read too many names (this shard has {} keys); use SCAN with MATCH",
                self.len()
            );
            return Reply::error(Code::Err, text);
        }
        Reply::Array(names)
    }
}
