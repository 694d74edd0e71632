//! Counts what the checks of progress have seen, because a check that sees nothing always passes.

use std::collections::BTreeMap;
use std::fmt;

/// An event that shows that a check had something to examine. Jobs count once for each group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sight {
    DoneJob,
    DeadJob,
    /// A job was open when the faults ended.
    JobLeftByFaults,
    PushedJob,
    WorkerCrash,
    /// A handler has waited for another job, which has then ended.
    AwaitedChild,
    /// A job with steps has come again after its sleep.
    ResumedJob,
    /// The same, after the end of its child.
    JoinedChild,
    /// The end of a job is in a history.
    RecordedEnd,
    RevivedPipeline,
    LockInHandler,
    Grant,
    /// A grant has followed a wait of more than 100 ms.
    AwaitedGrant,
    Timer,
    /// A timer has fired after its client had lost a connection or a reply.
    TimerAcrossFault,
    FullNode,
    /// The jobs that have filled the node free less than their results take.
    FullOfSmallJobs,
    ResultOnFullNode,
    /// A backlog of jobs with steps has drained, although it needs several times the memory.
    FlowsInFullMemory,
    FlowsOnFullDisk,
    /// Such a backlog has used a part of the reserve.
    FlowsInReserve,
    /// A worker has returned a job of it, because a command has found no room for a whole lease.
    JobWithoutRoom,
}

/// The sights of one run or many.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    counts: BTreeMap<Sight, u64>,
    /// The time from the last fault to the end of the last job.
    pub longest_drain_us: u64,
}

impl Seen {
    #[must_use]
    pub fn count(&self, sight: Sight) -> u64 {
        self.counts.get(&sight).copied().unwrap_or(0)
    }

    pub(super) fn note(&mut self, sight: Sight, count: u64) {
        *self.counts.entry(sight).or_default() += count;
    }

    pub fn add(&mut self, other: &Self) {
        other.counts.iter().for_each(|(sight, count)| self.note(*sight, *count));
        self.longest_drain_us = self.longest_drain_us.max(other.longest_drain_us);
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.longest_drain_us.div_ceil(1_000_000);
        write!(f, "progress: {:?}; all jobs ended within {seconds} s after the faults", self.counts)
    }
}
