//! A hash as a shard holds it: flat if it is small, and otherwise as a tree.
//!
//! Subtlety: a large hash from before `LevelChange::CheapHashWrites` becomes a tree only when a
//! field is written. So the rise of the level takes no work, and each row says which kind it is.

use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use triomphe::Arc;

use super::format::{count, get};
use super::tree::Tree;

/// A longer hash becomes a tree. It becomes flat again at half of this length, so that one field
/// that comes and goes does not convert it each time.
pub(super) const FLAT_BYTES_MAX: usize = 4096;

#[derive(Debug, Clone)]
pub(crate) enum Hash {
    Flat(Bytes),
    Tree(Arc<Tree>),
}

impl Hash {
    pub(crate) const MISSING: Self = Self::Flat(Bytes::new());

    pub(crate) fn count(&self) -> usize {
        match self {
            Self::Flat(flat) => count(flat),
            Self::Tree(tree) => tree.count(),
        }
    }

    /// The length that counts for all limits.
    pub(crate) fn flat_bytes(&self) -> usize {
        match self {
            Self::Flat(flat) => flat.len(),
            Self::Tree(tree) => tree.flat_bytes(),
        }
    }

    pub(crate) fn to_flat(&self) -> Bytes {
        match self {
            Self::Flat(flat) => flat.clone(),
            Self::Tree(tree) => tree.to_flat(),
        }
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        match self {
            Self::Flat(flat) => get(flat, field),
            Self::Tree(tree) => tree.get(field),
        }
    }

    /// The bytes that a search for these fields examines. `None` if it passes the whole hash.
    pub(crate) fn searched_bytes<'a>(&self, fields: impl IntoIterator<Item = &'a Bytes>) -> Option<usize> {
        let Self::Tree(tree) = self else { return None };
        fields.into_iter().map(|field| tree.leaf_bytes(field)).reduce(usize::saturating_add)
    }

    /// Returns the hash in the form in which an entry of this level stores it.
    pub(crate) fn stored_at(self, level: FeatureLevel) -> Self {
        match self {
            Self::Flat(flat) if flat.len() > FLAT_BYTES_MAX && level.has(LevelChange::CheapHashWrites) => {
                Self::Tree(Arc::new(Tree::from_flat(&flat)))
            }
            Self::Tree(tree) if tree.flat_bytes() <= FLAT_BYTES_MAX / 2 => Self::Flat(tree.to_flat()),
            unchanged => unchanged,
        }
    }
}
