//! How many jobs a worker fetches ahead, and when such a job may begin.
//!
//! A worker fetches ahead as many jobs as it has ended quickly in the last 100 ms. It fetches none
//! under a RATE or MAXLEASED, because these limits also count the jobs that wait in a worker.
//!
//! Among tenants, the slow jobs of each batch would fill the handlers. So two more rules apply:
//! - The worker fetches nothing ahead while a slow job runs, and for some time after it.
//! - A job that was fetched ahead begins beside another one of its tenant only if this tenant has
//!   just ended a quick job.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::MANY_MAX;
use quorate_protocol::reply::Reply;
use tokio::time::Instant;

use crate::decode::{Fields, bytes, list, number};

const PREFETCH_MAX: usize = 512;
const QUICK_JOB: Duration = Duration::from_millis(50);
const RECENT: Duration = Duration::from_millis(100);
/// After a slow job, the worker fetches nothing ahead for so many times as long as that job took.
const PAUSE_PER_SLOW_TIME: u32 = 20;
const QUICK_TENANTS_MAX: usize = 1024;
const LIMITS_INTERVAL: Duration = Duration::from_secs(1);

/// The jobs without a tenant count as one tenant.
pub(crate) struct RunningJob {
    pub(crate) tenant: Option<Bytes>,
    pub(crate) begun_at: Instant,
}

/// What a worker learns from QINFO.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) has_limit: bool,
    pub(crate) has_tenants: bool,
}

impl Limits {
    pub(crate) fn of(mut info: Fields, group: &[u8]) -> Self {
        let is_positive = |reply| number(reply).is_ok_and(|count| count > 0);
        let limits = ["rate", "maxleased", "tenant_rate", "tenant_maxleased"];
        let mut has_limit = limits.into_iter().any(|name| info.take(name) != Reply::Nil);
        let has_tenants = is_positive(info.take("tenants"));
        if has_tenants {
            has_limit |= info.take("tenants_with_rate") != Reply::Int(0);
            for mut row in list(info.take("groups"), Fields::of).unwrap_or_default() {
                let is_own = bytes(row.take("group")).is_ok_and(|name| name == group);
                has_limit |= is_own && is_positive(row.take("tenants_with_maxleased"));
            }
        }
        Self { has_limit, has_tenants }
    }
}

#[derive(Default)]
pub(crate) struct Prefetch {
    /// By a number that rises with each job, so the oldest comes first.
    pub(crate) running: BTreeMap<u64, RunningJob>,
    pub(crate) has_tenants: bool,
    quick_ends: VecDeque<Instant>,
    /// When each tenant has last ended a quick job.
    quick_tenants: HashMap<Vec<u8>, Instant>,
    paused_until: Option<Instant>,
    unlimited_until: Option<Instant>,
    ask_limits_at: Option<Instant>,
    is_asking: bool,
}

fn is_before(now: Instant, time: Option<Instant>) -> bool {
    time.is_some_and(|time| now < time)
}

impl Prefetch {
    /// Returns whether to send QINFO now. `note_limits` must then follow.
    pub(crate) fn should_ask_limits(&mut self, now: Instant) -> bool {
        if self.is_asking || is_before(now, self.ask_limits_at) {
            return false;
        }
        self.is_asking = self.count_without_limits(now) > 0;
        self.is_asking
    }

    /// Takes `None` if QINFO has failed.
    pub(crate) fn note_limits(&mut self, limits: Option<Limits>, now: Instant) {
        self.is_asking = false;
        self.ask_limits_at = Some(now + LIMITS_INTERVAL);
        if let Some(limits) = limits {
            self.has_tenants = limits.has_tenants;
            self.unlimited_until = (!limits.has_limit).then(|| now + 2 * LIMITS_INTERVAL);
        }
    }

    pub(crate) fn note_end(&mut self, job: &RunningJob, now: Instant) {
        let duration = now - job.begun_at;
        if duration >= QUICK_JOB {
            self.paused_until = self.paused_until.max(Some(now + duration * PAUSE_PER_SLOW_TIME));
            return;
        }
        if self.quick_ends.len() == PREFETCH_MAX {
            self.quick_ends.pop_front();
        }
        self.quick_ends.push_back(now);
        if self.has_tenants {
            if self.quick_tenants.len() >= QUICK_TENANTS_MAX {
                self.quick_tenants.clear();
            }
            self.quick_tenants.insert(job.tenant.as_deref().unwrap_or_default().to_vec(), now);
        }
    }

    /// Returns how many jobs to fetch ahead.
    pub(crate) fn count(&mut self, now: Instant) -> usize {
        if is_before(now, self.unlimited_until) { self.count_without_limits(now) } else { 0 }
    }

    fn count_without_limits(&mut self, now: Instant) -> usize {
        while self.quick_ends.front().is_some_and(|&end| now - end > RECENT) {
            self.quick_ends.pop_front();
        }
        let runs_slow_job = self.running.values().next().is_some_and(|job| now - job.begun_at >= QUICK_JOB);
        let has_slow_jobs = runs_slow_job || is_before(now, self.paused_until);
        if self.has_tenants && has_slow_jobs { 0 } else { self.quick_ends.len() }
    }

    /// Returns `None` if a job that was fetched ahead may begin. Otherwise it waits for a running
    /// job of its tenant, which is slow from the returned time on.
    pub(crate) fn held_until(&self, tenant: Option<&[u8]>, now: Instant) -> Option<Instant> {
        let last_quick_end = self.quick_tenants.get(tenant.unwrap_or_default());
        if !self.has_tenants || last_quick_end.is_some_and(|&end| now - end < RECENT) {
            return None;
        }
        self.running.values().find(|job| job.tenant.as_deref() == tenant).map(|job| job.begun_at + QUICK_JOB)
    }
}

/// Returns the COUNT of the next FETCH. It is 0 while half of the jobs ahead are left.
pub(crate) fn fetch_count(free: usize, ready: usize, ahead: usize) -> usize {
    let free = free.min(MANY_MAX);
    if ready >= free + ahead.div_ceil(2) { 0 } else { (free + ahead - ready).min(MANY_MAX) }
}
