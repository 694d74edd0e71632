//! The arguments of commands on keys.
//!
//! Invariant: no replica reads its own wall clock to apply a command, because all replicas must get
//! the same result. Absolute times, as in EXPIREAT, are logged as the client sent them. Replicas
//! compare them with a wall clock time that the leader has written to the log (`Work::SetClock`).

use bytes::Bytes;

use crate::database::Database;
use crate::feature_level::{FeatureLevel, LevelChange};
use crate::limits::{SCANNED_KEYS_MAX, SHARDS_MAX};
use crate::wire::Added;
use crate::{wire_enum, wire_struct};

wire_enum! {
    /// The condition of a SET or DELEX.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum When {
        /// No condition: the key is written in any case.
        Always = 0,
        /// `NX`: the key is written only if it does not exist.
        Absent = 1,
        /// `XX`: the key is written only if it exists.
        Present = 2,
        /// `IFVER n`: the key is written only if its version is n. A key that does not exist has
        /// version 0.
        Version(version: u64) = 3,
        /// `IFEQ value`: the key is written only if it has this value.
        Equal(value: Box<Bytes>) = 4,
        /// `IFNE value`: the key is written only if it has another value, or does not exist.
        NotEqual(value: Box<Bytes>) = 5,
        /// `TICKET n`: the key is written only if it does not exist, and the ticket of its fill is
        /// valid. The leader logs a valid ticket as `Absent`, so in a log this never holds.
        Ticket(ticket: u64) = 6,
    }
}

impl When {
    /// The value with which the key is compared.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        if let Self::Equal(value) | Self::NotEqual(value) = self { Some(value) } else { None }
    }
}

wire_struct! {
    /// `DELEX key IFEQ value | IFNE value`: deletes a key if a condition holds.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct DelEx {
        /// The key.
        pub key: Bytes,
        /// The condition.
        pub when: When,
    }
}

wire_enum! {
    /// A point in time, at which a key expires.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Moment {
        /// A wall clock time, in milliseconds since 1970. A deadline of this kind also passes while
        /// the cluster is down.
        Unix(ms: u64) = 0,
        /// A time of the shard's own clock, in milliseconds. This clock stands still while the
        /// shard has no leader. So a deadline of this kind does not come closer during that time.
        Shard(ms: u64) = 1,
    }
}

wire_enum! {
    /// The effect of a SET or GETEX on the deadline of the key.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Expiry {
        /// Removes the deadline, so that the key does not expire.
        Never = 0,
        /// `KEEPTTL`: keeps the deadline.
        Keep = 1,
        /// `EX`, `PX`: sets the deadline to this number of milliseconds from now; above 0.
        After(ms: u64) = 2,
        /// `EXAT`, `PXAT`: sets the deadline to this moment. If it has passed, the key expires at
        /// once.
        At(moment: Moment) = 3,
    }
}

wire_enum! {
    /// The condition of an EXPIRE. For GT and LT, a key without a deadline counts as a key whose
    /// deadline is infinitely late.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Only {
        /// No condition: the deadline is changed in any case.
        Always = 0,
        /// `NX`: the deadline is changed only if the key has none yet.
        Absent = 1,
        /// `XX`: the deadline is changed only if the key already has one.
        Present = 2,
        /// `GT`: the deadline is changed only if the new one is later.
        Later = 3,
        /// `LT`: the deadline is changed only if the new one is earlier.
        Earlier = 4,
        /// `XX LT`: the deadline is changed only if the key already has one and the new one is
        /// earlier.
        PresentEarlier = 5,
    }
}

wire_struct! {
    /// `SET key value [condition] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL] [GET]`: writes a key.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Set {
        /// The key.
        pub key: Bytes,
        /// The value.
        pub value: Bytes,
        /// The condition under which the key is written.
        pub when: When,
        /// The effect of the command on the key's deadline.
        pub expiry: Expiry,
        /// `GET`: whether the reply is the old value of the key, and not OK.
        pub get: bool,
    }
}

wire_struct! {
    /// `FENCE lock token`: the command takes effect only while the lock is held with this token.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Fence {
        /// The lock.
        pub lock: Bytes,
        /// The fencing token.
        pub token: u64,
    }
}

wire_struct! {
    /// `SET ... FENCE lock token`: writes a key only while the lock is held with this token.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct FencedSet {
        /// The lock that must be held, and its fencing token.
        pub fence: Box<Fence>,
        /// The SET command, which takes effect only if the lock is held.
        pub set: Set,
    }
}

