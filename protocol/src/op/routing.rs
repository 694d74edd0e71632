//! Finds the shards that execute a command, from the names in its description.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::commands::Op;
use super::description::{Merge, Names};
use super::hash_slots::{shard_of, shard_of_key, shard_of_topic, tag_of};
use super::keys::MSet;
use crate::database::split;
use crate::id::ShardId;

/// The shards that execute a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Home<'a> {
    /// Shard 0, which holds the members of the cluster and the scripts.
    First,
    /// The shard of this lock.
    Lock(&'a Bytes),
    /// The shard of this key.
    Key(&'a Bytes),
    /// The shard of this topic.
    Topic(&'a Bytes),
    /// The shards of all keys of the command. Each executes the part with its own keys.
    Each(Merge),
    /// The one shard that holds all names in the command. If the names belong to different shards,
    /// the command is rejected.
    Together,
    /// Every shard.
    All(Merge),
    /// The shard that this cursor of SCAN names.
    Cursor(u64),
    /// The shard that the cursor of another list names. It need not exist.
    Page(u16),
}

/// Returns true if a qualified prefix has a whole tag, which all its keys then share.
fn has_tag(prefix: &[u8]) -> bool {
    let text = split(prefix).1;
    tag_of(text).len() < text.len()
}

impl Op {
    /// The shards that execute the command.
    #[must_use]
    pub fn home(&self) -> Home<'_> {
        let this = self.describe();
        match this.names {
            Names::Lock(name) => Home::Lock(name),
            _ if this.fence.is_some() || this.job_topic.is_some() => Home::Together,
            Names::Key(name) => Home::Key(name),
            Names::Prefix(prefix) if has_tag(prefix) => Home::Key(prefix),
            Names::Prefix(_) => Home::Each(Merge::Prefix),
            Names::Topic(name) => Home::Topic(name),
            Names::Keys(_, _, merge) => Home::Each(merge),
            Names::Pairs(op) if !op.absent => Home::Each(Merge::AllOk),
            Names::Pairs(_)
            | Names::KeysOfShard(_)
            | Names::TwoKeys(..)
            | Names::TwoTopics(..)
            | Names::ParentAndChild(..)
            | Names::TopicAndKey(..)
            | Names::Transaction => Home::Together,
            Names::AllLocks(merge) | Names::AllTopics(merge) | Names::AllKeys(merge) => Home::All(merge),
            Names::KeysFrom(cursor) => Home::Cursor(cursor),
            Names::LocksFrom(shard) | Names::TopicsFrom(shard) => Home::Page(shard),
            Names::Cluster | Names::Users => Home::First,
        }
    }

    /// The shards of all locks, topics and keys that the command names.
    #[must_use]
    pub fn shards(&self, shards: u16) -> BTreeSet<ShardId> {
        let locks = self.fences().map(|fence| shard_of(&fence.lock, shards));
        let mut all: BTreeSet<_> =
            self.keys().into_iter().map(|key| shard_of_key(key, shards)).chain(locks).collect();
        for op in self.commands() {
            all.extend(op.describe().job_topic.map(|topic| shard_of_topic(topic, shards)));
            match op.describe().names {
                Names::Lock(name) => all.extend([shard_of(name, shards)]),
                Names::Topic(topic) | Names::TopicAndKey(topic, _) => {
                    all.extend([shard_of_topic(topic, shards)])
                }
                Names::TwoTopics(topic, other) | Names::ParentAndChild(topic, other) => {
                    all.extend([topic, other].map(|name| shard_of_topic(name, shards)))
                }
                Names::Prefix(prefix) if has_tag(prefix) => all.extend([shard_of_key(prefix, shards)]),
                Names::Prefix(_)
                | Names::AllLocks(_)
                | Names::AllTopics(_)
                | Names::AllKeys(_)
                | Names::KeysFrom(_)
                | Names::LocksFrom(_)
                | Names::TopicsFrom(_) => {
                    all.extend((0..shards).map(ShardId));
                }
                Names::Cluster | Names::Users => all.extend([ShardId::FIRST]),
                Names::Key(_)
                | Names::TwoKeys(..)
                | Names::Keys(..)
                | Names::KeysOfShard(_)
                | Names::Pairs(_)
                | Names::Transaction => {}
            }
        }
        all
    }

    /// Splits a command whose home is `Home::Each` into one command for each shard.
    #[must_use]
    pub fn split(&self, shards: u16) -> Vec<(ShardId, Self)> {
        fn by_shard<T: Clone>(
            all: &[T],
            shard: impl Fn(&T) -> ShardId,
            part: impl Fn(Vec<T>) -> Op,
        ) -> Vec<(ShardId, Op)> {
            let mut parts: BTreeMap<ShardId, Vec<T>> = BTreeMap::new();
            for one in all {
                parts.entry(shard(one)).or_default().push(one.clone());
            }
            parts.into_iter().map(|(shard, own)| (shard, part(own))).collect()
        }
        if let Self::GetPrefix(op) = self {
            return (0..shards)
                .map(|at| (ShardId(at), Self::GetPrefix(op.part(at, shards).into())))
                .collect();
        }
        match self.describe().names {
            Names::Keys(keys, part, _) => by_shard(keys, |key| shard_of_key(key, shards), part),
            Names::Pairs(&MSet { ref pairs, absent }) => by_shard(
                pairs,
                |(key, _)| shard_of_key(key, shards),
                |pairs| Self::MSet(MSet { pairs, absent }),
            ),
            _ => Vec::new(),
        }
    }
}
