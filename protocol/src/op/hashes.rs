//! The arguments of commands on hashes.

use bytes::Bytes;

use super::write_proof::Done;
use crate::limits::{FIELDS_PER_COMMAND_MAX, INTEGER_BYTES_MAX, NUMBER_BYTES_MAX};
use crate::wire::Added;
use crate::{wire_enum, wire_struct};

/// The most that a hash stores for a field besides its name and value, and for itself.
const LENGTHS_BYTES_MAX: usize = 10;

wire_struct! {
    /// A command that reads a hash.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct HashRead {
        /// The key.
        pub key: Bytes,
        /// What the reply contains.
        pub query: HashQuery,
    }
}

wire_enum! {
    /// What a command reads of a hash. The reply depends on nothing but the hash.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum HashQuery {
        /// HGET.
        Value(field: Bytes) = 0,
        /// HMGET.
        Values(fields: Vec<Bytes>) = 1,
        /// HEXISTS.
        Exists(field: Bytes) = 2,
        /// HSTRLEN.
        Length(field: Bytes) = 3,
        /// HLEN.
        Count = 4,
        /// HGETALL.
        All = 5,
        /// HKEYS.
        AllFields = 6,
        /// HVALS.
        AllValues = 7,
        /// HSCAN.
        Scan(scan: HashScan) = 8,
        /// HRANDFIELD.
        Random(random: RandomFields) = 9,
    }
}

impl HashQuery {
    /// The fields that the command names.
    #[must_use]
    pub fn fields(&self) -> &[Bytes] {
        match self {
            Self::Value(field) | Self::Exists(field) | Self::Length(field) => core::slice::from_ref(field),
            Self::Values(fields) => fields,
            _ => &[],
        }
    }

    /// The page of an HSCAN that has a cursor or a count.
    #[must_use]
    pub fn page(&self) -> Option<HashPage> {
        if let Self::Scan(scan) = self { *scan.page } else { None }
    }

    /// Returns true if the reply is a number.
    #[must_use]
    pub fn is_number(&self) -> bool {
        matches!(self, Self::Exists(_) | Self::Length(_) | Self::Count)
    }
}

wire_struct! {
    /// `HSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES]`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct HashScan {
        /// The pattern of the fields to return. `None`: all fields.
        pub pattern: Option<Bytes>,
        /// `None` stands for `HashPage::FIRST`, and needs no `LevelChange::HashPages`.
        pub page: Added<HashPage>,
        /// False for NOVALUES.
        pub with_values: bool,
    }
}

wire_struct! {
    /// The fields that one HSCAN examines.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct HashPage {
        /// The position at which the page begins.
        pub cursor: u32,
        /// The number of fields.
        pub count: u16,
    }
}

impl HashPage {
    /// The cursor 0 without COUNT. This page has all fields of each hash that level 8 can store.
    pub const FIRST: Self = Self { cursor: 0, count: 16_384 };
}

const _: () = assert!(HashPage::FIRST.count as usize == FIELDS_PER_COMMAND_MAX);

wire_struct! {
    /// `HRANDFIELD key [count [WITHVALUES]]`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct RandomFields {
        /// `None` for one field without an array. With a negative count, fields may repeat.
        pub count: Option<i64>,
        /// True for WITHVALUES.
        pub with_values: bool,
        /// True if each field forms an array with its value, as RESP3 clients expect.
        pub in_pairs: bool,
        /// The client's node draws this number, so that all replicas choose the same fields.
        pub seed: u64,
    }
}

wire_struct! {
    /// The fields of a large hash that a script needs.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct StoredFields {
        /// The key.
        pub key: Bytes,
        /// `None`: all fields.
        pub fields: Option<Vec<Bytes>>,
    }
}

wire_struct! {
    /// A command that changes a hash.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct HashWrite {
        /// The key.
        pub key: Bytes,
        /// The change.
        pub change: HashChange,
    }
}

wire_enum! {
    /// What a command does to a hash.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum HashChange {
        /// HSET: fields and their values.
        Set(pairs: Vec<(Bytes, Bytes)>) = 0,
        /// HMSET, which differs from HSET in its reply.
        SetWithOk(pairs: Vec<(Bytes, Bytes)>) = 1,
        /// HSETNX.
        SetIfAbsent(pair: (Bytes, Bytes)) = 2,
        /// HDEL.
        Remove(fields: Vec<Bytes>) = 3,
        /// HGETDEL.
        Take(fields: Vec<Bytes>) = 4,
        /// HINCRBY: the field, and the number to add.
        Add(pair: (Bytes, i64)) = 5,
        /// HINCRBYFLOAT: the field, and the number to add as the client has written it.
        AddFloat(pair: (Bytes, Bytes)) = 6,
    }
}

impl HashChange {
    /// The number of fields that the command names.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            Self::Set(pairs) | Self::SetWithOk(pairs) => pairs.len(),
            Self::Remove(fields) | Self::Take(fields) => fields.len(),
            Self::SetIfAbsent(_) | Self::Add(_) | Self::AddFloat(_) => 1,
        }
    }

    /// The names of these fields.
    pub fn fields(&self) -> impl Iterator<Item = &Bytes> {
        let (pairs, names): (&[(Bytes, Bytes)], &[Bytes]) = match self {
            Self::Set(pairs) | Self::SetWithOk(pairs) => (pairs, &[]),
            Self::Remove(fields) | Self::Take(fields) => (&[], fields),
            Self::SetIfAbsent((field, _)) | Self::Add((field, _)) | Self::AddFloat((field, _)) => {
                (&[], core::slice::from_ref(field))
            }
        };
        pairs.iter().map(|(field, _)| field).chain(names)
    }

    /// The length of the names and values in the command.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Set(pairs) | Self::SetWithOk(pairs) => {
                pairs.iter().map(|(field, value)| field.len() + value.len()).sum()
            }
            Self::Remove(fields) | Self::Take(fields) => fields.iter().map(Bytes::len).sum(),
            Self::SetIfAbsent((field, value)) | Self::AddFloat((field, value)) => field.len() + value.len(),
            Self::Add((field, _)) => field.len(),
        }
    }

    /// Returns true if the command can only remove fields.
    #[must_use]
    pub fn removes(&self) -> bool {
        matches!(self, Self::Remove(_) | Self::Take(_))
    }

    /// The most by which the stored hash grows.
    #[must_use]
    pub fn growth_bound_bytes(&self) -> usize {
        let sum_bytes = match self {
            Self::Remove(_) | Self::Take(_) => return 0,
            Self::Add(_) => INTEGER_BYTES_MAX,
            Self::AddFloat(_) => NUMBER_BYTES_MAX,
            Self::Set(_) | Self::SetWithOk(_) | Self::SetIfAbsent(_) => 0,
        };
        self.bytes() + sum_bytes + (self.count() + 1) * LENGTHS_BYTES_MAX
    }

    pub(super) fn done(&self) -> Done {
        match self {
            Self::Set(_) | Self::SetWithOk(_) | Self::Add(_) | Self::AddFloat(_) => Done::Always,
            Self::SetIfAbsent(_) | Self::Remove(_) => Done::Int(self.count().try_into().unwrap_or(i64::MAX)),
            Self::Take(_) => Done::Never,
        }
    }
}
