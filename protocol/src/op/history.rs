//! The parsed form of the commands that find a job by its name, and that read a topic's history.
//!
//! A history gets an *event* whenever a job fails in a group, or leaves it.

use bytes::Bytes;

use super::jobs::{DeadLetterRights, JobFilter};
use crate::wire::Added;
use crate::{wire_enum, wire_struct};

wire_struct! {
    /// `QFIND topic name`: returns the first ID of the job that holds a name.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct FindName {
        /// The topic to which the job was published.
        pub topic: Bytes,
        /// The option NAME or ID of its PUB.
        pub name: Bytes,
    }
}

wire_struct! {
    /// `QFIND topic name TENANT tenant`: like `FindName`, but fails as a PUB of this tenant would.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct FindTenantName {
        /// The topic and the name.
        pub find: FindName,
        /// `None` for the jobs without a tenant.
        pub tenant: Option<Bytes>,
    }
}

wire_struct! {
    /// `QFORGET topic OLDER ms`: frees the names of ended jobs, and IDs, before DEDUP does.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ForgetNames {
        /// The topic.
        pub topic: Bytes,
        /// The least time since the end of the job, or since the last use of the ID.
        pub age_ms: u64,
    }
}

wire_struct! {
    /// The options SINCE and UNTIL of QHISTORY, in milliseconds since 1970.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct TimeRange {
        /// The first time in the range.
        pub since: u64,
        /// The first time after it.
        pub until: u64,
    }
}

impl Default for TimeRange {
    fn default() -> Self {
        Self { since: 0, until: u64::MAX }
    }
}

wire_struct! {
    /// QSET HISTORY: how much a history keeps.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct HistoryLimits {
        /// The number of events; 1 to `EVENTS_MAX`.
        pub events: u32,
        /// The age at which an event goes.
        pub age_ms: u64,
    }
}

wire_enum! {
    /// What has happened to a job in a group.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum EventOutcome {
        /// A delivery has failed, and the job stays in its group.
        Failed = 0,
        /// A consumer has acknowledged it.
        Done = 1,
        /// It has become a dead letter.
        Dead = 2,
        /// QREMOVE has removed it, or it is a dead letter that has returned to its topic.
        Removed = 3,
        /// Its TTL has ended, and it was dropped.
        Expired = 4,
    }
}

impl EventOutcome {
    /// All outcomes.
    pub const ALL: [Self; 5] = [Self::Failed, Self::Done, Self::Dead, Self::Removed, Self::Expired];

    /// The word in commands and replies.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Done => "done",
            Self::Dead => "dead",
            Self::Removed => "removed",
            Self::Expired => "expired",
        }
    }
}

wire_struct! {
    /// `QHISTORY topic [CURSOR c] [COUNT n] [JOB id] [NAME n] …`: lists events, the newest first.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ListEvents {
        /// The topic.
        pub topic: Bytes,
        /// The highest ID of an event that is listed.
        pub last: u64,
        /// The maximum number of events.
        pub count: u32,
        /// SINCE and UNTIL.
        pub range: Added<TimeRange>,
        /// JOB.
        pub job: Option<u64>,
        /// NAME.
        pub name: Option<Bytes>,
        /// OUTCOME.
        pub outcome: Option<EventOutcome>,
        /// TENANT, KEY and CONTAINS.
        pub filter: JobFilter,
        /// The reply has at most this many bytes of each body and value.
        pub max_body: u64,
        /// Where the user may read.
        pub rights: DeadLetterRights,
    }
}

impl ListEvents {
    pub(super) fn bytes(&self) -> usize {
        self.name.as_ref().map_or(0, Bytes::len) + self.filter.bytes() + self.rights.bytes()
    }
}