wire_struct! {
    /// `SET ... JOB topic id`: writes a key whose time begins when a job ends.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct JobSet {
        /// The job.
        pub job: Box<JobRef>,
        /// The SET command. It has no GET, and its expiry is `Never` or `After`.
        pub set: Set,
    }
}

wire_struct! {
    /// Names a job, as QGET does.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct JobRef {
        /// The first topic of the job, or the one that holds it.
        pub topic: Bytes,
        /// The first or the present ID.
        pub id: u64,
    }
}

wire_struct! {
    /// `GETV key FILL ms [TICKET]`: reads a key. If the key is missing, one client must write it,
    /// and the others wait for the value.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct FillV {
        /// The key.
        pub key: Bytes,
        /// If the key is missing, the client has this time to write it, in milliseconds; above 0.
        /// Other clients that request the key with FILL wait until the key is written or the time
        /// is over.
        pub ms: u64,
    }
}

wire_struct! {
    /// `MSET key value …`, `MSETNX key value …`, `SETNX key value`: write one or more keys.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MSet {
        /// Keys and values; at least one pair.
        pub pairs: Vec<(Bytes, Bytes)>,
        /// True if the command writes only if none of the keys exists, as MSETNX and SETNX do. The
        /// reply is then 1 or 0, and all keys must belong to one shard.
        pub absent: bool,
    }
}

wire_struct! {
    /// `INCR key`, `INCRBY key n`, `DECR key`, `DECRBY key n`: add to the number at a key.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Incr {
        /// The key.
        pub key: Bytes,
        /// The number to add.
        pub by: i64,
    }
}

wire_struct! {
    /// `APPEND key value`: appends to the value of a key.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Append {
        /// The key.
        pub key: Bytes,
        /// The bytes to append.
        pub value: Bytes,
    }
}

wire_struct! {
    /// `SETRANGE key offset value`: overwrites a part of a value.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SetRange {
        /// The key.
        pub key: Bytes,
        /// The position of the first byte to write. A gap before it is filled with zero bytes.
        pub offset: u64,
        /// The bytes to write.
        pub value: Bytes,
    }
}

wire_struct! {
    /// `GETRANGE key start end`: returns a part of a value.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct GetRange {
        /// The key.
        pub key: Bytes,
        /// The position of the first byte. A negative position counts from the end.
        pub start: i64,
        /// The position of the last byte. A negative position counts from the end.
        pub end: i64,
    }
}

wire_struct! {
    /// `GETEX key EX s|PX ms|EXAT s|PXAT ms|PERSIST`: reads a key and changes its deadline.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct GetEx {
        /// The key.
        pub key: Bytes,
        /// The effect of the command on the key's deadline.
        pub expiry: Expiry,
    }
}

wire_struct! {
    /// `EXPIRE key s`, `PEXPIRE key ms`: set the remaining time of a key.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Expire {
        /// The key.
        pub key: Bytes,
        /// The new deadline in milliseconds from now. 0 or less deletes the key.
        pub ms: i64,
        /// The condition under which the deadline is changed.
        pub only: Only,
    }
}

wire_struct! {
    /// `EXPIREAT key s`, `PEXPIREAT key ms`: set the deadline of a key as a date.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ExpireAt {
        /// The key.
        pub key: Bytes,
        /// The new deadline. If it is in the past, the key is deleted.
        pub at: Moment,
        /// The condition under which the deadline is changed.
        pub only: Only,
    }
}

wire_struct! {
    /// `TTL key`, `PTTL key`: return the remaining time of a key, in seconds (rounded to the
    /// nearest) or in milliseconds.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Ttl {
        /// The key.
        pub key: Bytes,
        /// True if the reply is in milliseconds, not seconds.
        pub millis: bool,
    }
}

wire_struct! {
    /// `EXPIRETIME key`, `PEXPIRETIME key`: return the deadline of a key as a date, in seconds or
    /// milliseconds since 1970.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ExpireTime {
        /// The key.
        pub key: Bytes,
        /// True if the reply is in milliseconds, not seconds.
        pub millis: bool,
    }
}

wire_struct! {
    /// `SCAN cursor [MATCH p] [COUNT n] [TYPE t]`: lists keys page by page.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Scan {
        /// The position from which to continue, as a number that `Cursor::read` decodes.
        pub cursor: u64,
        /// The pattern of the keys to return. `None`: all keys.
        pub pattern: Option<Bytes>,
        /// The approximate number of names on a page.
        pub count: u32,
        /// `None` for all keys of database 0.
        pub scope: Added<ScanScope>,
        /// True if the option TYPE names a type that no key can have.
        pub none: bool,
    }
}

