//! A set of shards, with one bit for each shard.

use core::num::NonZeroU128;

use quorate_protocol::id::ShardId;
use quorate_protocol::limits::SHARDS_MAX;

const _: () = assert!(SHARDS_MAX < 128, "every shard has a bit");

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ShardSet(u128);

impl ShardSet {
    pub(crate) fn insert(&mut self, shard: ShardId) {
        self.0 |= 1 << shard.0;
    }

    /// Adds the shard if `is_member` is `true`, and removes it otherwise.
    pub(crate) fn set(&mut self, shard: ShardId, is_member: bool) {
        self.0 = self.0 & !(1 << shard.0) | u128::from(is_member) << shard.0;
    }

    pub(crate) fn contains(self, shard: ShardId) -> bool {
        self.0 >> shard.0 & 1 == 1
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0 |= other.0;
    }

    #[must_use]
    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The shards in ascending order.
    pub(crate) fn iter(self) -> impl Iterator<Item = ShardId> {
        let mut rest = self.0;
        core::iter::from_fn(move || {
            let first = u16::try_from(NonZeroU128::new(rest)?.trailing_zeros()).ok()?;
            rest &= rest - 1;
            Some(ShardId(first))
        })
    }
}

impl From<ShardId> for ShardSet {
    fn from(shard: ShardId) -> Self {
        Self(1 << shard.0)
    }
}

impl FromIterator<ShardId> for ShardSet {
    fn from_iter<T: IntoIterator<Item = ShardId>>(shards: T) -> Self {
        let mut this = Self::default();
        for shard in shards {
            this.insert(shard);
        }
        this
    }
}
