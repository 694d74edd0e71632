//! A key with its value, version and deadline, in one allocation.
//!
//! Invariants:
//! - A row never changes. A write replaces it, so the table, the index of deadlines and a snapshot
//!   in progress can share it.
//! - Rows are equal if their names are equal. They are sorted by the hashes of their names.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use quorate_protocol::limits::STORE_ROW;
use quorate_protocol::op::Moment;
use quorate_protocol::wire::{Added, Malformed, Wire};
use quorate_protocol::{wire_enum, wire_struct};
use triomphe::{Arc, ThinArc};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::value::Value;
use crate::collections::compact_bytes::{INLINE_VALUE_MAX, compact_loaded_value};
use crate::collections::hash_trie::Hashed;
use crate::hash::{Hash, Tree};
use crate::state::table_id::TableId;

/// A name and a value up to this total length are joined on the stack.
const JOINED_ON_STACK_MAX: usize = 384;
const LARGE_VALUE_BYTES: usize = 112;
const TREE_FIELD_BYTES: usize = 12;
/// This bit is set in the encoded length of a value that has a checksum.
const HAS_CHECKSUM: u32 = 1 << 31;
/// This bit is set in the encoded length of a hash.
const IS_HASH: u32 = 1 << 30;
/// This bit is set, with both others, in the encoded length of a hash that is held as a tree.
const IS_TREE: u32 = 1 << 29;

#[derive(Debug, Clone, Copy)]
enum DeadlineKind {
    None,
    Unix,
    Shard,
}

wire_enum! {
    /// What the option JOB of SET has made of a key.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum JobTie {
        /// The job exists, and the key has no deadline.
        Bound(binding: Binding) = 0,
        /// The job has ended. The key is evicted before its deadline if its room is needed.
        Spare = 1,
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Binding {
        /// The first ID of the job.
        pub job: u64,
        /// How long the key stays after the end of the job.
        pub kept_ms: u64,
    }
}

/// An `Option<Moment>` would need 8 bytes more than the two fields of the deadline.
#[derive(Debug)]
struct Header {
    version: u64,
    deadline_ms: u64,
    deadline_kind: DeadlineKind,
    is_hash: bool,
    name_len: u32,
    /// A value above `INLINE_VALUE_MAX`. A shorter one follows the name. The key of a job has
    /// any value here, and its `JobTie` follows the name. So other keys pay nothing for it.
    large_value: Option<Box<Value>>,
}

#[derive(Debug, Clone)]
struct Data(ThinArc<Header, u8>);

impl Data {
    fn name(&self) -> &[u8] {
        &self.0.slice[..self.header().name_len as usize]
    }

    fn value(&self) -> &[u8] {
        self.header().large_value.as_deref().map_or(&self.0.slice[self.name().len()..], |value| &value.bytes)
    }

    fn value_len(&self) -> usize {
        self.header().large_value.as_deref().map_or(self.0.slice.len() - self.name().len(), Value::len)
    }

    fn header(&self) -> &Header {
        &self.0.header.header
    }
}

/// A row, sorted by deadline and name. This order decides which keys a log entry removes if it
/// cannot remove all expired ones, so all releases must keep it.
#[derive(Debug, Clone)]
pub(super) struct ByDeadline {
    /// With this copy in the index, a search reads only rows with the same deadline.
    deadline_ms: u64,
    data: Data,
}

impl ByDeadline {
    pub(super) fn name(&self) -> &[u8] {
        self.data.name()
    }

    pub(super) fn value_len(&self) -> usize {
        self.data.value_len()
    }

    pub(super) fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }
}

#[derive(Debug, Clone)]
pub(super) struct Row {
    /// With the hash in the table, a search reads only the row that it finds.
    hash: u64,
    data: Data,
}

impl Hashed for Row {
    fn hash(&self) -> u64 {
        self.hash
    }
}

fn length(len: usize) -> u32 {
    u32::try_from(len).expect("names and values have a length of 32 bits on the wire")
}

impl Row {
    /// Copies a short value, and shares a large one. See `compact_value`.
    pub(super) fn new(name: &[u8], value: Value, version: u64, deadline: Option<Moment>) -> Self {
        if value.bytes.len() <= INLINE_VALUE_MAX && value.tree().is_none() {
            Self::inline(name, &value.bytes, value.is_hash, version, deadline)
        } else {
            Self::from_parts(name, name, value.is_hash, Some(Box::new(value)), version, deadline)
        }
    }

