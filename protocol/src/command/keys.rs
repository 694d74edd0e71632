//! Parses the arguments of commands on keys and of transactions. The rules for arguments and the
//! texts of errors are the same as in Redis.

use bytes::Bytes;

use super::argument_reader::{Words, failure, job_id, shown, subcommand, unknown_subcommand, with_advice};
use super::parsed::{ConnectionCommand, Parsed, connection, op};
use super::waiting_reads::WaitOptions;
use crate::limits::{ARGS_MAX, KEYS_PER_COMMAND_MAX, NAME_MAX, SCAN_MAX, TICKET_MAX, VALUE_MAX, WATCH_MAX};
use crate::op::{
    Append, BitCount, Copy, Cursor, DelEx, Expire, ExpireAt, ExpireTime, Expiry, Fence, FencedSet, FillV,
    GetBit, GetEx, GetRange, Incr, IncrByFloat, JobRef, JobSet, KeyType, MSet, Moment, Only, Op, Rename,
    Scan, Set, SetBit, SetRange, Ttl, When,
};
use crate::reply::{Code, Failure};
use crate::wire::Added;

/// Longer times count as this one, so that sums of times cannot overflow. No real date is affected,
/// because the limit is after the year 30,000.
const TIME_MAX_MS: i64 = 1 << 50;
/// Redis refuses a duration if its end does not fit in 64 bits. This leaves room for the present
/// time until the year 2100.
const DURATION_MAX_MS: i64 = i64::MAX - (1 << 42);

pub(super) fn cache_info(words: &mut Words<'_>) -> Parsed {
    op(Op::CacheInfo(words.key()?))
}

pub(super) fn get(words: &mut Words<'_>) -> Parsed {
    op(Op::Get(words.key()?))
}

pub(super) fn get_v(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let (mut fill, mut has_ticket, mut wait, mut seen) = (None, false, WaitOptions::default(), 0);
    while let Some(option) = words.option(&["FILL", "TICKET", "AFTER", "WAIT"], &mut seen)? {
        match option {
            "FILL" => fill = Some(words.millis("FILL", 1)?),
            "TICKET" => has_ticket = true,
            _ => wait.read(option, words)?,
        }
    }
    op(match fill {
        Some(_) if wait != WaitOptions::default() => return Err(words.syntax("FILL excludes AFTER and WAIT")),
        Some(ms) if has_ticket => Op::FillWithTicket(FillV { key, ms }),
        Some(ms) => Op::FillV(FillV { key, ms }),
        None if has_ticket => return Err(words.syntax("TICKET needs FILL ms")),
        None => wait.finish(&key, words)?.map_or(Op::GetV(key), Op::GetVAfter),
    })
}

fn plain_set(key: Bytes, value: Bytes) -> Set {
    Set { key, value, when: When::Always, expiry: Expiry::Never, get: false }
}

pub(super) fn set(words: &mut Words<'_>) -> Parsed {
    const OPTIONS: &[&str] = &[
        "NX", "XX", "IFVER", "IFEQ", "IFNE", "EX", "PX", "EXAT", "PXAT", "KEEPTTL", "GET", "FENCE", "JOB",
        "TICKET",
    ];
    let key = words.key()?;
    let mut set = plain_set(key, words.value("value")?);
    let (mut fence, mut job, mut ticket, mut seen) = (None, None, None, 0);
    while let Some(option) = words.option(OPTIONS, &mut seen)? {
        match option {
            "NX" | "XX" | "IFVER" | "IFEQ" | "IFNE" if set.when != When::Always => {
                let compares = matches!(option, "IFEQ" | "IFNE") || set.when.value().is_some();
                let options = if compares { "NX, XX, IFVER, IFEQ and IFNE" } else { "NX, XX and IFVER" };
                return Err(words.syntax(&format!("{options} exclude each other")));
            }
            "NX" => set.when = When::Absent,
            "XX" => set.when = When::Present,
            "IFVER" => set.when = When::Version(words.number("IFVER", 0, i64::MAX as u64)?),
            "IFEQ" | "IFNE" => set.when = comparison(words, option)?,
            "TICKET" => ticket = Some(words.number("TICKET", 1, TICKET_MAX)?),
            "GET" => set.get = true,
            "FENCE" => {
                let lock = words.name("lock")?;
                fence = Some(Fence { lock, token: words.number("FENCE", 1, i64::MAX as u64)? });
            }
            "JOB" => job = Some(JobRef { topic: words.topic()?, id: job_id(&words.next()?)? }),
            _ if set.expiry != Expiry::Never => {
                return Err(words.syntax("EX, PX, EXAT, PXAT and KEEPTTL exclude each other"));
            }
            "KEEPTTL" => set.expiry = Expiry::Keep,
            option => set.expiry = deadline(words, option)?,
        }
    }
    if let Some(ticket) = ticket {
        if set.when != When::Always || set.get || fence.is_some() || job.is_some() {
            return Err(words.syntax("TICKET excludes other conditions, GET, FENCE and JOB"));
        }
        set.when = When::Ticket(ticket);
    }
    if let Some(job) = job {
        if fence.is_some() || set.get || !matches!(set.expiry, Expiry::Never | Expiry::After(_)) {
            return Err(words.syntax("JOB excludes EXAT, PXAT, KEEPTTL, GET and FENCE"));
        }
        return op(Op::JobSet(JobSet { job: job.into(), set }));
    }
    op(match fence {
        Some(fence) => Op::FencedSet(FencedSet { fence: fence.into(), set }),
        None => Op::Set(set),
    })
}

