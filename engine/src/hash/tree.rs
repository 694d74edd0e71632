//! A large hash in memory: a tree in which the hash of a field's name selects a short leaf.
//!
//! A leaf has the encoded fields of `format.rs`, each behind its place in the order of insertion.
//!
//! Invariants:
//! - A write copies only one leaf and the path to it. So forecasts, snapshots and strict
//!   transactions can keep the old hash at little cost.
//! - The shape, and the order within a leaf, follow from the flat form alone. Work and HRANDFIELD
//!   depend on them, and must be the same on a replica that has loaded a snapshot.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::HashPage;
use triomphe::Arc;
use xxhash_rust::xxh3::xxh3_64;

use super::format::{COUNT_BYTES, Fields, is_same, put_string, to_u32};
use super::page::{PlacedField, placed};

/// Only a leaf with one field, or with names of equal hashes, is longer.
pub(super) const LEAF_BYTES_MAX: usize = 1024;
const BRANCH_BITS: u32 = 2;
const CHILDREN: usize = 1 << BRANCH_BITS;
const DEPTH_MAX: u32 = u64::BITS / BRANCH_BITS;
/// The children of a branch in the order of their positions for HSCAN, whose bits are reversed.
const CHILDREN_BY_POSITION: [usize; CHILDREN] = [0, 2, 1, 3];
const PLACE_BYTES: usize = size_of::<u64>();
/// Removed fields leave their places unused. Up to this ratio, an array is faster than a sort.
const PLACES_PER_FIELD_MAX: usize = 4;

#[derive(Clone, Copy)]
struct LeafField<'a> {
    place: u64,
    encoded: &'a [u8],
}

impl<'a> LeafField<'a> {
    fn field(self) -> (&'a [u8], &'a [u8]) {
        Fields(self.encoded).next().unwrap_or_default()
    }

    fn leaf_bytes(self) -> usize {
        PLACE_BYTES + self.encoded.len()
    }
}

fn fields_of(mut leaf: &[u8]) -> impl Iterator<Item = LeafField<'_>> {
    core::iter::from_fn(move || {
        let (place, rest) = leaf.split_first_chunk()?;
        let mut fields = Fields(rest);
        let encoded = fields.next_encoded()?;
        leaf = fields.0;
        Some(LeafField { place: u64::from_le_bytes(*place), encoded })
    })
}

/// Returns a field of a leaf, with the position at which it begins.
fn find<'a>(leaf: &'a [u8], name: &[u8]) -> Option<(usize, LeafField<'a>)> {
    let mut start = 0;
    for stored in fields_of(leaf) {
        if is_same(stored.field().0, name) {
            return Some((start, stored));
        }
        start += stored.leaf_bytes();
    }
    None
}

fn child_of(name_hash: u64, depth: u32) -> usize {
    usize::from((name_hash >> (depth * BRANCH_BITS)).to_le_bytes()[0]) % CHILDREN
}

#[derive(Debug, Clone)]
enum Node {
    Leaf(Arc<[u8]>),
    Branch(Arc<[Self; CHILDREN]>),
}

