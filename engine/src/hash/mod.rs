//! A hash, stored as one value. Snapshots, caches and scripts get its flat form (`format.rs`).
//! A shard holds a large one as a tree (`stored.rs`).

mod change;
mod format;
mod index;
mod page;
mod query;
mod stored;
mod tree;

use quorate_protocol::reply::{Code, Reply};

pub(crate) use change::{apply, fields_max, part_of};
pub(crate) use format::{Fields, search_work, tree_search_work};
pub use format::{count, get};
pub use index::FieldIndex;
pub use query::answer;
pub(crate) use query::{answer_stored, query_work, reply_bound_bytes};
pub(crate) use stored::Hash;
pub(crate) use tree::Tree;

/// The error for a command on a key of the other type.
pub(crate) fn wrong_type() -> Reply {
    Reply::error(Code::WrongType, "Operation against a key holding the wrong kind of value")
}
