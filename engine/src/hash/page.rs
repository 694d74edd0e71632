//! Selects the fields of a page of HSCAN.
//!
//! Invariant: a field that exists from the first call to the last is returned. Its position follows
//! from its name alone, and the cursor is the next position. So writes, the form of the hash and
//! the node that answers make no difference. Fields with the same position are on one page.

use alloc::vec::Vec;
use quorate_protocol::op::HashPage;
use xxhash_rust::xxh3::xxh3_64;

use super::format::Fields;

/// The position of a field, its name and its value.
pub(super) type PlacedField<'a> = (u32, &'a [u8], &'a [u8]);

/// A tree branches on the lowest bits of the hash first. So each leaf has a range of positions.
pub(super) fn position_of(name: &[u8]) -> u32 {
    (xxh3_64(name).reverse_bits() >> 32) as u32
}

pub(super) fn placed<'a>((name, value): (&'a [u8], &'a [u8])) -> PlacedField<'a> {
    (position_of(name), name, value)
}

/// All fields of a flat hash from the cursor on.
pub(super) fn fields_from(hash: &[u8], cursor: u32) -> Vec<PlacedField<'_>> {
    Fields::of(hash).map(placed).filter(|(position, ..)| *position >= cursor).collect()
}

/// Reduces `fields` to the page, and returns the next cursor. They must be all fields from the
/// cursor up to some position: at least as many as the page counts, or all that are left.
pub(super) fn cut(fields: &mut Vec<PlacedField<'_>>, page: HashPage) -> u32 {
    let last_index = usize::from(page.count).saturating_sub(1);
    let last = if last_index < fields.len() { fields.select_nth_unstable(last_index).1.0 } else { u32::MAX };
    fields.retain(|(position, ..)| *position <= last);
    fields.sort_unstable();
    last.wrapping_add(1)
}