impl Node {
    /// `fields` must be in the order of their places.
    fn new(fields: &[LeafField<'_>], depth: u32) -> Self {
        let bytes = fields.iter().map(|stored| stored.leaf_bytes()).sum();
        if bytes <= LEAF_BYTES_MAX || fields.len() == 1 || depth == DEPTH_MAX {
            let mut leaf = Vec::with_capacity(bytes);
            for stored in fields {
                leaf.extend(stored.place.to_le_bytes());
                leaf.extend_from_slice(stored.encoded);
            }
            return Self::Leaf(leaf[..].into());
        }
        let mut parts: [Vec<_>; CHILDREN] = core::array::from_fn(|_| Vec::with_capacity(fields.len() / 2));
        for stored in fields {
            parts[child_of(xxh3_64(stored.field().0), depth)].push(*stored);
        }
        Self::Branch(Arc::new(parts.map(|part| Self::new(&part, depth + 1))))
    }

    /// Replaces the leaf of a name, and splits or joins nodes as `new` would.
    fn replace_leaf(&mut self, name_hash: u64, depth: u32, leaf: &[u8]) {
        match self {
            Self::Leaf(old) if leaf.len() <= LEAF_BYTES_MAX => *old = leaf.into(),
            Self::Leaf(_) => *self = Self::new(&fields_of(leaf).collect::<Vec<_>>(), depth),
            Self::Branch(children) => {
                Arc::make_mut(children)[child_of(name_hash, depth)].replace_leaf(name_hash, depth + 1, leaf);
                if let Some(joined) = Self::joined(children, depth) {
                    *self = joined;
                }
            }
        }
    }

    /// Returns one leaf with the fields of all children, if they fit into it.
    fn joined(children: &[Self; CHILDREN], depth: u32) -> Option<Self> {
        let bytes = children.iter().map(|child| Some(child.as_leaf()?.len())).sum::<Option<usize>>()?;
        if bytes > LEAF_BYTES_MAX {
            let is_only_field = |leaf: &[u8]| leaf.len() == bytes && fields_of(leaf).nth(1).is_none();
            return children.iter().find(|child| child.as_leaf().is_some_and(is_only_field)).cloned();
        }
        let mut fields: Vec<_> = children.iter().filter_map(Self::as_leaf).flat_map(fields_of).collect();
        fields.sort_unstable_by_key(|stored| stored.place);
        Some(Self::new(&fields, depth))
    }

    fn as_leaf(&self) -> Option<&[u8]> {
        if let Self::Leaf(leaf) = self { Some(leaf) } else { None }
    }

    fn leaf_of(&self, name_hash: u64, depth: u32) -> &[u8] {
        match self {
            Self::Leaf(leaf) => leaf,
            Self::Branch(children) => children[child_of(name_hash, depth)].leaf_of(name_hash, depth + 1),
        }
    }

    /// Adds the fields from the cursor on, leaf by leaf, until there are enough for the page.
    fn add_page<'a>(&'a self, mut page: HashPage, depth: u32, fields: &mut Vec<PlacedField<'a>>) {
        // Deeper branches divide the fields of one position.
        let (Self::Branch(children), Some(shift)) = (self, u32::BITS.checked_sub((depth + 1) * BRANCH_BITS))
        else {
            return self.visit_fields(&mut |stored| {
                fields.extend(Some(placed(stored.field())).filter(|(position, ..)| *position >= page.cursor));
            });
        };
        for &child in &CHILDREN_BY_POSITION[(page.cursor >> shift) as usize % CHILDREN..] {
            if fields.len() >= page.count.into() {
                break;
            }
            children[child].add_page(page, depth + 1, fields);
            page.cursor = 0;
        }
    }

    /// Like `leaf_of`, but takes the next child in place of an empty one.
    fn filled_leaf_near(&self, path: u64, depth: u32) -> &[u8] {
        match self {
            Self::Leaf(leaf) => leaf,
            Self::Branch(children) => (0..CHILDREN)
                .map(|step| {
                    children[(child_of(path, depth) + step) % CHILDREN].filled_leaf_near(path, depth + 1)
                })
                .find(|leaf| !leaf.is_empty())
                .unwrap_or_default(),
        }
    }