    /// Like `new`, for a value of at most `INLINE_VALUE_MAX` bytes.
    pub(super) fn inline(
        name: &[u8],
        value: &[u8],
        is_hash: bool,
        version: u64,
        deadline: Option<Moment>,
    ) -> Self {
        let mut buffer = [0; JOINED_ON_STACK_MAX];
        let Some(joined) = buffer.get_mut(..name.len() + value.len()) else {
            return Self::from_parts(name, &[name, value].concat(), is_hash, None, version, deadline);
        };
        joined[..name.len()].copy_from_slice(name);
        joined[name.len()..].copy_from_slice(value);
        Self::from_parts(name, joined, is_hash, None, version, deadline)
    }

    /// Returns the same key and version with another deadline and tie.
    pub(super) fn with_lifetime(&self, deadline: Option<Moment>, tie: Option<JobTie>) -> Self {
        let Some(tie) = tie else {
            return Self::new(self.name(), self.to_stored(), self.version(), deadline);
        };
        let mut bytes = self.name().to_vec();
        tie.put(&mut bytes);
        let value = Some(Box::new(self.to_stored()));
        Self::from_parts(self.name(), &bytes, self.is_hash(), value, self.version(), deadline)
    }

    #[inline]
    pub(super) fn job_tie(&self) -> Option<JobTie> {
        let row = &self.data;
        row.header().large_value.as_ref()?;
        let tie = Some(&row.0.slice[row.name().len()..]).filter(|tie| !tie.is_empty())?;
        JobTie::from_wire(Bytes::copy_from_slice(tie)).ok()
    }

    /// `bytes` is the name and what follows it (`Header::large_value`).
    fn from_parts(
        name: &[u8],
        bytes: &[u8],
        is_hash: bool,
        large_value: Option<Box<Value>>,
        version: u64,
        deadline: Option<Moment>,
    ) -> Self {
        let (deadline_kind, deadline_ms) = match deadline {
            None => (DeadlineKind::None, 0),
            Some(Moment::Unix(ms)) => (DeadlineKind::Unix, ms),
            Some(Moment::Shard(ms)) => (DeadlineKind::Shard, ms),
        };
        let header = Header {
            version,
            deadline_ms,
            deadline_kind,
            is_hash,
            name_len: length(name.len()),
            large_value,
        };
        Self { hash: xxh3_64(name), data: Data(ThinArc::from_header_and_slice(header, bytes)) }
    }

    /// Returns a row without a value, which is equal to all rows with this name.
    pub(super) fn named(name: &[u8]) -> Self {
        Self::from_parts(name, name, false, None, 0, None)
    }

    #[cfg(test)]
    pub(super) fn with_hash(self, hash: u64) -> Self {
        Self { hash, ..self }
    }

    /// Brings a short row into the processor's cache. Nothing depends on what this reads, so the
    /// processor waits for the rows of several calls at once.
    #[inline]
    pub(super) fn prefetch(&self) {
        let bytes = &self.data.0.slice;
        core::hint::black_box((bytes.get(bytes.len() / 2).copied(), bytes.last().copied()));
    }

    /// Like `prefetch`, without the value.
    #[inline]
    pub(super) fn prefetch_name(&self) {
        core::hint::black_box(self.name().last().copied());
    }

    pub(super) fn name(&self) -> &[u8] {
        self.data.name()
    }

    /// The value of a string. For a hash, use `to_hash`.
    pub(super) fn value(&self) -> &[u8] {
        self.data.value()
    }

    /// The length of `to_value`.
    pub(super) fn value_len(&self) -> usize {
        self.data.value_len()
    }

    fn tree(&self) -> Option<&Arc<Tree>> {
        self.data.header().large_value.as_ref()?.tree()
    }

    /// `None` for a string.
    pub(super) fn to_hash(&self) -> Option<Hash> {
        self.is_hash().then(|| self.tree().cloned().map_or_else(|| Hash::Flat(self.to_value()), Hash::Tree))
    }

