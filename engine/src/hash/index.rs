//! Finds the fields of a flat hash that never changes, such as the copy in a node's cache.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::{HashPage, HashQuery};
use quorate_protocol::reply::Reply;

use super::format::{Fields, count};
use super::page::{PlacedField, position_of};
use super::query::{answer, answer_by_name, answer_page};

/// For each field, sorted: its position for HSCAN, and the offset at which it begins.
#[derive(Debug)]
pub struct FieldIndex(Vec<(u32, u32)>);

impl FieldIndex {
    /// Indexes a hash.
    #[must_use]
    pub fn of(hash: &[u8]) -> Self {
        let (mut rest, mut fields) = (Fields::of(hash), Vec::new());
        while let Ok(start) = u32::try_from(hash.len() - rest.0.len())
            && let Some((name, _)) = rest.next()
        {
            fields.push((position_of(name), start));
        }
        fields.sort_unstable_by_key(|(position, _)| *position);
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
        let wanted = position_of(field);
        let first = self.0.partition_point(|(position, _)| *position < wanted);
        self.0[first..].iter().take_while(|(position, _)| *position == wanted).find_map(|&(_, start)| {
            let (name, value) = Fields(hash.get(start as usize..)?).next()?;
            (name == field).then_some(value)
        })
    }

    /// Returns the reply to a read of the indexed hash.
    #[must_use]
    pub fn answer(&self, hash: &Bytes, query: &HashQuery) -> Reply {
        answer_by_name(query, |field| self.get(hash, field))
            .or_else(|| answer_page(query, self.0.len(), hash.len(), |page| self.fields_from(hash, page)))
            .unwrap_or_else(|| answer(hash, query))
    }

    /// The fields that `page::cut` needs.
    fn fields_from<'a>(&self, hash: &'a [u8], page: HashPage) -> Vec<PlacedField<'a>> {
        let rest = &self.0[self.0.partition_point(|(position, _)| *position < page.cursor)..];
        let last = rest.get(usize::from(page.count)).map_or(u32::MAX, |(position, _)| *position);
        let field = |&(position, start): &(u32, u32)| {
            let (name, value) = Fields(hash.get(start as usize..)?).next()?;
            Some((position, name, value))
        };
        rest.iter().take_while(|(position, _)| *position <= last).filter_map(field).collect()
    }
}
