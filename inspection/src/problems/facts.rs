//! What a check starts from.

use bytes::Bytes;

use super::cluster::ClusterState;
use crate::lists::{List, Topics};
use crate::workers::Workers;

/// A schedule whose next job is overdue by `LATE_MS`.
#[derive(Debug, Clone)]
pub struct LateSchedule {
    /// The name of the schedule.
    pub name: Bytes,
    /// The topic of its jobs.
    pub topic: Bytes,
}

/// What the problems are derived from.
pub struct Facts<'a> {
    /// The nodes and shards.
    pub cluster: &'a ClusterState,
    /// Without the topics of schedules.
    pub topics: &'a Topics,
    /// The workers of these topics.
    pub workers: &'a Workers,
    /// The first rows of LOCKS.
    pub locks: &'a List,
    /// The rows of LOCKWAITS.
    pub lock_waits: &'a List,
    /// The overdue schedules.
    pub late_schedules: &'a [LateSchedule],
    /// False if the viewer must not see why jobs have failed.
    pub may_show_reasons: bool,
}
