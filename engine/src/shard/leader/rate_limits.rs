//! Refuses calls of RATELIMIT without a log entry.
//!
//! If no write of its key is in progress, the applied state decides a call. Otherwise the leader
//! forecasts the bucket after the calls in progress. The reply then waits until these are applied,
//! because they might never be. So a flood writes only the calls that are allowed.
//!
//! Invariants:
//! - A call is refused here only under the leader lease, and only if the forecast is certain. In
//!   doubt it goes into the log, which then decides.
//! - A repeated request of a client session goes into the log, where it gets its stored reply.
//! - A call that is forecast as allowed has at least its forecast effect, because its entry can
//!   only have a later time.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::ClientId;
use quorate_protocol::op::{Op, RateLimit, RateTerms};
use quorate_protocol::peer::Response;

use super::context::Context;
use super::request::{RequestKey, Write};
use crate::deliberate_bugs::Bug;
use crate::shard::applied_state::AppliedState;
use crate::shard::output::PendingOutput;
use crate::state::keys::rate_limit::{Buckets, Verdict};
use crate::state::outcome::Requester;

/// A call that is accepted for the log, and not applied yet.
struct Call {
    requester: Requester,
    terms: RateTerms,
    time_ms: u64,
    /// The refusals that are right if this call is applied, each with its attempt.
    refusals: Vec<(Requester, u32, Verdict)>,
}

enum Forecast {
    /// The buckets after all calls in progress.
    Certain(Buckets),
    /// Another write of the key is in progress, and is applied with or before this many calls.
    After(usize),
}

struct Limiter {
    /// Never empty.
    calls: VecDeque<Call>,
    forecast: Forecast,
}

#[derive(Default)]
pub(super) struct RateLimits {
    limiters: BTreeMap<Bytes, Limiter>,
    /// The calls in progress that belong to client sessions.
    in_sessions: BTreeSet<(ClientId, u64)>,
    refusals: usize,
}

fn place_in_session(requester: &Requester) -> Option<(ClientId, u64)> {
    requester.client.map(|it| (it.client, it.seq))
}

impl RateLimits {
    /// The number of refusals whose replies wait.
    pub(super) fn waiting(&self) -> usize {
        self.refusals
    }

    fn is_new(&self, cx: &Context<'_>, requester: &Requester) -> bool {
        requester.client.is_none_or(|it| {
            cx.applied.state.dedup.is_new(&it) && !self.in_sessions.contains(&(it.client, it.seq))
        })
    }

    /// Returns true if the call is refused. `is_open` says that no write of its key is in progress.
    /// The caller has checked that the applied state is current at the shard time `time_ms`.
    pub(super) fn refuse(
        &mut self,
        cx: &mut Context<'_>,
        time_ms: u64,
        (write, op): (&Write, &RateLimit),
        is_open: bool,
    ) -> bool {
        let (requester, bug) = (write.logged.requester, cx.config.bug);
        if !(write.attempt <= 1 && self.is_new(cx, &requester)) && !bug.is(Bug::RepeatedCallRefused) {
            return false;
        }
        let limiter = self.limiters.get_mut(&op.key);
        let decide = |buckets: &Buckets| buckets.decide(op.terms, time_ms);
        let verdict = match limiter.as_ref().map(|limiter| &limiter.forecast) {
            Some(Forecast::Certain(buckets)) => decide(buckets),
            None if is_open => {
                cx.applied.state.keys.buckets(&op.key, cx.applied.time_ms).as_ref().and_then(decide)
            }
            _ => None,
        };
        let Some(verdict) = verdict.filter(|verdict| !verdict.is_allowed()) else { return false };
        if let Some(last) = limiter.and_then(|limiter| limiter.calls.back_mut()) {
            last.refusals.push((requester, write.attempt, verdict));
            self.refusals += 1;
        } else {
            cx.output.answer_attempt(&requester, write.attempt, Response::Reply(verdict.reply()), None);
        }
        true
    }

    /// Notes a write that goes into the log next. `is_alone` says that it is a RATELIMIT, and that
    /// no other write of its key is in progress.
    #[inline]
    pub(super) fn note(&mut self, cx: &Context<'_>, time_ms: u64, write: &Write, is_alone: bool) {
        let work = &write.logged.work;
        if let Some(Op::RateLimit(op)) = work.op() {
            self.note_call(cx, time_ms, (write.logged.requester, op), is_alone);
        } else if !self.limiters.is_empty() {
            let doubt = |limiter: &mut Limiter| limiter.forecast = Forecast::After(limiter.calls.len() + 1);
            if work.summary().writes_all {
                self.limiters.values_mut().for_each(doubt);
            }
            for key in work.writes().iter() {
                self.limiters.get_mut(key).map(doubt);
            }
        }
    }

    fn note_call(
        &mut self,
        cx: &Context<'_>,
        time_ms: u64,
        (requester, op): (Requester, &RateLimit),
        is_alone: bool,
    ) {
        let is_new = self.is_new(cx, &requester);
        self.in_sessions.extend(place_in_session(&requester));
        let limiter = self.limiters.entry(op.key.clone()).or_insert_with(|| {
            let buckets = cx.applied.state.keys.buckets(&op.key, cx.applied.time_ms).filter(|_| is_alone);
            Limiter {
                calls: VecDeque::with_capacity(1),
                forecast: buckets.map_or(Forecast::After(1), Forecast::Certain),
            }
        });
        let call = Call { requester, terms: op.terms, time_ms, refusals: Vec::new() };
        if !is_new {
            limiter.forecast = Forecast::After(limiter.calls.len() + 1);
        } else if let Forecast::Certain(buckets) = &mut limiter.forecast {
            buckets.call(call.terms, call.time_ms);
        }
        limiter.calls.push_back(call);
    }

    /// Called when a write of this term is applied.
    #[inline]
    pub(super) fn applied(
        &mut self,
        writer: &Requester,
        keys: &[Bytes],
        applied: &AppliedState,
        output: &mut PendingOutput,
    ) {
        let [key] = keys else { return };
        let Some(limiter) = self.limiters.get_mut(key) else { return };
        let is_own = |call: &mut Call| RequestKey::from(&call.requester) == RequestKey::from(writer);
        let Some(call) = limiter.calls.pop_front_if(is_own) else { return };
        if let Some(place) = place_in_session(writer) {
            self.in_sessions.remove(&place);
        }
        self.refusals -= call.refusals.len();
        for (requester, attempt, verdict) in call.refusals {
            output.answer_attempt(&requester, attempt, Response::Reply(verdict.reply()), None);
        }
        match limiter.forecast {
            _ if limiter.calls.is_empty() => _ = self.limiters.remove(key),
            Forecast::After(1) => {
                if let Some(mut buckets) = applied.state.keys.buckets(key, applied.time_ms) {
                    for call in &limiter.calls {
                        buckets.call(call.terms, call.time_ms);
                    }
                    limiter.forecast = Forecast::Certain(buckets);
                }
            }
            Forecast::After(calls) => limiter.forecast = Forecast::After(calls - 1),
            Forecast::Certain(_) => {}
        }
    }

    pub(super) fn redirect_all(self, output: &mut PendingOutput) {
        let calls = self.limiters.into_values().flat_map(|limiter| limiter.calls);
        for (requester, attempt, _) in calls.flat_map(|call| call.refusals) {
            output.reject(&requester, attempt, Response::Moved);
        }
    }
}