wire_struct! {
    /// The keys among which SCAN searches.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct ScanScope {
        /// The database.
        pub database: Database,
        /// The option TYPE.
        pub only: Option<KeyType>,
    }
}

wire_enum! {
    /// The type of a value.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum KeyType {
        /// A byte string.
        String = 0,
        /// Fields with their values.
        Hash = 1,
    }
}

impl Scan {
    /// The first step of KEYS.
    #[must_use]
    pub fn of_keys(pattern: Bytes) -> Self {
        Self { cursor: 0, pattern: Some(pattern), count: SCANNED_KEYS_MAX, scope: Added(None), none: false }
    }
}

/// A cursor of SCAN. SCAN visits the shards one after the other, and the keys of a shard in the
/// order of their hashes. The cursor says where to continue. For the client it is a number, and 0
/// means the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    /// The shard in which the next SCAN continues.
    pub shard: u16,
    /// The next SCAN continues with the keys whose hashes are not lower than this one. The number
    /// has room for the upper bits only.
    pub hash: u64,
}

/// The number of bits of an encoded cursor that hold the hash. The bits above them hold the shard
/// plus one. The number stays below 2^53, so a double (JavaScript) represents it exactly.
const SHORT_HASH_BITS: u32 = 46;
/// The same before `LevelChange::ShortScanCursors`, for a shard whose stored state is still older.
/// Each such cursor is higher than all short ones.
const LONG_HASH_BITS: u32 = 56;
const _: () = assert!((SHARDS_MAX as u64 + 2) << SHORT_HASH_BITS <= 1 << 53, "a short cursor fits a double");

impl Cursor {
    /// Decodes the cursor of any level that a client has sent as a number. Returns `None` if no
    /// cursor has this number.
    #[must_use]
    pub fn read(number: u64) -> Option<Self> {
        if number == 0 {
            return Some(Self { shard: 0, hash: 0 });
        }
        let bits = if number >> LONG_HASH_BITS == 0 { SHORT_HASH_BITS } else { LONG_HASH_BITS };
        let shard = u16::try_from(number >> bits).ok()?.checked_sub(1)?;
        Some(Self { shard, hash: number << (64 - bits) })
    }

    /// The cursor as the number that the client receives. Cursors whose hashes differ only in the
    /// lower bits have the same number.
    #[must_use]
    pub fn number(self, level: FeatureLevel) -> u64 {
        let bits = if level.has(LevelChange::ShortScanCursors) { SHORT_HASH_BITS } else { LONG_HASH_BITS };
        ((u64::from(self.shard) + 1) << bits) | (self.hash >> (64 - bits))
    }
}

wire_struct! {
    /// `RENAME key new-key`, `RENAMENX key new-key`: rename a key.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Rename {
        /// The present name.
        pub from: Bytes,
        /// The new name.
        pub to: Bytes,
        /// True for RENAMENX: nothing happens if the new name exists.
        pub absent: bool,
    }
}

wire_struct! {
    /// `COPY source destination [DB n] [REPLACE]` and `MOVE key n`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Copy {
        /// The key to copy.
        pub from: Bytes,
        /// The name of the copy.
        pub to: Bytes,
        /// The database that the client has named for the copy. `Op::qualify` moves it into `to`.
        pub database: Added<Database>,
        /// True if an existing key `to` is replaced.
        pub replace: bool,
    }
}

wire_struct! {
    /// `INCRBYFLOAT key increment`: adds to the decimal number at a key.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct IncrByFloat {
        /// The key.
        pub key: Bytes,
        /// The number to add, as the client has written it.
        pub by: Bytes,
    }
}

wire_struct! {
    /// `SETBIT key offset 0|1`: writes a bit of a value.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SetBit {
        /// The key.
        pub key: Bytes,
        /// The position of the bit. Position 0 is the highest bit of the first byte.
        pub offset: u64,
        /// The new bit.
        pub bit: bool,
    }
}

wire_struct! {
    /// `GETBIT key offset`: reads a bit of a value.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct GetBit {
        /// The key.
        pub key: Bytes,
        /// The position of the bit. Position 0 is the highest bit of the first byte.
        pub offset: u64,
    }
}

wire_struct! {
    /// `BITCOUNT key [start end [BYTE|BIT]]`: counts the bits that are 1.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct BitCount {
        /// The key.
        pub key: Bytes,
        /// The first position. A negative position counts from the end.
        pub start: i64,
        /// The last position. A negative position counts from the end.
        pub end: i64,
        /// True if the positions are those of bits, false if they are those of bytes.
        pub in_bits: bool,
    }
}
