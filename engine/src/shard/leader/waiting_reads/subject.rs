//! The key, prefix, lock or job for whose change a read waits.

use alloc::boxed::Box;
use core::ops::Range;

use bytes::Bytes;
use quorate_protocol::op::{AwaitJob, DeadLetterRights, GetJob, GetPrefix, Op, WaitingRead};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use crate::collections::compact_bytes::compact_bytes;
use crate::shard::applied_state::AppliedState;
use crate::shard::leader::context::Context;
use crate::shard::leader::prefixes::{NO_REVISION, Prefixes};
use crate::state::queues::JobChange;

/// The revision of a job until it ends.
const RUNNING: u64 = 0;
const ENDED: u64 = 1;

/// `Parked` expects the jobs first, and the locks last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The read without its time. These are ordered by topic and id.
    Job(Box<AwaitJob>),
    Key(Bytes),
    Hash(Bytes),
    Prefix(Bytes),
    Lock(Bytes),
}

impl Subject {
    /// Also returns the revision that the client knows, and the time of the read. Returns `None` if
    /// the request is no waiting read.
    pub(super) fn of(work: &Work) -> Option<(Self, u64, u64)> {
        let named = |subject: fn(Bytes) -> Self, read: &WaitingRead| {
            Some((subject(compact_bytes(read.name.clone())), read.after, read.wait_ms))
        };
        match work {
            Work::Op(Op::GetVAfter(read)) => named(Self::Key, read),
            Work::Op(Op::HashGetVAfter(read)) => named(Self::Hash, read),
            Work::Op(Op::LockInfoAfter(read)) => named(Self::Lock, read),
            Work::Op(Op::GetPrefix(read)) => {
                let after = if let [after] = read.after[..] { after } else { NO_REVISION };
                Some((Self::Prefix(Bytes::copy_from_slice(&read.prefix)), after, read.wait_ms))
            }
            Work::Op(Op::AwaitJob(read)) => {
                let job = GetJob { topic: compact_bytes(read.job.topic.clone()), ..read.job.clone() };
                let subject = AwaitJob { job, result: read.result.clone().map(compact_bytes), wait_ms: 0 };
                Some((Self::Job(subject.into()), RUNNING, read.wait_ms))
            }
            _ => None,
        }
    }

    /// The inverse of `of`.
    pub(super) fn work(&self, after: u64, wait_ms: u64) -> Work {
        Work::Op(match self.clone() {
            Self::Job(read) => Op::AwaitJob(AwaitJob { wait_ms, ..*read }.into()),
            Self::Key(name) => Op::GetVAfter(WaitingRead { name, after, wait_ms }),
            Self::Hash(name) => Op::HashGetVAfter(WaitingRead { name, after, wait_ms }),
            Self::Prefix(prefix) => {
                Op::GetPrefix(GetPrefix { prefix, after: [after].into(), wait_ms }.into())
            }
            Self::Lock(name) => Op::LockInfoAfter(WaitingRead { name, after, wait_ms }),
        })
    }

    /// The subjects that a change concerns.
    pub(super) fn range_of(JobChange { topic, id }: JobChange) -> Range<Self> {
        let first_with = |id| {
            let job = GetJob { topic: topic.clone(), id, max_body: 0, rights: DeadLetterRights(None) };
            Self::Job(AwaitJob { job, result: None, wait_ms: 0 }.into())
        };
        first_with(id.unwrap_or(0))..first_with(id.map_or(u64::MAX, |id| id.saturating_add(1)))
    }

    /// The version of the key, the revision of the prefix or lock, or whether the job has ended.
    pub(super) fn revision(&self, applied: &AppliedState, prefixes: &mut Prefixes) -> u64 {
        let version = |key| applied.state.keys.version_and_deadline(key, applied.time_ms).0;
        match self {
            Self::Job(read) => {
                let has_result = read.result.as_ref().is_some_and(|key| version(key) != 0);
                if has_result || applied.state.queues.view().has_ended(&read.job) { ENDED } else { RUNNING }
            }
            Self::Key(key) | Self::Hash(key) => version(key),
            Self::Prefix(prefix) => prefixes.refresh(prefix, applied),
            Self::Lock(name) => applied.state.locks.revision(name),
        }
    }

    pub(super) fn has_expiring_key(&self, applied: &AppliedState, prefixes: &Prefixes) -> bool {
        match self {
            Self::Key(key) | Self::Hash(key) => {
                applied.state.keys.version_and_deadline(key, applied.time_ms).1.is_some()
            }
            Self::Prefix(prefix) => prefixes.may_expire(prefix),
            Self::Job(_) | Self::Lock(_) => false,
        }
    }

    /// Estimates the size of `reply` without creating it.
    pub(super) fn reply_bytes(&self, after: u64, applied: &AppliedState, prefixes: &Prefixes) -> usize {
        let value_bytes =
            |key: &Bytes| applied.state.keys.reply_bytes(&Op::GetV(key.clone()), applied.time_ms);
        match self {
            Self::Job(read) => {
                let max_body = usize::try_from(read.job.max_body).unwrap_or(usize::MAX);
                let queues = applied.state.queues.view();
                let result_bytes = |key| value_bytes(key).max(queues.done_event_bytes(&read.job));
                queues.job_bytes(&read.job).min(max_body) + read.result.as_ref().map_or(0, result_bytes)
            }
            Self::Key(key) => value_bytes(key),
            Self::Hash(key) => applied.state.keys.reply_bytes(&Op::HashGetV(key.clone()), applied.time_ms),
            Self::Prefix(prefix) => prefixes.reply_bytes(prefix, after),
            Self::Lock(name) => applied.state.locks.info_bytes(name),
        }
    }

    /// `time_ms` is the present shard time. A key is read at the time of the last applied entry
    /// instead, because only an entry makes its expiry final.
    pub(super) fn reply(&self, cx: &Context<'_>, time_ms: u64, after: u64, prefixes: &mut Prefixes) -> Reply {
        let applied = cx.applied;
        let (time_ms, op) = match self.clone() {
            Self::Job(read) if read.result.is_none() => (time_ms, Op::AwaitJob(read)),
            Self::Job(read) => (applied.time_ms, Op::AwaitJob(read)),
            Self::Key(key) => (applied.time_ms, Op::GetV(key)),
            Self::Hash(key) => (applied.time_ms, Op::HashGetV(key)),
            Self::Prefix(prefix) => return prefixes.reply(cx.now, &prefix, after, applied),
            Self::Lock(name) => (time_ms, Op::LockInfo(name)),
        };
        applied.state.read(time_ms, &Work::Op(op))
    }
}
