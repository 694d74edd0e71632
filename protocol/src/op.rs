//! The commands that shards execute, after they were parsed.
//!
//! `command` parses a request into an `Op`, nodes forward it to a leader, and shards log and apply
//! it. Commands that the node or the connection answers itself, such as STATUS and PING, are not
//! here.
//!
//! Invariant: an `Op` contains everything that its effect depends on. For example, the parser adds
//! the default TTL of 30 s to a LOCK without a TTL. So a later release with another default still
//! gets the same result from an old log.

mod changed_keys;
mod hash_slots;
mod keys;
mod locks;
mod queues;
mod scripts;

use std::borrow::Cow;

use bytes::Bytes;

pub use changed_keys::Done;
pub use hash_slots::{DEAD_LETTERS, shard_of, shard_of_topic, slot_of};
pub use keys::{
    Append, BitCount, Commands, Copy, Cursor, Expire, ExpireAt, ExpireTime, Expiry, Fence, FencedSet, FillV,
    GetBit, GetEx, GetRange, Incr, IncrByFloat, MSet, Moment, Multi, Only, Rename, Scan, Set, SetBit,
    SetRange, Ttl, When,
};
pub use locks::{Downgrade, KeepAlive, ListLocks, Lock, LockMode, Renew, Unlock};
pub use queues::{
    Ack, DEFAULT_GROUP, Extend, Fetch, Group, GroupAdd, ListTopics, Nack, Peek, Pub, QSet, Receipt, Start,
    Sub, holds_dead_letters,
};

pub use scripts::SaveScript;

use crate::id::NodeId;
use crate::limits::{REDRIVE_TIMEOUT, VALUE_MAX};
use crate::{wire_enum, wire_struct};

/// The length of the longest number that INCR can write, including the minus sign.
const NUMBER_BYTES_MAX: usize = 20;

wire_struct! {
    /// The arguments of `MEMBER ADD id host:port`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MemberAdd {
        /// The id of the node to add.
        pub node: NodeId,
        /// The node's address for other nodes.
        pub peer_address: String,
    }
}

wire_enum! {
    /// `MEMBER`: changes the membership. The leaders of the shards move replicas afterwards.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum MemberOp {
        /// ADD: adds a node. Replicas move to it.
        Add(op: MemberAdd) = 1,
        /// DRAIN: moves all replicas off a node, which stays a member.
        Drain(node: NodeId) = 2,
        /// REMOVE: moves all replicas off a node and then removes it.
        Remove(node: NodeId) = 3,
        /// CANCEL: cancels DRAIN or REMOVE.
        Cancel(node: NodeId) = 4,
        /// A node with an empty data directory asks to join the cluster. The effect is the same as
        /// that of ADD. Returns the life number of the node, which counts how often the node has
        /// started again without its earlier data.
        Join(op: MemberAdd) = 5,
    }
}

