//! RATELIMIT: the generic cell rate algorithm, in the form of a leaky bucket.
//!
//! Each allowed call adds its cost to the bucket, which drains at the rate of the limit. A call is
//! refused if the bucket would then hold more than the burst. The key stores the bucket as
//! `level limit period`, and expires when the bucket is empty.
//!
//! Invariants:
//! - Nothing is rounded while the terms stay the same: a unit is `period_ms` parts, and `limit`
//!   parts drain in each millisecond.
//! - If the terms change, the used units drain at the new rate, but the bucket is empty no later
//!   than its key expires. So a change in either direction takes effect soon.
//! - The value has no time. That follows from the deadline, so the key can move to another cluster.

use alloc::format;
use quorate_protocol::op::{Moment, RateLimit, RateTerms};
use quorate_protocol::reply::{Code, Reply};

use super::{Keys, Row};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;

/// A bucket after an allowed call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bucket {
    /// In parts.
    level: u128,
    limit: u64,
    period_ms: u64,
    /// The shard time at which the bucket is empty.
    empty_at: u64,
}

impl Bucket {
    pub(crate) const EMPTY: Self = Self { level: 0, limit: 1, period_ms: 1, empty_at: 0 };

    fn parse(value: &[u8], empty_at: u64) -> Option<Self> {
        let mut words = str::from_utf8(value).ok()?.split(' ');
        let level = words.next()?.parse().ok()?;
        let mut positive = || words.next()?.parse().ok().filter(|number| *number > 0);
        let bucket = Self { level, limit: positive()?, period_ms: positive()?, empty_at };
        words.next().is_none().then_some(bucket)
    }

    /// The level at the shard time `time`, in the parts of these terms.
    fn level_at(self, terms: RateTerms, time: u64) -> u128 {
        if time >= self.empty_at {
            return 0;
        }
        let filled_at = self.empty_at.saturating_sub(drain_ms(self.level, self.limit));
        let level = if terms.period_ms == self.period_ms {
            self.level
        } else {
            self.level.saturating_mul(terms.period_ms.into()).div_ceil(self.period_ms.into())
        };
        level.saturating_sub(u128::from(time.saturating_sub(filled_at)) * u128::from(terms.limit))
    }

    /// Decides a call at the shard time `time`.
    pub(crate) fn call(self, terms: RateTerms, time: u64) -> Verdict {
        let RateTerms { limit, period_ms, cost, burst } = terms;
        let parts = |units: u64| u128::from(units) * u128::from(period_ms);
        let remaining = |level| {
            u64::try_from(parts(burst).saturating_sub(level) / parts(1)).expect("it is at most the burst")
        };
        let before = self.level_at(terms, time);
        let level = before.saturating_add(parts(cost));
        if level > parts(burst) {
            let retry_ms = drain_ms(level - parts(burst), limit).min(self.empty_at.saturating_sub(time));
            return Verdict { filled: None, remaining: remaining(before), retry_ms };
        }
        let empty_at = time.saturating_add(drain_ms(level, limit));
        Verdict {
            filled: Some(Self { level, limit, period_ms, empty_at }),
            remaining: remaining(level),
            retry_ms: 0,
        }
    }
}

fn drain_ms(parts: u128, limit: u64) -> u64 {
    u64::try_from(parts.div_ceil(limit.into())).unwrap_or(u64::MAX)
}

/// The result of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Verdict {
    /// The new bucket, if the call is allowed.
    pub filled: Option<Bucket>,
    remaining: u64,
    retry_ms: u64,
}

impl Verdict {
    pub(crate) fn reply(self) -> Reply {
        Reply::Array([self.filled.is_some().into(), self.remaining, self.retry_ms].map(Reply::int).into())
    }
}

impl Keys {
    /// Returns `None` if the key holds anything but a bucket.
    pub(crate) fn bucket(&self, key: &[u8], time: u64) -> Option<Bucket> {
        let Some(row) = self.live_row(key, time) else { return Some(Bucket::EMPTY) };
        let deadline =
            row.deadline().filter(|_| !row.is_hash() && row.value_len() <= RateLimit::VALUE_BYTES_MAX);
        Bucket::parse(row.value(), self.shard_time(deadline?))
    }

    pub(super) fn rate_limit(&mut self, ctx: &Ctx, RateLimit { key, terms }: &RateLimit) -> Reply {
        let Some(bucket) = self.bucket(key, ctx.time) else {
            let text = "the key holds something else than a rate limit; use another key, or delete this one";
            return Reply::error(Code::WrongType, text);
        };
        let verdict = bucket.call(*terms, ctx.time);
        let Some(Bucket { level, limit, period_ms, empty_at }) = verdict.filled else {
            return verdict.reply();
        };
        let value = format!("{level} {limit} {period_ms}");
        if let Err(full) = self.check_capacity(self.growth(self.row(key), key, value.len())) {
            return full;
        }
        let empty_at =
            if self.bug.is(Bug::BucketEmptiesEarly) { ctx.time.midpoint(empty_at) } else { empty_at };
        let (version, deadline) = (self.versions.issue(ctx.at), Some(Moment::Shard(empty_at)));
        self.store(ctx, key, |name| Row::inline(name, value.as_bytes(), false, version, deadline));
        verdict.reply()
    }
}
