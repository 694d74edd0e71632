//! The effects on locks of the commands that EXEC has checked so far.

use alloc::collections::BTreeSet;
use bytes::Bytes;

#[derive(Debug, Default)]
pub(crate) struct LockPlan {
    /// The locks that a command acquires, renews or releases. A transaction may contain only one
    /// such command for each lock: a second one could only be checked after the first one was
    /// applied.
    pub(super) changed: BTreeSet<Bytes>,
    /// The number of free locks that the transaction would acquire. They count towards `LOCKS_MAX`.
    pub(super) new: usize,
}
