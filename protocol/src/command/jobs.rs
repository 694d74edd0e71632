//! Parses the commands and options that show and steer jobs.

use bytes::Bytes;

use super::argument_reader::{Words, failure, job_id, shown, with_advice};
use super::parsed::{Parsed, op};
use super::tenants;
use crate::limits::{
    FAILURES_EXCUSED_FROM, FETCH_MAX, HEADER_NAME_MAX, HEADERS_BYTES_MAX, HEADERS_MAX, JOBS_COUNT, MANY_MAX,
    MAX_CRASHES_MAX, THROTTLE_MAX,
};
use crate::op::{
    AwaitJob, DeadLetterRights, GetJob, Headers, JobFilter, JobIds, JobState, JobsPage, OnExpiry, Op, Pause,
    Peek, Rate,
};
use crate::reply::{Code, Failure};
use crate::wire::Added;

pub(super) const NUMBER_MAX: u64 = i64::MAX.cast_unsigned();

/// Reads the name and the value of PUB HEADER.
pub(super) fn header(words: &mut Words<'_>, Headers(headers): &mut Headers) -> Result<(), Failure> {
    let (name, value) = (words.next()?, words.next()?);
    if !(1..=HEADER_NAME_MAX).contains(&name.len()) || !name.iter().all(u8::is_ascii_graphic) {
        let text = format!(
            "'{}' is not a name for a header; use 1 to {HEADER_NAME_MAX} printable ASCII characters without spaces",
            shown(&name)
        );
        return Err(failure(Code::Err, text));
    }
    if headers.iter().any(|(other, _)| *other == name) {
        return Err(failure(
            Code::Err,
            format!("the header '{}' is repeated; send each name once", shown(&name)),
        ));
    }
    headers.push((name, value));
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if headers.len() > HEADERS_MAX || bytes > HEADERS_BYTES_MAX {
        let text = format!(
            "a message has at most {HEADERS_MAX} headers of {HEADERS_BYTES_MAX} bytes together; put the rest into its body"
        );
        return Err(failure(Code::TooBig, text));
    }
    Ok(())
}

/// Reads the next word if it is OFF.
pub(super) fn takes_off(words: &mut Words<'_>) -> bool {
    words.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(b"OFF")) && words.next().is_ok()
}

/// Returns `None` for OFF.
pub(super) fn max_crashes(words: &mut Words<'_>) -> Result<Option<u32>, Failure> {
    if takes_off(words) {
        return Ok(None);
    }
    let advice = "fewer crashes cannot show which job is guilty, and OFF removes the limit";
    let number = words.number("MAXCRASHES", FAILURES_EXCUSED_FROM.into(), MAX_CRASHES_MAX.into());
    number.map(|number| u32::try_from(number).ok()).map_err(|error| with_advice(error, advice))
}

/// Reads the number of QSET RATE or MAXLEASED. Returns `None` for OFF.
pub(super) fn limit(words: &mut Words<'_>, option: &str) -> Result<Option<u32>, Failure> {
    if takes_off(words) {
        return Ok(None);
    }
    let advice = "OFF removes the limit, and QPAUSE stops all deliveries";
    words.count(option, THROTTLE_MAX).map(Some).map_err(|error| with_advice(error, advice))
}

pub(super) fn rate(words: &mut Words<'_>) -> Result<Option<Rate>, Failure> {
    let Some(count) = limit(words, "RATE")? else { return Ok(None) };
    let advise = |error| with_advice(error, "RATE 10 1000 means 10 deliveries in a second");
    Ok(Some(Rate { count, window_ms: words.long_millis("the time of RATE", 1).map_err(advise)? }))
}

pub(super) fn on_expiry(words: &mut Words<'_>) -> Result<OnExpiry, Failure> {
    let word = words.next()?;
    let known = [OnExpiry::Drop, OnExpiry::Dead]
        .into_iter()
        .find(|rule| word.eq_ignore_ascii_case(rule.name().as_bytes()));
    known.ok_or_else(|| words.syntax("ONEXPIRY needs DROP or DEAD"))
}

pub(super) fn get(words: &mut Words<'_>) -> Parsed {
    let (topic, id) = (words.topic()?, job_id(&words.next()?)?);
    let (mut max_body, mut wait_ms, mut result, mut seen) = (NUMBER_MAX, None, None, 0);
    while let Some(option) = words.option(&["MAXBODY", "WAIT", "RESULT"], &mut seen)? {
        match option {
            "MAXBODY" => max_body = words.number("MAXBODY", 0, NUMBER_MAX)?,
            "WAIT" => wait_ms = Some(words.millis("WAIT", 0)?),
            _ => result = Some(words.key()?),
        }
    }
    let job = GetJob { topic, id, max_body, rights: DeadLetterRights(None) };
    match (wait_ms, result) {
        (None | Some(0), None) => op(Op::GetJob(job)),
        (None, Some(_)) => Err(words.syntax("RESULT needs WAIT ms")),
        (Some(wait_ms), result) => op(Op::AwaitJob(AwaitJob { job, result, wait_ms: wait_ms.max(1) }.into())),
    }
}

