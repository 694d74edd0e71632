//! Parses QFIND, QFORGET, QHISTORY and the option HISTORY of QSET.

use super::argument_reader::{Words, failure, job_id, with_advice};
use super::jobs::{NUMBER_MAX, filter_option, takes_off};
use super::parsed::{Parsed, op};
use super::tenants;
use crate::limits::{EVENTS_MAX, FETCH_MAX, JOBS_COUNT};
use crate::op::{
    DeadLetterRights, EventOutcome, FindName, FindTenantName, ForgetNames, HistoryLimits, JobFilter,
    ListEvents, Op,
};
use crate::reply::{Code, Failure};
use crate::wire::Added;

pub(super) fn find(words: &mut Words<'_>) -> Parsed {
    let find = FindName { topic: words.topic()?, name: words.name("job name")? };
    let (mut tenant, mut seen) = (None, 0);
    while words.option(&["TENANT"], &mut seen)?.is_some() {
        tenant = Some(tenants::name_or_none(words)?);
    }
    op(match tenant {
        Some(tenant) => Op::FindTenantName(FindTenantName { find, tenant }.into()),
        None => Op::FindName(find),
    })
}

pub(super) fn forget(words: &mut Words<'_>) -> Parsed {
    let topic = words.topic()?;
    words.option(&["OLDER"], &mut 0)?;
    op(Op::ForgetNames(ForgetNames { topic, age_ms: words.long_millis("OLDER", 0)? }))
}

/// Reads the arguments of QSET HISTORY. Returns `None` for OFF.
pub(super) fn limits(words: &mut Words<'_>) -> Result<Option<HistoryLimits>, Failure> {
    if takes_off(words) {
        return Ok(None);
    }
    let advise = |error| {
        with_advice(error, "HISTORY 1000 3600000 keeps 1000 events for an hour, and HISTORY OFF deletes them")
    };
    let events = words.count("HISTORY", EVENTS_MAX).map_err(advise)?;
    let age_ms = words.long_millis("the time of HISTORY", 1).map_err(advise)?;
    Ok(Some(HistoryLimits { events, age_ms }))
}

fn outcome(words: &mut Words<'_>) -> Result<EventOutcome, Failure> {
    let word = words.next()?;
    let known = EventOutcome::ALL.into_iter().find(|it| word.eq_ignore_ascii_case(it.name().as_bytes()));
    known.ok_or_else(|| words.syntax("OUTCOME needs failed, done, dead, removed or expired"))
}

/// Returns the highest ID of the events on a page.
fn cursor(words: &mut Words<'_>) -> Result<u64, Failure> {
    match job_id(&words.next()?) {
        Ok(0) => Ok(u64::MAX),
        Ok(last) => Ok(last),
        Err(_) => Err(failure(Code::Err, "invalid cursor; send 0, or the one that QHISTORY returned")),
    }
}

pub(super) fn list(words: &mut Words<'_>) -> Parsed {
    let mut list = ListEvents {
        topic: words.topic()?,
        last: u64::MAX,
        count: JOBS_COUNT,
        range: Added(None),
        job: None,
        name: None,
        outcome: None,
        filter: JobFilter::default(),
        max_body: NUMBER_MAX,
        rights: DeadLetterRights(None),
    };
    let known = &[
        "CURSOR", "COUNT", "JOB", "NAME", "TENANT", "KEY", "OUTCOME", "CONTAINS", "MAXBODY", "SINCE", "UNTIL",
    ];
    let mut seen = 0;
    while let Some(option) = words.option(known, &mut seen)? {
        match option {
            "CURSOR" => list.last = cursor(words)?,
            "COUNT" => list.count = words.count("COUNT", FETCH_MAX)?,
            "JOB" => list.job = Some(job_id(&words.next()?)?),
            "NAME" => list.name = Some(words.name("job name")?),
            "SINCE" => list.range.0.get_or_insert_default().since = words.unix_ms(option, 0)?,
            "UNTIL" => list.range.0.get_or_insert_default().until = words.unix_ms(option, 0)?,
            "OUTCOME" => list.outcome = Some(outcome(words)?),
            "MAXBODY" => list.max_body = words.number("MAXBODY", 0, NUMBER_MAX)?,
            _ => filter_option(words, option, &mut list.filter)?,
        }
    }
    op(Op::ListEvents(list.into()))
}
