//! Computes a hash after a command that changes it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::{HASH_FIELDS_MAX_AT_LEVEL_8, VALUE_MAX};
use quorate_protocol::op::HashChange;
use quorate_protocol::reply::{Code, Reply};
use triomphe::Arc;

use super::format::{
    COUNT_BYTES, Fields, LONG_LENGTH, count, get_many, is_same, put_string, to_u32, value_reply,
};
use super::stored::Hash;
use super::tree::Tree;
use crate::numbers::{SumError, decimal, parse_integer};

/// A tree is built anew if a command names more than `EDITS_MIN` fields, and more than one part in
/// `REBUILD_PARTS` of all. That is faster than so many single changes.
const EDITS_MIN: usize = 64;
const REBUILD_PARTS: usize = 8;

/// The maximum number of fields of a hash.
pub(crate) fn fields_max(level: FeatureLevel) -> usize {
    if level.has(LevelChange::HashFieldsUnlimited) { usize::MAX } else { HASH_FIELDS_MAX_AT_LEVEL_8 }
}

fn too_large(level: FeatureLevel) -> Reply {
    let text = if level.has(LevelChange::HashFieldsUnlimited) {
        format!("a hash can have at most {VALUE_MAX} bytes; spread its fields over several keys")
    } else {
        format!(
            "a hash can have at most {HASH_FIELDS_MAX_AT_LEVEL_8} fields and {VALUE_MAX} bytes; spread them over several keys"
        )
    };
    Reply::error(Code::TooBig, text)
}

/// Returns the reply, and the new hash unless nothing changes. It has no bytes if no field is left.
pub(crate) fn apply(hash: &Hash, change: &HashChange, level: FeatureLevel) -> (Reply, Option<Hash>) {
    match changed(hash, change) {
        Err(reply) => (reply, None),
        Ok((reply, new)) if change.removes() && new.count() == hash.count() => (reply, None),
        Ok((reply, new)) if new.count() == 0 => (reply, Some(Hash::MISSING)),
        Ok((_, new)) if new.count() > fields_max(level) || new.flat_bytes() > VALUE_MAX => {
            (too_large(level), None)
        }
        Ok((reply, new)) => (reply, Some(new)),
    }
}

/// `Err` has the reply of a command without an effect.
fn changed(hash: &Hash, change: &HashChange) -> Result<(Reply, Hash), Reply> {
    let with_count = |new: Hash| (Reply::int(new.count().abs_diff(hash.count()) as u64), new);
    let error = |text| Reply::error(Code::Err, text);
    Ok(match change {
        HashChange::Set(pairs) => with_count(with_pairs(hash, pairs)),
        HashChange::SetWithOk(pairs) => (Reply::OK, with_pairs(hash, pairs)),
        HashChange::SetIfAbsent((field, _)) if hash.get(field).is_some() => return Err(Reply::Int(0)),
        HashChange::SetIfAbsent((field, value)) => with_count(with_field(hash, field, value)),
        HashChange::Remove(fields) => with_count(without(hash, fields)),
        HashChange::Take(fields) => {
            let mut found = match hash {
                Hash::Flat(flat) => get_many(flat, fields),
                Hash::Tree(tree) => fields.iter().map(|field| (&field[..], tree.get(field))).collect(),
            };
            let values = fields.iter().map(|field| value_reply(found.remove(&field[..]).flatten()));
            (Reply::Array(values.collect()), without(hash, fields))
        }
        HashChange::Add((field, by)) => {
            let old = hash.get(field).map_or(Some(0), parse_integer);
            let sum = old.ok_or_else(|| error("hash value is not an integer"))?.checked_add(*by);
            let sum = sum.ok_or_else(|| error("increment or decrement would overflow"))?;
            (Reply::Int(sum), with_field(hash, field, itoa::Buffer::new().format(sum).as_bytes()))
        }
        HashChange::AddFloat((field, by)) => {
            let plus_by = |old| decimal::sum(old, by, LevelChange::Hashes.level());
            let sum =
                plus_by(hash.get(field).unwrap_or(b"0")).map_err(|fault| match (plus_by(b"0"), fault) {
                    (Err(SumError::Invalid), _) => error("value is not a valid float"),
                    (Err(SumError::Infinite), _) => error("value is NaN or Infinity"),
                    (Ok(_), SumError::Invalid) => error("hash value is not a float"),
                    (Ok(_), SumError::Infinite) => error("increment would produce NaN or Infinity"),
                })?;
            let new = with_field(hash, field, sum.as_bytes());
            (Reply::text(sum), new)
        }
    })
}

