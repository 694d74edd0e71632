//! The one record of a command on its way through a node.
//!
//! The connection, the router and the leader each keep a request until they have done their part.
//! They share this record, so the command is neither moved nor examined again.

use std::borrow::Cow;
use std::ops::Deref;

use bytes::Bytes;
use triomphe::Arc;

use crate::op::{Op, Summary};
use crate::wire::{Malformed, Wire};
use crate::work::Work;

/// A pointer to a `Work` and its `Summary`. It is encoded as the `Work`.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedWork(Arc<Record>);

#[derive(PartialEq, Eq)]
struct Record {
    summary: Summary,
    work: Work,
}

impl SharedWork {
    /// The properties of the work.
    #[inline]
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.0.summary
    }

    /// The command, unless this is a task of a node.
    #[inline]
    #[must_use]
    pub fn op(&self) -> Option<&Op> {
        if let Work::Op(op) = &self.0.work { Some(op) } else { None }
    }

    /// See `Work::weight`.
    #[inline]
    #[must_use]
    pub fn weight(&self) -> usize {
        self.summary().weight
    }

    /// See `Work::is_read`.
    #[inline]
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.summary().is_read
    }

    /// See `Work::writes`.
    #[inline]
    #[must_use]
    pub fn writes(&self) -> Cow<'_, [Bytes]> {
        if self.summary().may_write_keys { self.0.work.writes() } else { Cow::Borrowed(&[]) }
    }

    /// Points to a changed copy of the work. The other owners of the record keep the old one.
    pub fn change<R>(&mut self, change: impl FnOnce(&mut Work) -> R) -> R {
        let mut work = self.0.work.clone();
        let result = change(&mut work);
        *self = work.into();
        result
    }
}

impl From<Work> for SharedWork {
    #[inline]
    fn from(work: Work) -> Self {
        let summary = match &work {
            Work::Op(op) => op.summary(),
            task => Summary::of_task(task.weight(), task.is_read(), !task.writes().is_empty()),
        };
        Self(Arc::new(Record { summary, work }))
    }
}

impl From<Op> for SharedWork {
    #[inline]
    fn from(op: Op) -> Self {
        Self(Arc::new(Record { summary: op.summary(), work: Work::Op(op) }))
    }
}

impl Deref for SharedWork {
    type Target = Work;

    #[inline]
    fn deref(&self) -> &Work {
        &self.0.work
    }
}

impl core::fmt::Debug for SharedWork {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.work.fmt(f)
    }
}

impl Wire for SharedWork {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        self.0.work.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Work::take(input).map(Self::from)
    }
}