    /// Returns a copy of a short value, and shares a large one. A hash has its flat form.
    pub(super) fn to_value(&self) -> Bytes {
        match self.data.header().large_value.as_deref() {
            None => Bytes::copy_from_slice(self.value()),
            Some(large) => large.tree().map_or_else(|| large.bytes.clone(), |tree| tree.to_flat()),
        }
    }

    /// Like `to_value`, for another row.
    pub(super) fn to_stored(&self) -> Value {
        let large = self.data.header().large_value.as_deref();
        large.map_or_else(
            || Value { is_hash: self.is_hash(), ..Bytes::copy_from_slice(self.value()).into() },
            Value::clone,
        )
    }

    pub(super) fn is_hash(&self) -> bool {
        self.data.header().is_hash
    }

    /// The memory that the key uses.
    pub(super) fn cost(&self) -> u64 {
        (self.name().len() + self.value_len()) as u64 + STORE_ROW
    }

    /// An estimate of the memory beyond `cost` that a long value or the tree of a hash needs.
    pub(super) fn extra_bytes(&self) -> u64 {
        let Some(value) = self.data.header().large_value.as_deref() else { return 0 };
        let tree_bytes = value.tree().map_or(0, |tree| TREE_FIELD_BYTES * tree.count() + value.len() / 6);
        (LARGE_VALUE_BYTES + tree_bytes) as u64
    }

    /// See `Value::checksum`.
    pub(super) fn checksum(&self) -> Option<u64> {
        self.data.header().large_value.as_ref()?.checksum()
    }

    fn put_with(&self, value: &[u8], out: &mut Vec<u8>) {
        length(self.name().len()).put(out);
        out.extend_from_slice(self.name());
        let flags = self.checksum().map_or(0, |_| HAS_CHECKSUM | self.tree().map_or(0, |_| IS_TREE))
            | if self.is_hash() { IS_HASH } else { 0 };
        (length(self.value_len()) | flags).put(out);
        out.extend_from_slice(value);
        self.version().put(out);
        Added(self.job_tie()).put(out);
        self.deadline().put(out);
    }

    /// See `versions.rs`.
    pub(super) fn version(&self) -> u64 {
        self.data.header().version
    }

    /// The time after which the key expires; `None` if it never expires.
    pub(super) fn deadline(&self) -> Option<Moment> {
        let header = self.data.header();
        match header.deadline_kind {
            DeadlineKind::None => None,
            DeadlineKind::Unix => Some(Moment::Unix(header.deadline_ms)),
            DeadlineKind::Shard => Some(Moment::Shard(header.deadline_ms)),
        }
    }

    pub(super) fn by_deadline(&self) -> ByDeadline {
        ByDeadline { deadline_ms: self.data.header().deadline_ms, data: self.data.clone() }
    }
}

/// Snapshots contain no hashes, because they can be computed from the name and the value.
impl Wire for Row {
    fn put(&self, out: &mut Vec<u8>) {
        match self.tree() {
            Some(tree) => self.put_with(&tree.to_flat(), out),
            None => self.put_with(self.value(), out),
        }
    }