fn with_field(hash: &Hash, field: &[u8], value: &[u8]) -> Hash {
    edited(hash, core::iter::once((field, Some(value))))
}

fn with_pairs(hash: &Hash, pairs: &[(Bytes, Bytes)]) -> Hash {
    edited(hash, pairs.iter().map(|(field, value)| (&field[..], Some(&value[..]))))
}

fn without(hash: &Hash, fields: &[Bytes]) -> Hash {
    edited(hash, fields.iter().map(|field| (&field[..], None)))
}

/// Sets the fields that have a value, and removes the others.
fn edited<'a>(
    hash: &Hash,
    edits: impl ExactSizeIterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone,
) -> Hash {
    match (hash, edits.clone().next()) {
        (Hash::Tree(old), _) if edits.len() <= EDITS_MIN.max(old.count() / REBUILD_PARTS) => {
            let mut tree = Tree::clone(old);
            for (field, value) in edits {
                tree.edit(field, value);
            }
            Hash::Tree(Arc::new(tree))
        }
        (Hash::Flat(flat), Some((field, value))) if edits.len() == 1 => {
            Hash::Flat(with_one(flat, field, value).into())
        }
        _ => Hash::Flat(with_many(&hash.to_flat(), edits).into()),
    }
}

/// Returns a flat hash with those of `names` that exist. An empty field with another name stands
/// for all others, so that the part exists as long as the hash would. `None` without others.
pub(crate) fn part_of(tree: &Tree, names: &[Bytes]) -> Option<Bytes> {
    let names: BTreeSet<&[u8]> = names.iter().map(|name| &name[..]).collect();
    let placeholder =
        (0..=names.len() as u64).map(u64::to_le_bytes).find(|name| !names.contains(&name[..]))?;
    let mut part = Builder::with_capacity(0);
    part.add(&placeholder, Some(&[]));
    for name in names {
        part.add(name, tree.get(name));
    }
    (part.count <= tree.count()).then(|| part.finish().into())
}

/// A hash that is being written.
struct Builder {
    bytes: Vec<u8>,
    count: usize,
}

impl Builder {
    fn with_capacity(bytes: usize) -> Self {
        let mut bytes = Vec::with_capacity(COUNT_BYTES + bytes);
        bytes.extend([0; COUNT_BYTES]);
        Self { bytes, count: 0 }
    }

    /// The bytes that `add` appends. A stored value keeps its allocation, so that must be exact.
    fn room_for(field: &[u8], value: Option<&[u8]>) -> usize {
        let encoded = |string: &[u8]| string.len() + if string.len() < LONG_LENGTH.into() { 1 } else { 5 };
        value.map_or(0, |value| encoded(field) + encoded(value))
    }

    /// Adds a field if it has a value.
    fn add(&mut self, field: &[u8], value: Option<&[u8]>) {
        if let Some(value) = value {
            put_string(field, &mut self.bytes);
            put_string(value, &mut self.bytes);
            self.count += 1;
        }
    }

    fn finish(mut self) -> Vec<u8> {
        self.bytes[..COUNT_BYTES].copy_from_slice(&to_u32(self.count));
        self.bytes
    }
}

/// Sets or removes one field. The others are copied in two pieces.
fn with_one(hash: &[u8], field: &[u8], value: Option<&[u8]>) -> Vec<u8> {
    let mut rest = Fields::of(hash);
    let all = rest.0;
    let (before, existed) = loop {
        let start = all.len() - rest.0.len();
        match rest.next() {
            Some((name, _)) if !is_same(name, field) => {}
            found => break (&all[..start], found.is_some()),
        }
    };
    let mut new = Builder::with_capacity(before.len() + Builder::room_for(field, value) + rest.0.len());
    new.count = count(hash).min(hash.len()).saturating_sub(existed.into());
    new.bytes.extend_from_slice(before);
    new.add(field, value);
    new.bytes.extend_from_slice(rest.0);
    new.finish()
}

/// Sets or removes fields. One that is named twice gets its first place and its last value.
fn with_many<'a>(hash: &[u8], edits: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone) -> Vec<u8> {
    let mut open = BTreeMap::new();
    for (field, value) in edits.clone() {
        open.insert(field, value);
    }
    let kept = Fields::of(hash).map(|(field, old)| (field, open.remove(field).unwrap_or(Some(old))));
    let mut fields: Vec<_> = kept.collect();
    fields.extend(edits.filter_map(|(field, _)| open.remove_entry(field)));
    let mut new =
        Builder::with_capacity(fields.iter().map(|(field, value)| Builder::room_for(field, *value)).sum());
    for (field, value) in fields {
        new.add(field, value);
    }
    new.finish()
}
