//! Finds the fields of a flat hash that never changes, such as the copy in a node's cache.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::HashQuery;
use quorate_protocol::reply::Reply;
use xxhash_rust::xxh3::xxh3_64;

use super::format::{Fields, count};
use super::query::{answer, answer_by_name};

/// For each field, sorted: a short hash of its name, and the position at which it begins.
#[derive(Debug)]
pub struct FieldIndex(Vec<(u32, u32)>);

fn tag_of(name: &[u8]) -> u32 {
    (xxh3_64(name) >> 32) as u32
}

impl FieldIndex {
    /// Indexes a hash.
    #[must_use]
    pub fn of(hash: &[u8]) -> Self {
        let (mut rest, mut fields) = (Fields::of(hash), Vec::new());
        while let Ok(start) = u32::try_from(hash.len() - rest.0.len())
            && let Some((name, _)) = rest.next()
        {
            fields.push((tag_of(name), start));
        }
        fields.sort_unstable_by_key(|(tag, _)| *tag);
        fields.shrink_to_fit();
        Self(fields)
    }

    /// The memory of the index of a hash.
    #[must_use]
    pub fn bytes_for(hash: &[u8]) -> usize {
        count(hash) * size_of::<(u32, u32)>()
    }

    /// The value of a field of the indexed hash.
    #[must_use]
    pub fn get<'a>(&self, hash: &'a [u8], field: &[u8]) -> Option<&'a [u8]> {
        let wanted = tag_of(field);
        let first = self.0.partition_point(|(tag, _)| *tag < wanted);
        self.0[first..].iter().take_while(|(tag, _)| *tag == wanted).find_map(|&(_, start)| {
            let (name, value) = Fields(hash.get(start as usize..)?).next()?;
            (name == field).then_some(value)
        })
    }

    /// Returns the reply to a read of the indexed hash.
    #[must_use]
    pub fn answer(&self, hash: &Bytes, query: &HashQuery) -> Reply {
        answer_by_name(query, |field| self.get(hash, field)).unwrap_or_else(|| answer(hash, query))
    }
}