/// Parses the value of the option IFEQ or IFNE.
fn comparison(words: &mut Words<'_>, option: &str) -> Result<When, Failure> {
    let value = Box::new(words.value(option)?);
    Ok(if option == "IFEQ" { When::Equal(value) } else { When::NotEqual(value) })
}

/// Parses the value of the option EX, PX, EXAT or PXAT, which sets the deadline of a key.
fn deadline(words: &mut Words<'_>, option: &str) -> Result<Expiry, Failure> {
    let unit = if option.starts_with('E') { 1000 } else { 1 };
    Ok(if option.ends_with("AT") {
        Expiry::At(Moment::Unix(positive_time(words, unit, i64::MAX)?))
    } else {
        Expiry::After(positive_time(words, unit, DURATION_MAX_MS)?)
    })
}

fn positive_time(words: &mut Words<'_>, unit: i64, max_ms: i64) -> Result<u64, Failure> {
    let ms = time(words, unit, max_ms)?;
    u64::try_from(ms).ok().filter(|&ms| ms > 0).ok_or_else(|| invalid_time(words))
}

fn time(words: &mut Words<'_>, unit: i64, max_ms: i64) -> Result<i64, Failure> {
    let advice = if unit == 1 { "the unit is milliseconds" } else { "the unit is seconds" };
    let ms = words
        .integer()
        .map_err(|error| with_advice(error, advice))?
        .checked_mul(unit)
        .filter(|&ms| ms <= max_ms);
    ms.map(|ms| ms.min(TIME_MAX_MS)).ok_or_else(|| invalid_time(words))
}

fn invalid_time(words: &Words<'_>) -> Failure {
    let name = words.name.to_ascii_lowercase();
    failure(Code::Err, format!("invalid expire time in '{name}' command"))
}

fn set_for(words: &mut Words<'_>, unit: i64) -> Parsed {
    let key = words.key()?;
    let expiry = Expiry::After(positive_time(words, unit, DURATION_MAX_MS)?);
    op(Op::Set(Set { expiry, ..plain_set(key, words.value("value")?) }))
}

pub(super) fn set_ex(words: &mut Words<'_>) -> Parsed {
    set_for(words, 1000)
}

pub(super) fn pset_ex(words: &mut Words<'_>) -> Parsed {
    set_for(words, 1)
}

pub(super) fn get_set(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    op(Op::Set(Set { get: true, ..plain_set(key, words.value("value")?) }))
}

pub(super) fn get_del(words: &mut Words<'_>) -> Parsed {
    op(Op::GetDel(words.key()?))
}

pub(super) fn get_ex(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let mut expiry = None;
    let mut seen = 0;
    while let Some(option) = words.option(&["EX", "PX", "EXAT", "PXAT", "PERSIST"], &mut seen)? {
        if expiry.is_some() {
            return Err(words.syntax("EX, PX, EXAT, PXAT and PERSIST exclude each other"));
        }
        expiry = Some(if option == "PERSIST" { Expiry::Never } else { deadline(words, option)? });
    }
    op(match expiry {
        Some(expiry) => Op::GetEx(GetEx { key, expiry }),
        None => Op::Get(key),
    })
}

pub(super) fn append(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    op(Op::Append(Append { key, value: words.value("value")? }))
}

