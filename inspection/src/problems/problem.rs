//! What a check returns.

use bytes::Bytes;

use super::text::Text;

/// Of each kind, this many causes get a problem of their own.
pub(super) const SEPARATE_MAX: usize = 3;

/// The kinds of problems, the most likely cause of the others first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the manual describes each by its name")]
pub enum Kind {
    NoLeader,
    DamagedReplica,
    WaitingReplica,
    RefusedWrites,
    RefusedClients,
    FullHistory,
    Crashes,
    BlockedWorkers,
    StuckLock,
    Failures,
    ClosedClients,
    ImpairedNode,
    FullWorkers,
    NoWorker,
    LateJobs,
    LateSchedule,
    UnreadMessages,
    DeadLetters,
    Capacity,
    CatchUp,
}

impl Kind {
    /// The name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NoLeader => "no_leader",
            Self::DamagedReplica => "damaged_replica",
            Self::WaitingReplica => "waiting_replica",
            Self::RefusedWrites => "refused_writes",
            Self::RefusedClients => "refused_clients",
            Self::FullHistory => "full_history",
            Self::Crashes => "crashes",
            Self::BlockedWorkers => "blocked_workers",
            Self::StuckLock => "stuck_lock",
            Self::Failures => "failures",
            Self::ClosedClients => "closed_clients",
            Self::ImpairedNode => "impaired_node",
            Self::FullWorkers => "full_workers",
            Self::NoWorker => "no_worker",
            Self::LateJobs => "late_jobs",
            Self::LateSchedule => "late_schedule",
            Self::UnreadMessages => "unread_messages",
            Self::DeadLetters => "dead_letters",
            Self::Capacity => "capacity",
            Self::CatchUp => "catch_up",
        }
    }
}

/// One cause, with its victims.
#[derive(Debug, Clone)]
pub struct Problem {
    /// What kind of cause it is.
    pub kind: Kind,
    /// What is wrong.
    pub text: Text,
    /// What to do next.
    pub advice: Text,
    /// All topics that it concerns, also those that the text only counts. The cause is first.
    pub topics: Vec<Bytes>,
    /// True if the advice is to pause the first topic.
    pub advises_pause: bool,
    /// True if the trouble seems to have ended, so that it explains no present one.
    pub is_over: bool,
}

impl Problem {
    pub(super) fn new(kind: Kind, text: Text, advice: &str) -> Self {
        Self {
            kind,
            text,
            advice: Text::of(advice),
            topics: Vec::new(),
            advises_pause: false,
            is_over: false,
        }
    }

    /// A past trouble comes after the present ones, and before the dead letters that it has left.
    pub(super) fn rank(&self) -> (Kind, Kind) {
        (if self.is_over { Kind::UnreadMessages } else { self.kind }, self.kind)
    }
}

/// The result of a check.
#[derive(Debug, Default)]
pub struct Findings {
    /// The problems, the cause first.
    pub problems: Vec<Problem>,
    /// Sentences that say why a problem may be missing.
    pub limits: Vec<String>,
}
