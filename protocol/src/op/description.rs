//! The terms in which `commands.rs` describes a command.
//!
//! A description must say what the command names and whether it reads or writes. Each further
//! property is off unless the description sets it. So unless the description says less, a write
//! needs the rights to read and to write all that it names.

use bytes::Bytes;

use super::hashes::HashChange;
use super::keys::{Fence, MSet};
use super::write_proof::Done;
use crate::acl::Access;
use crate::resources::Demand;

/// The locks, topics or keys on which a command works.
pub(super) enum Names<'a, Op> {
    Lock(&'a Bytes),
    Topic(&'a Bytes),
    /// A topic, and the topic for its dead letters.
    TwoTopics(&'a Bytes, &'a Bytes),
    /// The topic of a job, and that of its child.
    ParentAndChild(&'a Bytes, &'a Bytes),
    /// The topic of a job, and the key of its result.
    TopicAndKey(&'a Bytes, &'a Bytes),
    Key(&'a Bytes),
    /// A source and a destination.
    TwoKeys(&'a Bytes, &'a Bytes),
    /// Keys of any shards. The function creates the command for the keys of one shard.
    Keys(&'a [Bytes], fn(Vec<Bytes>) -> Op, Merge),
    /// Keys that must belong to one shard.
    KeysOfShard(&'a [Bytes]),
    /// Keys with their new values.
    Pairs(&'a MSet),
    AllLocks(Merge),
    AllTopics(Merge),
    AllKeys(Merge),
    /// The keys from a cursor of SCAN on.
    KeysFrom(u64),
    /// The locks or topics of this shard, from a cursor on.
    Page(u16),
    /// What belongs to the whole cluster: members, users and scripts.
    Cluster,
    /// The names of the commands of a transaction, and its watched keys.
    Transaction,
}

/// How the replies of several shards become one reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// The numbers are added.
    Sum,
    /// OK, if all replies are OK.
    AllOk,
    /// The arrays are concatenated.
    Concatenate,
    /// The arrays of maps are concatenated, and sorted by the field `messages`, the highest first.
    MostMessagesFirst,
    /// The arrays have an element for each key, and become one in the order of the keys.
    ByKey,
}

/// What a command may do to a key. The memory and the time that the command needs follow from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Replaces the value.
    Set(&'a Bytes),
    /// Appends to the value.
    Append(&'a Bytes),
    /// Overwrites the value from an offset in bytes on.
    Overwrite(u64, &'a Bytes),
    /// Overwrites the bit at this offset.
    Bit(u64),
    /// Adds an integer.
    Add(i64),
    /// Adds a decimal number.
    AddFloat(&'a Bytes),
    /// Takes the value of this other key.
    CopyFrom(&'a Bytes),
    /// Takes the value of this other key, which is removed.
    MoveFrom(&'a Bytes),
    /// Changes fields of a hash.
    Fields(&'a HashChange),
    /// Changes only the deadline.
    Deadline,
    /// Removes the key.
    Remove,
}

/// Everything that nodes need to know about a command, except its effect. The methods of `Op` in
/// `properties.rs` explain the fields.
pub(super) struct Description<'a, Op> {
    pub names: Names<'a, Op>,
    pub is_read: bool,
    pub access: Option<Access>,
    pub pattern: Option<&'a Bytes>,
    pub demand: Demand,
    pub change: Option<Change<'a>>,
    pub done: Done,
    pub fence: Option<&'a Fence>,
    pub wait_ms: u64,
    pub extra_bytes: usize,
    pub in_multi: bool,
    pub large_reply: bool,
    pub needs_leader: bool,
    pub needs_session: bool,
    pub acquires: bool,
    pub passes_waiting: bool,
    pub whole_topic: bool,
}

/// A command that only reads.
#[inline]
pub(super) fn read<Op>(names: Names<'_, Op>) -> Description<'_, Op> {
    Description { is_read: true, access: Some(Access::Read), ..write(names, Demand::Frees) }
}

/// A command that changes each key in `names` in the same way; of two keys, the destination.
#[inline]
pub(super) fn change<'a, Op>(names: Names<'a, Op>, change: Change<'a>) -> Description<'a, Op> {
    let demand = match change {
        Change::Remove => Demand::Frees,
        Change::Fields(change) if change.removes() => Demand::Frees,
        Change::Deadline => Demand::Little,
        _ => Demand::Keys,
    };
    Description { change: Some(change), ..write(names, demand) }
}

/// Any other command that writes.
#[inline]
pub(super) fn write<Op>(names: Names<'_, Op>, demand: Demand) -> Description<'_, Op> {
    Description {
        names,
        is_read: false,
        access: Some(Access::ReadWrite),
        pattern: None,
        demand,
        change: None,
        done: Done::Never,
        fence: None,
        wait_ms: 0,
        extra_bytes: 0,
        in_multi: false,
        large_reply: false,
        needs_leader: false,
        needs_session: false,
        acquires: false,
        passes_waiting: false,
        whole_topic: false,
    }
}

impl<'a, Op> Description<'a, Op> {
    /// The command may be part of a transaction, unless it waits.
    #[inline]
    pub(super) fn in_multi(self) -> Self {
        Self { in_multi: true, ..self }
    }

    /// If true, the reply does not show the old content, so the right to write is enough.
    #[inline]
    pub(super) fn blind(self, is_blind: bool) -> Self {
        if is_blind { Self { access: Some(Access::Write), ..self } } else { self }
    }

    /// The command is a read, but it can make other clients wait. So it needs both rights.
    #[inline]
    pub(super) fn delays_others(self) -> Self {
        Self { access: Some(Access::ReadWrite), ..self }
    }

    /// The command needs no right to any name.
    #[inline]
    pub(super) fn for_all_users(self) -> Self {
        Self { access: None, ..self }
    }

    /// Of all keys, locks or topics, the reply shows only those that match this glob pattern.
    #[inline]
    pub(super) fn matching(self, pattern: Option<&'a Bytes>) -> Self {
        Self { pattern, ..self }
    }

    /// This reply proves that the command has written all its keys.
    #[inline]
    pub(super) fn done(self, done: Done) -> Self {
        Self { done, ..self }
    }

    /// The command takes effect only while a lock is held with a fencing token.
    #[inline]
    pub(super) fn fence(self, fence: Option<&'a Fence>) -> Self {
        Self { fence, ..self }
    }

    /// The command may wait in its shard.
    #[inline]
    pub(super) fn wait_ms(self, wait_ms: u64) -> Self {
        Self { wait_ms, ..self }
    }

    /// The command holds this much memory in addition to its topics, its keys and their new values.
    #[inline]
    pub(super) fn holds(self, bytes: usize) -> Self {
        Self { extra_bytes: self.extra_bytes + bytes, ..self }
    }

    /// The reply may contain values, messages or lists.
    #[inline]
    pub(super) fn large_reply(self, large_reply: bool) -> Self {
        Self { large_reply, ..self }
    }

    /// The reply depends on what only the leader knows.
    #[inline]
    pub(super) fn needs_leader(self) -> Self {
        Self { needs_leader: true, ..self }
    }

    /// The command works on something that the client's connection owns.
    #[inline]
    pub(super) fn needs_session(self, needs_session: bool) -> Self {
        Self { needs_session, ..self }
    }

    /// The client's connection may own a lock, a message or a subscription after the command.
    #[inline]
    pub(super) fn acquires(self) -> Self {
        Self { acquires: true, needs_session: true, ..self }
    }

    /// The command's effect cannot depend on the result of an earlier command that still waits.
    #[inline]
    pub(super) fn passes_waiting(self, passes_waiting: bool) -> Self {
        Self { passes_waiting, ..self }
    }

    /// The command may move or delete any number of messages, or depends on all of them.
    #[inline]
    pub(super) fn whole_topic(self, whole_topic: bool) -> Self {
        Self { whole_topic, ..self }
    }
}
