//! The crashes of a group's consumers since its last ACK.
//!
//! If each job of a group crashes its worker at once, the other topics of this process get nothing
//! done. So after several crashes, the group is *slowed*: it pauses after each crash, and then
//! delivers one job at a time.
//!
//! Invariants:
//! - A pause begins only when the group has a consumer. A process that needs minutes to restart
//!   would otherwise never see it.
//! - Only a job that was delivered after the last crash can add one. So a fleet of workers that is
//!   killed at once adds one crash, and is not slowed.
//! - A streak ends with an ACK, or `WATCH_MS` after its pause. So healthy jobs that run for hours
//!   do not run one by one.

use alloc::vec::Vec;
use quorate_protocol::limits::MAX_CRASHES;
use quorate_protocol::wire_struct;

use super::message_state::DeliverySeq;
use crate::shard_time::is_over;

/// One guilty job causes up to this many crashes, and is a dead letter then.
const UNSLOWED_CRASHES_MAX: u32 = MAX_CRASHES + 1;
/// Each further crash lengthens the pause by this time.
const PAUSE_INCREMENT_MS: u64 = 1000;
const PAUSE_MAX_MS: u64 = 60_000;
const WATCH_MS: u64 = 60_000;

wire_struct! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct CrashStreak {
        pub crashes: u32,
        /// The last delivery of the shard before the last crash.
        pub last_delivery: DeliverySeq,
        /// The ID of the job, if all crashes have met the same one. That says nothing about the
        /// other jobs, so the group is not slowed.
        pub only_job: Option<u64>,
        /// The pause that is not over yet, or 0.
        pub pause_ms: u64,
        /// The shard time at which the pause ends, or after it the streak. `None` until the group
        /// has a consumer.
        pub until: Option<u64>,
    }
}

/// The end of a connection that had a job of the group.
#[derive(Clone, Copy)]
pub(crate) struct Crash {
    pub job: u64,
    pub delivery: DeliverySeq,
    /// The last delivery of the shard.
    pub last_delivery: DeliverySeq,
    /// Decides the jitter of the pause. A healthy group that has met each crash of a guilty one is
    /// slowed too. With equal pauses, it would meet all further crashes.
    pub hash: u64,
}

impl CrashStreak {
    pub(crate) fn after(old: Option<Self>, crash: Crash) -> Self {
        let only_job = old.map_or(Some(crash.job), |old| old.only_job.filter(|job| *job == crash.job));
        if let Some(old) = old.filter(|old| crash.delivery <= old.last_delivery) {
            return Self { only_job, ..old };
        }
        let crashes = old.map_or(1, |old| old.crashes.saturating_add(1));
        let mut new =
            Self { crashes, last_delivery: crash.last_delivery, only_job, pause_ms: 0, until: None };
        if new.is_slowed() {
            let longest_ms =
                (u64::from(crashes - UNSLOWED_CRASHES_MAX) * PAUSE_INCREMENT_MS).min(PAUSE_MAX_MS);
            new.pause_ms = longest_ms - crash.hash % (longest_ms / 4);
        }
        new
    }

    pub(crate) fn is_slowed(self) -> bool {
        self.crashes > UNSLOWED_CRASHES_MAX && self.only_job.is_none()
    }

    /// Returns true if a group with this number of leases may get another message.
    pub(crate) fn admits(self, leased: usize) -> bool {
        !self.is_slowed() || (self.pause_ms == 0 && leased == 0)
    }

    /// Returns true if the next job should be no suspect. Otherwise a guilty job at the front would
    /// hold back the healthy ones, of which the first ends the streak.
    pub(crate) fn passes_suspects(self) -> bool {
        self.is_slowed() && self.crashes % 2 == 1
    }

    /// The streak when its pause, or else its watch, begins at the shard time `now`.
    pub(crate) fn begun(self, now: u64) -> Self {
        let length_ms = if self.pause_ms > 0 { self.pause_ms } else { WATCH_MS };
        Self { until: Some(now.saturating_add(length_ms)), ..self }
    }

    /// The streak at the shard time `now`, unless it has ended.
    pub(crate) fn at(self, now: u64) -> Option<Self> {
        if !self.until.is_some_and(|until| is_over(until, now)) {
            return Some(self);
        }
        (self.pause_ms > 0).then(|| Self { pause_ms: 0, ..self }.begun(now))
    }
}
