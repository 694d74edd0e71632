//! Checks GETV and LOCKINFO with AFTER against the other replies about the same key or lock.
//!
//! - Equal revisions mean equal states, and the other way round.
//! - The reply "unchanged" does not come before the deadline.
//! - No reply shows a state that had ended before the request. For the reply "unchanged", it must
//!   not have ended before the deadline.
//! - Without faults, a read does not go on waiting after a change or after its deadline.
//!
//! The checks use that a version or a token exists for one span of time, and never returns.

use std::collections::BTreeSet;

use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::clock::ClockRates;

/// Without faults, a reply comes within this time after its cause.
const DELAY_MAX_US: u64 = 1_000_000;

/// A key or a lock, as a reply shows it. By default, it is missing or free.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    pub revision: u64,
    /// The version of the key, or the tokens of the holders.
    parts: BTreeSet<u64>,
}

impl Seen {
    /// Returns `None` for an error.
    #[must_use]
    pub fn of(reply: &Reply) -> Option<Self> {
        if let Reply::Array(values) = reply {
            let revision = number(values.get(1)?)?;
            return Some(Self { revision, parts: (revision > 0).then_some(revision).into_iter().collect() });
        }
        let Reply::Array(holders) = field(reply, "holders")? else { return None };
        let parts = holders.iter().map(|holder| number(field(holder, "token")?)).collect::<Option<_>>()?;
        Some(Self { revision: number(field(reply, "revision")?)?, parts })
    }
}

fn field<'a>(map: &'a Reply, name: &'static str) -> Option<&'a Reply> {
    let Reply::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| *key == Reply::text(name)).map(|(_, value)| value)
}

fn number(reply: &Reply) -> Option<u64> {
    if let Reply::Int(number) = reply { u64::try_from(*number).ok() } else { None }
}

/// A read that was sent. `wait_us` is 0 for an ordinary one.
#[derive(Debug, Clone)]
pub struct SentRead {
    pub sent_us: u64,
    pub after: Seen,
    pub wait_us: u64,
    pub rates: ClockRates,
}

impl SentRead {
    /// The time at which the fastest clock has counted `span_us` since the request.
    #[must_use]
    pub fn earliest_after(&self, span_us: u64) -> u64 {
        self.sent_us + self.rates.shortest_us(span_us)
    }
}

/// A state that was current at some time between a request and its reply.
#[derive(Debug)]
struct Sighting {
    sent_us: u64,
    received_us: u64,
    seen: Seen,
}

/// The replies about one key or lock, in the order of their arrival.
#[derive(Debug, Default)]
pub struct Sightings(Vec<Sighting>);

impl Sightings {
    /// Checks a reply, and records it.
    ///
    /// # Errors
    /// If the reply is wrong or early.
    pub fn add(&mut self, now: u64, read: &SentRead, seen: Seen) -> CheckResult {
        let is_unchanged = read.wait_us > 0 && seen.revision == read.after.revision;
        let current_us = read.earliest_after(if is_unchanged { read.wait_us } else { 0 });
        if now < current_us {
            return Err(format!("{read:?} was answered before its deadline, without a change"));
        }
        let mut all = self.0.iter().map(|sighting| &sighting.seen);
        if let Some(other) =
            all.find(|other| (other.revision == seen.revision) != (other.parts == seen.parts))
        {
            return Err(format!("the revisions do not identify {seen:?} and {other:?}"));
        }
        if let Some(part) = seen.parts.iter().find(|part| self.has_ended(**part, current_us)) {
            return Err(format!("{read:?} got {seen:?}, but {part} had ended"));
        }
        self.0.push(Sighting { sent_us: read.sent_us, received_us: now, seen });
        Ok(())
    }

    fn has_ended(&self, part: u64, before_us: u64) -> bool {
        let Some(first) = self.0.iter().find(|sighting| sighting.seen.parts.contains(&part)) else {
            return false;
        };
        let mut earlier = self.0.iter().take_while(|sighting| sighting.received_us < before_us);
        earlier.any(|later| later.sent_us > first.received_us && !later.seen.parts.contains(&part))
    }

    /// Checks a read that has no reply yet. Nothing has failed since `calm_since_us`.
    ///
    /// # Errors
    /// If the reply is overdue.
    pub fn check_waiting(&self, now: u64, read: &SentRead, calm_since_us: u64) -> CheckResult {
        if now > (read.sent_us + read.wait_us).max(calm_since_us) + DELAY_MAX_US {
            return Err(format!("{read:?} still waits after its deadline"));
        }
        let since_us = read.sent_us.max(calm_since_us);
        let Some(last) = self.0.last() else { return Ok(()) };
        let is_long_before = |first: &&Sighting| first.received_us + DELAY_MAX_US < last.sent_us;
        let Some(first) = self.0.iter().rev().find(is_long_before).filter(|first| first.sent_us > since_us)
        else {
            return Ok(());
        };
        let known = &read.after.parts;
        let has_lost_one = !known.is_subset(&first.seen.parts);
        let has_kept_new_one =
            first.seen.parts.intersection(&last.seen.parts).any(|part| !known.contains(part));
        if has_lost_one || has_kept_new_one {
            return Err(format!("{read:?} still waits, although another client got {first:?}"));
        }
        Ok(())
    }
}