pub(super) fn set_range(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let offset = words.integer()?;
    let offset = u64::try_from(offset).map_err(|_| failure(Code::Err, "offset is out of range"))?;
    let value = words.value("value")?;
    if !value.is_empty() && offset.saturating_add(value.len() as u64) > VALUE_MAX as u64 {
        return Err(failure(Code::Err, "string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    op(Op::SetRange(SetRange { key, offset, value }))
}

pub(super) fn get_range(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    op(Op::GetRange(GetRange { key, start: words.integer()?, end: words.integer()? }))
}

pub(super) fn strlen(words: &mut Words<'_>) -> Parsed {
    op(Op::Strlen(words.key()?))
}

pub(super) fn m_get(words: &mut Words<'_>) -> Parsed {
    op(Op::MGet(words.keys()?))
}

fn pairs(words: &mut Words<'_>) -> Result<Vec<(Bytes, Bytes)>, Failure> {
    if words.count_pairs()? > KEYS_PER_COMMAND_MAX {
        let text = format!(
            "{} keys in one command exceed the limit of {KEYS_PER_COMMAND_MAX}; send several commands",
            words.rest.len() / 2
        );
        return Err(failure(Code::TooBig, text));
    }
    let mut pairs = Vec::new();
    while !words.rest.is_empty() {
        pairs.push((words.key()?, words.value("value")?));
    }
    Ok(pairs)
}

pub(super) fn m_set(words: &mut Words<'_>) -> Parsed {
    op(Op::MSet(MSet { pairs: pairs(words)?, absent: false }))
}

pub(super) fn m_set_nx(words: &mut Words<'_>) -> Parsed {
    op(Op::MSet(MSet { pairs: pairs(words)?, absent: true }))
}

pub(super) fn set_nx(words: &mut Words<'_>) -> Parsed {
    m_set_nx(words)
}

pub(super) fn del(words: &mut Words<'_>) -> Parsed {
    op(Op::Del(words.keys_up_to(ARGS_MAX)?))
}

pub(super) fn del_ex(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    op(match words.option(&["IFEQ", "IFNE"], &mut 0)? {
        Some(option) => Op::DelEx(DelEx { key, when: comparison(words, option)? }),
        None => Op::Del(vec![key]),
    })
}

pub(super) fn exists(words: &mut Words<'_>) -> Parsed {
    op(Op::Exists(words.keys()?))
}

pub(super) fn key_type(words: &mut Words<'_>) -> Parsed {
    op(Op::Type(words.key()?))
}

pub(super) fn incr(words: &mut Words<'_>) -> Parsed {
    op(Op::Incr(Incr { key: words.key()?, by: 1 }))
}

pub(super) fn decr(words: &mut Words<'_>) -> Parsed {
    op(Op::Incr(Incr { key: words.key()?, by: -1 }))
}

pub(super) fn incr_by(words: &mut Words<'_>) -> Parsed {
    op(Op::Incr(Incr { key: words.key()?, by: words.integer()? }))
}

pub(super) fn decr_by(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let by = words.integer()?.checked_neg();
    let by = by.ok_or_else(|| failure(Code::Err, "decrement would overflow"))?;
    op(Op::Incr(Incr { key, by }))
}

pub(super) fn incr_by_float(words: &mut Words<'_>) -> Parsed {
    op(Op::IncrByFloat(IncrByFloat { key: words.key()?, by: words.next()? }))
}

pub(super) fn rename(words: &mut Words<'_>) -> Parsed {
    op(Op::Rename(Rename { from: words.key()?, to: words.new_key()?, absent: false }))
}

pub(super) fn rename_nx(words: &mut Words<'_>) -> Parsed {
    op(Op::Rename(Rename { from: words.key()?, to: words.new_key()?, absent: true }))
}

pub(super) fn copy(words: &mut Words<'_>) -> Parsed {
    let (from, to) = (words.key()?, words.new_key()?);
    let (mut copy, mut seen) = (Copy { from, to, database: Added(None), replace: false }, 0);
    while let Some(option) = words.option(&["REPLACE", "DB"], &mut seen)? {
        match option {
            "DB" => copy.database = Added(Some(words.database()?)),
            _ => copy.replace = true,
        }
    }
    op(Op::Copy(copy))
}

pub(super) fn move_key(words: &mut Words<'_>) -> Parsed {
    let (key, database) = (words.key()?, Added(Some(words.database()?)));
    op(Op::Move(Copy { from: key.clone(), to: key, database, replace: false }))
}

fn bit_offset(words: &mut Words<'_>) -> Result<u64, Failure> {
    let offset = words.integer().ok().and_then(|offset| u64::try_from(offset).ok());
    offset
        .filter(|offset| *offset < 8 * VALUE_MAX as u64)
        .ok_or_else(|| failure(Code::Err, "bit offset is not an integer or out of range"))
}

pub(super) fn set_bit(words: &mut Words<'_>) -> Parsed {
    let (key, offset) = (words.key()?, bit_offset(words)?);
    let bit = words.integer().ok().filter(|bit| [0, 1].contains(bit));
    let bit = bit.ok_or_else(|| failure(Code::Err, "bit is not an integer or out of range"))? == 1;
    op(Op::SetBit(SetBit { key, offset, bit }))
}

pub(super) fn get_bit(words: &mut Words<'_>) -> Parsed {
    op(Op::GetBit(GetBit { key: words.key()?, offset: bit_offset(words)? }))
}

pub(super) fn bit_count(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    if words.rest.is_empty() {
        return op(Op::BitCount(BitCount { key, start: 0, end: -1, in_bits: false }));
    }
    let (start, end) = (words.integer()?, words.integer()?);
    let in_bits = words.option(&["BYTE", "BIT"], &mut 0)? == Some("BIT");
    op(Op::BitCount(BitCount { key, start, end, in_bits }))
}

/// Parses OBJECT ENCODING and MEMORY USAGE.
fn about_key(words: &mut Words<'_>, known: &str, ask: fn(Bytes) -> Op) -> Parsed {
    let name = subcommand(words)?;
    if name != known {
        return unknown_subcommand(words, &name);
    }
    op(ask(words.key()?))
}

pub(super) fn object(words: &mut Words<'_>) -> Parsed {
    about_key(words, "ENCODING", Op::Encoding)
}

pub(super) fn memory(words: &mut Words<'_>) -> Parsed {
    let command = about_key(words, "USAGE", Op::MemoryUsage)?;
    // Redis takes samples only of nested values.
    if words.option(&["SAMPLES"], &mut 0)?.is_some() {
        words.number("SAMPLES", 0, i64::MAX as u64)?;
    }
    Ok(command)
}

/// Parses the conditions of an EXPIRE: NX, XX, GT and LT. XX GT is parsed as GT, because both have
/// the same effect: GT never changes a key without a deadline.
fn only(words: &mut Words<'_>) -> Result<Only, Failure> {
    const ONLY: &[&str] = &["NX", "XX", "GT", "LT"];
    let (mut absent, mut present, mut later, mut earlier, mut seen) = (false, false, false, false, 0);
    let known = |word: &&Bytes| ONLY.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes()));
    if let Some(word) = words.rest.iter().find(|word| !known(word)) {
        let text = format!("Unsupported option {}; use NX, XX, GT or LT", shown(word));
        return Err(failure(Code::Err, text));
    }
    while let Some(option) = words.option(ONLY, &mut seen)? {
        match option {
            "NX" => absent = true,
            "XX" => present = true,
            "GT" => later = true,
            _ => earlier = true,
        }
    }
    let conflict = |text| Err(failure(Code::Err, text));
    Ok(match (absent, present, later, earlier) {
        (true, false, false, false) => Only::Absent,
        (true, ..) => {
            return conflict("NX and XX, GT or LT options at the same time are not compatible");
        }
        (_, _, true, true) => return conflict("GT and LT options at the same time are not compatible"),
        (_, _, true, _) => Only::Later,
        (_, true, _, true) => Only::PresentEarlier,
        (_, _, _, true) => Only::Earlier,
        (_, true, ..) => Only::Present,
        _ => Only::Always,
    })
}

/// Parses the time of an EXPIRE and the conditions after it, such as NX. If both are invalid, the
/// error is about the conditions, as in Redis.
fn time_and_only(words: &mut Words<'_>, unit: i64, max_ms: i64) -> Result<(i64, Only), Failure> {
    let mut number = Words { rest: &words.rest[..1], ..*words };
    words.next()?;
    let only = only(words)?;
    Ok((time(&mut number, unit, max_ms)?, only))
}

fn expire_in(words: &mut Words<'_>, unit: i64) -> Parsed {
    let key = words.key()?;
    let (ms, only) = time_and_only(words, unit, DURATION_MAX_MS)?;
    op(Op::Expire(Expire { key, ms, only }))
}

pub(super) fn expire(words: &mut Words<'_>) -> Parsed {
    expire_in(words, 1000)
}

pub(super) fn pexpire(words: &mut Words<'_>) -> Parsed {
    expire_in(words, 1)
}

fn expire_on(words: &mut Words<'_>, unit: i64) -> Parsed {
    let key = words.key()?;
    let (ms, only) = time_and_only(words, unit, i64::MAX)?;
    let at = Moment::Unix(u64::try_from(ms).unwrap_or(0));
    op(Op::ExpireAt(ExpireAt { key, at, only }))
}

pub(super) fn expire_at(words: &mut Words<'_>) -> Parsed {
    expire_on(words, 1000)
}

pub(super) fn pexpire_at(words: &mut Words<'_>) -> Parsed {
    expire_on(words, 1)
}

pub(super) fn persist(words: &mut Words<'_>) -> Parsed {
    op(Op::Persist(words.key()?))
}

pub(super) fn ttl(words: &mut Words<'_>) -> Parsed {
    op(Op::Ttl(Ttl { key: words.key()?, millis: false }))
}

pub(super) fn pttl(words: &mut Words<'_>) -> Parsed {
    op(Op::Ttl(Ttl { key: words.key()?, millis: true }))
}

pub(super) fn expire_time_of(words: &mut Words<'_>) -> Parsed {
    op(Op::ExpireTime(ExpireTime { key: words.key()?, millis: false }))
}

pub(super) fn pexpire_time_of(words: &mut Words<'_>) -> Parsed {
    op(Op::ExpireTime(ExpireTime { key: words.key()?, millis: true }))
}

pub(super) fn db_size(_: &mut Words<'_>) -> Parsed {
    op(Op::DbSize)
}

pub(super) fn pattern(words: &mut Words<'_>) -> Result<Bytes, Failure> {
    let pattern = words.next()?;
    if pattern.len() > NAME_MAX {
        let text = format!("pattern of {} bytes exceeds the limit of {NAME_MAX}", pattern.len());
        return Err(failure(Code::TooBig, text));
    }
    Ok(pattern)
}

pub(super) fn keys(words: &mut Words<'_>) -> Parsed {
    op(Op::Keys(Scan::of_keys(pattern(words)?)))
}

pub(super) fn scan(words: &mut Words<'_>) -> Parsed {
    let word = words.next()?;
    let cursor = core::str::from_utf8(&word).ok().and_then(|text| text.parse::<u64>().ok());
    let cursor = cursor.filter(|&cursor| Cursor::read(cursor).is_some());
    let cursor = cursor.ok_or_else(|| failure(Code::Err, "invalid cursor"))?;
    let mut scan = Scan { cursor, pattern: None, count: 10, scope: Added(None), none: false };
    let mut seen = 0;
    while let Some(option) = words.option(&["MATCH", "COUNT", "TYPE"], &mut seen)? {
        match option {
            "MATCH" => scan.pattern = Some(pattern(words)?),
            "COUNT" => scan.count = page_size(words, SCAN_MAX)?,
            _ => match &words.next()?.to_ascii_lowercase()[..] {
                b"string" => scan.scope.0.get_or_insert_default().only = Some(KeyType::String),
                b"hash" => scan.scope.0.get_or_insert_default().only = Some(KeyType::Hash),
                _ => scan.none = true,
            },
        }
    }
    op(Op::Scan(scan))
}

pub(super) fn page_size<T: TryFrom<u64> + Ord>(words: &mut Words<'_>, max: T) -> Result<T, Failure> {
    let count = u64::try_from(words.integer()?).ok().filter(|&count| count > 0);
    let count = count.ok_or_else(|| words.syntax("COUNT must be at least 1"))?;
    Ok(T::try_from(count).ok().filter(|count| *count < max).unwrap_or(max))
}

pub(super) fn flush_all(words: &mut Words<'_>) -> Parsed {
    flush_db(words).and(op(Op::FlushAll))
}

pub(super) fn flush_db(words: &mut Words<'_>) -> Parsed {
    words.option(&["ASYNC", "SYNC"], &mut 0)?;
    op(Op::FlushDb)
}

pub(super) fn multi(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Multi)
}

pub(super) fn exec(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Exec)
}

pub(super) fn strict(_: &mut Words<'_>) -> Parsed {
    op(Op::Strict)
}

pub(super) fn discard(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Discard)
}

pub(super) fn watch(words: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Watch(words.keys_up_to(WATCH_MAX)?))
}

pub(super) fn unwatch(_: &mut Words<'_>) -> Parsed {
    connection(ConnectionCommand::Unwatch)
}
