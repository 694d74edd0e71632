//! General data structures, which know nothing of locks, queues or keys.

pub(crate) mod compact_bytes;
pub(crate) mod deferred_drop;
pub mod deque_map;
pub(crate) mod hash_trie;
pub(crate) mod multiset;
mod packed_block;
pub(crate) mod packed_rows;
pub(crate) mod paged_list;
pub(crate) mod shard_set;
pub(crate) mod sorter;
