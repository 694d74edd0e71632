//! Executes the commands on hashes, and keeps the commands on strings away from them.

use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::op::{FencedSet, HashQuery, HashWrite, JobSet, Moment, Op};
use quorate_protocol::reply::Reply;

use super::{Keys, Row, Value};
use crate::deliberate_bugs::Bug;
use crate::hash::{self, Hash, wrong_type};
use crate::state::outcome::Ctx;

/// A script gets a hash up to this size whole. That is faster than a second read for its fields.
const WHOLE_HASH_BYTES_MAX: usize = 64 << 10;

/// The key that must not be a hash for this command.
#[inline]
pub(super) fn string_key(op: &Op) -> Option<&Bytes> {
    match op {
        Op::Set(set) | Op::FencedSet(FencedSet { set, .. }) | Op::JobSet(JobSet { set, .. }) => {
            (set.get || set.when.value().is_some()).then_some(&set.key)
        }
        Op::Get(_)
        | Op::GetV(_)
        | Op::FillV(_)
        | Op::FillWithTicket(_)
        | Op::GetVAfter(_)
        | Op::GetRange(_)
        | Op::GetBit(_)
        | Op::BitCount(_)
        | Op::Strlen(_)
        | Op::Append(_)
        | Op::SetRange(_)
        | Op::SetBit(_)
        | Op::Incr(_)
        | Op::IncrByFloat(_)
        | Op::GetEx(_)
        | Op::GetDel(_)
        | Op::DelEx(_) => op.key(),
        _ => None,
    }
}

impl Keys {
    /// Returns true if a command on strings names a hash.
    #[inline]
    pub(super) fn needs_other_type(&self, op: &Op, time: u64) -> bool {
        string_key(op).is_some_and(|key| {
            self.spaces[self.split(key).0].has_hashes() && self.live_row(key, time).is_some_and(Row::is_hash)
        })
    }

    /// Returns a hash as it is stored, which has no bytes if the key is missing. `None` for a
    /// string.
    pub(crate) fn stored_hash(&self, key: &[u8], time: u64) -> Option<Hash> {
        self.live_row(key, time).map_or(Some(Hash::MISSING), Row::to_hash)
    }

    pub(super) fn read_hash(&self, key: &[u8], query: &HashQuery, time: u64) -> Reply {
        self.stored_hash(key, time).map_or_else(wrong_type, |stored| hash::answer_stored(&stored, query))
    }

    /// The reply to `Op::Stored` or `Op::StoredFields`, if it has only a part of a hash.
    #[inline]
    pub(super) fn stored_part(&self, op: &Op, row: Option<&Row>) -> Option<Reply> {
        let row = row.filter(|row| row.value_len() > WHOLE_HASH_BYTES_MAX)?;
        let names = match op {
            Op::Stored(_) if self.level.has(LevelChange::HashFieldsSelected) => &[],
            Op::StoredFields(op) => op.fields.as_deref()?,
            _ => return None,
        };
        let Hash::Tree(tree) = row.to_hash()? else { return None };
        let part = hash::part_of(&tree, names)?;
        let numbers =
            [row.version(), 1, (tree.count() - hash::count(&part)) as u64, tree.flat_bytes() as u64];
        Some(Reply::Array([Reply::Bulk(part)].into_iter().chain(numbers.map(Reply::int)).collect()))
    }

    /// The work of `read_hash`.
    pub(crate) fn hash_read_work(&self, key: &[u8], query: &HashQuery) -> usize {
        let stored = self.row(key).and_then(Row::to_hash).unwrap_or(Hash::MISSING);
        hash::query_work(query, stored.count(), stored.flat_bytes(), stored.searched_bytes(query.fields()))
    }

    pub(super) fn write_hash(&mut self, ctx: &Ctx, HashWrite { key, change }: &HashWrite) -> Reply {
        let old = self.live_row(key, ctx.time);
        if old.is_some_and(|row| !row.is_hash()) {
            return wrong_type();
        }
        let stored = old.filter(|_| !self.bug.is(Bug::OtherFieldsLost)).and_then(Row::to_hash);
        let (reply, new) = hash::apply(&stored.unwrap_or(Hash::MISSING), change, ctx.level);
        let Some(new) = new else { return reply };
        if new.count() == 0 {
            self.remove(key);
        } else if let Err(full) = self.check_capacity(self.growth(old, key, new.flat_bytes())) {
            return full;
        } else {
            let level = if self.bug.is(Bug::TreeBelowItsLevel) { FeatureLevel::NEWEST } else { ctx.level };
            let new = if self.keeps_hashes_flat { new } else { new.stored_at(level) };
            self.put(ctx, key, new, old.and_then(Row::deadline));
        }
        reply
    }

    /// Writes a key as `Op::Stored` has returned it: its bytes, and whether they are a hash.
    pub fn put_stored(
        &mut self,
        ctx: &Ctx,
        key: &Bytes,
        (bytes, is_hash): (Bytes, bool),
        deadline: Option<Moment>,
    ) {
        self.put(ctx, key, Value { is_hash, ..bytes.into() }, deadline);
    }
}