    fn visit_fields<'a>(&'a self, visit: &mut impl FnMut(LeafField<'a>)) {
        match self {
            Self::Leaf(leaf) => {
                for stored in fields_of(leaf) {
                    visit(stored);
                }
            }
            Self::Branch(children) => {
                for child in children.iter() {
                    child.visit_fields(visit);
                }
            }
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Tree {
    root: Node,
    next_place: u64,
    count: usize,
    flat_bytes: usize,
    checksum: u64,
}

impl Tree {
    pub(crate) fn from_flat(hash: &[u8]) -> Self {
        let mut rest = Fields::of(hash);
        let encoded = core::iter::from_fn(|| rest.next_encoded());
        let fields: Vec<_> = encoded.zip(0..).map(|(encoded, place)| LeafField { place, encoded }).collect();
        Self {
            root: Node::new(&fields, 0),
            next_place: fields.len() as u64,
            count: fields.len(),
            flat_bytes: COUNT_BYTES + fields.iter().map(|stored| stored.encoded.len()).sum::<usize>(),
            checksum: fields.iter().map(|stored| xxh3_64(stored.encoded)).fold(0, u64::wrapping_add),
        }
    }

    pub(crate) fn to_flat(&self) -> Bytes {
        let mut flat = Vec::with_capacity(self.flat_bytes);
        flat.extend(to_u32(self.count));
        for encoded in self.in_order() {
            flat.extend_from_slice(encoded);
        }
        flat.into()
    }

    /// The encoded fields in the order of insertion, perhaps with empty slices between them.
    fn in_order(&self) -> Vec<&[u8]> {
        let slot = |place: u64| usize::try_from(place).unwrap_or(usize::MAX);
        if slot(self.next_place) <= PLACES_PER_FIELD_MAX * self.count {
            let mut places = alloc::vec![&[][..]; slot(self.next_place)];
            self.root.visit_fields(&mut |stored| places[slot(stored.place)] = stored.encoded);
            return places;
        }
        let mut fields = Vec::with_capacity(self.count);
        self.root.visit_fields(&mut |stored| fields.push(stored));
        fields.sort_unstable_by_key(|stored| stored.place);
        fields.into_iter().map(|stored| stored.encoded).collect()
    }

    /// The names and values, in the order of the leaves.
    pub(super) fn unsorted_fields(&self) -> Vec<(&[u8], &[u8])> {
        let mut fields = Vec::with_capacity(self.count);
        self.root.visit_fields(&mut |stored| fields.push(stored.field()));
        fields
    }

    /// The fields that `page::cut` needs.
    pub(super) fn fields_from(&self, page: HashPage) -> Vec<PlacedField<'_>> {
        let mut fields = Vec::new();
        self.root.add_page(page, 0, &mut fields);
        fields
    }

    /// The field that a random number selects. As in Redis, the chances are not exactly equal.
    pub(super) fn random_field(&self, number: u64) -> Option<(&[u8], &[u8])> {
        let leaf = self.root.filled_leaf_near(number, 0);
        let index = ((number >> 32) as usize).checked_rem(fields_of(leaf).count())?;
        fields_of(leaf).nth(index).map(LeafField::field)
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn flat_bytes(&self) -> usize {
        self.flat_bytes
    }

    /// The sum of the hashes of the fields. It stands for them in digests.
    pub(crate) fn checksum(&self) -> u64 {
        self.checksum
    }

    /// The length of the leaf that a command on this field searches.
    pub(crate) fn leaf_bytes(&self, name: &[u8]) -> usize {
        self.root.leaf_of(xxh3_64(name), 0).len()
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        find(self.root.leaf_of(xxh3_64(name), 0), name).map(|(_, stored)| stored.field().1)
    }

    /// Sets or removes a field.
    pub(super) fn edit(&mut self, name: &[u8], value: Option<&[u8]>) {
        let name_hash = xxh3_64(name);
        let leaf = self.root.leaf_of(name_hash, 0);
        let (before, place, after) = match find(leaf, name) {
            Some((start, old)) => {
                self.count -= 1;
                self.flat_bytes -= old.encoded.len();
                self.checksum = self.checksum.wrapping_sub(xxh3_64(old.encoded));
                (&leaf[..start], old.place, &leaf[start + old.leaf_bytes()..])
            }
            None if value.is_none() => return,
            None => (leaf, self.next_place, &[][..]),
        };
        let mut new = Vec::with_capacity(LEAF_BYTES_MAX);
        new.extend_from_slice(before);
        if let Some(value) = value {
            new.extend(place.to_le_bytes());
            put_string(name, &mut new);
            put_string(value, &mut new);
            let encoded = &new[before.len() + PLACE_BYTES..];
            self.count += 1;
            self.flat_bytes += encoded.len();
            self.checksum = self.checksum.wrapping_add(xxh3_64(encoded));
            self.next_place = self.next_place.max(place + 1);
        }
        new.extend_from_slice(after);
        self.root.replace_leaf(name_hash, 0, &new);
    }
}