/// Reads a topic, its IDs, and the options behind them.
fn ids(words: &mut Words<'_>, known: &'static [&'static str]) -> Result<JobIds, Failure> {
    let topic = words.topic()?;
    // The first word is an ID, whatever it looks like.
    let is_option = |word: &&Bytes| known.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
    let option_count = words.rest.iter().skip(1).skip_while(|word| !is_option(word)).count();
    let (ids, options) = words.rest.split_at(words.rest.len() - option_count);
    words.rest = ids;
    let ids = words.take_up_to(MANY_MAX, "id")?.iter().map(job_id).collect::<Result<_, _>>()?;
    let mut jobs = JobIds {
        topic,
        ids,
        forget: Added(None),
        children: false,
        dead_children: false,
        group: None,
        rights: DeadLetterRights(None),
    };
    words.rest = options;
    let mut seen = 0;
    while let Some(option) = words.option(known, &mut seen)? {
        match option {
            "FORGET" => jobs.forget.0 = Some(()),
            "GROUP" => jobs.group = Some(words.name("group")?),
            _ => {
                jobs.children = true;
                jobs.dead_children |= option == "DEADCHILDREN";
            }
        }
    }
    Ok(jobs)
}

pub(super) fn remove(words: &mut Words<'_>) -> Parsed {
    op(Op::RemoveJobs(ids(words, &["FORGET", "CHILDREN", "DEADCHILDREN"])?))
}

pub(super) fn retry(words: &mut Words<'_>) -> Parsed {
    op(Op::RetryJobs(ids(words, &["GROUP", "CHILDREN"])?))
}

/// Reads the value of the option TENANT, KEY or CONTAINS.
pub(super) fn filter_option(
    words: &mut Words<'_>,
    option: &str,
    filter: &mut JobFilter,
) -> Result<(), Failure> {
    match option {
        "TENANT" => filter.tenant = Some(tenants::name(words)?),
        "KEY" => filter.key = Some(words.name("message key")?),
        _ => filter.text = Some(words.name("text of CONTAINS")?),
    }
    Ok(())
}

/// Parses a cursor of PEEK: `from` or `from-last`.
fn id_range(word: &Bytes) -> Result<(u64, Option<u64>), Failure> {
    let mut ids = word.splitn(2, |byte| *byte == b'-').map(|digits| job_id(&word.slice_ref(digits)));
    match (ids.next(), ids.next().transpose()) {
        (Some(Ok(from)), Ok(last)) => Ok((from, last)),
        _ => Err(failure(Code::Err, "invalid cursor; send 0, or the one that PEEK returned")),
    }
}

pub(super) fn peek(words: &mut Words<'_>) -> Parsed {
    let (topic, mut seen) = (words.topic()?, 0);
    let (mut cursor, mut count, mut state, mut group, mut max_body) = (None, None, None, None, None);
    let mut filter = Added(None::<JobFilter>);
    let known = &["COUNT", "CURSOR", "STATE", "GROUP", "MAXBODY", "TENANT", "KEY", "CONTAINS"];
    while let Some(option) = words.option(known, &mut seen)? {
        match option {
            "TENANT" | "KEY" | "CONTAINS" => filter_option(words, option, filter.0.get_or_insert_default())?,
            "COUNT" => count = Some(words.count("COUNT", FETCH_MAX)?),
            "CURSOR" => cursor = Some(id_range(&words.next()?)?),
            "STATE" => {
                let word = words.next()?;
                let known = JobState::ALL
                    .into_iter()
                    .find(|state| word.eq_ignore_ascii_case(state.name().as_bytes()));
                state =
                    Some(known.ok_or_else(|| words.syntax("STATE needs ready, delayed, leased or dead"))?);
            }
            "GROUP" => group = Some(words.name("group")?),
            _ => max_body = Some(words.number("MAXBODY", 0, NUMBER_MAX)?),
        }
    }
    let Some((from, last)) = cursor else {
        if state.is_some() || group.is_some() || max_body.is_some() {
            return Err(words.syntax("STATE, GROUP and MAXBODY need CURSOR 0"));
        }
        if filter.is_some() {
            return Err(words.syntax("TENANT, KEY and CONTAINS need CURSOR 0"));
        }
        return op(Op::Peek(Peek { topic, count: count.unwrap_or(1) }));
    };
    let (count, max_body) = (count.unwrap_or(JOBS_COUNT), max_body.unwrap_or(NUMBER_MAX));
    op(Op::JobsPage(
        JobsPage { topic, from, last, count, filter, state, group, max_body, rights: DeadLetterRights(None) }
            .into(),
    ))
}

fn paused(words: &mut Words<'_>) -> Result<Pause, Failure> {
    let (mut pause, mut seen) = (Pause { topic: words.topic()?, tenant: Added(None), group: None }, 0);
    while let Some(option) = words.option(&["GROUP", "TENANT"], &mut seen)? {
        match option {
            "GROUP" => pause.group = Some(words.name("group")?),
            _ => pause.tenant.0 = Some(tenants::name(words)?),
        }
    }
    if pause.tenant.is_some() && pause.group.is_some() {
        return Err(words.syntax("the pause of a tenant applies to all groups, so TENANT excludes GROUP"));
    }
    Ok(pause)
}

pub(super) fn pause(words: &mut Words<'_>) -> Parsed {
    op(Op::Pause(paused(words)?))
}

pub(super) fn resume(words: &mut Words<'_>) -> Parsed {
    op(Op::Resume(paused(words)?))
}
