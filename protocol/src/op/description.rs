//! The terms in which `commands.rs` describes a command.
//!
//! Each command must say what it `Takes` from its caller, what it `Names`, and whether it reads or
//! writes. A write of anything but keys must also say its `Place` in the order of its connection.
//! Each further property is off unless the description sets it. So unless the description says
//! less, a write needs the rights to read and to write all that it names.

use bytes::Bytes;

use super::hashes::HashChange;
use super::jobs::{AwaitJob, DeadLetterRights};
use super::keys::{Copy, Fence, MSet, Scan};
use super::queues::Receipt;
use super::write_proof::Done;
use crate::acl::Access;
use crate::database::Database;
use crate::resources::Demand;

/// What the client's node adds to a parsed command, because only it knows the caller: the selected
/// database, the user's name, or the user's rights.
pub(crate) enum Takes<'a, Op> {
    /// Also for the commands that only nodes create, whose keys are qualified already.
    Nothing,
    /// The database, for this key.
    Key(&'a mut Bytes),
    Keys(&'a mut [Bytes]),
    TwoKeys(&'a mut Bytes, &'a mut Bytes),
    Pairs(&'a mut MSet),
    /// The database of the source, and that of the destination unless the command names one.
    Copy(&'a mut Copy),
    /// The database whose keys are listed.
    Scan(&'a mut Scan),
    /// Outside of database 0, the command is replaced by the result of this function.
    Database(fn(Database) -> Op),
    /// The user's name, before these names of lock owners.
    Owners(&'a mut [Bytes]),
    /// The user's rights. The command finds jobs, which may be dead letters in another topic.
    Rights(&'a mut DeadLetterRights),
    /// The rights for a job, and the database for the key of its result.
    RightsAndKey(&'a mut AwaitJob),
}

/// How a command behaves behind one that waits, such as LOCK WAIT (docs/reference/order.md).
///
/// Only a command that keeps or gives up what its client holds may pass, because the wait may
/// depend on it. It must name the token, the owner or the attempt. Otherwise it could mean what the
/// waiting command is about to get.
#[derive(Clone, Copy)]
pub(super) enum Place<'a> {
    InOrder,
    /// In order. The command acts for this delivery of the default group, and would be stale after
    /// its answer. So that answer does not pass it.
    BeforeAnswer(&'a Bytes, &'a Receipt),
    /// The command extends leases.
    Renews {
        passes: bool,
    },
    /// The command releases a lock.
    Releases {
        passes: bool,
    },
    /// The command ends these deliveries of a topic and a group. It passes if each has an attempt.
    Answers(&'a Bytes, Option<&'a Bytes>, &'a [Receipt]),
}

/// What a command may wait for in its shard.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    Never,
    /// For a lock, a message, or the turn to fill a key.
    ForTurn,
    /// For a change of what it reads.
    ForChange,
    /// Until all nodes have confirmed its effect.
    ForNodes,
}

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
    /// The keys whose names begin with this text, which is qualified like a key.
    Prefix(&'a Bytes),
    AllLocks(Merge),
    AllTopics(Merge),
    AllKeys(Merge),
    /// The keys from a cursor of SCAN on.
    KeysFrom(u64),
    /// The locks of this shard, from a cursor on.
    LocksFrom(u16),
    /// The topics of this shard, from a cursor on.
    TopicsFrom(u16),
    /// What belongs to the whole cluster: members and scripts.
    Cluster,
    Users,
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
    /// See `PrefixReply::merge`.
    Prefix,
}

/// What a command may do to a key. The memory and the time that the command needs follow from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Replaces the value.
    Set(&'a Bytes),
    /// May replace the value by one of at most this length.
    SetUpTo(usize),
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
    pub within: &'a [Fence],
    pub job_topic: Option<&'a Bytes>,
    pub place: Place<'a>,
    pub wait: Wait,
    pub wait_ms: u64,
    pub extra_bytes: usize,
    pub in_multi: bool,
    pub large_reply: bool,
    pub needs_leader: bool,
    pub needs_session: bool,
    pub acquires: bool,
    pub uses_version: bool,
    pub is_forced: bool,
    pub whole_topic: bool,
}

/// A command that only reads.
#[inline]
pub(super) fn read<Op>(names: Names<'_, Op>) -> Description<'_, Op> {
    Description { is_read: true, access: Some(Access::Read), ..write(names, Demand::Frees, Place::InOrder) }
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
    Description { change: Some(change), ..write(names, demand, Place::InOrder) }
}

/// Any other command that writes.
#[inline]
pub(super) fn write<'a, Op>(names: Names<'a, Op>, demand: Demand, place: Place<'a>) -> Description<'a, Op> {
    Description {
        names,
        is_read: false,
        access: Some(Access::ReadWrite),
        pattern: None,
        demand,
        change: None,
        done: Done::Never,
        fence: None,
        within: &[],
        job_topic: None,
        place,
        wait: Wait::Never,
        wait_ms: 0,
        extra_bytes: 0,
        in_multi: false,
        large_reply: false,
        needs_leader: false,
        needs_session: false,
        acquires: false,
        uses_version: false,
        is_forced: false,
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

    /// The client says that it holds these locks. They may belong to any shard.
    #[inline]
    pub(super) fn within(self, within: &'a [Fence]) -> Self {
        Self { within, ..self }
    }

    /// The key of the command belongs to a job of this topic.
    #[inline]
    pub(super) fn of_job_in(self, topic: &'a Bytes) -> Self {
        Self { job_topic: Some(topic), ..self }
    }

    /// The command may wait in its shard.
    #[inline]
    pub(super) fn waits(self, wait: Wait, wait_ms: u64) -> Self {
        Self { wait, wait_ms, ..self }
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

    /// The command returns or compares the version of a key.
    #[inline]
    pub(super) fn uses_version(self, uses_version: bool) -> Self {
        Self { uses_version, ..self }
    }

    /// The command takes away what another client holds.
    #[inline]
    pub(super) fn forced(self) -> Self {
        Self { is_forced: true, ..self }
    }

    /// The command may move or delete any number of messages, or depends on all of them.
    #[inline]
    pub(super) fn whole_topic(self, whole_topic: bool) -> Self {
        Self { whole_topic, ..self }
    }
}
