//! The rights that a command needs. They follow from its description.

use bytes::Bytes;

use super::commands::Op;
use super::description::{Change, Names};
use crate::acl::Access;

/// A right that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    /// Access to this key, lock or topic.
    Name(&'a Bytes, Access),
    /// Access to all names that match this glob pattern; without one, to every name.
    Matching(Option<&'a Bytes>, Access),
    /// Access to all names with this prefix.
    Prefix(&'a Bytes, Access),
    /// Access to every name and channel.
    Administrator,
}

impl Op {
    /// Calls `check` with each right that the command needs, until it fails.
    pub(crate) fn try_needs<E>(&self, check: &mut impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E> {
        let description = self.describe();
        if let Some(fence) = description.fence {
            check(Need::Name(&fence.lock, Access::Read))?;
        }
        for outer in description.within {
            check(Need::Name(&outer.lock, Access::ReadWrite))?;
        }
        if let Some(topic) = description.job_topic {
            check(Need::Name(topic, Access::Read))?;
        }
        let Some(access) = description.access else { return Ok(()) };
        match description.names {
            Names::Lock(name) | Names::Topic(name) | Names::Key(name) => check(Need::Name(name, access)),
            Names::TwoTopics(topic, dead_letters) => {
                check(Need::Name(topic, access))?;
                check(Need::Name(dead_letters, Access::Write))
            }
            Names::TopicAndKey(topic, other) | Names::ParentAndChild(topic, other) => {
                check(Need::Name(topic, access))?;
                check(Need::Name(other, access))
            }
            Names::TwoKeys(from, to) => {
                let is_copy = matches!(description.change, Some(Change::CopyFrom(_)));
                check(Need::Name(from, if is_copy { Access::Read } else { Access::ReadWrite }))?;
                check(Need::Name(to, access))
            }
            Names::Keys(keys, ..) | Names::KeysOfShard(keys) => {
                keys.iter().try_for_each(|key| check(Need::Name(key, access)))
            }
            Names::Pairs(op) => op.pairs.iter().try_for_each(|(key, _)| check(Need::Name(key, access))),
            Names::Prefix(prefix) => check(Need::Prefix(prefix, access)),
            Names::AllLocks(_)
            | Names::AllTopics(_)
            | Names::AllKeys(_)
            | Names::KeysFrom(_)
            | Names::LocksFrom(_)
            | Names::TopicsFrom(_) => check(Need::Matching(description.pattern, access)),
            // A transaction is never the result of parsing. Its commands are checked one by one.
            Names::Cluster | Names::Users | Names::Transaction => check(Need::Administrator),
        }
    }

    /// The access that the command needs to the dead letters that it finds.
    pub(crate) fn access_to_dead_letters(&self) -> Access {
        self.describe().access.unwrap_or(Access::ReadWrite)
    }

    /// Returns true if the command changes members or users, deletes all keys, or overrides other
    /// clients. A node with a secret logs who has sent it.
    #[must_use]
    pub fn is_administrative(&self) -> bool {
        let this = self.describe();
        let needs_administrator =
            matches!(this.names, Names::Cluster | Names::Users) && this.access.is_some();
        needs_administrator || this.writes_all() || this.is_forced
    }

    /// Returns true if the command creates, changes or deletes users.
    #[must_use]
    pub fn changes_users(&self) -> bool {
        matches!(self.describe().names, Names::Users)
    }
}
