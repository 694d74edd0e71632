//! What the handlers of the simulated jobs do, and what has happened to them.

/// The lock of a crashed worker stays for this time.
pub(super) const STALE_LOCK_MS: u64 = 30_000;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Job {
    pub(super) time_ms: u64,
    /// True if the handler crashes its process in the end.
    pub(super) is_guilty: bool,
    /// The handler postpones the job so often before each crash, or before it succeeds.
    pub(super) postponements: u64,
    /// True if the handler needs the one lock.
    pub(super) locks: bool,

    /// How often the handler has run to its end, and how often that was a crash.
    pub(super) runs: u64,
    pub(super) crashes: u64,
    pub(super) is_done: bool,
    pub(super) has_survived_alone: bool,
    /// True from the first time that the job has survived alone until the next crash of any worker.
    pub(super) is_cleared: bool,
}

pub(super) enum Outcome {
    Done,
    Postponed,
    Crash,
}

impl Job {
    pub(super) fn end_run(&mut self) -> Outcome {
        self.runs += 1;
        if !self.runs.is_multiple_of(self.postponements + 1) {
            return Outcome::Postponed;
        }
        self.crashes += u64::from(self.is_guilty);
        self.is_done = !self.is_guilty;
        if self.is_guilty { Outcome::Crash } else { Outcome::Done }
    }
}

/// What all workers share. The body of a job is its position in `jobs`.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) jobs: Vec<Job>,
    /// `u64::MAX` while a living worker holds the lock.
    pub(super) lock_free_at_ms: u64,
    pub(super) violation: Option<String>,
}