wire_enum! {
    /// A command. The number after `=` is part of the log format. The number of a removed command
    /// must not be used again, because old logs may contain it.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Op {
        /// LOCK: acquires a lock.
        Lock(op: Lock) = 1,
        /// UNLOCK: releases a lock.
        Unlock(op: Unlock) = 2,
        /// RENEW: extends the lease of a lock.
        Renew(op: Renew) = 3,
        /// LOCKINFO: shows the holders and waiters of a lock.
        LockInfo(name: Bytes) = 4,
        /// LOCK name DOWNGRADE: makes an exclusive holder of a lock a shared one.
        Downgrade(op: Downgrade) = 5,
        /// KEEPALIVE: extends the leases of all locks of certain owners. Sent to every shard.
        KeepAlive(op: KeepAlive) = 6,
        /// FENCE: checks whether a lock is held with a certain fencing token.
        CheckFence(fence: Fence) = 7,
        /// LOCKS: lists the locks that are held. Sent to every shard.
        ListLocks(op: ListLocks) = 8,
        /// LOCKWAITS: lists the owners that wait for locks. Sent to every shard.
        LockWaits = 9,
        /// LOCKFORCE: takes a lock away from all its holders.
        ForceUnlock(name: Bytes) = 10,
        /// PUB: publishes a message.
        Pub(op: Box<Pub>) = 16,
        /// FETCH: receives messages.
        Fetch(op: Fetch) = 17,
        /// ACK: acknowledges messages.
        Ack(op: Ack) = 18,
        /// NACK: returns a message to its topic, so that it is delivered again.
        Nack(op: Nack) = 19,
        /// SUB: subscribes to a topic.
        Sub(op: Sub) = 20,
        /// UNSUB: ends a subscription.
        Unsub(op: Group) = 21,
        /// QSET: changes the settings of a topic.
        QSet(op: Box<QSet>) = 22,
        /// QINFO: describes a topic.
        QInfo(topic: Bytes) = 23,
        /// EXTEND: changes the time that a consumer has to acknowledge a message.
        Extend(op: Extend) = 24,
        /// GROUPADD: adds a consumer group to a topic.
        GroupAdd(op: GroupAdd) = 25,
        /// GROUPDEL: removes a consumer group.
        GroupDel(op: Group) = 26,
        /// QLIST: lists topics. Sent to every shard.
        ListTopics(op: ListTopics) = 27,
        /// PEEK: shows messages of a topic without delivering them.
        Peek(op: Peek) = 28,
        /// REDRIVE: returns dead letters to the topics from which they came.
        Redrive(topic: Bytes) = 29,
        /// PURGE: deletes all messages of a topic.
        Purge(topic: Bytes) = 30,
        /// QDEL: deletes a topic.
        QDel(topic: Bytes) = 31,
        /// GET: reads a key.
        Get(key: Bytes) = 32,
        /// SET, SETEX, PSETEX and GETSET: write a key.
        Set(op: Set) = 33,
        /// DEL and UNLINK: delete keys. The node that receives the command splits it by shard, so
        /// each shard gets only its own keys.
        Del(keys: Vec<Bytes>) = 34,
        /// EXISTS and TOUCH: count the keys that exist. Each shard gets only its own keys.
        Exists(keys: Vec<Bytes>) = 35,
        /// INCR, INCRBY, DECR and DECRBY: add to the number at a key.
        Incr(op: Incr) = 36,
        /// EXPIRE and PEXPIRE: set the remaining time of a key.
        Expire(op: Expire) = 37,
        /// TTL and PTTL: return the remaining time of a key.
        Ttl(op: Ttl) = 38,
        /// CACHEINFO: shows which nodes cache a key.
        CacheInfo(key: Bytes) = 39,
        /// MGET: reads keys. Each shard gets only its own keys.
        MGet(keys: Vec<Bytes>) = 40,
        /// MSET, MSETNX and SETNX: write keys. For MSET, each shard gets only its own keys.
        MSet(op: MSet) = 41,
        /// APPEND: appends to the value of a key.
        Append(op: Append) = 42,
        /// SETRANGE: overwrites a part of a value.
        SetRange(op: SetRange) = 43,
        /// GETDEL: reads a key and deletes it.
        GetDel(key: Bytes) = 44,
        /// GETEX: reads a key and changes its deadline.
        GetEx(op: GetEx) = 45,
        /// STRLEN: returns the length of a value.
        Strlen(key: Bytes) = 46,
        /// GETRANGE and SUBSTR: return a part of a value.
        GetRange(op: GetRange) = 47,
        /// PERSIST: removes the deadline of a key.
        Persist(key: Bytes) = 48,
        /// TYPE: returns the type of a key.
        Type(key: Bytes) = 49,
        /// EXPIREAT and PEXPIREAT: set the deadline of a key as a date.
        ExpireAt(op: ExpireAt) = 50,
        /// EXPIRETIME and PEXPIRETIME: return the deadline of a key as a date.
        ExpireTime(op: ExpireTime) = 51,
        /// DBSIZE: counts all keys. Sent to every shard.
        DbSize = 52,
        /// KEYS: lists the keys that match a pattern. Sent to every shard.
        Keys(pattern: Bytes) = 53,
        /// SCAN: lists keys page by page. Sent to the shard that the cursor names.
        Scan(op: Scan) = 54,
        /// FLUSHALL and FLUSHDB: delete all keys. Sent to every shard.
        FlushAll = 55,
        /// WATCH: returns the versions of keys, with which EXEC later detects changes. Each shard
        /// gets only its own keys.
        Versions(keys: Vec<Bytes>) = 56,
        /// MULTI … EXEC: a transaction, with all its commands.
        Multi(op: Box<Multi>) = 57,
        /// GETV: returns the value and the version of a key.
        GetV(key: Bytes) = 58,
        /// GETV with FILL: if the key is missing, one client must write it, and the others wait.
        FillV(op: FillV) = 61,
        /// RENAME and RENAMENX: rename a key.
        Rename(op: Rename) = 70,
        /// COPY: copies a key.
        Copy(op: Copy) = 71,
        /// INCRBYFLOAT: adds to the decimal number at a key.
        IncrByFloat(op: IncrByFloat) = 72,
        /// SETBIT: writes a bit of a value.
        SetBit(op: SetBit) = 73,
        /// GETBIT: reads a bit of a value.
        GetBit(op: GetBit) = 74,
        /// BITCOUNT: counts the bits of a value that are 1.
        BitCount(op: BitCount) = 75,
        /// OBJECT ENCODING: says how Redis would store the value.
        Encoding(key: Bytes) = 76,
        /// MEMORY USAGE: returns the memory of a key.
        MemoryUsage(key: Bytes) = 77,
        /// MEMBER: adds, drains or removes a node.
        Member(op: MemberOp) = 64,
        /// SET with FENCE: writes a key only while a lock is held with a certain fencing token.
        FencedSet(op: FencedSet) = 65,
        /// SCRIPT LOAD: stores the text of a script in shard 0.
        SaveScript(op: SaveScript) = 66,
        /// EVALSHA of a script that the client's node does not know: reads the text of the script
        /// with this SHA-1.
        ReadScript(sha: Bytes) = 67,
        /// SCRIPT EXISTS: says for each SHA-1 whether its script is stored.
        FindScripts(shas: Vec<Bytes>) = 68,
        /// SCRIPT FLUSH: removes all scripts.
        DeleteScripts = 69,
    }
}

