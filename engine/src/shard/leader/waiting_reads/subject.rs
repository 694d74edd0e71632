//! The key or lock for whose change a read waits.

use bytes::Bytes;
use quorate_protocol::op::{Op, WaitingRead};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use crate::compact_bytes::compact_bytes;
use crate::shard::applied_state::AppliedState;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Key(Bytes),
    Hash(Bytes),
    Lock(Bytes),
}

impl Subject {
    /// Returns `None` if the request is no waiting read.
    pub(super) fn of(work: &Work) -> Option<(Self, &WaitingRead)> {
        match work {
            Work::Op(Op::GetVAfter(read)) => Some((Self::Key(compact_bytes(read.name.clone())), read)),
            Work::Op(Op::HashGetVAfter(read)) => Some((Self::Hash(compact_bytes(read.name.clone())), read)),
            Work::Op(Op::LockInfoAfter(read)) => Some((Self::Lock(compact_bytes(read.name.clone())), read)),
            _ => None,
        }
    }

    /// The inverse of `of`.
    pub(super) fn work(&self, after: u64, wait_ms: u64) -> Work {
        Work::Op(match self.clone() {
            Self::Key(name) => Op::GetVAfter(WaitingRead { name, after, wait_ms }),
            Self::Hash(name) => Op::HashGetVAfter(WaitingRead { name, after, wait_ms }),
            Self::Lock(name) => Op::LockInfoAfter(WaitingRead { name, after, wait_ms }),
        })
    }

    /// The version of the key, or the revision of the lock.
    pub(super) fn revision(&self, applied: &AppliedState) -> u64 {
        match self {
            Self::Key(key) | Self::Hash(key) => {
                applied.state.keys.version_and_deadline(key, applied.time_ms).0
            }
            Self::Lock(name) => applied.state.locks.revision(name),
        }
    }

    pub(super) fn is_expiring_key(&self, applied: &AppliedState) -> bool {
        let (Self::Key(key) | Self::Hash(key)) = self else { return false };
        applied.state.keys.version_and_deadline(key, applied.time_ms).1.is_some()
    }

    /// Estimates the size of `reply` without creating it.
    pub(super) fn reply_bytes(&self, applied: &AppliedState) -> usize {
        match self {
            Self::Key(key) => applied.state.keys.reply_bytes(&Op::GetV(key.clone()), applied.time_ms),
            Self::Hash(key) => applied.state.keys.reply_bytes(&Op::HashGetV(key.clone()), applied.time_ms),
            Self::Lock(name) => applied.state.locks.info_bytes(name),
        }
    }

    /// `time_ms` is the present shard time. A key is read at the time of the last applied entry
    /// instead, because only an entry makes its expiry final.
    pub(super) fn reply(&self, applied: &AppliedState, time_ms: u64) -> Reply {
        match self.clone() {
            Self::Key(key) => applied.state.read(applied.time_ms, &Work::Op(Op::GetV(key))),
            Self::Hash(key) => applied.state.read(applied.time_ms, &Work::Op(Op::HashGetV(key))),
            Self::Lock(name) => applied.state.read(time_ms, &Work::Op(Op::LockInfo(name))),
        }
    }
}
