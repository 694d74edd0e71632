//! RATELIMIT: the generic cell rate algorithm, in the form of a leaky bucket.
//!
//! Each allowed call adds its cost to a bucket, which drains at the rate of the limit. A call is
//! refused if the bucket would then hold more than the burst. A key has one bucket for each period,
//! so that a limit per second does not empty the bucket of a limit per hour. It expires when all
//! its buckets are empty.
//!
//! Invariants:
//! - Nothing is rounded: a unit is `period_ms` parts, and `limit` parts drain in each millisecond.
//! - If the limit changes, the used units drain at the new rate, but no slower than at the old one.
//! - The value has no absolute time, so the key can move to another cluster. For each bucket it has
//!   `level limit period lead;`, where `lead` is the time from its emptying to the key's deadline.

use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use core::fmt::Write as _;
use quorate_protocol::op::{Moment, RateLimit, RateTerms};
use quorate_protocol::reply::{Code, Reply};
use smallvec::SmallVec;

use super::Keys;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;

/// A bucket after an allowed call.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// In parts.
    level: u128,
    limit: u64,
    period_ms: u64,
    /// The shard time at which the bucket is empty.
    empty_at: u64,
}

impl Bucket {
    fn parse(text: &str, deadline: u64) -> Option<Self> {
        let mut words = text.strip_suffix(';')?.split(' ');
        let level = words.next()?.parse().ok()?;
        let mut number = || words.next()?.parse::<u64>().ok();
        let (limit, period_ms, lead_ms) = (number().filter(|limit| *limit > 0)?, number()?, number()?);
        words.next().is_none().then_some(Self {
            level,
            limit,
            period_ms,
            empty_at: deadline.saturating_sub(lead_ms),
        })
    }

    /// The level at the shard time `time`, if it has drained at this limit.
    fn level_at(self, limit: u64, time: u64) -> u128 {
        let filled_at = self.empty_at.saturating_sub(drain_ms(self.level, self.limit));
        self.level.saturating_sub(u128::from(time.saturating_sub(filled_at)) * u128::from(limit))
    }
}

fn drain_ms(parts: u128, limit: u64) -> u64 {
    u64::try_from(parts.div_ceil(limit.into())).unwrap_or(u64::MAX)
}

/// The buckets of a key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Buckets(SmallVec<Bucket, 1>);

impl Buckets {
    /// Decides a call at the shard time `time`. Returns `None` if it needs a bucket too many.
    pub(crate) fn decide(&self, terms: RateTerms, time: u64) -> Option<Verdict> {
        let RateTerms { limit, period_ms, cost, burst } = terms;
        let in_use = || self.0.iter().filter(|bucket| bucket.empty_at > time);
        let own = in_use().find(|bucket| bucket.period_ms == period_ms);
        if own.is_none() && in_use().count() >= RateLimit::PERIODS_MAX {
            return None;
        }
        let parts = |units: u64| u128::from(units) * u128::from(period_ms);
        let remaining = |level| {
            u64::try_from(parts(burst).saturating_sub(level) / parts(1)).expect("it is at most the burst")
        };
        let before = own.map_or(0, |bucket| bucket.level_at(limit, time));
        let level = before.saturating_add(parts(cost));
        if let Some(own) = own.filter(|_| level > parts(burst)) {
            let retry_ms = drain_ms(level - parts(burst), limit).min(own.empty_at - time);
            return Some(Verdict { filled: None, remaining: remaining(before), retry_ms });
        }
        let filled =
            Bucket { level, limit, period_ms, empty_at: time.saturating_add(drain_ms(level, limit)) };
        Some(Verdict { filled: Some(filled), remaining: remaining(level), retry_ms: 0 })
    }

    /// Like `decide`, and counts the call if it is allowed.
    pub(crate) fn call(&mut self, terms: RateTerms, time: u64) -> Option<Verdict> {
        let verdict = self.decide(terms, time)?;
        if let Some(filled) = verdict.filled {
            self.0.retain(|bucket| bucket.empty_at > time && bucket.period_ms != filled.period_ms);
            self.0.push(filled);
        }
        Some(verdict)
    }

    /// Returns the value and the deadline of the key.
    fn stored(&self) -> (String, u64) {
        let deadline = self.0.iter().map(|bucket| bucket.empty_at).max().unwrap_or(0);
        let mut value = String::with_capacity(RateLimit::BUCKET_BYTES_MAX);
        for Bucket { level, limit, period_ms, empty_at } in &self.0 {
            write!(value, "{level} {limit} {period_ms} {};", deadline - empty_at).expect("a string has room");
        }
        (value, deadline)
    }
}

/// The result of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Verdict {
    /// The new bucket, if the call is allowed.
    filled: Option<Bucket>,
    remaining: u64,
    retry_ms: u64,
}

impl Verdict {
    pub(crate) fn is_allowed(self) -> bool {
        self.filled.is_some()
    }

    pub(crate) fn reply(self) -> Reply {
        Reply::Array([self.is_allowed().into(), self.remaining, self.retry_ms].map(Reply::int).into())
    }
}

impl Keys {
    /// Returns `None` if the key holds anything else.
    pub(crate) fn buckets(&self, key: &[u8], time: u64) -> Option<Buckets> {
        let Some(row) = self.live_row(key, time) else { return Some(Buckets::default()) };
        if row.is_hash() || !(1..=RateLimit::VALUE_BYTES_MAX).contains(&row.value_len()) {
            return None;
        }
        let (texts, deadline) =
            (str::from_utf8(row.value()).ok()?.split_inclusive(';'), self.shard_time(row.deadline()?));
        texts.map(|text| Bucket::parse(text, deadline)).collect::<Option<_>>().map(Buckets)
    }

    pub(super) fn rate_limit(&mut self, ctx: &Ctx, RateLimit { key, terms }: &RateLimit) -> Reply {
        let Some(mut buckets) = self.buckets(key, ctx.time) else {
            let text = "the key holds something else than a rate limit; use another key, or delete this one";
            return Reply::error(Code::WrongType, text);
        };
        let Some(verdict) = buckets.call(*terms, ctx.time) else {
            let max = RateLimit::PERIODS_MAX;
            return Reply::error(
                Code::Err,
                format!("the key has limits with {max} periods already; use fixed periods, or another key"),
            );
        };
        if !verdict.is_allowed() {
            return verdict.reply();
        }
        let (value, deadline) = buckets.stored();
        if let Err(full) = self.check_capacity(self.growth(self.row(key), key, value.len())) {
            return full;
        }
        let deadline =
            if self.bug.is(Bug::BucketEmptiesEarly) { ctx.time.midpoint(deadline) } else { deadline };
        self.put(ctx, key, Bytes::from(value), Some(Moment::Shard(deadline)));
        verdict.reply()
    }
}