/// The shards that execute a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Home<'a> {
    /// Shard 0, which holds the list of the cluster's members.
    First,
    /// The shard of this lock or key.
    Name(&'a Bytes),
    /// The shard of this topic.
    Topic(&'a Bytes),
    /// The shards of all names in the command. Each shard executes the part with its own names.
    Each,
    /// The one shard that holds all names in the command. If the names belong to different shards,
    /// the command is rejected.
    Together,
    /// Every shard.
    All,
    /// The shard that this cursor of SCAN names.
    Cursor(u64),
}

impl Op {
    /// The shards that execute the command.
    #[must_use]
    pub fn home(&self) -> Home<'_> {
        match self {
            Self::Lock(Lock { name, .. })
            | Self::Unlock(Unlock { name, .. })
            | Self::Renew(Renew { name, .. })
            | Self::Downgrade(Downgrade { name, .. })
            | Self::CheckFence(Fence { lock: name, .. })
            | Self::ForceUnlock(name)
            | Self::LockInfo(name) => Home::Name(name),
            Self::QSet(op) if op.dlq.is_some() => Home::Together,
            Self::Pub(op) if op.fence.is_some() => Home::Together,
            Self::QSet(op) => Home::Topic(&op.topic),
            Self::Pub(op) => Home::Topic(&op.topic),
            Self::FencedSet(_)
            | Self::MSet(MSet { absent: true, .. })
            | Self::Rename(_)
            | Self::Copy(_)
            | Self::Multi(_) => Home::Together,
            Self::Fetch(Fetch { topic: name, .. })
            | Self::Ack(Ack { topic: name, .. })
            | Self::Nack(Nack { topic: name, .. })
            | Self::Sub(Sub { topic: name, .. })
            | Self::Extend(Extend { topic: name, .. })
            | Self::Unsub(Group { topic: name, .. })
            | Self::GroupAdd(GroupAdd { topic: name, .. })
            | Self::GroupDel(Group { topic: name, .. })
            | Self::Peek(Peek { topic: name, .. })
            | Self::Redrive(name)
            | Self::Purge(name)
            | Self::QDel(name)
            | Self::QInfo(name) => Home::Topic(name),
            Self::Del(_) | Self::Exists(_) | Self::MGet(_) | Self::MSet(_) | Self::Versions(_) => Home::Each,
            Self::DbSize | Self::Keys(_) | Self::FlushAll => Home::All,
            Self::KeepAlive(_) | Self::ListLocks(_) | Self::LockWaits | Self::ListTopics(_) => Home::All,
            Self::Scan(scan) => Home::Cursor(scan.cursor),
            Self::Member(_) => Home::First,
            op => op.key().map_or(Home::First, Home::Name),
        }
    }

    /// Returns true if the command only reads. The leader then answers it from the state of the
    /// shard, without a log entry. There is one exception: a read that follows unanswered writes of
    /// the same client connection may be logged, so that it sees these writes.
    #[must_use]
    pub fn is_read(&self) -> bool {
        match self {
            Self::LockInfo(_) | Self::QInfo(_) | Self::Get(_) | Self::Exists(_) | Self::Ttl(_) => true,
            Self::CacheInfo(_) | Self::MGet(_) | Self::Strlen(_) | Self::GetRange(_) | Self::Type(_) => true,
            Self::ExpireTime(_) | Self::DbSize | Self::Keys(_) | Self::Scan(_) | Self::Versions(_) => true,
            Self::GetV(_) | Self::FillV(_) => true,
            Self::CheckFence(_) | Self::ListLocks(_) | Self::LockWaits => true,
            Self::ListTopics(_) | Self::Peek(_) => true,
            Self::ReadScript(_) | Self::FindScripts(_) => true,
            Self::GetBit(_) | Self::BitCount(_) | Self::Encoding(_) | Self::MemoryUsage(_) => true,
            // A transaction with FENCE is logged even if it changes nothing, because the fencing
            // tokens of a transaction are checked when its log entry is applied.
            Self::Multi(multi) => multi.commands.0.iter().all(|op| op.is_read() && op.fences().count() == 0),
            _ => false,
        }
    }

    /// Returns true if the command only reads keys, and names all of them. Such a command takes
    /// little time. So if it follows unanswered writes of the same client connection, the leader
    /// may write it to the log after them, although every replica then executes it.
    #[must_use]
    pub fn reads_named_keys(&self) -> bool {
        matches!(
            self,
            Self::Get(_)
                | Self::GetV(_)
                | Self::MGet(_)
                | Self::GetRange(_)
                | Self::Strlen(_)
                | Self::Type(_)
                | Self::Exists(_)
                | Self::Versions(_)
                | Self::Ttl(_)
                | Self::ExpireTime(_)
                | Self::GetBit(_)
                | Self::BitCount(_)
                | Self::Encoding(_)
                | Self::MemoryUsage(_)
        )
    }

    /// The keys that the command may change. The list is empty for FLUSHALL, which may change all
    /// keys; `writes_all` returns true for it.
    #[must_use]
    pub fn writes(&self) -> Cow<'_, [Bytes]> {
        match self {
            Self::Del(keys) => Cow::Borrowed(keys),
            Self::MSet(MSet { pairs, .. }) => pairs.iter().map(|(key, _)| key.clone()).collect(),
            Self::Rename(Rename { from, to, .. }) => Cow::Owned(vec![from.clone(), to.clone()]),
            Self::Copy(Copy { to, .. }) => Cow::Borrowed(core::slice::from_ref(to)),
            Self::Multi(multi) => multi.commands.0.iter().flat_map(|op| op.writes().into_owned()).collect(),
            op if op.is_read() => Cow::Borrowed(&[]),
            op => Cow::Borrowed(op.key().map_or(&[], core::slice::from_ref)),
        }
    }

    /// The memory that the command may need at most. Returns two numbers: the bytes of the names
    /// and values that it may add, and the number of keys that it may create. The leader compares
    /// this with the free memory before it accepts the command.
    #[must_use]
    pub fn needs(&self) -> (usize, usize) {
        match self {
            Self::Set(Set { key, value, .. })
            | Self::FencedSet(FencedSet { set: Set { key, value, .. }, .. })
            | Self::Append(Append { key, value }) => (key.len() + value.len(), 1),
            Self::Incr(Incr { key, .. }) => (key.len() + NUMBER_BYTES_MAX, 1),
            Self::IncrByFloat(IncrByFloat { key, .. }) => (key.len() + 2 * NUMBER_BYTES_MAX, 1),
            Self::Rename(Rename { to, .. }) => (to.len(), 1),
            // Only the shard knows how long the value is.
            Self::Copy(Copy { to, .. }) => (to.len() + VALUE_MAX, 1),
            Self::SetBit(SetBit { key, .. }) => (key.len() + VALUE_MAX, 1),
            Self::SetRange(op) => {
                let offset = usize::try_from(op.offset).unwrap_or(VALUE_MAX).min(VALUE_MAX);
                (op.key.len() + offset + op.value.len(), 1)
            }
            Self::MSet(MSet { pairs, .. }) => {
                (pairs.iter().map(|(key, value)| key.len() + value.len()).sum(), pairs.len())
            }
            Self::Multi(multi) => {
                let each = multi.commands.0.iter().map(Self::needs);
                each.fold((0, 0), |(bytes, rows), (more, another)| (bytes + more, rows + another))
            }
            _ => (0, 0),
        }
    }

    /// Returns true if the command may change every key of a shard, as FLUSHALL does.
    #[must_use]
    pub fn writes_all(&self) -> bool {
        *self == Self::FlushAll
    }

    /// The key whose value the node may cache when it gets the reply. Only GET has such a key. In
    /// the cache, a cached key is called a line.
    #[must_use]
    pub fn line(&self) -> Option<&Bytes> {
        if let Self::Get(key) = self { Some(key) } else { None }
    }

    /// Returns true if the command is a lock command or a transaction. The node forwards such a
    /// command only when it has the replies to all commands that the same client connection has
    /// sent before and that went to other shards. So a lock is not released before the writes
    /// that it protects have taken effect, unless the client lets an UNLOCK pass a waiting command
    /// (`passes_waiting`).
    #[must_use]
    pub fn is_lock_command(&self) -> bool {
        matches!(
            self,
            Self::Lock(_)
                | Self::Downgrade(_)
                | Self::Unlock(_)
                | Self::ForceUnlock(_)
                | Self::Renew(_)
                | Self::KeepAlive(_)
                | Self::CheckFence(_)
                | Self::LockInfo(_)
                | Self::ListLocks(_)
                | Self::LockWaits
                | Self::Multi(_)
        )
    }

    /// Returns true if the command may be executed while an earlier command of the same connection
    /// still waits, for example for a lock.
    ///
    /// This is safe if the command itself names a fencing token, a certain delivery of a message,
    /// or owners. Then its effect does not depend on the result of the waiting command.
    #[must_use]
    pub fn passes_waiting(&self) -> bool {
        match self {
            Self::Unlock(op) => op.token.is_some(),
            Self::Renew(op) => op.token.is_some(),
            Self::KeepAlive(_) => true,
            Self::Ack(op) => op.receipts.iter().all(|receipt| receipt.attempt.is_some()),
            Self::Nack(op) => op.receipt.attempt.is_some(),
            Self::Extend(op) => op.receipt.attempt.is_some(),
            _ => false,
        }
    }

    /// Returns true if the shard accepts the command only if the node that forwards it has an open
    /// session there, which proves that the node is alive.
    ///
    /// This is the case if the client's connection owns a lock, a delivered message or a
    /// subscription, or will own one after the command. When the session of the node ends, the
    /// shard releases everything that the node's connections own.
    #[must_use]
    pub fn needs_session(&self) -> bool {
        match self {
            Self::Lock(_) | Self::Fetch(_) | Self::Sub(_) | Self::Unsub(_) => true,
            Self::Unlock(op) => op.token.is_none() && op.owner.is_none(),
            Self::Renew(op) => op.token.is_none() && op.owner.is_none(),
            Self::Nack(op) => op.receipt.attempt.is_none(),
            Self::Extend(op) => op.receipt.attempt.is_none(),
            Self::Multi(multi) => multi.commands.0.iter().any(Self::needs_session),
            _ => false,
        }
    }

    /// The longest time that the command may wait in its shard, in milliseconds, for example for a
    /// lock. 0 means that the command does not wait.
    #[must_use]
    pub fn wait_ms(&self) -> u64 {
        match self {
            Self::Lock(lock) => lock.wait,
            Self::Fetch(fetch) => fetch.block,
            Self::FillV(fill) => fill.ms,
            _ => 0,
        }
    }

    /// The topic, if the command may move or delete any number of its messages, or depends on all
    /// of them. Such commands take effect one after another, and each may need many log entries.
    #[must_use]
    pub fn whole_topic(&self) -> Option<&Bytes> {
        match self {
            Self::Redrive(topic) | Self::Purge(topic) | Self::QDel(topic) => Some(topic),
            Self::GroupDel(op) => Some(&op.topic),
            Self::GroupAdd(op) if op.from_start => Some(&op.topic),
            Self::QSet(op) if op.max_deliver.is_some() || op.dlq.is_some() => Some(&op.topic),
            _ => None,
        }
    }

    /// The time that a client adds to its timeout for this command, in milliseconds. Unlike
    /// `wait_ms`, this includes the moves of a REDRIVE.
    #[must_use]
    pub fn reply_delay_ms(&self) -> u64 {
        if let Self::Redrive(_) = self { REDRIVE_TIMEOUT } else { self.wait_ms() }
    }

    /// The name of the command. The error of a rejected transaction uses it to say which command
    /// was the reason.
    #[must_use]
    pub fn verb(&self) -> &'static str {
        match self {
            Self::Lock(_) => "LOCK",
            Self::Unlock(_) => "UNLOCK",
            Self::Renew(_) => "RENEW",
            Self::CheckFence(_) => "FENCE",
            Self::Pub(_) => "PUB",
            Self::Fetch(_) => "FETCH",
            Self::Ack(_) => "ACK",
            Self::Nack(_) => "NACK",
            Self::Extend(_) => "EXTEND",
            Self::Set(_) | Self::FencedSet(_) => "SET",
            _ => "key command",
        }
    }

    /// Returns true if the reply may be large, because it contains values, messages or lists. The
    /// node estimates the size of such replies in advance, and limits their total size for each
    /// client connection.
    #[must_use]
    pub fn may_have_large_reply(&self) -> bool {
        match self {
            Self::Get(_) | Self::Fetch(_) | Self::LockInfo(_) | Self::MGet(_) | Self::GetDel(_) => true,
            Self::GetEx(_) | Self::GetRange(_) | Self::Keys(_) | Self::Scan(_) | Self::GetV(_) => true,
            Self::FillV(_) | Self::ListLocks(_) | Self::LockWaits => true,
            Self::ListTopics(_) | Self::Peek(_) => true,
            Self::ReadScript(_) => true,
            Self::Multi(multi) => multi.commands.0.iter().any(Self::may_have_large_reply),
            Self::Set(set) | Self::FencedSet(FencedSet { set, .. }) => set.get,
            _ => false,
        }
    }

    /// The approximate memory that the command holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        let names = || self.keys().into_iter().map(|key| 32 + key.len()).sum::<usize>();
        64 + match self {
            Self::Lock(op) => op.name.len() + op.owner.as_ref().map_or(0, Bytes::len),
            Self::Pub(op) => op.topic.len() + op.stored_bytes() + op.id.as_ref().map_or(0, Bytes::len),
            Self::Ack(op) => op.topic.len() + 16 * op.receipts.len(),
            Self::QSet(op) => 256 + op.topic.len() + op.dlq.as_ref().map_or(0, Bytes::len),
            Self::Set(Set { key, value, .. })
            | Self::Append(Append { key, value })
            | Self::SetRange(SetRange { key, value, .. }) => key.len() + value.len(),
            Self::FencedSet(op) => op.fence.lock.len() + op.set.key.len() + op.set.value.len(),
            Self::MSet(op) => op.pairs.iter().map(|(key, value)| 64 + key.len() + value.len()).sum(),
            Self::Multi(op) => {
                let watched = op.watched.iter().map(|(key, _)| 40 + key.len()).sum::<usize>();
                watched + op.commands.0.iter().map(|op| 64 + op.weight()).sum::<usize>()
            }
            Self::KeepAlive(op) => op.owners.iter().map(|owner| 32 + owner.len()).sum(),
            Self::SaveScript(op) => op.sha.len() + op.text.len(),
            Self::FindScripts(shas) => shas.iter().map(|sha| 32 + sha.len()).sum(),
            Self::Scan(_) | Self::Keys(_) | Self::ListLocks(_) | Self::ListTopics(_) => 1024,
            other => match other.home() {
                Home::Topic(name) => name.len(),
                Home::First => 256,
                _ => names(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Wire;

    #[test]
    fn an_op_is_decoded_as_it_was_encoded() {
        let op = Op::Set(Set {
            key: "k".into(),
            value: "v".into(),
            when: When::Version(7),
            expiry: Expiry::After(1500),
            get: true,
        });
        assert_eq!(Op::from_wire(op.to_wire()), Ok(op.clone()));
        let mut cut = op.to_wire();
        cut.truncate(cut.len() - 1);
        assert!(Op::from_wire(cut).is_err());
    }
}
