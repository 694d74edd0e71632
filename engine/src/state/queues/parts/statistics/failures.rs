//! The recent failures and crashes of a topic, so that one QSTATS shows whether it is sick now.
//!
//! The period begins at the older of two marks. The marks move after some failures, so the period
//! is short for a busy topic, and still has enough failures for a share in a quiet one.

use alloc::vec::Vec;

/// The marks move when the newer one is this many failures and milliseconds old.
const MARK_FAILURES: u64 = 10;
const MARK_MS: u64 = 10_000;
/// A failure is recent for this time. Kubernetes waits up to half of it before a restart.
const RECENT_MS: u64 = 600_000;
const SUSPECTS_MAX: usize = 5;
const FAILED_JOBS_MAX: usize = 8;

/// The counters of a topic at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub failures: u64,
    pub crashes: u64,
    pub acknowledged: u64,
}

#[derive(Debug, Clone, Copy)]
struct Mark {
    time_ms: u64,
    totals: Totals,
}

/// A job with which several consumers have vanished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Suspect {
    pub id: u64,
    /// Only this ID finds the job when it is a dead letter.
    pub first_id: u64,
    pub crashes: u32,
    /// True if its last crash has made it a dead letter.
    pub is_dead: bool,
    /// True if its worker had declared it alone at one of the crashes.
    pub ran_alone: bool,
}

pub(crate) struct RecentFailures {
    older: Mark,
    newer: Mark,
    last_ms: u64,
    /// `Totals::acknowledged` at `last_ms`.
    last_acknowledged: u64,
    /// The first IDs of the jobs of the last failures, the newest first.
    failed_jobs: Vec<u64>,
    /// Those with the most crashes come first.
    suspects: Vec<Suspect>,
}

impl RecentFailures {
    pub(super) fn new(time_ms: u64, totals: Totals) -> Self {
        let mark = Mark { time_ms, totals };
        Self {
            older: mark,
            newer: mark,
            last_ms: time_ms,
            last_acknowledged: totals.acknowledged,
            failed_jobs: Vec::new(),
            suspects: Vec::new(),
        }
    }

    /// Called for each failure or crash. `totals` do not have it yet.
    pub(super) fn note(&mut self, time_ms: u64, totals: Totals) {
        if self.age_ms(time_ms).is_none() {
            *self = Self::new(time_ms, totals);
        }
        let passed_ms = time_ms.saturating_sub(self.newer.time_ms);
        let has_enough = totals.failures - self.newer.totals.failures >= MARK_FAILURES;
        if (has_enough && passed_ms >= MARK_MS) || passed_ms >= RECENT_MS {
            self.older = core::mem::replace(&mut self.newer, Mark { time_ms, totals });
        }
        self.last_ms = time_ms;
        self.last_acknowledged = totals.acknowledged;
    }

    /// Called after `note`, for a failure.
    pub(super) fn note_failed_job(&mut self, first_id: u64) {
        self.failed_jobs.truncate(FAILED_JOBS_MAX - 1);
        self.failed_jobs.insert(0, first_id);
    }

    /// Adds a crash of a job that has crashed before. `new.crashes` is the count of the shard,
    /// which also knows the jobs that this list has lost. `is_suspect` tells whether a job still
    /// is one.
    pub(super) fn note_suspect(&mut self, new: Suspect, is_suspect: impl Fn(u64) -> bool) {
        let id = new.id;
        let earlier = self.suspects.iter().find(|suspect| suspect.id == id);
        let crashes = earlier.map_or(1, |it| it.crashes).saturating_add(1).max(new.crashes);
        let ran_alone = new.ran_alone || earlier.is_some_and(|it| it.ran_alone);
        self.suspects.retain(|suspect| suspect.id != id && (suspect.is_dead || is_suspect(suspect.id)));
        // A job that still runs matters more than a dead one.
        self.suspects.insert(0, Suspect { crashes, ran_alone, ..new });
        self.suspects.sort_by_key(|suspect| (suspect.is_dead, core::cmp::Reverse(suspect.crashes)));
        self.suspects.truncate(SUSPECTS_MAX);
    }

    /// The time since the last failure or crash, if that is recent.
    pub(crate) fn age_ms(&self, time_ms: u64) -> Option<u64> {
        Some(time_ms.saturating_sub(self.last_ms)).filter(|age_ms| *age_ms < RECENT_MS)
    }

    /// What the period has added to the counters.
    pub(crate) fn counts(&self, totals: Totals) -> Totals {
        let before = self.older.totals;
        Totals {
            failures: totals.failures - before.failures,
            crashes: totals.crashes - before.crashes,
            acknowledged: totals.acknowledged - before.acknowledged,
        }
    }

    /// The acknowledgements after the last failure or crash.
    pub(crate) fn acknowledged_since(&self, totals: Totals) -> u64 {
        totals.acknowledged - self.last_acknowledged
    }

    pub(crate) fn failed_jobs(&self) -> &[u64] {
        &self.failed_jobs
    }

    pub(crate) fn suspects(&self) -> &[Suspect] {
        &self.suspects
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_healthy_past_does_not_hide_new_failures() {
        let (mut totals, mut time_ms) = (Totals::default(), 0);
        let mut recent = RecentFailures::new(time_ms, totals);
        // Two jobs a second, of which one in 200 fails for an hour, and then one in two for 40 s.
        for (jobs_per_failure, failures) in [(200, 36), (2, 40)] {
            for _ in 0..failures {
                time_ms += 500 * jobs_per_failure;
                totals.acknowledged += jobs_per_failure - 1;
                recent.note(time_ms, totals);
                totals.failures += 1;
            }
        }
        let counts = recent.counts(totals);
        assert!(counts.failures >= MARK_FAILURES && counts.acknowledged < counts.failures, "{counts:?}");
        assert_eq!((recent.age_ms(time_ms + 5), recent.age_ms(time_ms + RECENT_MS)), (Some(5), None));
    }

    #[test]
    fn a_new_suspect_displaces_the_dead_and_the_finished_ones() {
        let mut recent = RecentFailures::new(0, Totals::default());
        let crash = |id, is_dead| Suspect { id, first_id: id, crashes: 1, is_dead, ran_alone: false };
        for id in 0..SUSPECTS_MAX as u64 {
            recent.note_suspect(crash(id, false), |_| true);
            recent.note_suspect(crash(id, id > 0), |_| true);
        }
        recent.note_suspect(crash(9, false), |id| id != 0);
        let ids: Vec<u64> = recent.suspects().iter().map(|suspect| suspect.id).collect();
        assert_eq!(ids, [9, 4, 3, 2, 1]);
        assert_eq!(recent.suspects()[1], Suspect { crashes: 3, ..crash(4, true) });
    }
}
