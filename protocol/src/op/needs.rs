//! The rights that a command needs. They follow from its description.

use bytes::Bytes;

use super::commands::Op;
use super::description::{Change, Names};
use super::jobs::DeadLetterRights;
use crate::acl::Access;

/// A right that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    /// Access to this key, lock or topic.
    Name(&'a Bytes, Access),
    /// Access to all names that match this glob pattern; without one, to every name.
    Matching(Option<&'a Bytes>, Access),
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
            Names::AllLocks(_)
            | Names::AllTopics(_)
            | Names::AllKeys(_)
            | Names::KeysFrom(_)
            | Names::Page(_) => check(Need::Matching(description.pattern, access)),
            // A transaction is never the result of parsing. Its commands are checked one by one.
            Names::Cluster | Names::Transaction => check(Need::Administrator),
        }
    }

    /// If the command may reach dead letters in a topic that it does not name: the place for the
    /// user's patterns, and the access that they must give.
    pub(crate) fn dead_letter_rights_mut(&mut self) -> Option<(&mut DeadLetterRights, Access)> {
        match self {
            Self::GetJob(op) => Some((&mut op.rights, Access::Read)),
            Self::AwaitJob(op) => Some((&mut op.job.rights, Access::Read)),
            Self::JobsPage(op) => Some((&mut op.rights, Access::Read)),
            Self::RemoveJobs(op) | Self::RetryJobs(op) => Some((&mut op.rights, Access::ReadWrite)),
            _ => None,
        }
    }

    /// The names of lock owners in the command.
    pub(crate) fn owners_mut(&mut self) -> &mut [Bytes] {
        match self {
            Self::Lock(op) => op.owner.as_mut_slice(),
            Self::Unlock(op) => op.owner.as_mut_slice(),
            Self::Renew(op) => op.owner.as_mut_slice(),
            Self::KeepAlive(op) => &mut op.owners,
            _ => &mut [],
        }
    }
}