    fn put_for_digest(&self, out: &mut Vec<u8>) {
        match self.checksum() {
            Some(hash) => self.put_with(&hash.to_le_bytes(), out),
            None => self.put_with(self.value(), out),
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (name, marked_len) = (Bytes::take(input)?, u32::take(input)?);
        let len = (marked_len & !(HAS_CHECKSUM | IS_HASH | IS_TREE)) as usize;
        if len > input.len() {
            return Err(Malformed("byte string cut short"));
        }
        let bytes = input.split_to(len);
        let value = if marked_len & IS_TREE == 0 {
            let value = Value { is_hash: marked_len & IS_HASH != 0, ..compact_loaded_value(bytes).into() };
            if marked_len & HAS_CHECKSUM == 0 { value } else { value.with_checksum() }
        } else {
            Hash::Tree(Arc::new(Tree::from_flat(&bytes))).into()
        };
        let (version, Added(tie)) = Wire::take(input)?;
        let row = Self::new(&name, value, version, Wire::take(input)?);
        Ok(if tie.is_some() { row.with_lifetime(row.deadline(), tie) } else { row })
    }
}

/// Like `Rows::check_row`, without creating the row. Most rows of a snapshot are keys.
pub(crate) fn check_key_row(table: TableId, input: &mut Bytes) -> Result<u64, Malformed> {
    let seed = table.number();
    let end_of_string =
        |at: usize| Some(at + 4 + (u32::from_le_bytes(*input.get(at..)?.first_chunk()?) & !IS_HASH) as usize);
    // `HAS_CHECKSUM` puts the end beyond any chunk.
    let Some(value_end) = end_of_string(0).and_then(end_of_string).filter(|end| *end <= input.len()) else {
        let mut hashed = Vec::new();
        Row::take(input)?.put_for_digest(&mut hashed);
        return Ok(xxh3_64_with_seed(&hashed, seed));
    };
    let mut rest = input.slice(value_end..);
    <((u64, Added<JobTie>), Option<Moment>)>::take(&mut rest)?;
    let hash = xxh3_64_with_seed(&input[..input.len() - rest.len()], seed);
    *input = rest;
    Ok(hash)
}

/// Implements the comparisons of a type with one function.
macro_rules! sorted_by {
    ($type:ty, $compare:expr) => {
        impl Ord for $type {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                $compare(self, other)
            }
        }

        impl PartialOrd for $type {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other).is_eq()
            }
        }

        impl Eq for $type {}
    };
}

sorted_by!(Row, |a: &Row, b: &Row| a.hash.cmp(&b.hash).then_with(|| a.name().cmp(b.name())));
sorted_by!(ByDeadline, |a: &ByDeadline, b: &ByDeadline| {
    a.deadline_ms().cmp(&b.deadline_ms()).then_with(|| a.name().cmp(b.name()))
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::ordered_table::{Rows, Table};

    #[test]
    fn a_row_is_encoded_as_its_name_value_version_and_deadline() {
        for len in
            [0, 1, JOINED_ON_STACK_MAX - 4, JOINED_ON_STACK_MAX - 3, INLINE_VALUE_MAX, INLINE_VALUE_MAX + 1]
        {
            for deadline in [None, Some(Moment::Unix(0)), Some(Moment::Shard(u64::MAX))] {
                let value = Bytes::from(alloc::vec![7; len]);
                let encoded = ((Bytes::from("name"), value.clone()), (9u64, deadline)).to_wire();
                assert_eq!(Row::new(b"name", value.clone().into(), 9, deadline).to_wire(), encoded);
                let row = Row::take(&mut encoded.clone()).unwrap();
                let fields = (row.name(), row.to_value(), row.version(), row.deadline());
                assert_eq!(fields, (&b"name"[..], value, 9, deadline));
                assert_eq!(row, Row::named(b"name"));
            }
        }
    }

    #[test]
    fn keys_with_the_same_deadline_expire_in_the_order_of_their_names() {
        let keys = [("z", 1), ("a", 2), ("aa", 2), ("b", 2), ("c", 2), ("a", 3)];
        let rows =
            keys.map(|(name, ms)| Row::new(name.as_bytes(), Value::default(), 1, Some(Moment::Shard(ms))));
        assert!(rows.is_sorted_by(|a, b| a.by_deadline() < b.by_deadline()));
    }

    #[test]
    fn a_snapshot_scan_keeps_only_the_values_that_it_writes() {
        let values = [1, 2, 3].map(|byte| Bytes::from(alloc::vec![byte; INLINE_VALUE_MAX + 1]));
        let row = |name: &str, at: usize| Row::new(name.as_bytes(), values[at].clone().into(), 1, None);
        let mut table = Table::with_rows(TableId::Keys, [(row("old", 0), 0u8)]);
        table.begin_snapshot_scan();
        for (name, at) in [("old", 1), ("new", 1), ("old", 2), ("new", 2)] {
            table.replace(row(name, at), 0, |row| Row::named(row.name()));
        }
        assert_eq!(values.each_ref().map(Bytes::is_unique), [false, true, false]);
        let mut written = Vec::new();
        assert_eq!(table.write_rows(usize::MAX, &mut written), (1, false));
        assert_eq!(written, (row("old", 0), 0u8).to_wire());
        let fresh = Table::with_rows(TableId::Keys, [(row("old", 2), 0u8), (row("new", 2), 0)]);
        assert_eq!(table.digest(), fresh.digest());
    }
}
